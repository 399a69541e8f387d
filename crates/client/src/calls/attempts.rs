//! Retry rules: what follows a failed attempt. No I/O.
//!
//! | how the attempt ended | `Read` | `Put` | `Once` |
//! |---|---|---|---|
//! | the request was not sent | next node | next node | next node |
//! | not done, and no other node can help | give up | give up | give up |
//! | not done, otherwise | next node | next node | next node, each asked once |
//! | no answer | next node | next node | give up |
//! | the node says "unknown" | next node | same node once more, then the next | give up |
//! | no answer for [too long](super::waiting) | also the next node | also the next node | wait |
//!
//! A put keeps its id in all attempts. Once the outcome of one attempt is unknown, the put stays
//! unknown until an attempt succeeds: a later refusal says nothing about the earlier attempt. Only
//! a failed condition does, because the node asks for the earlier attempts before it says so.

use std::fmt;
use std::time::Duration;

use dynkv_proto::{Failure, FailureCode, Outcome};
use dynkv_ring::NodeId;

use crate::Error;

/// When a request may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Always: it changes nothing.
    Read,
    /// Like `Read`, with longer attempts: a page of a listing takes long on slow disks.
    Page,
    /// Like `Read`, for the beginning or the end of a turn. It waits in the queue of a node while
    /// that node is steady, and asks each node once.
    Turn,
    /// Always, with the same put id and marked as a retry, so that it takes effect once.
    Put,
    /// Like `Put`, for a conditional write. It has one attempt at a time, so that a node can tell
    /// whether all have failed. It leaves a silent node, because any home replica can lead.
    Promised,
    /// Only if no earlier attempt can have been carried out.
    Once,
    /// Like `Once`, but for requests of applications: it goes on after refusals, and gives up on a
    /// silent node as soon as another policy would have an answer from the next one.
    AtMostOnce,
}

impl RetryPolicy {
    pub(crate) fn only_reads(self) -> bool {
        matches!(self, RetryPolicy::Read | RetryPolicy::Page | RetryPolicy::Turn)
    }
}

/// Why one attempt at one node failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AttemptError {
    /// The request was not sent.
    NotSent(String),
    /// The request was sent, but no readable answer came.
    NoAnswer(String),
    /// The answer contains a value that does not match its checksum.
    Damaged(String),
    /// The node answered with a failure.
    Failure(Failure),
}

impl AttemptError {
    /// Whether the attempt has used up its time, or has lost its answer.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(
            self,
            AttemptError::NoAnswer(_)
                | AttemptError::Failure(Failure { code: FailureCode::Timeout, .. })
        )
    }
}

/// The reason, for people.
impl fmt::Display for AttemptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AttemptError::NotSent(reason)
            | AttemptError::NoAnswer(reason)
            | AttemptError::Damaged(reason) => f.write_str(reason),
            AttemptError::Failure(failure) => failure.fmt(f),
        }
    }
}

/// What to do after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextStep {
    /// Ask the same node once more.
    SameNode,
    /// Ask the next node.
    NextNode,
    /// Refresh the view, because the node's differs from ours, then go on.
    RefreshView,
    /// Return [`Attempts::into_error`].
    GiveUp,
}

/// The failed attempts of one request.
#[derive(Debug)]
pub(crate) struct Attempts {
    policy: RetryPolicy,
    /// The latest attempt whose outcome is unknown.
    unknown: Option<NodeError>,
    /// The latest refusal. A quorum that was missed in a hurry does not replace a missed quorum.
    refused: Option<(FailureCode, NodeError)>,
    /// Nodes that sent damaged values.
    damaged: Vec<NodeId>,
    /// The latest read that was not answered.
    silent: Option<NodeError>,
    /// Nodes that could not be reached, each with its latest error.
    unsent: Vec<NodeError>,
    /// Nodes that may have carried out an attempt.
    tried: Vec<NodeId>,
    /// Whether the next attempt is the second one in a row at the same node.
    asks_same_node: bool,
    /// The number of attempts that may have written.
    doubts: u32,
    /// The number of attempts begun.
    count: u32,
    /// The number of attempts at nodes that are too old for the request.
    too_old: u32,
    is_late: bool,
    has_missed_quorum: bool,
    /// Whether the latest attempt has too little time to hear the farthest replicas.
    is_hurried: bool,
}

