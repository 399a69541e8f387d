//! Coordinates the requests of clients, each in its own task.
//!
//! Home replicas of the key coordinate. Other nodes [forward](forward) the request to one, and
//! coordinate it only if none is reachable. [`Quorum`](quorum::Quorum) counts the answers and
//! decides when they are enough.

mod absence;
mod answer;
mod catch_up;
mod condition;
mod forward;
mod get;
mod late;
mod lead;
mod list;
mod list_many;
mod map;
mod merged_read;
mod once;
mod promises;
mod put;
mod put_check;
mod quorum;
mod read;
mod read_repair;
mod replicate;
mod request;
mod retry;
mod touch;
mod trace;
mod write;
mod write_queue;

pub(crate) use self::request::Coordinated;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use dynkv_net::Responder;
use dynkv_proto::{
    ChangeMap, EditMap, Failure, FailureCode, Frame, FullClockReply, FullPutWith, Get, Hops,
    Lifetime, List, ListAll, Put, PutId, PutWith, Restore, Touch, check_bucket_name,
};
use dynkv_ring::{PartitionId, Position};
use tokio::sync::Semaphore;
use tracing::{Instrument, Span, debug_span};

use crate::{
    cluster::View,
    coordinator::{
        answer::Answer,
        request::{Context, failure},
        trace::Trace,
        write_queue::WriteQueue,
    },
    core::Core,
    metrics::{Operation, Usage},
    replica::put_ids::{Attempt, RETRY_WINDOW},
    tasks,
};

/// Client requests in progress; more are refused at once.
pub(crate) const REQUESTS_MAX: usize = 4096;

/// Coordinates the requests of clients.
pub(crate) struct Coordinator {
    core: Arc<Core>,
    /// One permit per request in progress.
    requests: Arc<Semaphore>,
    write_queue: Arc<WriteQueue>,
}

impl Coordinator {
    pub(crate) fn new(core: Arc<Core>) -> Coordinator {
        Coordinator {
            core,
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            write_queue: Arc::new(WriteQueue::new()),
        }
    }

    /// Waits until no request is in progress. After that, new ones are refused.
    pub(crate) async fn drain(&self) {
        if let Ok(all) = self.requests.acquire_many(REQUESTS_MAX as u32).await {
            all.forget();
        }
    }

    /// A time that the id of a change in `partition` may have.
    pub(crate) fn clock(&self, partition: u32) -> FullClockReply {
        map::clock(&self.core, partition)
    }

    /// Checks a client's request, then coordinates or forwards it in a new task.
    pub(crate) fn accept<R: Coordinated + Send + 'static>(
        &self,
        mut request: R,
        body: Bytes,
        responder: Responder,
        usage: Option<Usage>,
    ) {
        let core = &self.core;
        let Ok(permit) = self.requests.clone().try_acquire_owned() else {
            core.metrics.requests_refused_overload.inc();
            let failure = Failure::not_done(
                FailureCode::Overloaded,
                format!(
                    "node {1} already handles {0} requests: try again after a pause",
                    REQUESTS_MAX, core.cluster.me.id
                ),
            );
            responder.send(Frame::new(&failure, Bytes::new()));
            return;
        };
        let trace = Trace::new(request.is_traced());
        let answer =
            Answer::new(core, request.operation(), permit, responder, trace.clone(), usage);
        let view = core.cluster.view();
        if let Err(reason) = core.cluster.serving(&view) {
            return answer.failed(&failure(&view, FailureCode::NotServing, reason.to_string()));
        }
        if let Err(error) = check_bucket_name(request.bucket()) {
            return answer.failed(&failure(&view, FailureCode::Invalid, error.to_string()));
        }
        let (timeout_ms, hops) = request.timeout_and_hops();
        let (timeout, forwarded) =
            (Duration::from_millis(u64::from(*timeout_ms)).min(RETRY_WINDOW), hops.0 > 0);
        let properties = view.buckets.get(request.bucket()).clone();
        let members = match request.partition(&view) {
            Some(partition) => core.configurations.members(partition),
            None => Arc::default(),
        };
        let context = Context {
            deadline: answer.arrived + timeout,
            properties,
            view,
            members,
            forwarded,
            is_once: false,
            write_queue: self.write_queue.clone(),
            trace,
        };
        let core = core.clone();
        let is_home = !R::NEEDS_HOME || context.members.homes.contains(&core.cluster.me.id);
        let span = request.span();
        let leads = |(_, attempt)| condition::leads(&core, &context, attempt);
        let yields = !forwarded && !request.conditional().is_none_or(leads);
        if is_home && !yields {
            // Boxed, because the task has several kilobytes, and Tokio would copy it several times.
            tasks::spawn(Box::pin(request.run(core, context, body, answer).instrument(span)));
        } else if !forwarded {
            tasks::spawn(forward::forward(core, context, request, body, answer).instrument(span));
        } else {
            let message = format!(
                "node {} is not a home replica of this key in its view",
                core.cluster.me.id
            );
            answer.failed(&failure(&context.view, FailureCode::NotHome, message));
        }
    }
}

