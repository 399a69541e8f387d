//! Watching the keys of a bucket. See `docs/internals/protocols/watch.md`.
//!
//! `sources` follows the logs of all replicas, `listing` names the existing keys, and `keys`
//! decides which state of a key the consumer gets.

mod cursor;
mod keys;
mod listing;
mod source;
mod sources;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dynkv_proto::{CursorToken, FailureCode, KEY_BYTES_MAX};
use tokio::time::{Instant, sleep_until};

use self::cursor::Pacer;
pub use self::cursor::{Cursor, ParseCursorError};
use self::keys::Keys;
use self::listing::{Listed, Listing};
use self::source::Scope;
use self::sources::{Sources, Step};
use crate::data::get::Fetched;
use crate::data::key::check_bucket;
use crate::error::Error;
use crate::inner::Inner;

/// An endless stream of a bucket's changes. Created by [`Client::watch`](crate::Client::watch).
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
    /// The cursor after the events that `next` has returned.
    cursor: Option<Cursor>,
    /// `None` before the start.
    run: Option<Run>,
}

/// What a [`Watch`] reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The present state of a key, as a get shows it. It may equal the previous one.
    Change {
        /// The key.
        key: Bytes,
        /// Its values; [absent](Fetched::is_absent) if it is deleted or has expired.
        fetched: Fetched,
    },
    /// Changes may have been missed, so all keys that have a value follow.
    Reset,
    /// The listing is complete, and includes all writes that were acknowledged before the latest
    /// [`Reset`](Self::Reset). A key for which no `Change` has arrived since that reset is gone.
    Synced,
    /// The watch has resumed from its cursor or after a stall, or its cursor has advanced without a
    /// change to report.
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
            run: None,
        }
    }

    /// Watches only keys that start with these bytes. Default: all keys.
    ///
    /// Like all settings, it must be set before the first call of [`next`](Watch::next).
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Watch {
        self.prefix = prefix.into();
        self
    }

    /// Resumes an earlier watch from its cursor. If that is no longer possible, the first event is
    /// a reset.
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
    /// Resuming from an older cursor only repeats changes. But save the cursor of a
    /// [reset](WatchEvent::Reset) at once: the listing may deliver older states than you had, and a
    /// watch that resumes from before the reset would not correct them.
    ///
    /// A [long](Cursor::is_long) cursor may be a second behind the events.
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
            if let Some((event, cursor)) = self.run.as_mut().and_then(|run| run.events.pop_front())
            {
                self.cursor = cursor.or(self.cursor.take());
                return Ok(event);
            }
            if self.inner.is_closed.load(Ordering::Relaxed) {
                let message = "the client is closed: continue from the cursor with another one";
                return Err(Error::Connect { message: message.into() });
            }
            match &mut self.run {
                Some(run) => run.step().await?,
                None => self.run = Some(self.start().await?),
            }
        }
    }

    async fn start(&mut self) -> Result<Run, Error> {
        self.check()?;
        let deadline = Instant::now() + self.inner.options.timeout;
        self.inner.ensure_founded(deadline).await?;
        let (inner, bucket, prefix) =
            (self.inner.clone(), self.bucket.clone(), self.prefix.clone());
        let scope = Arc::new(Scope { inner, bucket, prefix });
        let cursor = self.cursor.as_ref().map(|cursor| &cursor.0);
        let (mut sources, is_resumed) = Sources::start(scope.clone(), cursor).await?;
        let skips = self.skips_existing && cursor.is_none() && sources.coverage().is_unbroken();
        if skips {
            sources.announce().await;
        }
        let empty = CursorToken { scope: self.scope(), assignment: 0, logs: Vec::new() };
        let mut run = Run {
            keys: Keys::new(scope.clone()),
            scope,
            sources,
            listing: None,
            is_stalled: false,
            events: VecDeque::new(),
            pacer: Pacer::new(Cursor(empty), Instant::now()),
        };
        match (is_resumed, skips) {
            (true, _) => run.push(WatchEvent::Progress),
            (false, true) => run.push(WatchEvent::Synced),
            (false, false) => run.reset(),
        }
        run.report();
        Ok(run)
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
}

