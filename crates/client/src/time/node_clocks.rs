//! Asks nodes for their time, which dates changes and decides expiries.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Clock, ClockReply, Digest, Frame};
use dynkv_ring::PartitionId;
use tokio::time::Instant;

use crate::calls::attempts::{Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target, read_reply};
use crate::inner::{Inner, deadline};
use crate::{Client, Error};

/// How long the client counts on from the time that a node has told it.
const AGE_MAX: Duration = Duration::from_secs(30);

impl Client {
    /// A time that has certainly passed in the cluster, in milliseconds since 1970. Values that
    /// expire until then are gone, also if the clock of one machine is wrong.
    ///
    /// `None` if the node that answered does not know the time, because it has not reached another
    /// machine since its start.
    ///
    /// # Errors
    /// [`Error`] if no node answers within `timeout`.
    pub async fn passed_ms(&self, timeout: Duration) -> Result<Option<u64>, Error> {
        let (inner, deadline) = (&self.inner, deadline(&self.inner, Some(timeout)));
        inner.ensure_founded(deadline).await?;
        Ok(inner.clock(PartitionId(0), deadline).await?.passed_ms)
    }

    /// The time of the cluster in milliseconds since 1970, for the times of attempts. It sends no
    /// request, and is `None` unless [`learn_time`](Client::learn_time) has succeeded lately.
    pub fn time_ms(&self) -> Option<u64> {
        self.inner.time_ms_at(Instant::now())
    }

    /// Asks a node for the time, unless that was done a moment ago. Waits at most 250 ms.
    ///
    /// The time stays unknown while the clocks that the node has heard do not agree.
    pub async fn learn_time(&self) {
        self.inner.learn_time().await;
    }

    /// For simulations: acts as if the clocks of this machine had stood still for this long.
    #[doc(hidden)]
    pub fn lose_time(&self, lost_ms: u64) {
        self.inner.lose_time(lost_ms);
    }
}

impl Inner {
    /// What a replica of `partition` would say about the time now.
    pub(crate) async fn clock(
        &self,
        partition: PartitionId,
        deadline: Instant,
    ) -> Result<ClockReply, Error> {
        let known = [None, Some(partition)].into_iter().find_map(|key| {
            self.told.lock().get(&key).filter(|(_, at)| at.elapsed() < AGE_MAX).cloned()
        });
        if let Some((mut reply, at)) = known {
            let later = |ms: u64| ms.saturating_add(at.elapsed().as_millis() as u64);
            (reply.now_ms, reply.passed_ms) = (later(reply.now_ms), reply.passed_ms.map(later));
            return Ok(reply);
        }
        let reply = self.ask_clock(Target::Partition(partition), partition, deadline).await?;
        // The next node may know the time.
        if reply.passed_ms.is_some() {
            let key = (!reply.is_for_all).then_some(partition);
            self.told.lock().insert(key, (reply.clone(), Instant::now()));
        }
        Ok(reply)
    }

    pub(crate) async fn ask_clock(
        &self,
        target: Target,
        partition: PartitionId,
        deadline: Instant,
    ) -> Result<ClockReply, Error> {
        let routing = Routing {
            target,
            preferred: None,
            retry: RetryPolicy::Read,
            class: Class::Foreground,
            deadline,
            repeat_after: None,
            trace: None,
        };
        let frame = Frame::new(&Clock { partition: partition.0 }, Bytes::new());
        let read =
            |frame: &Frame| Ok(Answer::new(read_reply::<ClockReply>(frame)?, Digest::default()));
        self.call(routing, |_, _: &Attempts| frame.clone(), read).await
    }
}