/// An error and the node at which it occurred.
#[derive(Debug)]
struct NodeError {
    node: NodeId,
    code: Option<FailureCode>,
    message: String,
}

/// The shortest time limit of an attempt, unless less is left of the deadline. With less, a node is
/// not asked after others have failed: the answer would come too late.
pub(crate) const ATTEMPT_LIMIT_MIN: Duration = Duration::from_millis(20);

/// An attempt also has time for so many round trips to the farthest node, as a conditional write
/// may need them.
const ATTEMPT_ROUND_TRIPS: u32 = 6;

/// The shortest time limit that suffices with a node at the distance `farthest`.
fn sufficient_limit(farthest: Duration) -> Duration {
    ATTEMPT_LIMIT_MIN + farthest * ATTEMPT_ROUND_TRIPS
}

impl Attempts {
    pub(crate) fn new(policy: RetryPolicy) -> Attempts {
        Attempts {
            policy,
            unknown: None,
            refused: None,
            damaged: Vec::new(),
            silent: None,
            unsent: Vec::new(),
            tried: Vec::new(),
            asks_same_node: false,
            doubts: 0,
            count: 0,
            too_old: 0,
            is_late: false,
            has_missed_quorum: false,
            is_hurried: false,
        }
    }

    /// Whether the next attempt must be marked as a retry.
    pub(crate) fn is_retry(&self) -> bool {
        self.unknown.is_some()
    }

    /// Whether a node has refused an attempt because of its deadline.
    pub(crate) fn is_late(&self) -> bool {
        self.is_late
    }

    /// Whether a node has refused an attempt because it reaches too few replicas.
    pub(crate) fn has_missed_quorum(&self) -> bool {
        self.has_missed_quorum
    }

    /// The number of attempts so far.
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Counts an attempt that begins.
    pub(crate) fn begin(&mut self) {
        self.count = self.count.saturating_add(1);
    }

    /// Records that `node` has not answered for `silence`, so that another node is asked as well.
    pub(crate) fn overtake(&mut self, node: NodeId, silence: Duration) {
        let message = format!("no answer for {} ms", silence.as_millis());
        let error = NodeError { node, code: None, message };
        match self.policy {
            RetryPolicy::Read | RetryPolicy::Page => self.silent = Some(error),
            _ => self.note_unknown(error),
        }
    }

    /// Whether `node` must show that it is alive, because its silence could leave the request
    /// unknown. A node that has failed to show it gets the request next time: it may only be busy.
    pub(crate) fn needs_live_node(&self, node: NodeId) -> bool {
        matches!(self.policy, RetryPolicy::Once | RetryPolicy::AtMostOnce | RetryPolicy::Promised)
            && self.unsent.iter().all(|error| error.node != node)
    }

    /// The nodes that may have carried out an earlier attempt.
    pub(crate) fn tried(&self) -> &[NodeId] {
        &self.tried
    }

    /// Whether to start again with the first node after all nodes have failed.
    ///
    /// A read or a put may succeed a moment later. After a refused `Once` request the caller
    /// decides what to do. Waiting does not help if all nodes are too old for the request.
    pub(crate) fn may_start_over(&self) -> bool {
        let are_all_too_old = self.too_old > 0 && self.too_old == self.count;
        !are_all_too_old && (self.policy != RetryPolicy::Once || self.refused.is_none())
    }

    /// The time limit of the next attempt, if `left` remains until the deadline.
    ///
    /// Unless this is the only attempt, time remains for another node. Reads move on sooner than
    /// puts, because repeating a read costs little, and each further read attempt may take longer.
    /// But no attempt is made too short for a node at the distance `farthest`.
    pub(crate) fn limit(&self, left: Duration, farthest: Duration) -> Duration {
        let share = match self.policy {
            RetryPolicy::Read => 2 << 2u32.saturating_sub(self.count),
            RetryPolicy::Page | RetryPolicy::Turn => 2,
            RetryPolicy::Put if self.asks_same_node => 4,
            RetryPolicy::Put | RetryPolicy::Promised => 2,
            RetryPolicy::Once | RetryPolicy::AtMostOnce => 1,
        };
        (left / share).max(sufficient_limit(farthest)).min(left)
    }

    /// Records the time limit of the next attempt.
    pub(crate) fn note_limit(&mut self, limit: Duration, farthest: Duration) {
        self.is_hurried = limit < sufficient_limit(farthest);
    }

