//! The listing of a watch after a reset. Unlike [`List`](crate::List), it gives up no page.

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

use crate::error::Error;
use crate::list::page;
use crate::watch::source::{FAILURE_PAUSE, Scope};

const PAGES_AT_ONCE: usize = 8;
const PAGE_KEYS: u32 = 128;

/// The keys of a partition after a key, or all of them.
#[derive(Clone)]
struct Part {
    partition: PartitionId,
    after: Option<Blob>,
    has_failed: bool,
}

/// The outcome of [`Listing::next`].
pub(super) enum Listed {
    /// Keys, and the number of home replicas from which they must be read.
    Keys(Vec<Bytes>, u8),
    /// Replicas were missing, and are back. Only a new listing corrects the keys that have come.
    CanBeComplete,
}

/// The pages that a watch still needs.
pub(super) struct Listing {
    scope: Arc<Scope>,
    waiting: VecDeque<Part>,
    pages: FuturesUnordered<BoxFuture<'static, (Part, Result<ListReply, Error>)>>,
    is_patient: Arc<AtomicBool>,
    /// The number of parts whose latest request has failed.
    failed: usize,
    /// A partition of which too few replicas have answered.
    incomplete: Option<PartitionId>,
    /// Whether all keys have come, and the requests only look for the missing replicas.
    is_probing: bool,
    problem: String,
}

impl Listing {
    pub(super) fn new(scope: Arc<Scope>) -> Listing {
        let partitions = scope.inner.view().ring().partitions().ids();
        let part = |partition| Part { partition, after: None, has_failed: false };
        Listing {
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

    /// Waits for the next page; for ever after the last one. You can drop the future.
    pub(super) async fn next(&mut self) -> Listed {
        while self.pages.len() < PAGES_AT_ONCE
            && let Some(part) = self.waiting.pop_front()
        {
            let pause = if part.has_failed { FAILURE_PAUSE } else { Duration::ZERO };
            self.request(part, pause, PAGE_KEYS);
        }
        if let Some(partition) = self.incomplete.filter(|_| self.pages.is_empty()) {
            (self.is_probing, self.is_patient) = (true, Arc::new(AtomicBool::new(true)));
            self.request(Part { partition, after: None, has_failed: false }, FAILURE_PAUSE, 1);
        }
        let Some((part, reply)) = self.pages.next().await else { return pending().await };
        self.failed -= usize::from(part.has_failed);
        match reply {
            Ok(reply) if self.is_probing && reply.complete => return Listed::CanBeComplete,
            _ if self.is_probing => {}
            Ok(reply) => return self.take(part.partition, reply),
            Err(error) => {
                self.failed += 1;
                self.problem = format!("partition {} cannot be listed: {error}", part.partition);
                self.waiting.push_back(Part { has_failed: true, ..part });
            }
        }
        Listed::Keys(Vec::new(), 0)
    }

    fn take(&mut self, partition: PartitionId, reply: ListReply) -> Listed {
        if reply.next.is_some() {
            self.waiting.push_front(Part { partition, after: reply.next, has_failed: false });
        }
        let keys = reply.keys.into_iter().map(|key| key.0).collect();
        if !reply.complete {
            self.incomplete = Some(partition);
            self.problem = format!(
                "too few replicas of partition {partition} answer, so keys may be missing: see `dyn status`"
            );
            return Listed::Keys(keys, 1);
        }
        // Any n - w + 1 home replicas include each acknowledged write.
        let view = self.scope.inner.view();
        let n = view.ring().homes(partition).len() as u8;
        let w = view.buckets().get(&self.scope.bucket).w.clamp(1, n.max(1));
        Listed::Keys(keys, (n + 1 - w).max(n / 2 + 1))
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
            (part, page(&inner, message, false, deadline, &is_patient).await)
        }));
    }
}
