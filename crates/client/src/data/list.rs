//! Listing the keys of a bucket.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{FailureCode, Hops, ListMany, ListManyReply, ListReply};
use dynkv_ring::{PartitionId, Position};
use tokio::task::JoinSet;

use crate::Error;
use crate::data::key::check_bucket;
use crate::data::list_many::{self, PARTITIONS_MAX, ordered_steps, partition_steps};
use crate::data::list_page::{self, Page, Part, Step};
use crate::inner::{Inner, deadline};

const CONCURRENCY_DEFAULT: usize = 8;
const PAGE_KEYS_DEFAULT: u32 = 1000;

/// Each request for many partitions covers this many times the records of the one before, up to the
/// limit. So small pages do not take a request for every few tombstones.
const GROWTH: u32 = 4;

/// The keys of a bucket, page by page. Created by [`Client::list`](crate::Client::list).
///
/// Keys are in byte order within a partition, but the partitions come in no particular order. An
/// [`ordered`](List::ordered) list has all keys in byte order, and can be limited to a range. Only
/// the pages in transit need memory, so a bucket may be of any size.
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
    is_ordered: bool,
    from: Bytes,
    before: Bytes,
    /// The limit of the latest request for many partitions.
    limit: u32,
    /// The steps still to be taken, in the order of their keys. `None` before the first page.
    waiting: Option<VecDeque<Step>>,
    requests: JoinSet<Ended>,
    complete: bool,
    /// Whether to ask again for pages for which too few replicas have answered.
    is_patient: Arc<AtomicBool>,
}

/// A request with its outcome.
enum Ended {
    One(Part, Result<ListReply, Error>),
    Many(Part, ListMany, Result<ListManyReply, Error>),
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
            is_ordered: false,
            from: Bytes::new(),
            before: Bytes::new(),
            limit: 0,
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

