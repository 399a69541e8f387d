//! Decides when a request leaves its node, and when a leader is stuck. No I/O, no clock.
//!
//! The connection says how [live](Liveness) a node is. A live node can still leave requests
//! unanswered, if its disk hangs or if it is cut off from its peers. Such requests become
//! *overdue*. `docs/internals/waiting.md` has all limits, and `specification.rs` drives the rules.
//!
//! Invariants:
//!
//! - Overdue requests add at most a tenth to the load, unless their node is *stuck*: it answers
//!   nothing, while another node answers later requests. An overloaded node keeps answering, and in
//!   a common stall no node does. Otherwise each hedge would make further requests overdue.
//! - Only a few puts leave a quiet node. Otherwise frequent stalls would fill a busy key with
//!   marks, until that key refuses retries.
//! - A put leaves no quiet node before [`REPEAT_AFTER`]. Until then its first attempt may take a
//!   timestamp without asking, and undo the write of a client that has read the repetition.
//! - A put leaves no quiet node if another node is far. Its repetition would ask that node, and so
//!   take longer than most stalls.
//! - Only a request for a leader can make that leader stuck. Otherwise one slow get would send the
//!   increments of one gateway to another replica than those of the other gateways.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_net::Liveness;
use dynkv_net::silence::{LOOK_PERIOD, OWN_PAUSE, SILENT_MIN};
use dynkv_net::slack::slack;
use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::calls::attempts::{ATTEMPT_LIMIT_MIN, RetryPolicy};

/// A call whose attempt may still be on its way ends no sooner than this after it was first sent.
pub(crate) const REPEAT_AFTER: Duration = Duration::from_millis(50);

/// A request is overdue after this multiple of its node's usual latency, and after the minimum.
const OVERDUE_FACTOR: u32 = 8;
const OVERDUE_MIN: Duration = Duration::from_millis(100);
/// The minimum for a write, unless its node is stuck. A healthy disk can stall for longer than
/// [`OVERDUE_MIN`], and a repeated put makes its key larger for a while.
const WRITE_OVERDUE_MIN: Duration = Duration::from_millis(150);

/// A request may take this much longer for each of its bytes.
const TIME_PER_BYTE: Duration = Duration::from_nanos(500);

/// The budget for hedges in percent of the answers, and the number that a client saves up. A new
/// client starts with all, because its first requests may meet one sick node.
const HEDGES_PERCENT: u32 = 10;
const HEDGES_MAX: u32 = 20;

/// So many puts may leave a quiet node in the time for which their marks may stay. A short stall
/// looks like the beginning of a failure, and a busy machine has many.
const QUIET_PUTS_MAX: u32 = 48;
const MARK_TIME: Duration = Duration::from_mins(10);

/// A node is stuck no sooner than this after a request was overdue there.
const STUCK_AFTER: Duration = Duration::from_millis(10);

/// Callers that give up early leave a stuck leader when they have waited for it so long in all.
const IMPATIENT_WAIT: Duration = Duration::from_millis(200);
/// After this time, a leader is left even if no other node has answered, or was asked.
const LONE_LEADER_WAIT: Duration = Duration::from_millis(500);
/// A doubt ends after this time without a further reason, so that a leader gets requests again.
const DOUBT_TIME: Duration = Duration::from_secs(6);

/// A conditional write stays at least this long at its leader, because its outcome may be unknown
/// after a repetition.
const CONDITION_WAIT: Duration = Duration::from_millis(50);
/// It then waits until this time after its beginning for the answer of that leader.
pub(crate) const EARLIER_WAIT_MAX: Duration = Duration::from_millis(250);

/// The request for a turn leaves a leader that is silent or falters after this time. It stays with
/// a quiet one: in a long queue it has always waited so long, and each stall would move the leader.
const TURN_WAIT: Duration = SILENT_MIN;

/// A write that cannot be repeated waits for a node that is gone or falters until these times after
/// its beginning, and after it was sent.
const ONCE_WAIT: Duration = Duration::from_millis(220);
const SENT_WAIT: Duration = Duration::from_millis(140);

