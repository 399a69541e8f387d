//! Sends a write of any kind.

use dynkv_net::Class;
use dynkv_proto::{Frame, Outcome};
use dynkv_ring::{NodeId, PartitionId};
use tokio::time::{Instant, sleep_until};

use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target};
use crate::inner::Inner;
use crate::{Error, Trace, Turn};

/// Where a write goes, and how it may be repeated.
pub(crate) struct Route {
    pub(crate) partition: PartitionId,
    /// Whether it goes to the replica that all clients choose, instead of the fastest one.
    pub(crate) is_at_leader: bool,
    /// Whether a retry may store a second copy, which only the mark in its answer covers.
    pub(crate) needs_mark: bool,
    /// See [`Routing`], also for the other fields.
    pub(crate) preferred: Option<NodeId>,
    pub(crate) retry: RetryPolicy,
    pub(crate) deadline: Instant,
    pub(crate) repeat_after: Option<Instant>,
    pub(crate) trace: Option<Trace>,
    /// The turn that its first attempt ends.
    pub(crate) turn: Option<Turn>,
}

/// One attempt of a write.
pub(crate) struct Attempt {
    pub(crate) frame: Frame,
    /// Until then, a coordinator may carry the attempt out without asking whether it is late.
    pub(crate) early_until: Option<Instant>,
}

/// The answer to a write.
pub(crate) struct Written<T> {
    pub(crate) value: T,
    /// Whether another node got the write later, and may still act on it.
    pub(crate) is_overtaken: bool,
}

impl Inner {
    /// Like [`call`](Inner::call). An abandoned attempt counts as late before the caller can write
    /// again (`docs/internals/protocols/late-attempts.md`).
    pub(crate) async fn write<T: Send>(
        &self,
        route: Route,
        mut attempt: impl FnMut(u32, &Attempts) -> Attempt + Send,
        read: impl Fn(&Frame) -> Result<Answer<T>, AttemptError> + Send,
    ) -> Result<Written<T>, Error> {
        let Route { partition, mut retry, deadline, repeat_after, trace, turn, .. } = route;
        let (target, preferred) = if route.is_at_leader || turn.is_some() {
            (Target::Leader(partition), turn.map(|turn| turn.node))
        } else {
            (Target::Partition(partition), route.preferred)
        };
        // A repetition would have no ballot.
        if retry == RetryPolicy::Put && turn.is_some_and(|turn| turn.ballot.is_some()) {
            retry = RetryPolicy::AtMostOnce;
        }
        let class = Class::Foreground;
        let routing = Routing { target, preferred, retry, class, deadline, repeat_after, trace };
        let mut first_until = None;
        let mut latest_until = None;
        let mut is_repeated = false;
        let request = |timeout_ms, attempts: &Attempts| {
            let Attempt { frame, early_until } = attempt(timeout_ms, attempts);
            is_repeated |= attempts.is_retry();
            first_until = first_until.or(early_until);
            latest_until = early_until;
            let Some(turn) = turn.filter(|_| !attempts.is_retry()) else { return frame };
            let mut scope = self.scope(&self.view());
            scope.turn = Some(turn.id);
            scope.wrap(frame)
        };
        let began_at = turn.map_or_else(Instant::now, |turn| turn.asked_at);
        let written =
            self.call_overtaking(routing, began_at, route.needs_mark, request, read).await;
        let is_unknown = written.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown);
        let abandoned_until =
            if is_unknown { latest_until } else { first_until.filter(|_| is_repeated) };
        if let Some(moment) = abandoned_until {
            sleep_until(moment).await;
        }
        written.map(|(value, answered)| Written { value, is_overtaken: answered.is_overtaken })
    }
}
