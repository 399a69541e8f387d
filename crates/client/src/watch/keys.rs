//! Decides which state of a key the consumer of a watch gets.
//!
//! Each replica reports a change with its own state, which may be old. If all prompt replicas, and
//! at least a majority, report the same state, it is delivered. Otherwise the key is read from a
//! majority. A key has one read at a time, so that an older state cannot overtake a newer one.

use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{
    ContextToken, CursorToken, FailureCode, PutMark, Quorum, majority, most_replicas,
};
use dynkv_ring::{NodeId, PartitionId, Position};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use crate::data::get::{Fetched, Get};
use crate::error::Error;
use crate::watch::source::{FAILURE_PAUSE, Polled, Scope};
use crate::watch::sources::Coverage;

/// How long a report waits for those of the other replicas.
const HOLD: Duration = Duration::from_millis(100);

/// Limits on the undecided reports of a source. At either limit, the watch stops polling it. The
/// listing pauses when `OPEN_KEYS_MAX` listed keys wait to be read.
const OPEN_KEYS_MAX: usize = 256;
const OPEN_BYTES_MAX: usize = 256 * 1024;

/// Bounds on the concurrent reads of a watch, counted separately for reported and listed keys.
/// Within them, the limit is the number of values that fit into [`READ_BYTES`]. While several
/// watches of a client are listing, reported keys get only a [share](Scope::share_of) of
/// `READS_MAX`.
const READS_MIN: usize = 2;
const READS_MAX: usize = 32;
const READ_BYTES: usize = 512 * 1024;

/// How many keys have their delivered state remembered, so that a late report does not repeat it.
const DELIVERED_MAX: usize = 4096;

/// The state of a key on one replica, after a change there.
struct Report {
    node: NodeId,
    /// The log position at which the poll for this report began.
    from: u64,
    state: Fetched,
    digest: u64,
    /// The cluster's time when the node read the state; 0 if no value expires.
    now_ms: u64,
    /// The number of reads that had ended when the poll was sent.
    reads_done: u64,
}

/// The undecided reports of one key.
struct Reported {
    partition: PartitionId,
    /// The latest report of each node, in the order of their arrival.
    reports: Vec<Report>,
    held_until: Instant,
    /// Whether the key has stopped waiting for more reports, and is queued for a read.
    is_ready: bool,
}

/// The undecided reports of one poll.
#[derive(Default)]
struct Open {
    keys: usize,
    bytes: usize,
}

/// The latest state of a key that the consumer has got.
#[derive(Clone, Copy)]
struct Delivered {
    digest: u64,
    /// The value of `reads_done` after the latest read of the key; 0 if it was never read.
    read: u64,
}

/// The home replicas from which a key is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    One,
    Majority,
    /// Any `n - w + 1`, and at least a majority.
    AllWrites,
}

/// A read that has ended.
pub(super) struct Read {
    key: Bytes,
    /// For a listed key, the home replicas from which it is read.
    listed: Option<Need>,
    result: Result<Fetched, Error>,
}

/// The keys that a watch has yet to deliver.
pub(super) struct Keys {
    scope: Arc<Scope>,
    reported: BTreeMap<Bytes, Reported>,
    /// Keys that wait for more reports, ordered by their deadline. Some may be decided already.
    held: VecDeque<(Instant, Bytes)>,
    ready: VecDeque<Bytes>,
    listed: VecDeque<(Bytes, Need)>,
    /// The keys that are being read, with the reports that the read answers.
    reading: BTreeMap<Bytes, Option<Reported>>,
    reads: FuturesUnordered<BoxFuture<'static, Read>>,
    reads_of_listed: usize,
    reads_at_once: usize,
    reads_done: u64,
    /// By node and position.
    open: BTreeMap<(NodeId, u64), Open>,
    /// By the hash of the key.
    delivered: BTreeMap<u64, Delivered>,
    /// The hashes in `delivered`, oldest first.
    delivery_order: VecDeque<u64>,
    /// For each state in `delivered` that only a minority has reported, the nodes of that minority.
    minorities: BTreeMap<u64, Vec<NodeId>>,
    /// For each node, the number of minorities in which it is the first node. A key still counts
    /// after its eviction from `delivered`.
    relied_on: BTreeMap<NodeId, usize>,
    changes: Vec<(Bytes, Fetched)>,
    /// A key whose latest read has failed, and why.
    failure: Option<(Bytes, String)>,
    /// Present while the replicas of a reported key cannot form a majority: the reason, and a
    /// future that ends when they can. The key may never be reported again.
    cut: Option<(String, BoxFuture<'static, ()>)>,
}

impl Keys {
    pub(super) fn new(scope: Arc<Scope>) -> Keys {
        Keys {
            scope,
            reported: BTreeMap::new(),
            held: VecDeque::new(),
            ready: VecDeque::new(),
            listed: VecDeque::new(),
            reading: BTreeMap::new(),
            reads: FuturesUnordered::new(),
            reads_of_listed: 0,
            reads_at_once: READS_MIN,
            reads_done: 0,
            open: BTreeMap::new(),
            delivered: BTreeMap::new(),
            delivery_order: VecDeque::new(),
            minorities: BTreeMap::new(),
            relied_on: BTreeMap::new(),
            changes: Vec::new(),
            failure: None,
            cut: None,
        }
    }

