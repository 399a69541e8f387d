//! The nodes that a watch follows: how they are chosen and polled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Blob, CursorToken, Failure, FailureCode, Feature, Frame, PartitionSet, WatchPoll,
    WatchPollReply, WatchStart, WatchStartReply,
};
use dynkv_ring::NodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::get::fetched;
use crate::inner::Inner;
use crate::request::{Answer, Routing, Target, attempt_error, read_reply};
use crate::{Error, Fetched};

/// How long a node holds a poll without changes. A dead node is noticed earlier, by its connection.
const WAIT: Duration = Duration::from_secs(50);

/// The further time for the answer to a poll.
const ANSWER_TIME: Duration = Duration::from_secs(20);

/// The time for a node to make its offer.
const OFFER_TIME: Duration = Duration::from_secs(2);

/// A node that a watch follows.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) node: NodeId,
    pub(crate) partitions: PartitionSet,
    pub(crate) log: u64,
    pub(crate) position: u64,
    pub(crate) list_from: Option<(u32, Blob)>,
    /// The polls in a row that have failed.
    pub(crate) failures: u32,
}

/// Names the partitions of all sources.
pub(crate) fn assignment(sources: &[Source]) -> u64 {
    CursorToken::hash(sources.iter().map(|source| source.partitions.as_bytes()))
}

/// The answers of the nodes to [`WatchStart`], in the order of their arrival.
pub(crate) struct Offers {
    pub(crate) of: Vec<(NodeId, WatchStartReply)>,
    /// The number of partitions of the cluster.
    partitions: u32,
}

impl Offers {
    pub(crate) fn get(&self, node: NodeId) -> Option<&WatchStartReply> {
        self.of.iter().find(|(other, _)| *other == node).map(|(_, offer)| offer)
    }

    /// Gives each partition to the first of `nodes` that has it.
    pub(crate) fn assign(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<Source> {
        let mut is_free = vec![true; self.partitions as usize];
        let source = |node| {
            let WatchStartReply { log, position, partitions, .. } = self.get(node)?;
            let take = |at: &u32| is_free.get_mut(*at as usize).is_some_and(std::mem::take);
            let partitions: PartitionSet = partitions.iter().filter(take).collect();
            partitions.iter().next()?;
            let (log, position) = (*log, *position);
            Some(Source { node, partitions, log, position, list_from: None, failures: 0 })
        };
        nodes.into_iter().filter_map(source).collect()
    }

    /// The number of partitions for which `sources` have no node.
    pub(crate) fn missing(&self, sources: &[Source]) -> usize {
        let assigned = sources.iter().map(|source| source.partitions.iter().count()).sum();
        (self.partitions as usize).saturating_sub(assigned)
    }
}

/// Asks all members for their offers. Returns when those of `awaited` have answered or failed, and
/// the other offers leave nothing to wish for.
pub(crate) async fn offers(
    inner: Arc<Inner>,
    bucket: String,
    mut awaited: Vec<NodeId>,
) -> Result<Offers, Error> {
    let deadline = Instant::now() + inner.options.timeout;
    inner.ensure_founded(deadline).await?;
    inner.ensure_enabled(Feature::Data, deadline).await?;
    let view = inner.view();
    let mut nodes: Vec<_> = view.membership().members().map(|state| state.member.id).collect();
    awaited.retain(|node| nodes.contains(node));
    // The first answers win, so a random order spreads the watches over the nodes.
    let first = inner.new_put_id().0 % nodes.len().max(1) as u128;
    nodes.rotate_left(first as usize);
    let request = WatchStart { bucket };
    let mut asked: FuturesUnordered<_> =
        nodes.into_iter().map(|node| offer(&inner, node, &request)).collect();
    let mut offers =
        Offers { of: Vec::new(), partitions: view.ring().partitions().ids().count() as u32 };
    let mut failed = None;
    while let Some((node, answer)) = asked.next().await {
        awaited.retain(|other| *other != node);
        match answer {
            Ok(offer) => offers.of.push((node, offer)),
            Err(error) if error.code() == Some(FailureCode::Forbidden) => return Err(error),
            Err(error) => failed = failed.or(Some(error)),
        }
        let connected = offers.of.iter().filter(|(_, offer)| !offer.is_isolated);
        let is_enough = || offers.missing(&offers.assign(connected.map(|(node, _)| *node))) == 0;
        if awaited.is_empty() && is_enough() {
            return Ok(offers);
        }
    }
    match failed {
        Some(error) if offers.of.is_empty() => Err(error),
        _ => Ok(offers),
    }
}

async fn offer(
    inner: &Inner,
    node: NodeId,
    request: &WatchStart,
) -> (NodeId, Result<WatchStartReply, Error>) {
    let frame = |_, _: &Attempts| Frame::new(request, Bytes::new());
    let read = |frame: &Frame| {
        let reply: WatchStartReply = read_reply(frame)?;
        let view = reply.view;
        Ok(Answer::new(reply, view))
    };
    (node, inner.call(routing(node), frame, read).await)
}

fn routing(node: NodeId) -> Routing {
    Routing {
        target: Target::Node(node),
        preferred: None,
        retry: RetryPolicy::Read,
        // Gets and puts have another stream, and do not wait behind the answers.
        class: Class::Background,
        deadline: Instant::now() + OFFER_TIME,
        trace: None,
    }
}

/// The answer to a poll, and its keys with their states.
pub(crate) type Polled = (WatchPollReply, Vec<(Bytes, Fetched)>);

/// Polls a source once.
pub(crate) async fn poll(
    inner: &Inner,
    bucket: String,
    prefix: Bytes,
    source: Source,
) -> Result<Polled, AttemptError> {
    let Source { node, partitions, log, position, list_from, .. } = source;
    let (prefix, wait_ms) = (prefix.into(), WAIT.as_millis() as u32);
    let request = WatchPoll { bucket, prefix, partitions, log, position, list_from, wait_ms };
    let routing = routing(node);
    let connection = inner.connect(&inner.view(), node, &routing, OFFER_TIME).await?;
    // Not `Inner::ask`, which would take the wait for the latency of the node.
    let call =
        connection.call(routing.class, Frame::new(&request, Bytes::new()), WAIT + ANSWER_TIME);
    let frame = call.await.map_err(attempt_error)?;
    let mut reply: WatchPollReply = read_reply(&frame)?;
    let (mut body, mut keys) = (frame.body, Vec::new());
    for watched in std::mem::take(&mut reply.keys) {
        let values = body.split_to(body.len().min(watched.body_bytes as usize));
        keys.push((watched.key.0, fetched(watched.state, values)?.value));
    }
    Ok((reply, keys))
}

/// Whether a node has refused a poll only because it is busy. Another node would have to list.
pub(crate) fn is_busy(error: &AttemptError) -> bool {
    matches!(error, AttemptError::Failure(Failure { code: FailureCode::Overloaded, .. }))
}
