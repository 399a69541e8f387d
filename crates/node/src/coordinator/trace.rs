//! Records the steps of a request whose client asks for them. Other requests have no recorder.

use std::sync::Arc;

use dynkv_proto::TraceStep;
use dynkv_ring::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The steps of one request; nothing if the client did not ask for them. Clones share the steps.
#[derive(Clone, Debug)]
pub(crate) struct Trace(Option<Arc<Recorder>>);

#[derive(Debug)]
struct Recorder {
    begun: Instant,
    steps: Mutex<Vec<TraceStep>>,
}

impl Trace {
    /// A trace that records only if `is_wanted`.
    pub(super) fn new(is_wanted: bool) -> Trace {
        let recorder = || Recorder { begun: Instant::now(), steps: Mutex::default() };
        Trace(is_wanted.then(|| Arc::new(recorder())))
    }

    /// Whether steps are recorded.
    pub(super) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Adds a step of `node`. `text` is only called if steps are recorded.
    pub(super) fn add(&self, node: NodeId, text: impl FnOnce() -> String) {
        let Some(recorder) = &self.0 else { return };
        let at_us = recorder.begun.elapsed().as_micros() as u64;
        let mut steps = recorder.steps.lock();
        if steps.len() < TraceStep::STEPS_MAX {
            steps.push(TraceStep { at_us, node, text: text() });
        }
    }

    /// The steps so far, for the answer.
    pub(super) fn steps(&self) -> Vec<TraceStep> {
        let Some(recorder) = &self.0 else { return Vec::new() };
        recorder.steps.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_are_recorded_only_on_demand_and_limited() {
        let node: NodeId = "n1".parse().expect("a good id");
        let off = Trace::new(false);
        off.add(node, || panic!("not called"));
        assert!(off.steps().is_empty() && !off.is_on());

        let on = Trace::new(true);
        tokio::time::advance(std::time::Duration::from_millis(3)).await;
        for _ in 0..=TraceStep::STEPS_MAX {
            on.clone().add(node, || "works".into());
        }
        let steps = on.steps();
        assert_eq!((steps.len(), steps[0].at_us), (TraceStep::STEPS_MAX, 3000));
    }
}