    pub(super) fn reads_done(&self) -> u64 {
        self.reads_done
    }

    /// The states that are decided since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<(Bytes, Fetched)> {
        std::mem::take(&mut self.changes)
    }

    /// Why a key cannot be delivered at the moment.
    pub(super) fn problem(&self) -> Option<&str> {
        let of_cut = self.cut.as_ref().map(|(reason, _)| reason.as_str());
        self.failure.as_ref().map(|(_, reason)| reason.as_str()).or(of_cut)
    }

    /// Whether the watch has delivered a state from `node` that no majority is known to have. The
    /// logs of the other nodes may never mention that key.
    pub(super) fn relies_on(&self, node: NodeId) -> bool {
        self.relied_on.get(&node).is_some_and(|keys| *keys > 0)
    }

    /// Whether listed keys are still to be delivered.
    pub(super) fn has_listed(&self) -> bool {
        !self.listed.is_empty() || self.reads_of_listed > 0
    }

    pub(super) fn has_room_for_listed(&self) -> bool {
        self.listed.len() < OPEN_KEYS_MAX
    }

    pub(super) fn has_room_for(&self, node: NodeId) -> bool {
        let add = |(keys, bytes), (_, open): (_, &Open)| (keys + open.keys, bytes + open.bytes);
        let (keys, bytes) = self.open.range((node, 0)..=(node, u64::MAX)).fold((0, 0), add);
        keys < OPEN_KEYS_MAX && bytes < OPEN_BYTES_MAX
    }

    /// The log position of the oldest undecided report of `node`, if it has any.
    pub(super) fn oldest_position(&self, node: NodeId) -> Option<u64> {
        self.open.range((node, 0)..=(node, u64::MAX)).next().map(|((_, from), _)| *from)
    }

    pub(super) fn add_listed(&mut self, keys: Vec<Bytes>, quorum: Need) {
        self.listed.extend(keys.into_iter().map(|key| (key, quorum)));
    }

    pub(super) fn add_reports(&mut self, polled: Polled, coverage: &Coverage) {
        let Polled { node, from, reads_done, keys, .. } = polled;
        let partitions = self.scope.inner.view().ring().partitions();
        let held_until = Instant::now() + HOLD;
        for (key, state, now_ms) in keys {
            let open = self.open.entry((node, from)).or_default();
            (open.keys, open.bytes) = (open.keys + 1, open.bytes + key.len() + bytes_of(&state));
            let report =
                Report { node, from, digest: digest_of(&state), state, now_ms, reads_done };
            let partition = Position::of(&self.scope.bucket, &key).partition(partitions);
            let reported =
                Reported { partition, reports: vec![report], held_until, is_ready: false };
            self.hold(key.clone(), reported);
            self.decide(key, coverage);
        }
        // Polls of this node now pause, so stop waiting for more reports. Otherwise a silent
        // replica would limit the rate of changes.
        if !self.has_room_for(node) {
            self.end_holds(held_until);
        }
    }

