//! Stops an emptying once a later one over the same keys is complete.
//!
//! Invariant: a run deletes only what it has read before a member confirmed its ticket, and it is
//! complete only after all members have voided the tickets of earlier runs. So no run deletes a
//! write that was sent after a later run was complete. This needs no clock, and no sign from the
//! caller. See `docs/internals/protocols/late-attempts.md`.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dynkv_client::proto::{EmptyingStep, TrackEmptying, TrackEmptyingReply};
use dynkv_client::ring::NodeId;
use dynkv_client::vclock::HybridTime;
use dynkv_client::{Client, Error};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::{Emptying, errors, is_forbidden};
use crate::nodes::{NodeAnswer, Question, answer_time, ask_each, member_ids};

/// A `FLUSHDB` waits so long for a member that falls silent before its end.
const END_TIME: Duration = Duration::from_millis(200);

/// Why a run must not delete what it has just read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The run has nothing left to do.
    #[error("a later emptying of these keys is complete")]
    Overtaken,
    /// The members are out of reach, or have forgotten the run.
    #[error("no member confirms that this is the latest emptying of these keys")]
    Unconfirmed,
}

/// The tickets that the members have given a run.
#[derive(Debug)]
pub struct Tickets {
    client: Client,
    /// The request with which the run has begun.
    begin: TrackEmptying,
    /// The time limit for the last member that can confirm a ticket.
    timeout: Duration,
    /// The quickest member comes first.
    given: Vec<(NodeId, TrackEmptyingReply)>,
    /// The index of the ticket that was confirmed last.
    confirmed: AtomicUsize,
}

impl Tickets {
    fn new(client: &Client, Emptying { bucket, prefix, timeout, .. }: &Emptying) -> Tickets {
        Tickets {
            client: client.clone(),
            begin: TrackEmptying::new(EmptyingStep::Begin, bucket, prefix.clone().into()),
            timeout: *timeout,
            given: Vec::new(),
            confirmed: AtomicUsize::new(0),
        }
    }

    /// Asks each member for a ticket. Fails only if the client may not empty the bucket.
    pub(super) async fn take(client: &Client, emptying: &Emptying) -> Result<Tickets, Error> {
        let mut tickets = Tickets::new(client, emptying);
        let mut rows = tickets.tell_all(EmptyingStep::Begin).await;
        rows.sort_by_key(|row| row.answered().map(|(_, (_, arrived))| *arrived));
        let answers = rows.iter().filter_map(NodeAnswer::answered);
        tickets.given = answers.map(|(node, (reply, _))| (node, reply.clone())).collect();
        errors(rows).into_iter().find(is_forbidden).map_or(Ok(tickets), Err)
    }

    /// For a `FLUSHDB`: takes the tickets that arrive before `until`, and while its client
    /// `is_waiting`. `None` if there are none.
    pub async fn take_for_flush(
        client: &Client,
        bucket: &str,
        until: impl Future<Output = ()>,
        is_waiting: impl Fn() -> bool,
    ) -> Option<Tickets> {
        let mut tickets = Tickets::new(client, &Emptying::new(bucket));
        tickets.begin.is_flush = true;
        let questions = member_ids(&client.view()).into_iter().map(|node| {
            let answer = tickets.tell(node, EmptyingStep::Begin, answer_time(client));
            async move { Some((node, answer.await.ok()?.0)) }
        });
        let mut answers = pin!(FuturesUnordered::from_iter(questions).take_until(until));
        while let Some(answer) = answers.next().await
            && is_waiting()
        {
            tickets.given.extend(answer);
        }
        (!tickets.given.is_empty()).then_some(tickets)
    }

    /// For a `FLUSHDB`: its members give each later write a greater timestamp than this.
    pub fn earliest_time(&self) -> HybridTime {
        self.times().min().unwrap_or_default()
    }

    /// For a `FLUSHDB`: the greatest timestamp that its members had given out at its beginning.
    pub fn latest_time(&self) -> HybridTime {
        self.times().max().unwrap_or_default()
    }

    fn times(&self) -> impl Iterator<Item = HybridTime> {
        self.given.iter().map(|(_, reply)| reply.time.unwrap_or_default())
    }

    /// Has one member confirm that no later run is complete.
    pub async fn check(&self) -> Result<(), Stop> {
        let first = self.confirmed.load(Ordering::Relaxed);
        let mut order = (first..self.given.len()).chain(0..first).peekable();
        while let Some(at) = order.next() {
            let (node, _) = self.given[at];
            let is_last = order.peek().is_none();
            let timeout = if is_last { self.timeout } else { answer_time(&self.client) };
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

    /// For a `FLUSHDB`: voids the tickets of earlier ones at the members that have given it one.
    pub async fn end_briefly(&self) {
        let ends = self.given.iter().map(|(node, _)| self.tell(*node, EmptyingStep::End, END_TIME));
        join_all(ends).await;
    }

    async fn tell_all(&self, step: EmptyingStep) -> Vec<NodeAnswer<(TrackEmptyingReply, Instant)>> {
        let members = member_ids(&self.client.view());
        ask_each(&self.client, &members, |node| self.tell(node, step, answer_time(&self.client)))
            .await
    }

    /// Returns the reply, and when it has arrived.
    fn tell(
        &self,
        node: NodeId,
        step: EmptyingStep,
        timeout: Duration,
    ) -> Question<'static, (TrackEmptyingReply, Instant)> {
        let mut request = self.begin.clone();
        request.step = step;
        request.ticket =
            self.given.iter().find(|(giver, _)| *giver == node).and_then(|(_, it)| it.ticket);
        let client = self.client.clone();
        Box::pin(async move {
            let reply = client.track_emptying(node, &request, timeout).await?;
            Ok((reply, Instant::now()))
        })
    }
}
