//! Listing the keys of a bucket.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{FailureCode, Feature, Frame, Hops, ListAll, ListReply};
use dynkv_ring::{PartitionId, Position};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::attempts::{Attempts, RetryPolicy};
use crate::client::deadline;
use crate::inner::Inner;
use crate::key::check_bucket;
use crate::request::{Answer, Routing, Target, read_reply};

const CONCURRENCY_DEFAULT: usize = 8;
const PAGE_KEYS_DEFAULT: u32 = 1000;

/// The pauses before an incomplete page is requested again. The first node may merely be cut off,
/// so the next one is asked at once.
const INCOMPLETE_PAUSES: [Duration; 6] = [
    Duration::ZERO,
    Duration::ZERO,
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_millis(800),
    Duration::from_millis(2000),
];

/// The keys of a bucket, page by page. Created by [`Client::list`](crate::Client::list).
///
/// The client asks several partitions at a time. Keys are in byte order within a partition, but the
/// partitions come in no particular order. Only the pages in transit need memory, so a bucket may
/// be of any size.
///
/// The list is not a snapshot: a key that is written or deleted during the listing may or may not
/// appear. Check [`is_complete`](List::is_complete) at the end.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// let mut list = client.list("carts").prefix("2026-");
/// while let Some(page) = list.next().await {
///     for key in page?.keys {
///         println!("{}", String::from_utf8_lossy(&key));
///     }
/// }
/// if !list.is_complete() {
///     println!("some keys may be missing: list the bucket again");
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a list does nothing until its pages are asked for"]
pub struct List {
    inner: Arc<Inner>,
    bucket: String,
    prefix: Bytes,
    page_keys: u32,
    concurrency: usize,
    after: Option<Bytes>,
    timeout: Option<Duration>,
    asks_all: bool,
    /// The partitions, or rests of partitions, still to be requested. `None` before the first
    /// page.
    waiting: Option<VecDeque<Part>>,
    requests: JoinSet<(Part, Result<ListReply, Error>)>,
    complete: bool,
    /// Whether to ask again for pages for which too few replicas have answered.
    is_patient: Arc<AtomicBool>,
}

/// The keys of a partition after `after`, or all its keys.
#[derive(Clone, Debug)]
struct Part {
    partition: PartitionId,
    after: Option<Bytes>,
}

/// A page of a [`List`]: some keys of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The partition to which the keys belong.
    pub partition: PartitionId,
    /// The next keys of the partition, in byte order. Can be empty.
    pub keys: Vec<Bytes>,
    /// Whether enough home replicas answered to include every write that `w` home replicas had
    /// acknowledged. Writes that are only kept as hints can be missing.
    pub complete: bool,
}

impl List {
    pub(crate) fn new(inner: Arc<Inner>, bucket: String) -> List {
        List {
            inner,
            bucket,
            prefix: Bytes::new(),
            page_keys: PAGE_KEYS_DEFAULT,
            concurrency: CONCURRENCY_DEFAULT,
            after: None,
            timeout: None,
            asks_all: false,
            waiting: None,
            requests: JoinSet::new(),
            complete: true,
            is_patient: Arc::new(AtomicBool::new(true)),
        }
    }

    /// Lists only keys that start with these bytes. Default: all keys.
    ///
    /// Like all settings, it must be set before the first call of [`next`](List::next).
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> List {
        self.prefix = prefix.into();
        self
    }

    /// The approximate maximum number of keys in a page. Default: 1000.
    pub fn page_keys(mut self, page_keys: u32) -> List {
        self.page_keys = page_keys.max(1);
        self
    }

    /// The number of partitions that are requested at a time. Default: 8.
    pub fn concurrency(mut self, concurrency: usize) -> List {
        self.concurrency = concurrency.max(1);
        self
    }

    /// Continues an earlier list after this key.
    ///
    /// Both lists need a [`concurrency`](List::concurrency) of 1. The keys then come in the same
    /// order each time.
    pub fn after(mut self, key: impl Into<Bytes>) -> List {
        self.after = Some(key.into());
        self
    }

    /// Asks all home replicas, so that a complete page also has the puts with a lower `w` than the
    /// bucket's. It may have keys whose delete a replica has missed. Needs [`Feature::Data`].
    pub fn all_replicas(mut self) -> List {
        self.asks_all = true;
        self
    }

    /// The time limit of each page. Default: [`Options::timeout`](crate::Options::timeout).
    pub fn timeout(mut self, timeout: Duration) -> List {
        self.timeout = Some(timeout);
        self
    }

    /// Returns the next page, or `None` after the last one.
    ///
    /// You can drop the future without losing a page.
    ///
    /// # Errors
    /// [`Error`] if a partition cannot be listed. The rest of that partition is skipped, so the
    /// list is not [complete](List::is_complete). Continue with `next` for the other
    /// partitions.
    pub async fn next(&mut self) -> Option<Result<Page, Error>> {
        if self.waiting.is_none()
            && let Err(error) = self.begin().await
        {
            self.complete = false;
            return Some(Err(error));
        }
        self.request_pages();
        let page = match self.requests.join_next().await? {
            Ok((part, reply)) => reply.map(|reply| self.take(part, reply)),
            Err(error) => {
                let message =
                    format!("a page was lost ({error}): keep the client's runtime running");
                Err(Error::refused(FailureCode::NoAnswer, message))
            }
        };
        self.complete &= page.is_ok();
        Some(page)
    }