    /// Adds later reports to those of a key.
    fn hold(&mut self, key: Bytes, later: Reported) {
        let Some(mut reported) = self.reported.remove(&key) else {
            self.held.push_back((later.held_until, key.clone()));
            self.reported.insert(key, later);
            return;
        };
        for mut report in later.reports {
            if let Some(at) = reported.reports.iter().position(|old| old.node == report.node) {
                // The cursor must stay before the earlier change.
                self.release(&report);
                report.from = reported.reports.remove(at).from;
            }
            reported.reports.push(report);
        }
        self.reported.insert(key, reported);
    }

    /// Drops the reports of a node whose log has ended. A reset is due.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.open.retain(|(of, _), _| *of != node);
        for reported in self.reported.values_mut().chain(self.reading.values_mut().flatten()) {
            reported.reports.retain(|report| report.node != node);
        }
    }

    fn release(&mut self, report: &Report) {
        let Some(open) = self.open.get_mut(&(report.node, report.from)) else { return };
        open.keys -= 1;
        if open.keys == 0 {
            self.open.remove(&(report.node, report.from));
        }
    }

    /// Delivers a reported key if it needs no read. Otherwise queues the read, once all prompt
    /// replicas have reported.
    fn decide(&mut self, key: Bytes, coverage: &Coverage) {
        let is_reading = self.reading.contains_key(&key);
        let Some(reported) = self.reported.get_mut(&key).filter(|_| !is_reading) else { return };
        let (reports, count) = (&reported.reports, coverage.of(reported.partition));
        let delivered = self.delivered.get(&CursorToken::hash([&key[..]])).copied();
        let all_are = |digest| reports.iter().all(|report| report.digest == digest);
        let is_known = delivered.is_some_and(|delivered| all_are(delivered.digest));
        // Reports that were under way during a read may be older than its result.
        let read = delivered.map_or(0, |delivered| delivered.read);
        let is_agreed = reports.len() >= count.prompt.max(count.majority())
            && reports.first().is_some_and(|first| all_are(first.digest))
            && reports.iter().all(|report| report.reads_done >= read);
        if is_known || is_agreed || count.up < count.majority() {
            let reports = self.reported.remove(&key).map(|reported| reported.reports);
            self.deliver(key, reports.unwrap_or_default(), None, coverage);
        } else if !reported.is_ready && reports.len() >= count.prompt {
            reported.is_ready = true;
            self.ready.push_back(key);
        }
    }

    fn end_holds(&mut self, until: Instant) {
        while let Some((held_until, key)) = self.held.front() {
            let reported = self.reported.get_mut(key);
            match reported.filter(|it| it.held_until == *held_until && !it.is_ready) {
                Some(_) if *held_until > until => break,
                Some(reported) => {
                    reported.is_ready = true;
                    self.ready.push_back(key.clone());
                }
                None => {}
            }
            self.held.pop_front();
        }
    }

    /// Waits until a read ends, or returns `None` when a cut ends. You can drop the future.
    pub(super) async fn next(&mut self) -> Option<Read> {
        loop {
            let now = Instant::now();
            self.end_holds(now);
            self.begin_reads();
            let held_until = self.held.front().map(|(until, _)| *until);
            tokio::select! {
                biased;
                Some(read) = self.reads.next() => return Some(read),
                Some(()) = OptionFuture::from(self.cut.as_mut().map(|(_, end)| end)) => {
                    self.cut = None;
                    return None;
                }
                () = sleep_until(held_until.unwrap_or(now)), if held_until.is_some() => {}
                else => pending().await,
            }
        }
    }

    fn begin_reads(&mut self) {
        while self.reading.len() - self.reads_of_listed
            < self.reads_at_once.min(self.scope.share_of(READS_MAX))
            && let Some(key) = self.ready.pop_front()
        {
            // A key that is being read is queued again afterwards.
            let is_ready = self.reported.get(&key).is_some_and(|reported| reported.is_ready);
            if is_ready && !self.reading.contains_key(&key) {
                self.reading.insert(key.clone(), self.reported.remove(&key));
                self.reads.push(read(&self.scope, key, None));
            }
        }
        while self.reads_of_listed < self.reads_at_once
            && let Some(at) =
                self.listed.iter().position(|(key, _)| !self.reading.contains_key(key))
            && let Some((key, quorum)) = self.listed.remove(at)
        {
            self.reads_of_listed += 1;
            self.reading.insert(key.clone(), None);
            self.reads.push(read(&self.scope, key, Some(quorum)));
        }
    }

    pub(super) fn take(&mut self, Read { key, listed, result }: Read, coverage: &Coverage) {
        let reported = self.reading.remove(&key).flatten();
        self.reads_of_listed -= usize::from(listed.is_some());
        self.reads_done += 1;
        match (result, reported) {
            (Ok(fetched), reported) => {
                let fitting = READ_BYTES / bytes_of(&fetched).max(1);
                self.reads_at_once =
                    fitting.min(self.reads_at_once + 1).clamp(READS_MIN, READS_MAX);
                self.failure.take_if(|(failed, _)| *failed == key);
                if reported.is_some() || !fetched.is_absent() {
                    let reports = reported.map(|reported| reported.reports).unwrap_or_default();
                    self.deliver(key.clone(), reports, Some(fetched), coverage);
                }
            }
            // The replicas reach the watch but not each other, so deliver the newest report.
            (Err(error), Some(reported)) if error.code() == Some(FailureCode::Quorum) => {
                self.deliver(key.clone(), reported.reports, None, coverage);
                let (scope, key) = (self.scope.clone(), key.clone());
                let end =
                    async move { while read(&scope, key.clone(), None).await.result.is_err() {} };
                let reason = format!("a key cannot be read from most of its replicas: {error}");
                self.cut = Some((reason, Box::pin(end)));
            }
            (Err(error), reported) => {
                self.failure = Some((key.clone(), format!("a key cannot be read: {error}")));
                self.listed.extend(listed.map(|quorum| (key.clone(), quorum)));
                if let Some(reported) = reported {
                    let ready = Reported { is_ready: true, ..reported };
                    if let Some(later) = self.reported.insert(key.clone(), ready) {
                        self.hold(key.clone(), later);
                    }
                }
            }
        }
        if self.reported.get(&key).is_some_and(|reported| reported.is_ready) {
            self.ready.push_back(key.clone());
        }
        self.decide(key, coverage);
    }

    /// Releases `reports`, and delivers the [`newest`] state unless the consumer already has it.
    fn deliver(
        &mut self,
        key: Bytes,
        reports: Vec<Report>,
        read: Option<Fetched>,
        coverage: &Coverage,
    ) {
        reports.iter().for_each(|report| self.release(report));
        self.failure.take_if(|(failed, _)| *failed == key);
        let number = read.as_ref().map(|_| self.reads_done);
        let Some((state, reporters)) = newest(reports, read) else { return };
        let (hash, digest) = (CursorToken::hash([&key[..]]), digest_of(&state));
        let before = self.delivered.get(&hash).copied();
        let is_repeated = before.is_some_and(|before| before.digest == digest);
        let partitions = self.scope.inner.view().ring().partitions();
        let count = coverage.of(Position::of(&self.scope.bucket, &key).partition(partitions));
        self.note_reporters(hash, reporters, is_repeated, count.majority());
        let read = number.or(before.map(|before| before.read)).unwrap_or(0);
        self.delivered.insert(hash, Delivered { digest, read });
        if before.is_none() {
            self.delivery_order.push_back(hash);
        }
        if self.delivery_order.len() > DELIVERED_MAX
            && let Some(oldest) = self.delivery_order.pop_front()
        {
            self.delivered.remove(&oldest);
            self.minorities.remove(&oldest);
        }
        if !is_repeated {
            self.changes.push((key, state));
        }
    }

    /// Tracks whether only a minority has reported a delivered state. `nodes` are its reporters,
    /// and are empty if the state came from a read.
    fn note_reporters(
        &mut self,
        hash: u64,
        nodes: Vec<NodeId>,
        is_repeated: bool,
        majority: usize,
    ) {
        let earlier = self.minorities.remove(&hash);
        if let Some(first) = earlier.iter().flatten().next() {
            self.relied_on.entry(*first).and_modify(|keys| *keys -= 1);
        }
        let mut all = match earlier {
            _ if nodes.is_empty() => return,
            _ if !is_repeated => Vec::new(),
            Some(earlier) => earlier,
            None => return,
        };
        let further: Vec<_> = nodes.into_iter().filter(|node| !all.contains(node)).collect();
        all.extend(further);
        // One node is enough: as long as it answers, it reports the next change of the key.
        if let Some(first) = all.first().filter(|_| all.len() < majority) {
            *self.relied_on.entry(*first).or_default() += 1;
            self.minorities.insert(hash, all);
        }
    }
}

