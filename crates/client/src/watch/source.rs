//! One member whose log a watch follows, and the requests to it.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    CursorToken, Frame, PartitionSet, WatchPoll, WatchPollReply, WatchStart, WatchStartReply,
};
use dynkv_ring::NodeId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target, attempt_error, read_reply};
use crate::data::get::{Fetched, fetched};
use crate::error::Error;
use crate::inner::Inner;

/// How long a node holds a poll without changes. A dead node is noticed earlier, by its connection.
const WAIT: Duration = Duration::from_secs(50);

/// How long the client waits for the reply to a poll, in addition to [`WAIT`].
const ANSWER_TIME: Duration = Duration::from_secs(20);

/// The time for a node to make its offer.
const OFFER_TIME: Duration = Duration::from_secs(2);

/// After so many failed polls in a row, or one failed offer, a source counts as down.
pub(super) const FAILURES_MAX: u32 = 6;

/// The pause before a watch repeats a request that has failed.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// The keys that a watch follows, and its client.
pub(super) struct Scope {
    pub(super) inner: Arc<Inner>,
    pub(super) bucket: String,
    pub(super) prefix: Bytes,
}

impl Scope {
    /// Divides a limit of concurrent `requests` among the client's running listings, because all
    /// watches of a gateway list at the same time after a node crashes.
    pub(super) fn share_of(&self, requests: usize) -> usize {
        let listings = Arc::strong_count(&self.inner.listings) - 1;
        (requests / listings.max(1)).max(1)
    }

    /// Runs a request in its own task, so that it does not time out while the consumer of the watch
    /// is busy. Dropping the returned future aborts the task.
    pub(super) fn apart<T: Send + 'static>(
        &self,
        request: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let mut task = JoinSet::new();
        task.spawn(request);
        Box::pin(async move {
            match task.join_next().await {
                Some(Ok(answer)) => answer,
                Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
                // The runtime is shutting down.
                _ => pending().await,
            }
        })
    }
}

/// A member of the cluster.
pub(super) struct Source {
    pub(super) node: NodeId,
    /// The node's latest offer: the id and the end of its log, and the partitions that it has.
    pub(super) offer: Option<WatchStartReply>,
    /// The numbers of replicas in that offer.
    pub(super) replicas: Bytes,
    /// How far the watch has read the log. A resumed watch knows this before the offer arrives.
    pub(super) place: Option<Place>,
    /// The requests in a row that have failed.
    pub(super) failures: u32,
    /// Whether the watch awaits the node's first offer, or the first after a gap in its log.
    pub(super) is_awaited: bool,
    /// Whether polls must wait for a new offer: at the start, and after a failure or a gap.
    pub(super) needs_offer: bool,
    offering: Option<BoxFuture<'static, Result<Offer, Error>>>,
    /// One at a time, so that the states of a key arrive in the order in which they were read.
    polling: Option<Polling>,
}

/// An offer, and the number of replicas of each partition if n has ever changed.
pub(super) type Offer = (WatchStartReply, Bytes);

type Polling = BoxFuture<'static, Result<Polled, AttemptError>>;

/// A place in the log of a source.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// Names the log and the partitions: see [`name_of`].
    pub(super) name: u64,
    pub(super) position: u64,
    /// Whether the watch has followed this log since its latest reset.
    pub(super) is_unbroken: bool,
    /// Whether the cursor says that an earlier watch delivered a state from this node that no
    /// majority was known to have.
    pub(super) is_relied_on: bool,
}

/// The answer to a poll.
pub(super) struct Polled {
    pub(super) node: NodeId,
    /// The log position at which the poll began.
    pub(super) from: u64,
    /// The number of reads that the watch had done when it sent the poll.
    pub(super) reads_done: u64,
    pub(super) reply: WatchPollReply,
    /// The changed keys, each with its state and the cluster's time (0 if no value expires).
    pub(super) keys: Vec<(Bytes, Fetched, u64)>,
}

/// The result of a request to a source.
pub(super) enum Answered {
    Offer(Result<Offer, Error>),
    Poll(Result<Polled, AttemptError>),
}

/// A cursor sets this bit in the name of a log if the watch relies on that node. [`name_of`] leaves
/// the bit clear.
pub(super) const RELIED_ON: u64 = 1;

/// A hash of an offer's log id and partitions. A position is valid only while this name is
/// unchanged.
pub(super) fn name_of(offer: &WatchStartReply) -> u64 {
    CursorToken::hash([&offer.log.to_be_bytes()[..], offer.partitions.as_bytes()]) & !RELIED_ON
}

impl Source {
    pub(super) fn new(node: NodeId) -> Source {
        Source {
            node,
            offer: None,
            replicas: Bytes::new(),
            place: None,
            failures: 0,
            is_awaited: true,
            needs_offer: true,
            offering: None,
            polling: None,
        }
    }

