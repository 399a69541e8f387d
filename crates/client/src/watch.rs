//! Watching the keys of a bucket. See `docs/protocols/watch.md`.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{Blob, CursorToken, FailureCode, KEY_BYTES_MAX};
use dynkv_ring::NodeId;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};

use crate::attempts::AttemptError;
use crate::inner::Inner;
use crate::key::check_bucket;
use crate::watch_source::{Offers, Polled, Source, assignment, is_busy, offers, poll};
use crate::{Cursor, Error, Fetched};

/// The time between two searches for nodes, and so between two resets.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The pause after a failed poll.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// After so many failed polls in a row, any other node is better.
const FAILURES_MAX: u32 = 6;

/// The changes of a bucket, without end. Created by [`Client::watch`](crate::Client::watch).
///
/// The latest state of each key arrives at least once, through restarts and moves of partitions.
/// States in between may be left out, and different keys come in no particular order. A watch that
/// cannot continue, for example because [`next`](Watch::next) was not called for long, lists all
/// keys again.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// use std::collections::{BTreeMap, BTreeSet};
///
/// use dynkv_client::WatchEvent;
///
/// let (mut copy, mut unlisted) = (BTreeMap::new(), BTreeSet::new());
/// let mut watch = client.watch("devices").prefix("lamp-");
/// loop {
///     match watch.next().await? {
///         WatchEvent::Reset => unlisted = copy.keys().cloned().collect(),
///         WatchEvent::Change { key, fetched } => {
///             unlisted.remove(&key);
///             if fetched.is_absent() { copy.remove(&key) } else { copy.insert(key, fetched) };
///         }
///         WatchEvent::Synced => copy.retain(|key, _| !unlisted.contains(key)),
///         _ => {}
///     }
/// }
/// # }
/// ```
#[must_use = "a watch does nothing until its events are asked for"]
pub struct Watch {
    inner: Arc<Inner>,
    bucket: String,
    prefix: Bytes,
    skips_existing: bool,
    /// Covers the events that were returned.
    cursor: Option<Cursor>,
    /// Events, some with the cursor that holds after them.
    events: VecDeque<(WatchEvent, Option<Cursor>)>,
    /// Empty before the start.
    sources: Vec<Source>,
    /// The number of partitions without a source.
    missing: usize,
    is_synced: bool,
    is_stalled: bool,
    /// A source cannot continue.
    has_gap: bool,
    /// One poll for each source. With two, an older state of a key could arrive after a newer one.
    polls: FuturesUnordered<BoxFuture<'static, (usize, Result<Polled, AttemptError>)>>,
    search: Option<BoxFuture<'static, Result<Offers, Error>>>,
    next_search: Instant,
}

/// What a [`Watch`] reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The present state of a key, as one replica has it. It may equal the previous one.
    Change {
        /// The key.
        key: Bytes,
        /// Its values; [absent](Fetched::is_absent) if it is gone. No event marks the moment at
        /// which a value expires: see [`Sibling::ttl`](crate::Sibling::ttl).
        fetched: Fetched,
    },
    /// Changes may have been missed, so all keys that have a value follow.
    Reset,
    /// All keys are listed. A key without a change since the latest [`Reset`](Self::Reset) is gone.
    Synced,
    /// The watch continues from its cursor or after a stall, or has passed changes of other keys.
    Progress,
    /// Some changes cannot arrive at the moment. The watch keeps trying.
    Stalled {
        /// The reason, for people.
        reason: String,
    },
}

impl Watch {
    pub(crate) fn new(inner: Arc<Inner>, bucket: String) -> Watch {
        Watch {
            inner,
            bucket,
            prefix: Bytes::new(),
            skips_existing: false,
            cursor: None,
            events: VecDeque::new(),
            sources: Vec::new(),
            missing: 0,
            is_synced: false,
            is_stalled: false,
            has_gap: false,
            polls: FuturesUnordered::new(),
            search: None,
            next_search: Instant::now(),
        }
    }

    /// Watches only keys that start with these bytes. Default: all keys.
    ///
    /// Like all settings, it must be set before the first call of [`next`](Watch::next).
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Watch {
        self.prefix = prefix.into();
        self
    }

    /// Continues where an earlier watch was. If that is no longer possible, it begins with a reset.
    pub fn cursor(mut self, cursor: Cursor) -> Watch {
        self.cursor = Some(cursor);
        self
    }

    /// Begins with [`WatchEvent::Synced`] instead of a listing, unless there is a cursor. A later
    /// reset still lists all keys.
    pub fn skip_existing(mut self) -> Watch {
        self.skips_existing = true;
        self
    }