    /// Returns the keys of all partitions in byte order.
    ///
    /// ```no_run
    /// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
    /// let mut march = client.list("orders").ordered().from("2026-03").before("2026-04");
    /// while let Some(page) = march.next().await {
    ///     println!("{:?}", page?.keys);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn ordered(mut self) -> List {
        self.is_ordered = true;
        self
    }

    /// Lists only this key and greater ones. Makes the list [`ordered`](List::ordered).
    pub fn from(mut self, key: impl Into<Bytes>) -> List {
        self.from = key.into();
        self.ordered()
    }

    /// Lists only keys that are less than this one, unless it is empty. Makes the list
    /// [`ordered`](List::ordered).
    pub fn before(mut self, key: impl Into<Bytes>) -> List {
        self.before = key.into();
        self.ordered()
    }

    /// The approximate maximum number of keys in a page. Default: 1000.
    pub fn page_keys(mut self, page_keys: u32) -> List {
        self.page_keys = page_keys.max(1);
        self
    }

    /// The number of partitions that are requested at a time, if each has too many keys to share a
    /// request with others. Default: 8. It has no effect on an ordered list.
    pub fn concurrency(mut self, concurrency: usize) -> List {
        self.concurrency = concurrency.max(1);
        self
    }

    /// Continues an earlier list after this key.
    ///
    /// Either both lists are [`ordered`](List::ordered), or both have a
    /// [`concurrency`](List::concurrency) of 1. The keys then come in the same order each time.
    pub fn after(mut self, key: impl Into<Bytes>) -> List {
        self.after = Some(key.into()).filter(|key| !key.is_empty());
        self
    }

    /// Asks all home replicas, so that a complete page also has the puts with a lower `w` than the
    /// bucket's. It may have keys whose delete a replica has missed.
    pub fn all_replicas(mut self) -> List {
        self.asks_all = true;
        self
    }

    /// Lists the replicas that [`Get::all_writes`](crate::Get::all_writes) would read, in place of
    /// those of this client's quorum.
    pub fn all_writes(mut self) -> List {
        let of_bucket = self.inner.view().buckets().quorum(&self.bucket);
        let quorum = if of_bucket.is_regional() { crate::Quorum::None } else { of_bucket };
        self.inner = self.inner.listing_all_writes(quorum);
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
    /// partitions. An ordered list ends with its first error.
    pub async fn next(&mut self) -> Option<Result<Page, Error>> {
        if self.waiting.is_none()
            && let Err(error) = self.begin().await
        {
            self.complete = false;
            return Some(Err(error));
        }
        let page = loop {
            if let Some(page) = self.take_steps() {
                break Ok(page);
            }
            match self.requests.join_next().await? {
                Ok(Ended::One(part, reply)) => break reply.map(|reply| self.take(part, reply)),
                Ok(Ended::Many(_, _, Err(error))) if self.is_ordered => break Err(error),
                Ok(Ended::Many(part, request, reply)) => self.take_many(part, &request, reply.ok()),
                Err(error) => {
                    let message =
                        format!("a page was lost ({error}): keep the client's runtime running");
                    break Err(Error::refused(FailureCode::NoAnswer, message));
                }
            }
        };
        self.complete &= page.as_ref().is_ok_and(|page| page.complete);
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
        let ready = self.check().await;
        // After an error the list is empty, so that the next call returns `None`.
        self.waiting = Some(VecDeque::new());
        ready?;
        let view = self.inner.view();
        let partitions = view.ring().partitions();
        let partition = match self.after.as_ref().filter(|_| !self.is_ordered) {
            Some(key) => Position::of(&self.bucket, key).partition(partitions),
            None => PartitionId(0),
        };
        let first = Part { partition, after: self.after.take() };
        self.waiting = Some([Step::Many(first)].into());
        Ok(())
    }

    /// Checks the settings, and that the cluster is founded.
    async fn check(&self) -> Result<(), Error> {
        check_bucket(&self.bucket)?;
        if !self.before.is_empty() && self.from > self.before {
            let message = "the range ends before it begins: exchange `from` and `before`";
            return Err(Error::refused(FailureCode::Invalid, message));
        }
        let deadline = deadline(&self.inner, self.timeout);
        self.inner.ensure_founded(deadline).await
    }

    /// Starts as many requests as may run, unless the next step is to return a page.
    fn take_steps(&mut self) -> Option<Page> {
        while self.requests.len() < self.concurrency {
            match self.waiting.as_mut()?.pop_front()? {
                Step::Ready(page) => return Some(page),
                Step::One(part) => self.request_one(part),
                Step::Many(part) => self.request_many(part),
            }
        }
        None
    }

    fn message(&self, part: &Part, limit: u32) -> dynkv_proto::List {
        dynkv_proto::List {
            bucket: self.bucket.clone(),
            partition: part.partition.0,
            prefix: self.prefix.clone().into(),
            after: part.after.clone().map(Into::into),
            limit,
            timeout_ms: 0,
            hops: Hops::default(),
        }
    }

    fn request_one(&mut self, part: Part) {
        let (inner, deadline) = (self.inner.clone(), deadline(&self.inner, self.timeout));
        let message = self.message(&part, self.page_keys);
        let (is_patient, asks_all) = (self.is_patient.clone(), self.asks_all);
        let request = async move {
            Ended::One(
                part,
                list_page::page(&inner, message, asks_all, deadline, &is_patient).await,
            )
        };
        self.requests.spawn_on(request, self.inner.pool.runtime());
    }

    fn request_many(&mut self, part: Part) {
        let (inner, deadline) = (self.inner.clone(), deadline(&self.inner, self.timeout));
        self.limit = (self.limit * GROWTH).max(self.page_keys).min(ListMany::LIMIT_MAX);
        let count = inner.view().ring().partitions().get();
        let end =
            if self.is_ordered { count } else { count.min(part.partition.0 + PARTITIONS_MAX) };
        let mut message = ListMany::new(self.message(&part, self.limit), end);
        (message.ordered, message.all_replicas) = (self.is_ordered, self.asks_all);
        message.from = self.from.clone().into();
        message.before = (!self.before.is_empty()).then(|| self.before.clone().into());
        let is_patient = self.is_patient.clone();
        let request = async move {
            let reply = list_many::page(&inner, message.clone(), deadline, &is_patient).await;
            Ended::Many(part, message, reply)
        };
        self.requests.spawn_on(request, self.inner.pool.runtime());
    }

    fn take_many(&mut self, part: Part, request: &ListMany, reply: Option<ListManyReply>) {
        let partitions = self.inner.view().ring().partitions();
        let steps = match reply {
            Some(reply) if self.is_ordered => ordered_steps(reply, self.page_keys),
            Some(reply) => partition_steps(request, reply, self.page_keys, partitions),
            // Some partitions may still be listed, and each of the others gets its own error.
            None => part.one_by_one(partitions).collect(),
        };
        // A request for many partitions is always the last step.
        self.waiting.get_or_insert_default().extend(steps);
    }

    fn take(&mut self, part: Part, reply: ListReply) -> Page {
        let through = reply.next.map(|next| next.0);
        if through.is_some() {
            // The partition is finished before another one begins, so the queue does not grow.
            let rest = Part { after: through.clone(), ..part };
            self.waiting.get_or_insert_default().push_front(Step::One(rest));
        }
        let keys = reply.keys.into_iter().map(|key| key.0).collect();
        Page { partition: part.partition, keys, complete: reply.complete, through }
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