fn partition_of(view: &View, bucket: &str, key: &[u8]) -> PartitionId {
    Position::of(bucket, key).partition(view.membership.partitions())
}

/// Tells requests without a put id apart in detailed logs.
fn new_request_id() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(1);
    COUNT.fetch_add(1, Ordering::Relaxed)
}

impl Coordinated for Get {
    const IS_READ: bool = true;
    const FALLS_BACK: bool = true;

    fn operation(&self) -> Operation {
        Operation::Get
    }
    fn span(&self) -> Span {
        debug_span!("get", request_id = new_request_id())
    }
    fn bucket(&self) -> &str {
        &self.bucket
    }
    fn key(&self) -> Option<&Bytes> {
        Some(&self.key)
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        Some(partition_of(view, &self.bucket, &self.key))
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        (&mut self.timeout_ms, &mut self.hops)
    }
    fn is_traced(&self) -> bool {
        self.trace
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        get::get(core, context, self, answer).await;
    }
}

impl Coordinated for Put {
    const IS_READ: bool = false;
    const FALLS_BACK: bool = true;

    fn operation(&self) -> Operation {
        if self.tombstone { Operation::Delete } else { Operation::Put }
    }
    fn span(&self) -> Span {
        debug_span!("put", put_id = %self.put_id)
    }
    fn bucket(&self) -> &str {
        &self.bucket
    }
    fn key(&self) -> Option<&Bytes> {
        Some(&self.key)
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        Some(partition_of(view, &self.bucket, &self.key))
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        (&mut self.timeout_ms, &mut self.hops)
    }
    fn is_traced(&self) -> bool {
        self.trace
    }
    // Not `async`, because the task would hold all arguments twice.
    fn run(
        self,
        core: Arc<Core>,
        context: Context,
        body: Bytes,
        answer: Answer,
    ) -> impl Future<Output = ()> + Send {
        let request = PutWith { put: self, lifetime: Lifetime::OfBucket, if_tag: None };
        put::put(core, context, FullPutWith::new(request, None), body, answer)
    }
}

impl Coordinated for FullPutWith {
    const IS_READ: bool = false;
    const FALLS_BACK: bool = true;

    fn operation(&self) -> Operation {
        self.put.operation()
    }
    fn span(&self) -> Span {
        self.put.span()
    }
    fn bucket(&self) -> &str {
        &self.put.bucket
    }
    fn key(&self) -> Option<&Bytes> {
        self.put.key()
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        self.put.partition(view)
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        self.put.timeout_and_hops()
    }
    fn is_traced(&self) -> bool {
        self.put.trace
    }
    fn conditional(&self) -> Option<(PutId, Attempt)> {
        self.if_tag.map(|_| (self.put.put_id, put::attempt_of(&self.put)))
    }
    async fn run(self, core: Arc<Core>, context: Context, body: Bytes, answer: Answer) {
        put::put(core, context, self, body, answer).await;
    }
}

