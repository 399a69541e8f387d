//! Reads all keys of a bucket for an export, and tells what the export lacks.

use std::collections::VecDeque;
use std::time::Duration;

use dynkv_client::{Client, Error, Fetched, List, Quorum};
use tokio::task::JoinSet;

use crate::nodes::glance_time;

/// How to read a bucket.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Reads so many replicas. If that can miss writes, the export is incomplete.
    pub r: Option<u8>,
    /// How many keys to read at a time.
    pub concurrency: usize,
    /// The time limit for a page of the listing.
    pub page_timeout: Duration,
    /// The time limit for a key.
    pub key_timeout: Duration,
}

impl Options {
    /// Reads all writes, 16 keys at a time, with this time limit for each request.
    pub fn new(timeout: Duration) -> Options {
        Options { r: None, concurrency: 16, page_timeout: timeout, key_timeout: timeout }
    }
}

/// A step of an export. The export is complete if all its steps are keys.
#[derive(Debug)]
pub enum Step {
    /// A key with its values.
    Key(Vec<u8>, Fetched),
    /// A key that could not be read.
    Unread(Vec<u8>, Error),
    /// Why further keys or values may be missing.
    Gap(String),
}

/// The keys of one bucket, in no particular order.
#[derive(Debug)]
pub struct Keys {
    client: Client,
    bucket: String,
    options: Options,
    /// Any so many replicas have all writes.
    enough: u8,
    list: List,
    key_bytes_max: usize,
    is_listed: bool,
    has_gap: bool,
    /// Whether the quorums that the cluster had before it grew were considered.
    has_checked_growth: bool,
    /// The rest of the latest page, and whether enough replicas have listed it.
    unread: VecDeque<Vec<u8>>,
    is_page_complete: bool,
    /// In tasks of their own, so that they do not time out while the caller writes a key.
    gets: JoinSet<(Vec<u8>, Result<Fetched, Error>)>,
}

impl Keys {
    /// Prepares the export of `bucket`. Nothing is sent before [`next`](Keys::next).
    pub fn new(client: &Client, bucket: &str, options: Options) -> Keys {
        let view = client.view();
        let enough = view.buckets().readers_of_all_writes(bucket, view.membership().replicas());
        Keys {
            client: client.clone(),
            bucket: bucket.into(),
            options,
            enough,
            list: client.list(bucket).all_writes().timeout(options.page_timeout),
            key_bytes_max: usize::MAX,
            is_listed: false,
            has_gap: false,
            has_checked_growth: false,
            unread: VecDeque::new(),
            is_page_complete: true,
            gets: JoinSet::new(),
        }
    }

    /// Exports only the keys that begin with `prefix`.
    pub fn with_prefix(self, prefix: &str) -> Keys {
        Keys { list: self.list.prefix(prefix.to_owned()), ..self }
    }

    /// Exports only this key.
    pub fn only(self, key: &str) -> Keys {
        Keys { key_bytes_max: key.len(), ..self.with_prefix(key) }
    }

    /// The next step; `None` after the last one.
    pub async fn next(&mut self) -> Option<Step> {
        let step = match self.options.r.filter(|r| *r < self.enough && !self.has_gap) {
            Some(r) => Step::Gap(format!("with -r {r}, values may be missing, old or deleted")),
            None => self.read().await?,
        };
        self.has_gap |= !matches!(step, Step::Key(..));
        Some(step)
    }

    async fn read(&mut self) -> Option<Step> {
        // First, because a member that catches up later may hand its writes to listed partitions.
        if !self.has_checked_growth {
            let limit = glance_time(&self.client);
            let answer = Box::pin(self.client.rules_out_former_quorums(&self.bucket, limit)).await;
            self.has_checked_growth = true;
            if let Some(why) = answer.objection() {
                return Some(Step::Gap(format!("keys may be missing: {why}")));
            }
        }
        loop {
            self.begin_gets();
            if self.is_listed && self.gets.is_empty() {
                let gap = || Step::Gap("keys may be missing: too few replicas answered".into());
                return (!self.list.is_complete() && !self.has_gap).then(gap);
            }
            let needs_page = !self.is_listed && self.unread.is_empty();
            tokio::select! {
                biased;
                page = self.list.next(), if needs_page => match page {
                    None => self.is_listed = true,
                    Some(Ok(page)) => {
                        self.is_page_complete = page.complete;
                        let keys = page.keys.into_iter().map(Vec::from);
                        self.unread.extend(keys.filter(|key| key.len() <= self.key_bytes_max));
                    }
                    Some(Err(why)) => {
                        return Some(Step::Gap(format!("a partition is missing: {why}")));
                    }
                },
                Some(got) = self.gets.join_next() => match got {
                    // It was deleted after it was listed.
                    Ok((_, Ok(fetched))) if fetched.is_absent() => {}
                    Ok((key, Ok(fetched))) => return Some(Step::Key(key, fetched)),
                    Ok((key, Err(error))) => return Some(Step::Unread(key, error)),
                    Err(why) => return Some(Step::Gap(format!("a read has ended early: {why}"))),
                },
            }
        }
    }

    fn begin_gets(&mut self) {
        while self.gets.len() < self.options.concurrency.max(1)
            && let Some(key) = self.unread.pop_front()
        {
            let get = |client: &Client| {
                client.get(&self.bucket, key.clone()).timeout(self.options.key_timeout)
            };
            let get = match self.options.r {
                // A sole survivor that has restarted cannot confirm that it is a home replica.
                Some(r) if r < self.enough => {
                    get(&self.client.with_quorum(Quorum::None)).r(r).pr(0)
                }
                // The export is incomplete anyway, so it saves what a sloppy read finds.
                _ if !self.is_page_complete => get(&self.client.with_quorum(Quorum::None)),
                Some(r) if r > self.enough => {
                    let n = self.client.view().membership().replicas();
                    get(&self.client).all_but(n.saturating_sub(r))
                }
                _ => get(&self.client).all_writes(),
            };
            self.gets.spawn(async move { (key, get.await) });
        }
    }
}