/// A node that has answered so lately gets such a write without a probe.
pub(crate) const HEARD_WITHIN: Duration = Duration::from_millis(40);

/// The time that an attempt leaves its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Time {
    Enough,
    /// Its caller gives up before the attempt is overdue, so a healthy node can fail, too.
    TooLittle,
}

impl Time {
    /// The attempt may take `extra` longer than usual, because of its length and of far replicas.
    pub(crate) fn of(limit: Duration, extra: Duration) -> Time {
        if limit < OVERDUE_MIN + extra { Time::TooLittle } else { Time::Enough }
    }
}

/// A node whose disk hangs still answers reads, so each kind of work is judged by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Read,
    Write,
}

impl Work {
    const ALL: [Work; 2] = [Work::Read, Work::Write];

    pub(crate) fn of(policy: RetryPolicy) -> Work {
        if policy.only_reads() { Work::Read } else { Work::Write }
    }
}

/// The reason why an attempt has gone to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// It is the first attempt of a get, or of a plain put with the level `safety`. Each home
    /// replica would do.
    Fastest,
    Leader,
    Other,
}

/// The state of an attempt's node at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub(crate) now: Instant,
    pub(crate) liveness: Liveness,
    /// The usual latency of the node.
    pub(crate) usual: Duration,
}

/// The liveness by which a request goes. If all nodes stall in turn, leaving one would not help.
pub(crate) fn compared(liveness: Liveness, is_another_steady: impl FnOnce() -> bool) -> Liveness {
    let stalls = matches!(liveness, Liveness::Quiet | Liveness::Faltering);
    if stalls && !is_another_steady() { Liveness::Steady } else { liveness }
}

/// The next step of a request whose attempt has no answer yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Decide again at this time, or when the liveness changes.
    Wait(Option<Instant>),
    /// Ask another node as well.
    Hedge(Cause),
    /// End the attempt with an unknown outcome.
    Abandon,
}

/// The reason for a hedge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The node is avoided only while it is quiet.
    Quiet,
    /// Gets and plain puts avoid the node for some seconds.
    Overdue,
    /// The node is silent or falters. It also stops being a leader.
    Failed,
}

/// An attempt that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiting {
    pub(crate) node: NodeId,
    pub(crate) policy: RetryPolicy,
    pub(crate) choice: Choice,
    /// The beginning of the request, and that of this attempt.
    pub(crate) began_at: Instant,
    pub(crate) sent_at: Instant,
    /// The length of the request.
    pub(crate) bytes: usize,
    /// The distance of the farthest node, for which the coordinator may have to wait.
    pub(crate) farthest: Duration,
    /// The liveness of the node when the request was sent.
    pub(crate) liveness_before: Liveness,
    /// The time in the latest [`Step::Wait`].
    pub(crate) planned: Option<Instant>,
}

impl Waiting {
    /// The time that the attempt may take longer than usual.
    pub(crate) fn extra(&self) -> Duration {
        self.transfer() + self.farthest
    }

    fn transfer(&self) -> Duration {
        TIME_PER_BYTE * u32::try_from(self.bytes).unwrap_or(u32::MAX)
    }

    pub(crate) fn next(&mut self, doubts: &mut Doubts, facts: Facts) -> Step {
        let abandon_at = |moment: Instant| {
            let at = moment + self.transfer();
            if facts.now < at { Step::Wait(Some(at)) } else { Step::Abandon }
        };
        let give_up = |far: Duration| {
            abandon_at((self.began_at + ONCE_WAIT + far).max(self.sent_at + SENT_WAIT))
        };
        let step = match self.policy {
            // This process was paused, and may not have read the answer yet.
            _ if self.planned.is_some_and(|planned| facts.now > planned + OWN_PAUSE) => {
                Step::Wait(Some(facts.now + OWN_PAUSE))
            }
            RetryPolicy::Read | RetryPolicy::Page | RetryPolicy::Put => self.hedge(doubts, facts),
            RetryPolicy::Promised if facts.liveness >= Liveness::Faltering => {
                abandon_at(self.sent_at + CONDITION_WAIT)
            }
            RetryPolicy::Turn if facts.liveness >= Liveness::Faltering => {
                abandon_at(self.sent_at + TURN_WAIT + 4 * self.farthest + slack())
            }
            RetryPolicy::AtMostOnce if facts.liveness == Liveness::Gone => give_up(Duration::ZERO),
            RetryPolicy::AtMostOnce if facts.liveness == Liveness::Faltering => {
                give_up(4 * self.farthest)
            }
            _ => Step::Wait(None),
        };
        if let Step::Wait(until) = step {
            self.planned = until;
        }
        step
    }