    /// Records a failed attempt at `node` and decides what to do next.
    pub(crate) fn record(&mut self, node: NodeId, error: AttemptError) -> NextStep {
        let was_second = std::mem::take(&mut self.asks_same_node);
        match error {
            AttemptError::NotSent(message) => {
                self.unsent.retain(|error| error.node != node);
                self.unsent.push(NodeError { node, code: None, message });
                NextStep::NextNode
            }
            AttemptError::Damaged(_) => {
                if !self.damaged.contains(&node) {
                    self.damaged.push(node);
                }
                NextStep::NextNode
            }
            AttemptError::NoAnswer(message) => {
                let error = NodeError { node, code: None, message };
                match self.policy {
                    RetryPolicy::Read | RetryPolicy::Page | RetryPolicy::Turn => {
                        self.silent = Some(error);
                        NextStep::NextNode
                    }
                    RetryPolicy::Put | RetryPolicy::Promised => {
                        self.note_unknown(error);
                        NextStep::NextNode
                    }
                    RetryPolicy::Once | RetryPolicy::AtMostOnce => {
                        self.record_unknown(error, was_second)
                    }
                }
            }
            AttemptError::Failure(Failure { code, outcome, message, .. }) => {
                let error = NodeError { node, code: Some(code), message };
                let is_unknown = outcome == Outcome::Unknown && !self.policy.only_reads();
                // The first such refusal may come from the client's own estimate of the time.
                let was_late =
                    code == FailureCode::Late && std::mem::replace(&mut self.is_late, true);
                if is_final(code) || was_late {
                    if is_unknown {
                        self.unknown = Some(error);
                        self.clear_doubts();
                    } else {
                        // The node has made sure that no earlier attempt was or will be applied.
                        if code == FailureCode::Condition {
                            self.unknown = None;
                        }
                        self.refused = Some((code, error));
                    }
                    return NextStep::GiveUp;
                }
                if is_unknown {
                    return self.record_unknown(error, was_second);
                }
                // A hurried attempt blames healthy replicas, and would hide the sick one.
                // So does a far node, which a turn asks after the near ones.
                let hides_cause = (self.is_hurried || self.policy == RetryPolicy::Turn)
                    && code == FailureCode::Quorum
                    && matches!(self.refused, Some((FailureCode::Quorum, _)));
                if !hides_cause {
                    self.refused = Some((code, error));
                }
                self.has_missed_quorum |= code == FailureCode::Quorum;
                self.too_old += u32::from(code == FailureCode::UnknownKind);
                match code {
                    FailureCode::NotHome | FailureCode::NotServing => NextStep::RefreshView,
                    _ => NextStep::NextNode,
                }
            }
        }
    }

    /// Whether the condition has failed, and only earlier attempts may have written.
    pub(crate) fn depends_on_earlier(&self) -> bool {
        let code = self.unknown.as_ref().and_then(|error| error.code);
        self.policy == RetryPolicy::Promised && code == Some(FailureCode::Condition)
    }

    /// Records the late failure of a conditional attempt that was left because of its silence.
    pub(crate) fn record_earlier(&mut self, error: &AttemptError) {
        if matches!(error, AttemptError::Failure(it) if it.outcome == Outcome::NotDone) {
            self.doubts = self.doubts.saturating_sub(1);
            self.clear_doubts();
        }
    }

    /// Makes a failed condition certain if all earlier attempts have been refused since.
    fn clear_doubts(&mut self) {
        if self.depends_on_earlier() && self.doubts == 0 && !self.tried.is_empty() {
            let message = "the key has changed since it was read, or exists already: get it again";
            let error = self.unknown.take().map(|it| NodeError { message: message.into(), ..it });
            self.refused = error.map(|error| (FailureCode::Condition, error));
        }
    }

    fn note_unknown(&mut self, error: NodeError) {
        self.doubts += 1;
        if !self.tried.contains(&error.node) {
            self.tried.push(error.node);
        }
        self.unknown = Some(error);
    }

    fn record_unknown(&mut self, error: NodeError, was_second: bool) -> NextStep {
        // A node that has only forwarded the write will choose another leader.
        let has_led = error.code != Some(FailureCode::NoAnswer);
        self.note_unknown(error);
        match self.policy {
            RetryPolicy::Promised if has_led => NextStep::NextNode,
            RetryPolicy::Once | RetryPolicy::AtMostOnce => NextStep::GiveUp,
            _ if was_second => NextStep::NextNode,
            _ => {
                self.asks_same_node = true;
                NextStep::SameNode
            }
        }
    }

