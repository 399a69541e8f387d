//! Lists all keys after a reset. Unlike [`List`](crate::List), it retries a failed page for ever.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{Blob, Hops, ListReply};
use dynkv_ring::PartitionId;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::data::list_page::page;
use crate::error::Error;
use crate::watch::keys::Need;
use crate::watch::source::{FAILURE_PAUSE, Scope};
use crate::watch::sources::Coverage;

const PAGES_AT_ONCE: usize = 8;
const PAGE_KEYS: u32 = 128;

/// The keys of a partition that remain to be listed: those after `after`, or all if it is `None`.
#[derive(Clone)]
struct Part {
    partition: PartitionId,
    after: Option<Blob>,
    has_failed: bool,
}

/// The result of a request for a page.
pub(super) struct Paged {
    part: Part,
    reply: Result<ListReply, Error>,
}

/// The outcome of [`Listing::take`].
pub(super) enum Listed {
    /// Keys, and the home replicas from which they must be read.
    Keys(Vec<Bytes>, Need),
    /// The missing replicas are back. The keys listed without them may be stale or incomplete, so
    /// the watch must reset.
    CanBeComplete,
    Nothing,
}

/// The pages that a watch still needs.
pub(super) struct Listing {
    scope: Arc<Scope>,
    waiting: VecDeque<Part>,
    pages: FuturesUnordered<BoxFuture<'static, Paged>>,
    is_patient: Arc<AtomicBool>,
    /// The number of parts whose latest request has failed.
    failed: usize,
    /// A partition of which too few replicas have answered.
    incomplete: Option<PartitionId>,
    /// Whether all pages have arrived, and requests only check if the missing replicas are back.
    is_probing: bool,
    problem: String,
    _counted: Arc<()>,
}

impl Listing {
    pub(super) fn new(scope: Arc<Scope>) -> Listing {
        let partitions = scope.inner.view().ring().partitions().ids();
        let part = |partition| Part { partition, after: None, has_failed: false };
        Listing {
            _counted: scope.inner.listings.clone(),
            scope,
            waiting: partitions.map(part).collect(),
            pages: FuturesUnordered::new(),
            is_patient: Arc::new(AtomicBool::new(true)),
            failed: 0,
            incomplete: None,
            is_probing: false,
            problem: String::new(),
        }
    }

    /// Whether all pages have come, each from enough replicas.
    pub(super) fn is_complete(&self) -> bool {
        self.waiting.is_empty() && self.pages.is_empty() && self.incomplete.is_none()
    }

    /// Why the listing cannot be completed at the moment.
    pub(super) fn problem(&self) -> Option<&str> {
        (self.failed > 0 || self.incomplete.is_some()).then_some(&self.problem)
    }

    /// Waits for the next page. Never returns once the listing is complete. Cancel safe.
    pub(super) async fn next(&mut self) -> Paged {
        while self.pages.len() < self.scope.share_of(PAGES_AT_ONCE)
            && let Some(part) = self.waiting.pop_front()
        {
            let pause = if part.has_failed { FAILURE_PAUSE } else { Duration::ZERO };
            self.request(part, pause, PAGE_KEYS);
        }
        if let Some(partition) = self.incomplete.filter(|_| self.pages.is_empty()) {
            (self.is_probing, self.is_patient) = (true, Arc::new(AtomicBool::new(true)));
            self.request(Part { partition, after: None, has_failed: false }, FAILURE_PAUSE, 1);
        }
        let Some(paged) = self.pages.next().await else { return pending().await };
        paged
    }

    pub(super) fn take(&mut self, Paged { part, reply }: Paged, coverage: &Coverage) -> Listed {
        self.failed -= usize::from(part.has_failed);
        let (partition, count) = (part.partition, coverage.of(part.partition));
        let n = count.replicas as u8;
        let view = self.scope.inner.view();
        let enough = view.buckets().readers_of_all_writes(&self.scope.bucket, n.max(1));
        let is_short = count.prompt < enough.into();
        let missing = || {
            let sick = view.ring().homes(partition).iter().filter(|it| coverage.sick.contains(it));
            let sick: Vec<String> = sick.map(ToString::to_string).collect();
            let who = match sick.is_empty() {
                true => "too few replicas answer".into(),
                false => format!("too few replicas answer (silent or sick: {})", sick.join(", ")),
            };
            let w = view.buckets().get(&self.scope.bucket).w;
            let why = match usize::from(enough) <= count.majority() {
                true => String::new(),
                false => format!(", and with w={w} it needs {enough} of {n}"),
            };
            format!(
                "the listing of partition {partition} is incomplete, so `synced` waits: \
                 {who}{why}: see `dyn status`"
            )
        };
        let (reply, quorum) = match reply {
            Ok(reply) if self.is_probing && reply.complete => return Listed::CanBeComplete,
            _ if self.is_probing => return Listed::Nothing,
            Ok(reply) if reply.complete => (reply, Need::AllWrites),
            // An incomplete page costs a reset later, so it is taken only if replicas are down.
            Ok(reply) if is_short => {
                (self.incomplete, self.problem) = (Some(partition), missing());
                (reply, Need::One)
            }
            failed => {
                let refused = |error| format!("partition {partition} cannot be listed: {error}");
                self.problem = failed.map_or_else(refused, |_| missing());
                self.failed += 1;
                self.waiting.push_back(Part { has_failed: true, ..part });
                // The next request must try the other coordinators again.
                self.is_patient = Arc::new(AtomicBool::new(true));
                return Listed::Nothing;
            }
        };
        if reply.next.is_some() {
            self.waiting.push_front(Part { partition, after: reply.next, has_failed: false });
        }
        Listed::Keys(reply.keys.into_iter().map(|key| key.0).collect(), quorum)
    }

    fn request(&mut self, part: Part, pause: Duration, limit: u32) {
        let message = dynkv_proto::List {
            bucket: self.scope.bucket.clone(),
            partition: part.partition.0,
            prefix: self.scope.prefix.clone().into(),
            after: part.after.clone(),
            limit,
            timeout_ms: 0,
            hops: Hops::default(),
        };
        let (inner, is_patient) = (self.scope.inner.clone(), self.is_patient.clone());
        self.pages.push(self.scope.apart(async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            let deadline = Instant::now() + inner.options.timeout;
            Paged { part, reply: page(&inner, message, false, deadline, &is_patient).await }
        }));
    }
}