    fn hedge(&self, doubts: &mut Doubts, Facts { now, liveness, usual }: Facts) -> Step {
        let waited = now - self.sent_at;
        if liveness >= Liveness::Faltering {
            let mut at = self.sent_at;
            // A client that is itself cut off must not send each request to all nodes at once.
            if self.liveness_before >= Liveness::Faltering {
                at += SILENT_MIN;
            }
            if liveness == Liveness::Faltering {
                at += self.transfer();
            }
            return if now < at { Step::Wait(Some(at)) } else { Step::Hedge(Cause::Failed) };
        }
        let work = Work::of(self.policy);
        let repeat_after = self.sent_at + REPEAT_AFTER + self.transfer();
        if work == Work::Write && now < repeat_after {
            return Step::Wait(Some(repeat_after));
        }
        let due_at =
            |least| self.sent_at + (usual * OVERDUE_FACTOR).max(least) + self.extra() + slack();
        let soonest = due_at(OVERDUE_MIN);
        let cause = if now >= soonest {
            Cause::Overdue
        } else if liveness != Liveness::Quiet || self.choice != Choice::Fastest {
            return Step::Wait(Some(soonest));
        } else if work == Work::Read {
            Cause::Quiet
        } else if self.farthest.is_zero() && doubts.pays_for_quiet_put(now) {
            // No request stays to see the node fall silent. Without a penalty, it would get all
            // requests again at its return, while it still works off its backlog.
            return Step::Hedge(Cause::Overdue);
        } else {
            return Step::Wait(Some(soonest));
        };
        // The pauses grow, so that the requests of an overloaded client do not keep it busy.
        let again = now + (waited / 8).max(LOOK_PERIOD);
        if work == Work::Write
            && now < due_at(WRITE_OVERDUE_MIN)
            && !Work::ALL.into_iter().any(|work| doubts.is_stuck(self.node, work, now))
        {
            return Step::Wait(Some(again.min(due_at(WRITE_OVERDUE_MIN))));
        }
        doubts.waited_in_vain(self, now);
        if doubts.is_stuck(self.node, work, now) || doubts.pays_for_hedge() {
            Step::Hedge(cause)
        } else {
            Step::Wait(Some(again))
        }
    }
}

/// A node has left a request unanswered, and has answered none of that kind since.
#[derive(Clone, Copy, Debug)]
struct Doubt {
    since: Instant,
    renewed_at: Instant,
    /// The time in which requests have waited for it as their leader, and the end of that time.
    leader_wait: Duration,
    leader_wait_end: Option<Instant>,
    /// The part of that time in which the node was stuck.
    stuck_wait: Duration,
    /// Whether one of those requests was overdue.
    was_leader_overdue: bool,
}

/// The part of the decisions that all requests of a client share.
#[derive(Debug, Default)]
pub(crate) struct Doubts {
    nodes: BTreeMap<(NodeId, Work), Doubt>,
    /// For each kind of work, when the latest request was sent that any node has answered.
    answered: [Option<Instant>; 2],
    /// The used part of the budget, in percent of one hedge.
    spent_percent: u32,
    /// The puts that have left a quiet node, and the moment at which that count begins anew.
    quiet_puts: u32,
    quiet_puts_end: Option<Instant>,
}