    /// Whether all partitions were listed to the end and all pages were [complete](Page::complete).
    ///
    /// `false` until [`next`](List::next) has returned `None`.
    pub fn is_complete(&self) -> bool {
        let ended =
            self.waiting.as_ref().is_some_and(VecDeque::is_empty) && self.requests.is_empty();
        self.complete && ended
    }

    async fn begin(&mut self) -> Result<(), Error> {
        let deadline = deadline(&self.inner, self.timeout);
        let mut ready = match check_bucket(&self.bucket) {
            Ok(()) => self.inner.ensure_founded(deadline).await,
            refused => refused,
        };
        if ready.is_ok() && self.asks_all {
            ready = self.inner.ensure_enabled(Feature::Data, deadline).await;
        }
        // After an error the list is empty, so that the next call returns `None`.
        self.waiting = Some(VecDeque::new());
        ready?;
        let view = self.inner.view();
        let partitions = view.ring().partitions();
        let begin = self.after.take().map(|key| {
            let partition = Position::of(&self.bucket, &key).partition(partitions);
            Part { partition, after: Some(key) }
        });
        let first = begin.as_ref().map_or(0, |begin| begin.partition.0 + 1);
        let rest = partitions.ids().filter(|partition| partition.0 >= first);
        let rest = rest.map(|partition| Part { partition, after: None });
        self.waiting = Some(begin.into_iter().chain(rest).collect());
        Ok(())
    }

    fn request_pages(&mut self) {
        while self.requests.len() < self.concurrency
            && let Some(part) = self.waiting.as_mut().and_then(VecDeque::pop_front)
        {
            let (inner, deadline) = (self.inner.clone(), deadline(&self.inner, self.timeout));
            let message = dynkv_proto::List {
                bucket: self.bucket.clone(),
                partition: part.partition.0,
                prefix: self.prefix.clone().into(),
                after: part.after.clone().map(Into::into),
                limit: self.page_keys,
                timeout_ms: 0,
                hops: Hops::default(),
            };
            let runtime = self.inner.pool.runtime().clone();
            let (is_patient, asks_all) = (self.is_patient.clone(), self.asks_all);
            let page =
                async move { (part, page(&inner, message, asks_all, deadline, &is_patient).await) };
            self.requests.spawn_on(page, &runtime);
        }
    }

    fn take(&mut self, part: Part, reply: ListReply) -> Page {
        self.complete &= reply.complete;
        if let Some(next) = reply.next {
            // The partition is finished before another one begins, so the queue does not grow.
            let rest = Part { after: Some(next.0), ..part };
            self.waiting.get_or_insert_default().push_front(rest);
        }
        let keys = reply.keys.into_iter().map(|key| key.0).collect();
        Page { partition: part.partition, keys, complete: reply.complete }
    }
}

/// Requests a page. If too few replicas have answered, it tries again for a while: a replica that
/// is busy or has just restarted answers soon.
///
/// If that does not help, some replicas are down. Then `is_patient` becomes `false`, so that the
/// other pages do not wait as well.
pub(crate) async fn page(
    inner: &Arc<Inner>,
    mut message: dynkv_proto::List,
    asks_all: bool,
    deadline: Instant,
    is_patient: &AtomicBool,
) -> Result<ListReply, Error> {
    let mut pauses = INCOMPLETE_PAUSES.into_iter();
    let partition = PartitionId(message.partition);
    // A coordinator that is cut off answers quickly, and so would be asked each time.
    let mut homes = inner.view().ring().homes(partition).to_vec().into_iter().cycle();
    let mut preferred = None;
    loop {
        let routing = Routing {
            target: Target::Partition(partition),
            preferred,
            retry: RetryPolicy::Read,
            class: Class::Background,
            deadline,
            trace: None,
        };
        let request = |timeout_ms, _: &Attempts| {
            message.timeout_ms = timeout_ms;
            match asks_all {
                true => Frame::new(&ListAll { list: message.clone() }, Bytes::new()),
                false => Frame::new(&message, Bytes::new()),
            }
        };
        let read = |frame: &Frame| {
            let reply: ListReply = read_reply(frame)?;
            let (view, is_partial) = (reply.view, !reply.complete);
            Ok(Answer { is_partial, ..Answer::new(reply, view) })
        };
        let reply = inner.call(routing, request, read).await?;
        if reply.complete || !is_patient.load(Ordering::Relaxed) {
            return Ok(reply);
        }
        preferred = homes.next();
        match pauses.next().filter(|pause| Instant::now() + *pause < deadline) {
            Some(pause) => sleep(pause).await,
            None => {
                is_patient.store(false, Ordering::Relaxed);
                return Ok(reply);
            }
        }
    }
}

impl fmt::Debug for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("List")
            .field("bucket", &self.bucket)
            .field("prefix", &self.prefix)
            .field("waiting", &self.waiting.as_ref().map(VecDeque::len))
            .finish_non_exhaustive()
    }
}
