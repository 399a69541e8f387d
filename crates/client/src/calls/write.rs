//! Sends a write of any kind.

use dynkv_net::Class;
use dynkv_proto::{Frame, Outcome};
use dynkv_ring::{NodeId, PartitionId};
use tokio::time::{Instant, sleep_until};

use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target};
use crate::inner::Inner;
use crate::{Error, Trace};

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
        let Route { partition, preferred, retry, deadline, repeat_after, trace, .. } = route;
        let target = if route.is_at_leader { Target::Leader } else { Target::Partition }(partition);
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
            frame
        };
        let written = self.call_overtaking(routing, route.needs_mark, request, read).await;
        let is_unknown = written.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown);
        let abandoned_until =
            if is_unknown { latest_until } else { first_until.filter(|_| is_repeated) };
        if let Some(moment) = abandoned_until {
            sleep_until(moment).await;
        }
        written.map(|(value, is_overtaken)| Written { value, is_overtaken })
    }
}
