//! Stops an emptying once a later one over the same keys is complete.
//!
//! Invariant: a run deletes only what it has read before a member confirmed its ticket, and it is
//! complete only after all members have voided the tickets of earlier runs. So no run deletes a
//! write that was sent after a later run was complete. This needs no clock, and no sign from the
//! caller. See `docs/internals/protocols/late-attempts.md`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dynkv_client::proto::{EmptyingStep, TrackEmptying, TrackEmptyingReply};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use tokio::time::Instant;

use super::{Emptying, errors, is_forbidden};
use crate::nodes::{NodeAnswer, Question, answer_time, ask_each, member_ids};

/// Why a run must not delete what it has just read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Stop {
    #[error("a later emptying of these keys is complete")]
    Overtaken,
    #[error("no member confirms that this is the latest emptying of these keys")]
    Unconfirmed,
}

/// The tickets that the members have given a run.
pub(super) struct Tickets<'a> {
    client: &'a Client,
    emptying: &'a Emptying,
    /// The quickest member comes first.
    given: Vec<(NodeId, u64)>,
    /// The index of the ticket that was confirmed last.
    confirmed: AtomicUsize,
}

impl<'a> Tickets<'a> {
    /// Asks each member for a ticket. Fails only if the client may not empty the bucket.
    pub(super) async fn take(
        client: &'a Client,
        emptying: &'a Emptying,
    ) -> Result<Tickets<'a>, Error> {
        let confirmed = AtomicUsize::new(0);
        let mut tickets = Tickets { client, emptying, given: Vec::new(), confirmed };
        let mut rows = tickets.tell_all(EmptyingStep::Begin).await;
        rows.sort_by_key(|row| row.answered().map(|(_, (_, arrived))| *arrived));
        let answers = rows.iter().filter_map(NodeAnswer::answered);
        tickets.given = answers.filter_map(|(node, (it, _))| Some((node, it.ticket?))).collect();
        errors(rows).into_iter().find(is_forbidden).map_or(Ok(tickets), Err)
    }

    /// Has one member confirm that no later run is complete.
    pub(super) async fn check(&self) -> Result<(), Stop> {
        let first = self.confirmed.load(Ordering::Relaxed);
        let mut order = (first..self.given.len()).chain(0..first).peekable();
        while let Some(at) = order.next() {
            let (node, _) = self.given[at];
            let is_last = order.peek().is_none();
            let timeout = if is_last { self.emptying.timeout } else { answer_time(self.client) };
            // A later run does not tell a node that has left.
            if self.client.view().membership().member(&node).is_none() {
                continue;
            }
            match self.tell(node, EmptyingStep::Ask, timeout).await {
                Ok((reply, _)) if reply.is_overtaken => return Err(Stop::Overtaken),
                Ok((reply, _)) if reply.ticket.is_some() => {
                    self.confirmed.store(at, Ordering::Relaxed);
                    return Ok(());
                }
                _ => {}
            }
        }
        Err(Stop::Unconfirmed)
    }

    /// Voids the tickets of earlier runs. Returns why one of them may go on.
    pub(super) async fn end(&self) -> Option<String> {
        self.tell_all(EmptyingStep::End).await.into_iter().find_map(|row| {
            let error = row.answer.err()?;
            Some(format!("{} may let an earlier emptying go on: {error}", row.node))
        })
    }

    async fn tell_all(&self, step: EmptyingStep) -> Vec<NodeAnswer<(TrackEmptyingReply, Instant)>> {
        let members = member_ids(&self.client.view());
        ask_each(self.client, &members, |node| self.tell(node, step, answer_time(self.client)))
            .await
    }

    /// Returns the reply, and when it has arrived.
    fn tell(
        &self,
        node: NodeId,
        step: EmptyingStep,
        timeout: Duration,
    ) -> Question<(TrackEmptyingReply, Instant)> {
        let Emptying { bucket, prefix, .. } = self.emptying;
        let mut request = TrackEmptying::new(step, bucket, prefix.clone().into());
        request.ticket = self.given.iter().find(|(giver, _)| *giver == node).map(|(_, it)| *it);
        let client = self.client.clone();
        Box::pin(async move {
            let reply = client.track_emptying(node, &request, timeout).await?;
            Ok((reply, Instant::now()))
        })
    }
}