impl Coordinated for ChangeMap {
    const IS_READ: bool = false;
    const FALLS_BACK: bool = true;

    fn operation(&self) -> Operation {
        Operation::Put
    }
    fn span(&self) -> Span {
        debug_span!("change", put_id = %self.id)
    }
    fn bucket(&self) -> &str {
        &self.bucket
    }
    fn key(&self) -> Option<&Bytes> {
        Some(&self.key)
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        Some(partition_of(view, &self.bucket, &self.key))
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        (&mut self.timeout_ms, &mut self.hops)
    }
    async fn run(self, core: Arc<Core>, context: Context, body: Bytes, answer: Answer) {
        map::change(core, context, (EditMap::new(self), false), body, answer).await;
    }
}

impl Coordinated for Restore {
    const IS_READ: bool = false;
    const FALLS_BACK: bool = true;

    fn operation(&self) -> Operation {
        Operation::Put
    }
    fn span(&self) -> Span {
        self.change.span()
    }
    fn bucket(&self) -> &str {
        &self.change.bucket
    }
    fn key(&self) -> Option<&Bytes> {
        self.change.key()
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        self.change.partition(view)
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        self.change.timeout_and_hops()
    }
    async fn run(self, core: Arc<Core>, context: Context, body: Bytes, answer: Answer) {
        map::restore(core, context, self, body, answer).await;
    }
}

impl Coordinated for EditMap {
    const IS_READ: bool = false;
    const FALLS_BACK: bool = true;

    fn operation(&self) -> Operation {
        self.change.operation()
    }
    fn span(&self) -> Span {
        self.change.span()
    }
    fn bucket(&self) -> &str {
        self.change.bucket()
    }
    fn key(&self) -> Option<&Bytes> {
        self.change.key()
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        self.change.partition(view)
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        self.change.timeout_and_hops()
    }
    async fn run(self, core: Arc<Core>, context: Context, body: Bytes, answer: Answer) {
        map::change(core, context, (self, true), body, answer).await;
    }
}

impl Coordinated for Touch {
    const IS_READ: bool = false;
    const FALLS_BACK: bool = true;

    fn operation(&self) -> Operation {
        Operation::Put
    }
    fn span(&self) -> Span {
        debug_span!("touch", request_id = new_request_id())
    }
    fn bucket(&self) -> &str {
        self.get.bucket()
    }
    fn key(&self) -> Option<&Bytes> {
        self.get.key()
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        self.get.partition(view)
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        self.get.timeout_and_hops()
    }
    fn is_traced(&self) -> bool {
        self.get.trace
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        touch::touch(core, context, self, answer).await;
    }
}

impl Coordinated for List {
    const IS_READ: bool = true;
    // A fallback has only hints, which are not sorted by key.
    const FALLS_BACK: bool = false;

    fn operation(&self) -> Operation {
        Operation::List
    }
    fn span(&self) -> Span {
        debug_span!("list", request_id = new_request_id())
    }
    fn bucket(&self) -> &str {
        &self.bucket
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        (self.partition < view.membership.partitions().get()).then_some(PartitionId(self.partition))
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        (&mut self.timeout_ms, &mut self.hops)
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        list::list(core, context, self, list::Ask::Enough, answer).await;
    }
}

impl Coordinated for ListAll {
    const IS_READ: bool = true;
    const FALLS_BACK: bool = false;

    fn operation(&self) -> Operation {
        Operation::List
    }
    fn span(&self) -> Span {
        self.list.span()
    }
    fn bucket(&self) -> &str {
        &self.list.bucket
    }
    fn partition(&self, view: &View) -> Option<PartitionId> {
        self.list.partition(view)
    }
    fn timeout_and_hops(&mut self) -> (&mut u32, &mut Hops) {
        self.list.timeout_and_hops()
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        list::list(core, context, self.list, list::Ask::All, answer).await;
    }
}