    /// The error to return when no attempt remains, or no time.
    ///
    /// Of several failures it reports the one that says most: an unknown outcome, then a refusal,
    /// a damaged value, a missing answer, and last a failure to connect.
    pub(crate) fn into_error(self) -> Error {
        if let Some(NodeError { node, code, message }) = self.unknown {
            let mut message = format!("node {node}: {message}");
            if let Some((_, refused)) = self.refused {
                message += &format!("; then node {}: {}", refused.node, refused.message);
            }
            return Error::Unknown { code, node: Some(node), put_id: None, message };
        }
        if let Some((code, NodeError { node, message, .. })) = self.refused {
            return Error::NotDone { code, node: Some(node), message };
        }
        if !self.damaged.is_empty() {
            let names: Vec<_> = self.damaged.iter().map(ToString::to_string).collect();
            let message = format!(
                "the value of this key arrives damaged from {}: run `dyn verify`, which restores records from intact replicas, then read it again",
                names.join(", ")
            );
            return Error::Damaged { nodes: self.damaged, message };
        }
        if let Some(NodeError { node, message, .. }) = self.silent {
            let code = FailureCode::Timeout;
            return Error::NotDone {
                code,
                node: Some(node),
                message: format!(
                    "node {node}: {message}: allow a longer timeout, or look at `dyn status`"
                ),
            };
        }
        if self.unsent.is_empty() {
            let message = "the time was up before the request was sent: allow a longer timeout";
            return Error::refused(FailureCode::Timeout, message);
        }
        let reasons: Vec<_> =
            self.unsent.iter().map(|error| format!("{}: {}", error.node, error.message)).collect();
        let message = format!(
            "no node can be reached ({}): check that the nodes run, and the network",
            reasons.join("; ")
        );
        Error::Connect { message }
    }
}

/// Whether every other node would answer the same.
fn is_final(code: FailureCode) -> bool {
    matches!(
        code,
        FailureCode::Invalid
            | FailureCode::TooLarge
            | FailureCode::Context
            | FailureCode::SiblingLimit
            | FailureCode::Forbidden
            | FailureCode::Founded
            | FailureCode::Condition
            | FailureCode::ChangeTime
            | FailureCode::MapFull
            | FailureCode::MapBusy
            | FailureCode::Overflow
            | FailureCode::Quota
            // Another node may accept the change, but only because it lacks the newer history.
            | FailureCode::HistoryMoved
    )
}

#[cfg(test)]
mod tests {
    use super::NextStep::{GiveUp, NextNode, RefreshView, SameNode};
    use super::*;

    const FINAL: [FailureCode; 7] = [
        FailureCode::Invalid,
        FailureCode::TooLarge,
        FailureCode::Context,
        FailureCode::SiblingLimit,
        FailureCode::Forbidden,
        FailureCode::Founded,
        FailureCode::HistoryMoved,
    ];
    const CURABLE: [FailureCode; 8] = [
        FailureCode::Stale,
        FailureCode::Quorum,
        FailureCode::Timeout,
        FailureCode::Overloaded,
        FailureCode::Storage,
        FailureCode::UnknownKind,
        FailureCode::NoAnswer,
        FailureCode::Other(999),
    ];
    const ELSEWHERE: [FailureCode; 2] = [FailureCode::NotHome, FailureCode::NotServing];

    fn node(n: u8) -> NodeId {
        format!("n{n}").parse().unwrap()
    }

    fn no(code: FailureCode) -> AttemptError {
        AttemptError::Failure(Failure::not_done(code, "no"))
    }

    fn perhaps(code: FailureCode) -> AttemptError {
        AttemptError::Failure(Failure::unknown(code, "perhaps"))
    }

    /// Records `errors`, the first one at n1, and compares the steps that follow with `expected`.
    fn check(policy: RetryPolicy, errors: &[AttemptError], expected: &[NextStep]) -> Error {
        let mut attempts = Attempts::new(policy);
        let mut asked = 1;
        let mut steps = Vec::new();
        for error in errors {
            let step = attempts.record(node(asked), error.clone());
            steps.push(step);
            if step != SameNode {
                asked += 1;
            }
        }
        assert_eq!(steps, expected, "{policy:?} {errors:?}");
        attempts.into_error()
    }