/// Reads a key. A failure takes at least [`FAILURE_PAUSE`].
fn read(scope: &Scope, key: Bytes, listed: Option<Need>) -> BoxFuture<'static, Read> {
    let Scope { inner, bucket, .. } = scope;
    let (view, need) = (inner.view(), listed.unwrap_or(Need::Majority));
    let get = |inner| Get::new(inner, bucket.clone(), key.clone());
    let get = match need {
        Need::One => get(inner.clone()).r(1).pr(1),
        Need::AllWrites => get(inner.clone()).all_writes(),
        Need::Majority if view.has_n_changed() => get(inner.with_quorum(Quorum::Majority)).r(1),
        Need::Majority => {
            let majority = majority(most_replicas(view.membership())) as u8;
            get(inner.clone()).r(majority).pr(majority)
        }
    };
    scope.apart(async move {
        let not_before = Instant::now() + FAILURE_PAUSE;
        let result = get.await;
        if result.is_err() {
            sleep_until(not_before).await;
        }
        Read { key, listed, result }
    })
}

/// Chooses the state to deliver, and returns it with its reporters (none if the read is chosen).
///
/// The read wins, or without a read the latest report, unless another report has all of its writes
/// and more. A read can miss a write, because an isolated replica can complete a quorum with
/// fallbacks.
fn newest(reports: Vec<Report>, read: Option<Fetched>) -> Option<(Fetched, Vec<NodeId>)> {
    let now_ms = reports.iter().map(|report| report.now_ms).max().unwrap_or(0);
    let digests: Vec<_> = reports.iter().map(|report| (report.node, report.digest)).collect();
    let mut states = reports.into_iter().rev().map(|report| (report.state, Some(report.digest)));
    let first = read.map(|read| (read, None)).or_else(|| states.next())?;
    let context = |state: &Fetched| Some(token_of(state)?.context);
    let (mut newest, reported) =
        states.fold(first, |newest, state| match (context(&newest.0), context(&state.0)) {
            (Some(known), Some(other)) if other != known && other.includes(&known) => state,
            _ => newest,
        });
    // The clock of the read's coordinator may lag behind that of a node that reported an expiry.
    newest.siblings.retain(|sibling| sibling.expires_ms.is_none_or(|ms| ms > now_ms));
    newest.concurrent_delete &= !newest.siblings.is_empty();
    let reporters = digests.into_iter().filter(|(_, digest)| Some(*digest) == reported);
    Some((newest, reporters.map(|(node, _)| node).collect()))
}

/// The part of a state's context that only its writes change.
fn token_of(state: &Fetched) -> Option<ContextToken> {
    let mut token = ContextToken::decode(state.context.as_bytes()).ok()?;
    PutMark::remove_from(&mut token.context);
    Some(ContextToken { fastest: None, ..token })
}

fn bytes_of(state: &Fetched) -> usize {
    state.siblings.iter().map(|sibling| sibling.value.len()).sum()
}

/// A hash of a state, independent of the node that read it and of the time left until expiry.
///
/// The context is hashed only for an absent key, where it tells two deletes apart. For a key with
/// values it is left out, because garbage collection shortens it without changing them.
fn digest_of(state: &Fetched) -> u64 {
    if state.is_absent() {
        return CursorToken::hash(token_of(state).map(|token| token.encode()).as_deref());
    }
    let siblings = state.siblings.iter().flat_map(|sibling| {
        let expiry = sibling.expires_ms.unwrap_or(0).to_be_bytes();
        CursorToken::hash([sibling.dot.as_bytes(), &expiry, &sibling.value]).to_be_bytes()
    });
    let siblings: Vec<u8> = siblings.collect();
    CursorToken::hash([&siblings[..], &[u8::from(state.concurrent_delete)]])
}