/// A watch that has started.
struct Run {
    scope: Arc<Scope>,
    sources: Sources,
    keys: Keys,
    /// Present from a reset until `Synced` is queued.
    listing: Option<Listing>,
    is_stalled: bool,
    /// Events to return, each with the cursor after it. `None` leaves the cursor unchanged.
    events: VecDeque<(WatchEvent, Option<Cursor>)>,
    pacer: Pacer,
}

impl Run {
    /// Waits until something happens, and queues the events that follow from it.
    async fn step(&mut self) -> Result<(), Error> {
        let Run { sources, keys, listing, .. } = self;
        sources.begin_polls(keys.reads_done(), |node| keys.has_room_for(node));
        let wants_keys = keys.has_room_for_listed();
        // A stalled watch must not say `Progress`.
        let cursor_at = self.pacer.due_at().filter(|_| !self.is_stalled);
        // Polls have priority over reads and the listing. They cannot starve those, because a
        // source is not polled while too many of its keys are undecided.
        tokio::select! {
            biased;
            step = sources.next() => match step? {
                Step::Polled(polled) => keys.add_reports(polled, sources.coverage()),
                Step::Broken(node) => keys.forget(node),
                Step::ResetIsDue => sources.begin_reset(|node| keys.oldest_position(node)),
                Step::Reset => self.reset(),
                Step::Other => {}
            },
            read = keys.next() => if let Some(read) = read {
                keys.take(read, sources.coverage());
            },
            Some(paged) = async { Some(listing.as_mut()?.next().await) }, if wants_keys => {
                match listing.as_mut().map(|listing| listing.take(paged, sources.coverage())) {
                    Some(Listed::Keys(listed, quorum)) => keys.add_listed(listed, quorum),
                    Some(Listed::CanBeComplete) => sources.reset_soon(),
                    Some(Listed::Nothing) | None => {}
                }
            }
            () = sleep_until(cursor_at.unwrap_or_else(Instant::now)), if cursor_at.is_some() => {}
        }
        self.report();
        Ok(())
    }

    fn reset(&mut self) {
        self.keys = Keys::new(self.scope.clone());
        self.listing = Some(Listing::new(self.scope.clone()));
        self.push(WatchEvent::Reset);
    }

    /// Queues the changes that are decided, and the events about the watch itself.
    fn report(&mut self) {
        self.sources.check_relied_on(&self.keys);
        let mut changes = self.keys.take_changes().into_iter();
        let change = |(key, fetched)| WatchEvent::Change { key, fetched };
        let last = changes.next_back();
        self.events.extend(changes.map(|earlier| (change(earlier), None)));
        if let Some(last) = last {
            self.push(change(last));
        }
        if self.listing.as_ref().is_some_and(Listing::is_complete)
            && !self.keys.has_listed()
            && self.sources.coverage().is_unbroken()
        {
            self.listing = None;
            self.push(WatchEvent::Synced);
        }
        let of_listing = self.listing.as_ref().and_then(Listing::problem);
        match self.sources.problem().or(of_listing).or(self.keys.problem()) {
            Some(_) if self.is_stalled => {}
            Some(reason) => {
                self.is_stalled = true;
                self.events.push_back((WatchEvent::Stalled { reason: reason.into() }, None));
            }
            None => {
                if std::mem::take(&mut self.is_stalled) || self.advance_cursor() {
                    self.push(WatchEvent::Progress);
                }
            }
        }
    }

    /// Offers the cursor after all queued events, and returns whether it has passed. During a
    /// listing it names no logs, so a watch that resumes from it lists all keys again.
    fn advance_cursor(&mut self) -> bool {
        let mut cursor = CursorToken { assignment: 0, logs: Vec::new(), ..self.pacer.passed().0 };
        if self.listing.is_none() {
            self.sources.add_to(&mut cursor, &self.keys);
        }
        self.pacer.offer(Cursor(cursor), Instant::now())
    }

    fn push(&mut self, event: WatchEvent) {
        self.advance_cursor();
        self.events.push_back((event, Some(self.pacer.passed().clone())));
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("bucket", &self.bucket)
            .field("prefix", &self.prefix)
            .field("sources", &self.run.as_ref().map(|run| run.sources.nodes()))
            .finish_non_exhaustive()
    }
}
