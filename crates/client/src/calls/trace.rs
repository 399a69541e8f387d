//! The steps of requests, at the client and at the nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dynkv_proto::TraceStep;
use dynkv_ring::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::calls::attempts::AttemptError;

/// Records what happens during requests: which nodes are asked and why, and when each replica
/// answers. Clones share the record.
///
/// Give it to one or several requests. It also has the steps of requests that fail. Nodes record
/// their steps only if a request asks for them.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// let trace = dynkv_client::Trace::default();
/// let result = client.get("carts", "alice").trace(&trace).await;
/// for step in trace.steps() {
///     println!("{:?} {}", step.at, step.text);
/// }
/// # result.map(drop)
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Trace(Arc<Mutex<Record>>);

#[derive(Debug, Default)]
struct Record {
    /// When the first node was asked.
    begun: Option<Instant>,
    /// When each node was asked that has not answered yet.
    asked: BTreeMap<NodeId, Instant>,
    steps: Vec<TracedStep>,
}

/// One step of a [`Trace`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TracedStep {
    /// The time since the first request began.
    pub at: Duration,
    /// The node that did something; `None` for the client.
    pub node: Option<NodeId>,
    /// The action, for people.
    pub text: String,
}

impl Trace {
    /// All steps so far, in the order of time.
    ///
    /// Clocks of hosts differ, so a node measures from the arrival of the request. Its steps are
    /// placed as if the request and the answer had spent the same time on the network.
    pub fn steps(&self) -> Vec<TracedStep> {
        let mut steps = self.0.lock().steps.clone();
        steps.sort_by_key(|step| step.at);
        steps
    }

    /// Records that the client sends a request to `node`, and `why`.
    pub(crate) fn asked(&self, node: NodeId, is_read: bool, why: &str) {
        let now = Instant::now();
        self.0.lock().asked.insert(node, now);
        let does = if is_read { "reads from" } else { "writes to" };
        self.note(now, format_args!("{does} {node}, {why}"));
    }

    /// Records the answer of `node`.
    pub(crate) fn answered(&self, node: NodeId, steps: Vec<TraceStep>) {
        let now = Instant::now();
        match steps.is_empty() {
            true => self
                .note(now, format_args!("has the answer of {node}, whose version tells no steps")),
            false => self.note(now, format_args!("has the answer of {node}")),
        }
        self.add(node, now, steps);
    }

    /// Records that `node` has failed, or could not be asked.
    pub(crate) fn failed(&self, node: NodeId, error: &AttemptError) {
        let now = Instant::now();
        let steps = match error {
            AttemptError::Failure(failure) => failure.trace.clone(),
            _ => Vec::new(),
        };
        let error = error.to_string();
        let reason = match error.split_once(": ") {
            // The steps of the node say the rest.
            Some((reason, _)) if !steps.is_empty() => reason,
            _ => &error,
        };
        self.note(now, format_args!("has no result from {node}: {reason}"));
        self.add(node, now, steps);
    }

    /// Records that a further node is asked because `node` has been silent or slow.
    pub(crate) fn overtaken(&self, node: NodeId, waited: Duration) {
        let waited_ms = waited.as_millis();
        self.note(
            Instant::now(),
            format_args!("has waited {waited_ms} ms for {node}, and asks another node as well"),
        );
    }

    /// Adds a step of the client.
    fn note(&self, at: Instant, text: fmt::Arguments<'_>) {
        let mut record = self.0.lock();
        let begun = *record.begun.get_or_insert(at);
        record.steps.push(TracedStep { at: at - begun, node: None, text: text.to_string() });
    }

    /// Adds the steps of a coordinator whose answer came through `node`.
    fn add(&self, node: NodeId, now: Instant, steps: Vec<TraceStep>) {
        let mut record = self.0.lock();
        let begun = *record.begun.get_or_insert(now);
        let asked = record.asked.remove(&node).unwrap_or(now);
        let worked = Duration::from_micros(steps.last().map_or(0, |step| step.at_us));
        let arrived = (asked - begun) + (now - asked).saturating_sub(worked) / 2;
        record.steps.extend(steps.into_iter().map(|step| TracedStep {
            at: arrived.saturating_add(Duration::from_micros(step.at_us)),
            node: Some(step.node),
            text: step.text,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_of_nodes_lie_between_question_and_answer() {
        let [n1, n2]: [NodeId; 2] = ["n1", "n2"].map(|id| id.parse().unwrap());
        let trace = Trace::default();
        trace.asked(n1, true, "a home replica");
        tokio::time::advance(Duration::from_millis(10)).await;
        let step = |at_us, node, text: &str| TraceStep { at_us, node, text: text.into() };
        trace.answered(n1, vec![step(0, n1, "coordinates"), step(6000, n2, "answers")]);
        let steps = trace.steps();
        let shown: Vec<_> =
            steps.iter().map(|step| (step.at.as_millis(), step.node, step.text.as_str())).collect();
        assert_eq!(
            shown,
            [
                (0, None, "reads from n1, a home replica"),
                (2, Some(n1), "coordinates"),
                (8, Some(n2), "answers"),
                (10, None, "has the answer of n1"),
            ]
        );
        // A node cannot make the client panic.
        trace.answered(n2, vec![step(u64::MAX, n2, "lies")]);
        trace.answered(n2, vec![]);
        assert!(trace.steps().iter().any(|step| step.text.ends_with("tells no steps")));
    }
}