impl Doubts {
    /// Records the answer to a request that was sent at `sent_at`.
    pub(crate) fn answered(&mut self, node: NodeId, work: Work, sent_at: Instant) {
        self.spent_percent = self.spent_percent.saturating_sub(HEDGES_PERCENT);
        self.answered[work as usize] = self.answered[work as usize].max(Some(sent_at));
        if !self.nodes.is_empty() {
            self.nodes.remove(&(node, Work::Read));
            self.nodes.remove(&(node, work));
        }
    }

    /// Records an attempt whose time is over. A very short one says nothing about its node.
    pub(crate) fn timed_out(&mut self, attempt: &Waiting, now: Instant) {
        if now >= attempt.sent_at + ATTEMPT_LIMIT_MIN / 2 + attempt.extra() {
            self.waited_in_vain(attempt, now);
        }
    }

    /// Records that the disk of `node` has refused a request.
    pub(crate) fn disk_failed(&mut self, node: NodeId, now: Instant) {
        self.doubt(node, Work::Write, now);
    }

    /// Whether `node` has yet to show that it can write.
    pub(crate) fn doubts_writes(&self, node: NodeId, now: Instant) -> bool {
        self.get(node, Work::Write, now).is_some()
    }

    /// Whether other replicas should lead the keys of `node`.
    pub(crate) fn is_stuck_leader(&self, node: NodeId, now: Instant) -> bool {
        Work::ALL.into_iter().any(|work| {
            self.get(node, work, now).is_some_and(|doubt| {
                let has_waited = doubt.was_leader_overdue || doubt.stuck_wait >= IMPATIENT_WAIT;
                has_waited && self.is_stuck(node, work, now)
                    || doubt.leader_wait >= LONE_LEADER_WAIT
            })
        })
    }

    fn is_stuck(&self, node: NodeId, work: Work, now: Instant) -> bool {
        self.get(node, work, now).is_some_and(|doubt| {
            self.answered[work as usize] >= Some(doubt.since) && now >= doubt.since + STUCK_AFTER
        })
    }

    fn get(&self, node: NodeId, work: Work, now: Instant) -> Option<Doubt> {
        self.nodes.get(&(node, work)).copied().filter(|doubt| now < doubt.renewed_at + DOUBT_TIME)
    }

    fn doubt(&mut self, node: NodeId, work: Work, now: Instant) -> &mut Doubt {
        self.nodes.retain(|_, doubt| now < doubt.renewed_at + DOUBT_TIME);
        let doubt = self.nodes.entry((node, work)).or_insert(Doubt {
            since: now,
            renewed_at: now,
            leader_wait: Duration::ZERO,
            leader_wait_end: None,
            stuck_wait: Duration::ZERO,
            was_leader_overdue: false,
        });
        doubt.renewed_at = now;
        doubt
    }

    fn waited_in_vain(&mut self, attempt: &Waiting, now: Instant) {
        let work = Work::of(attempt.policy);
        let is_stuck = self.is_stuck(attempt.node, work, now);
        let doubt = self.doubt(attempt.node, work, now);
        if attempt.choice == Choice::Leader {
            // Requests that wait side by side count once, and a long queue is no hang.
            let counted_until = doubt.leader_wait_end.replace(now).unwrap_or(attempt.sent_at);
            let further = (now - counted_until.max(attempt.sent_at)).min(OVERDUE_MIN);
            doubt.leader_wait += further;
            if is_stuck {
                doubt.stuck_wait += further;
            }
            doubt.was_leader_overdue |= now - attempt.sent_at >= OVERDUE_MIN + attempt.extra();
        }
    }

    fn pays_for_quiet_put(&mut self, now: Instant) -> bool {
        if self.quiet_puts_end.is_none_or(|end| now >= end) {
            self.quiet_puts = 0;
            self.quiet_puts_end = Some(now + MARK_TIME);
        }
        self.quiet_puts = self.quiet_puts.saturating_add(1);
        self.quiet_puts <= QUIET_PUTS_MAX
    }

    fn pays_for_hedge(&mut self) -> bool {
        let pays = self.spent_percent + 100 <= 100 * HEDGES_MAX;
        if pays {
            self.spent_percent += 100;
        }
        pays
    }
}