    fn unsent() -> AttemptError {
        AttemptError::NotSent("refused".into())
    }

    fn silence() -> AttemptError {
        AttemptError::NoAnswer("no answer".into())
    }

    #[test]
    fn final_failures_are_not_retried() {
        for policy in [RetryPolicy::Read, RetryPolicy::Put, RetryPolicy::Once] {
            for code in FINAL {
                let error = check(policy, &[no(code)], &[GiveUp]);
                assert_eq!((error.outcome(), error.code()), (Outcome::NotDone, Some(code)));
            }
        }
    }

    #[test]
    fn request_not_done_goes_to_another_node() {
        for policy in [RetryPolicy::Read, RetryPolicy::Put, RetryPolicy::Once] {
            for code in CURABLE {
                let error = check(policy, &[unsent(), no(code)], &[NextNode, NextNode]);
                assert_eq!((error.outcome(), error.code()), (Outcome::NotDone, Some(code)));
            }
            for code in ELSEWHERE {
                check(policy, &[no(code)], &[RefreshView]);
            }
            let mut attempts = Attempts::new(policy);
            attempts.record(node(1), unsent());
            assert!(!attempts.is_retry());
            let error = attempts.into_error();
            assert!(
                matches!(error, Error::Connect { .. }) && error.to_string().contains("n1"),
                "{error}"
            );
        }
    }

    #[test]
    fn unknown_put_is_retried_at_same_node_first() {
        for unknown in [perhaps(FailureCode::Quorum), perhaps(FailureCode::NoAnswer)] {
            let errors = [unknown.clone(), unknown.clone(), unknown.clone(), unsent()];
            let error = check(RetryPolicy::Put, &errors, &[SameNode, NextNode, SameNode, NextNode]);
            assert_eq!(error.outcome(), Outcome::Unknown);
        }
        // If the second attempt cannot reach the node, the put goes to the next one.
        let error = check(
            RetryPolicy::Put,
            &[perhaps(FailureCode::Quorum), unsent(), silence()],
            &[SameNode, NextNode, NextNode],
        );
        assert_eq!(error.outcome(), Outcome::Unknown);
    }

    #[test]
    fn overtaken_attempt_leaves_put_unknown() {
        let mut attempts = Attempts::new(RetryPolicy::Put);
        attempts.begin();
        attempts.overtake(node(1), Duration::from_millis(75));
        assert!(attempts.is_retry());
        assert_eq!(attempts.tried(), [node(1)]);
        assert_eq!(attempts.record(node(2), no(FailureCode::Quorum)), NextNode);
        assert_eq!(attempts.record(node(1), no(FailureCode::NoAnswer)), NextNode);
        let error = attempts.into_error();
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert!(error.to_string().contains("no answer for 75 ms"), "{error}");

        let mut attempts = Attempts::new(RetryPolicy::Read);
        attempts.overtake(node(1), Duration::from_millis(75));
        assert_eq!(attempts.into_error().outcome(), Outcome::NotDone);
    }

    #[test]
    fn late_refusal_makes_failed_condition_certain() {
        let late = [(no(FailureCode::NoAnswer), Outcome::NotDone), (silence(), Outcome::Unknown)];
        for (late, outcome) in late {
            let mut attempts = Attempts::new(RetryPolicy::Promised);
            assert_eq!(attempts.record(node(1), silence()), NextNode);
            assert_eq!(attempts.record(node(2), perhaps(FailureCode::Condition)), GiveUp);
            assert!(attempts.depends_on_earlier());
            attempts.record_earlier(&late);
            assert_eq!(attempts.into_error().outcome(), outcome);
        }
    }

    #[test]
    fn refused_retry_leaves_put_unknown() {
        for code in FINAL {
            let error = check(RetryPolicy::Put, &[silence(), no(code)], &[NextNode, GiveUp]);
            assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        }
        let error =
            check(RetryPolicy::Put, &[silence(), no(FailureCode::Quorum)], &[NextNode, NextNode]);
        assert_eq!(error.outcome(), Outcome::Unknown);
        let mut attempts = Attempts::new(RetryPolicy::Put);
        assert!(!attempts.is_retry());
        attempts.record(node(1), silence());
        assert!(attempts.is_retry());
        attempts.record(node(1), no(FailureCode::Quorum));
        assert!(attempts.is_retry());
    }