    /// The partitions that the watch follows at this node.
    pub(super) fn partitions(&self) -> Option<&PartitionSet> {
        self.place.and(self.offer.as_ref()).map(|offer| &offer.partitions)
    }

    /// How many replicas `partition` has, if the node is up and has said so.
    pub(super) fn replicas_of(&self, partition: u32) -> Option<usize> {
        let count = self.replicas.get(partition as usize).filter(|_| self.failures < FAILURES_MAX);
        count.map(|count| usize::from(*count))
    }

    /// Gives up the log and its poll. Returns whether the watch had followed it.
    pub(super) fn leave_log(&mut self) -> bool {
        (self.offer, self.polling) = (None, None);
        self.place.take().is_some()
    }

    /// Asks for an offer, unless that is under way.
    pub(super) fn begin_offer(&mut self, scope: &Arc<Scope>) {
        self.offering.get_or_insert_with(|| scope.apart(offer(scope.clone(), self.node)));
    }

    /// Sends a poll, unless one is under way or there is no log to poll.
    pub(super) fn begin_poll(&mut self, scope: &Arc<Scope>, reads_done: u64) {
        if self.polling.is_none() {
            // After a failure, ask for an immediate reply, because only a reply clears `failures`.
            let wait = if self.failures > 0 { Duration::ZERO } else { WAIT };
            self.polling = self.poll(scope, wait, reads_done);
        }
    }

    /// A poll from the present place, if there is a log to poll.
    pub(super) fn poll(&self, scope: &Scope, wait: Duration, reads_done: u64) -> Option<Polling> {
        let (offer, place) = self.offer.as_ref().zip(self.place).filter(|_| !self.needs_offer)?;
        let request = WatchPoll {
            bucket: scope.bucket.clone(),
            prefix: scope.prefix.clone().into(),
            partitions: offer.partitions.clone(),
            log: offer.log,
            position: place.position,
            reserved: (),
            wait_ms: wait.as_millis() as u32,
        };
        Some(poll(scope.inner.clone(), self.node, request, reads_done).boxed())
    }

    /// The answer to a request, if one has ended.
    pub(super) fn answered(&mut self, context: &mut Context<'_>) -> Option<Answered> {
        let offer = ended(&mut self.offering, context).map(Answered::Offer);
        offer.or_else(|| ended(&mut self.polling, context).map(Answered::Poll))
    }
}

fn ended<T>(request: &mut Option<BoxFuture<'static, T>>, context: &mut Context<'_>) -> Option<T> {
    let Poll::Ready(answer) = request.as_mut()?.poll_unpin(context) else { return None };
    *request = None;
    Some(answer)
}

async fn offer(scope: Arc<Scope>, node: NodeId) -> Result<Offer, Error> {
    let request = WatchStart { bucket: scope.bucket.clone() };
    let frame = |_, _: &Attempts| Frame::new(&request, Bytes::new());
    let read = |frame: &Frame| {
        let reply: WatchStartReply = read_reply(frame)?;
        let view = reply.view;
        Ok(Answer::new((reply, frame.body.clone()), view))
    };
    scope.inner.call(routing(node), frame, read).await
}

fn routing(node: NodeId) -> Routing {
    Routing {
        target: Target::Node(node),
        preferred: None,
        retry: RetryPolicy::Read,
        // Gets and puts have another stream, and do not wait behind the answers.
        class: Class::Background,
        deadline: Instant::now() + OFFER_TIME,
        repeat_after: None,
        trace: None,
    }
}

async fn poll(
    inner: Arc<Inner>,
    node: NodeId,
    request: WatchPoll,
    reads_done: u64,
) -> Result<Polled, AttemptError> {
    let routing = routing(node);
    let connection = inner.connect(&inner.view(), node, &routing, OFFER_TIME).await?;
    // `Inner::ask` is avoided, because it would record the poll's wait as the node's latency.
    let frame = inner.scoped(&inner.view(), Frame::new(&request, Bytes::new()));
    let call = connection.call(routing.class, frame, WAIT + ANSWER_TIME);
    let frame = call.await.map_err(attempt_error)?;
    let mut reply: WatchPollReply = read_reply(&frame)?;
    let (mut body, mut keys) = (frame.body, Vec::new());
    for watched in std::mem::take(&mut reply.keys) {
        let values = body.split_to(body.len().min(watched.body_bytes as usize));
        let now_ms = watched.state.expiry.as_ref().map_or(0, |(now_ms, _)| *now_ms);
        keys.push((watched.key.0, fetched(watched.state, values)?.value, now_ms));
    }
    Ok(Polled { node, from: request.position, reads_done, reply, keys })
}
