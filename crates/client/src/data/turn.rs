//! The turns of the Redis port (`docs/internals/protocols/turns.md`).

use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{EndTurn, EndTurnReply, Frame, Hops, TakeTurnReply};
use dynkv_ring::{PartitionId, Position};
use tokio::time::Instant;

use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, read_reply};
use crate::calls::write::{Attempt, Route};
use crate::data::get::fetched;
use crate::inner::{Inner, deadline};
use crate::{Client, Error, Fetched, Turn};

impl Inner {
    /// Whether a request for a turn passes over a replica from its beginning.
    pub(crate) fn has_banned_a_home(&self, partition: PartitionId) -> bool {
        let view = self.view();
        let health = self.health.lock();
        view.ring().homes(partition).iter().any(|home| health.is_banned(*home, Instant::now()))
    }

    /// Sends the read that begins a turn.
    pub(crate) async fn take_turn(
        &self,
        routing: Routing,
        request: impl FnMut(u32, &Attempts) -> Frame + Send,
    ) -> Result<Fetched, Error> {
        let asked_at = Instant::now();
        let read = |frame: &Frame| read(frame, asked_at);
        let (mut read, answered) =
            self.call_overtaking(routing, asked_at, false, request, read).await?;
        read.turn.iter_mut().for_each(|turn| turn.node = answered.node);
        Ok(read)
    }
}

fn read(frame: &Frame, asked_at: Instant) -> Result<Answer<Fetched>, AttemptError> {
    let TakeTurnReply { get, id, ballot, needs_write, has_passed, .. } = read_reply(frame)?;
    let mut answer = fetched(get, frame.body.clone())?;
    let turn = Turn { id, node: id.leader, asked_at, ballot, needs_write, has_passed };
    answer.value.turn = Some(Box::new(turn));
    Ok(answer)
}

impl Client {
    /// For the Redis port: ends a turn without a change.
    ///
    /// # Errors
    /// [`Error`] if the turn has passed, or if its read may not have reached a majority.
    #[doc(hidden)]
    pub async fn end_turn(
        &self,
        bucket: &str,
        key: Bytes,
        turn: Turn,
        timeout: Duration,
    ) -> Result<(), Error> {
        let inner = &self.inner;
        let partition = Position::of(bucket, &key).partition(inner.view().ring().partitions());
        let get = dynkv_proto::Get {
            bucket: bucket.into(),
            key: key.into(),
            r: None,
            pr: None,
            timeout_ms: 0,
            hops: Hops::default(),
            trace: false,
        };
        let mut message = EndTurn { get };
        let route = Route {
            partition,
            is_at_leader: true,
            needs_mark: false,
            preferred: None,
            retry: RetryPolicy::Turn,
            deadline: deadline(inner, Some(timeout)),
            repeat_after: None,
            trace: None,
            turn: Some(turn),
        };
        let attempt = |timeout_ms, _: &Attempts| {
            message.get.timeout_ms = timeout_ms;
            Attempt { frame: Frame::new(&message, Bytes::new()), early_until: None }
        };
        let read = |frame: &Frame| Ok(Answer::new((), read_reply::<EndTurnReply>(frame)?.view));
        inner.write(route, attempt, read).await.map(drop)
    }
}