    #[test]
    fn unknown_once_request_is_not_retried() {
        for unknown in [silence(), perhaps(FailureCode::NoAnswer), perhaps(FailureCode::Forbidden)]
        {
            let error = check(RetryPolicy::Once, &[unknown], &[GiveUp]);
            assert_eq!(error.outcome(), Outcome::Unknown);
        }
    }

    #[test]
    fn refused_once_request_does_not_start_over() {
        for (policy, may_start_over) in
            [(RetryPolicy::Once, false), (RetryPolicy::Read, true), (RetryPolicy::Put, true)]
        {
            let mut attempts = Attempts::new(policy);
            attempts.record(node(1), unsent());
            assert!(attempts.may_start_over());
            attempts.record(node(2), no(FailureCode::NotServing));
            assert_eq!(attempts.may_start_over(), may_start_over);
        }
    }

    #[test]
    fn request_ends_if_all_nodes_are_too_old() {
        let too_old = no(FailureCode::UnknownKind);
        for (first, may_start_over) in [(too_old.clone(), false), (unsent(), true)] {
            let mut attempts = Attempts::new(RetryPolicy::Read);
            for (number, error) in [(1, first), (2, too_old.clone())] {
                attempts.begin();
                assert_eq!(attempts.record(node(number), error), NextNode);
            }
            assert_eq!(attempts.may_start_over(), may_start_over);
            assert_eq!(attempts.into_error().code(), Some(FailureCode::UnknownKind));
        }
    }

    #[test]
    fn read_is_never_unknown() {
        let errors =
            [silence(), perhaps(FailureCode::Quorum), AttemptError::Damaged("x".into()), unsent()];
        let error = check(RetryPolicy::Read, &errors, &[NextNode; 4]);
        assert_eq!((error.outcome(), error.code()), (Outcome::NotDone, Some(FailureCode::Quorum)));
        let error = check(RetryPolicy::Read, &[silence()], &[NextNode]);
        assert_eq!((error.outcome(), error.code()), (Outcome::NotDone, Some(FailureCode::Timeout)));
        let error = check(
            RetryPolicy::Read,
            &[AttemptError::Damaged("x".into()), unsent()],
            &[NextNode; 2],
        );
        assert!(matches!(&error, Error::Damaged { nodes, .. } if nodes == &[node(1)]), "{error}");
        assert_eq!(
            Attempts::new(RetryPolicy::Read).into_error().code(),
            Some(FailureCode::Timeout)
        );
    }

    #[test]
    fn hurried_attempt_hides_no_missed_quorum() {
        let farthest = Duration::from_millis(80);
        let quorum = FailureCode::Quorum;
        let other = FailureCode::Overloaded;
        for (first, limit_ms, reported) in [(quorum, 100, 1), (quorum, 500, 2), (other, 100, 2)] {
            let mut attempts = Attempts::new(RetryPolicy::Read);
            attempts.record(node(1), no(first));
            attempts.note_limit(Duration::from_millis(limit_ms), farthest);
            assert_eq!(attempts.record(node(2), no(quorum)), NextNode);
            let error = attempts.into_error();
            assert!(matches!(error, Error::NotDone { node: Some(it), .. } if it == node(reported)));
            assert_eq!(error.code(), Some(quorum));
        }
    }

    #[test]
    fn attempt_leaves_time_for_the_next() {
        let mut attempts = Attempts::new(RetryPolicy::Put);
        let second = Duration::from_secs(1);
        assert_eq!(attempts.limit(second, Duration::ZERO), second / 2);
        attempts.record(node(1), perhaps(FailureCode::Quorum));
        assert_eq!(attempts.limit(second, Duration::ZERO), second / 4);
        attempts.record(node(1), silence());
        assert_eq!(attempts.limit(second, Duration::ZERO), second / 2);
        assert_eq!(attempts.limit(ATTEMPT_LIMIT_MIN / 2, Duration::ZERO), ATTEMPT_LIMIT_MIN / 2);

        let mut attempts = Attempts::new(RetryPolicy::Read);
        for share in [8, 4, 2, 2] {
            assert_eq!(attempts.limit(second, Duration::ZERO), second / share);
            attempts.begin();
        }
    }
}