    /// The cursor after the events returned so far. Save it once you have handled them.
    ///
    /// An older cursor only repeats changes. But save the cursor of a [reset](WatchEvent::Reset) at
    /// once: the keys that follow may be older than those that an earlier cursor covers.
    pub fn position(&self) -> Option<&Cursor> {
        self.cursor.as_ref()
    }

    /// Waits for the next event. You can drop the future without losing one.
    ///
    /// # Errors
    /// [`Error`] if the watch cannot start, and later only if the client is closed, may no longer
    /// read the bucket, or has a revoked or expired certificate. The next call tries again.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some((event, cursor)) = self.events.pop_front() {
                self.cursor = cursor.or(self.cursor.take());
                return Ok(event);
            }
            if self.inner.is_closed.load(Ordering::Relaxed) {
                let message = "the client is closed: continue from the cursor with another one";
                return Err(Error::Connect { message: message.into() });
            }
            if self.sources.is_empty() && self.search.is_none() {
                self.check()?;
                self.begin_search();
            }
            tokio::select! {
                biased;
                Some(offers) = async { Some(self.search.as_mut()?.await) } => {
                    (self.search, self.next_search) = (None, Instant::now() + SEARCH_PAUSE);
                    self.searched(offers)?;
                }
                Some((index, polled)) = self.polls.next() => self.polled(index, polled),
            }
        }
    }

    fn scope(&self) -> u64 {
        CursorToken::hash([self.bucket.as_bytes(), &self.prefix])
    }

    fn check(&self) -> Result<(), Error> {
        check_bucket(&self.bucket)?;
        if self.prefix.len() > KEY_BYTES_MAX as usize {
            let message = format!("the prefix is longer than any key ({KEY_BYTES_MAX} bytes)");
            return Err(Error::refused(FailureCode::TooLarge, message));
        }
        if self.cursor.as_ref().is_some_and(|cursor| cursor.0.scope != self.scope()) {
            let message = "the cursor is of another bucket or prefix: give the same ones as before, or watch without a cursor";
            return Err(Error::refused(FailureCode::Invalid, message));
        }
        Ok(())
    }

    /// Queues an event that completes what the sources have sent so far.
    fn push(&mut self, event: WatchEvent) {
        let sources = if self.is_synced { &self.sources[..] } else { &[] };
        let logs = sources.iter().map(|source| (source.node, source.log, source.position));
        let (scope, assignment) = (self.scope(), assignment(sources));
        let cursor = Cursor(CursorToken { scope, assignment, logs: logs.collect() });
        self.events.push_back((event, Some(cursor)));
    }

    fn stall(&mut self, reason: String) {
        if !std::mem::replace(&mut self.is_stalled, true) {
            self.events.push_back((WatchEvent::Stalled { reason }, None));
        }
    }

    fn begin_search(&mut self) {
        let awaited: Vec<NodeId> = match &self.cursor {
            Some(cursor) if self.sources.is_empty() => cursor.0.logs.iter().map(|l| l.0).collect(),
            _ if self.has_gap => Vec::new(),
            _ => self.sources.iter().map(|source| source.node).collect(),
        };
        let (at, offers) =
            (self.next_search, offers(self.inner.clone(), self.bucket.clone(), awaited));
        self.search.get_or_insert_with(|| {
            Box::pin(async move {
                sleep_until(at).await;
                offers.await
            })
        });
    }

    /// Starts, continues or resets the watch, as the offers allow.
    fn searched(&mut self, offers: Result<Offers, Error>) -> Result<(), Error> {
        let is_start = self.sources.is_empty();
        let offers = match offers {
            Ok(offers) => offers,
            Err(error) => {
                if is_start {
                    return Err(error);
                }
                self.begin_search();
                if error.code() == Some(FailureCode::Forbidden) {
                    return Err(error);
                }
                if let Some((node, problem)) = self.inner.pool.lapse() {
                    return Err(Error::Certificate { node, problem: Box::new(problem) });
                }
                self.stall(error.to_string());
                return Ok(());
            }
        };
        let mut nodes: Vec<NodeId> = offers.of.iter().map(|(node, _)| *node).collect();
        nodes.sort_by_key(|node| std::cmp::Reverse(self.rank(&offers, *node)));
        let best = offers.assign(nodes);
        let resumed = if is_start { self.resumed(&offers) } else { None };
        if let Some(sources) = resumed {
            self.follow(sources, 0, WatchEvent::Progress);
        } else if !best.is_empty() && (is_start || self.has_gap || self.gains(&offers, &best)) {
            let missing = offers.missing(&best);
            let skips = is_start && self.skips_existing && self.cursor.is_none() && missing == 0;
            self.follow(best, missing, if skips { WatchEvent::Synced } else { WatchEvent::Reset });
        } else if is_start {
            let message = "no node that answers has copied a partition yet: see `dyn status`";
            return Err(Error::refused(FailureCode::Quorum, message));
        }
        let silent = self.sources.iter().find(|source| self.rank(&offers, source.node) <= 1);
        if let Some(Source { node, .. }) = silent {
            self.stall(format!("node {node} fails, and no other can replace it: see `dyn status`"));
        } else if self.missing > 0 {
            let missing = self.missing;
            self.stall(format!("no replica of {missing} partitions answers: see `dyn status`"));
        } else if !self.has_gap && std::mem::take(&mut self.is_stalled) {
            self.push(WatchEvent::Progress);
        }
        if self.is_stalled || self.has_gap {
            self.begin_search();
        }
        Ok(())
    }

    /// How good a node is as a source; higher is better.
    fn rank(&self, offers: &Offers, node: NodeId) -> u8 {
        let fails = |source: &Source| source.node == node && source.failures >= FAILURES_MAX;
        match offers.get(node) {
            None => 0,
            Some(_) if self.sources.iter().any(fails) => 1,
            Some(offer) if offer.is_isolated => 2,
            Some(_) => 3,
        }
    }

    /// Whether `best` has a better node for some partition. Only that is worth a reset.
    fn gains(&self, offers: &Offers, best: &[Source]) -> bool {
        best.iter().any(|new| {
            let rank = self.rank(offers, new.node);
            let equals = self.sources.iter().filter(|old| self.rank(offers, old.node) >= rank);
            let equals: Vec<_> = equals.map(|old| &old.partitions).collect();
            !new.partitions.iter().all(|at| equals.iter().any(|old| old.contains(at)))
        })
    }

    /// The sources of the cursor, if their logs and partitions are still the same.
    fn resumed(&self, offers: &Offers) -> Option<Vec<Source>> {
        let cursor = &self.cursor.as_ref()?.0;
        let mut sources = offers.assign(cursor.logs.iter().map(|(node, ..)| *node));
        for (source, &(node, log, position)) in sources.iter_mut().zip(&cursor.logs) {
            if (source.node, source.log) != (node, log) {
                return None;
            }
            source.position = position;
        }
        (offers.missing(&sources) == 0 && assignment(&sources) == cursor.assignment)
            .then_some(sources)
    }

    /// Replaces all sources. Their positions were taken before the listing begins.
    fn follow(&mut self, sources: Vec<Source>, missing: usize, first: WatchEvent) {
        let is_synced = first != WatchEvent::Reset;
        (self.sources, self.missing, self.is_synced) = (sources, missing, is_synced);
        self.has_gap = false;
        self.polls.clear();
        for index in 0..self.sources.len() {
            self.sources[index].list_from = (!is_synced).then(|| (0, Blob::default()));
            self.begin_poll(index, Duration::ZERO);
        }
        self.push(first);
    }

    fn begin_poll(&mut self, index: usize, pause: Duration) {
        let (inner, source) = (self.inner.clone(), self.sources[index].clone());
        let (bucket, prefix) = (self.bucket.clone(), self.prefix.clone());
        self.polls.push(Box::pin(async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            (index, poll(&inner, bucket, prefix, source).await)
        }));
    }

    fn polled(&mut self, index: usize, polled: Result<Polled, AttemptError>) {
        let source = &mut self.sources[index];
        let (reply, keys) = match polled {
            Ok((reply, _)) if reply.has_gap => {
                self.has_gap = true;
                return self.begin_search();
            }
            Ok(polled) => polled,
            Err(error) => {
                tracing::debug!(node = %source.node, %error, "a poll of a watch failed");
                source.failures = source.failures.saturating_add(1);
                if !is_busy(&error) || source.failures >= FAILURES_MAX {
                    self.begin_search();
                }
                return self.begin_poll(index, FAILURE_PAUSE);
            }
        };
        let has_moved = source.position != reply.position;
        (source.position, source.list_from, source.failures) = (reply.position, reply.list_from, 0);
        if reply.is_isolated {
            self.begin_search();
        }
        self.begin_poll(index, Duration::ZERO);
        let mut changes =
            keys.into_iter().map(|(key, fetched)| WatchEvent::Change { key, fetched });
        let last = changes.next_back();
        self.events.extend(changes.map(|change| (change, None)));
        match last {
            Some(last) => self.push(last),
            None if has_moved && self.is_synced => self.push(WatchEvent::Progress),
            None => {}
        }
        let is_listed = self.sources.iter().all(|source| source.list_from.is_none());
        if !self.is_synced && is_listed && self.missing == 0 {
            self.is_synced = true;
            self.push(WatchEvent::Synced);
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("bucket", &self.bucket)
            .field("prefix", &self.prefix)
            .field("sources", &self.sources.iter().map(|source| source.node).collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}
