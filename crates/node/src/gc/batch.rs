//! Gathers the keys of several partitions, so that their rounds share messages and syncs.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use dynkv_proto::GcKey;
use dynkv_store::StorageError;
use tokio::time::{Instant, sleep};

use crate::{
    background::{Permit, Work},
    cluster::View,
    core::Core,
    gc::{
        answer::{KEYS_MAX, PIECES_MAX},
        candidates::{BYTES_MAX, Walk},
        overdue::{Delays, USUAL_MS_MAX},
        urgency::Urgency,
    },
};

/// The pause after a page of the index: this many times as long as reading it took, and at least
/// the minimum.
const PAGE_PAUSE_MIN: Duration = Duration::from_millis(2);
const PAGE_PAUSE_FACTOR: u32 = 20;

/// How long a batch waits for more keys.
const GATHER_MAX: Duration = Duration::from_secs(5);

/// A batch costs every member three messages. So it has one piece of keys for so many members.
const MEMBERS_PER_PIECE: usize = 8;

/// The keys for one round in each of some partitions.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) rounds: Vec<(u32, Vec<GcKey>)>,
    pub(super) is_backlog: bool,
}

impl Batch {
    pub(super) fn keys(&self) -> usize {
        self.rounds.iter().map(|(_, keys)| keys.len()).sum()
    }

    fn bytes(&self) -> usize {
        self.rounds.iter().map(|(_, keys)| name_bytes(keys)).sum()
    }

    fn has(&self, partition: u32) -> bool {
        self.rounds.iter().any(|(other, _)| *other == partition)
    }
}

/// The present limits of a batch. A member looks up its keys in one transaction.
pub(super) struct Limits {
    keys_of_round: usize,
    keys: usize,
    rounds: usize,
}

impl Limits {
    pub(super) fn of(core: &Core, view: &View) -> Limits {
        Limits::with_piece(view, core.background.piece(KEYS_MAX))
    }

    fn with_piece(view: &View, piece: usize) -> Limits {
        let pieces = (round_size(view) / MEMBERS_PER_PIECE).clamp(1, PIECES_MAX);
        Limits { keys_of_round: piece, keys: piece * pieces, rounds: piece }
    }

    /// Whether the cluster is large, and two such batches would fit into one. A backlog cannot wait
    /// for other batches.
    pub(super) fn is_worth_pooling(&self, batch: &Batch) -> bool {
        self.keys > self.keys_of_round && !batch.is_backlog && self.have_room(batch, batch)
    }

    /// Whether two batches may be run as one.
    pub(super) fn may_join(&self, one: &Batch, other: &Batch) -> bool {
        self.have_room(one, other) && !other.rounds.iter().any(|(partition, _)| one.has(*partition))
    }

    fn have_room(&self, one: &Batch, other: &Batch) -> bool {
        one.keys() + other.keys() <= self.keys
            && one.rounds.len() + other.rounds.len() <= self.rounds
            && one.bytes() + other.bytes() <= BYTES_MAX
    }
}

/// A partition whose index is being read.
struct Source {
    walk: Walk,
    /// Keys that were read, and are in no batch yet.
    found: Vec<GcKey>,
    is_read: bool,
}

/// The partitions that a pass has yet to finish.
pub(super) struct Batches<'a> {
    sources: VecDeque<Source>,
    /// The partitions with a round in progress. Another round would make it fail.
    busy: BTreeSet<u32>,
    delays: &'a Delays,
    /// The number of partitions whose index cannot be read.
    pub(super) unreadable: usize,
    /// The time for which the pass has read pages without a backlog.
    pub(super) reading: Duration,
}

impl<'a> Batches<'a> {
    pub(super) fn new(walks: impl Iterator<Item = Walk>, delays: &'a Delays) -> Batches<'a> {
        let sources = walks.map(|walk| Source { walk, found: Vec::new(), is_read: false });
        Batches {
            sources: sources.collect(),
            busy: BTreeSet::new(),
            delays,
            unreadable: 0,
            reading: Duration::ZERO,
        }
    }

    /// Whether a partition is unfinished, and has no round in progress.
    pub(super) fn has_next(&self) -> bool {
        self.first_free().is_some()
    }

    fn first_free(&self) -> Option<usize> {
        self.sources.iter().position(|source| !self.busy.contains(&source.walk.partition()))
    }

    /// Notes that the rounds of these partitions have ended.
    pub(super) fn release(&mut self, partitions: &[u32]) {
        partitions.iter().for_each(|partition| _ = self.busy.remove(partition));
    }

    /// The next batch, once it may run. It may be empty. Its partitions get no other batch until
    /// they are released.
    pub(super) async fn next(&mut self, core: &Core, view: &View, urgency: Urgency) -> Batch {
        let limits = Limits::with_piece(view, core.background.piece(KEYS_MAX).max(urgency.keys));
        let (mut room, mut bytes) = (limits.keys, 0);
        let (mut batch, mut unfinished) = (Batch::default(), Vec::new());
        let until = Instant::now() + GATHER_MAX;
        while room > 0
            && bytes < BYTES_MAX
            && batch.rounds.len() < limits.rounds
            && Instant::now() < until
            && let Some(mut source) = self.first_free().and_then(|at| self.sources.remove(at))
        {
            let partition = source.walk.partition();
            let max = room.min(limits.keys_of_round);
            source.walk.hurries = urgency.hurries;
            source.walk.clock_lag_ms = self.delays.clock_lag_ms();
            let taken = source.take(core, view, max, until).await;
            self.reading += std::mem::take(&mut source.walk.reading);
            self.delays.note(partition, source.walk.overdue_ms, source.is_read);
            if source.walk.overdue_ms > USUAL_MS_MAX {
                // It is searched again soon, to see whether that garbage has gone.
                core.replica.records.ending.note(partition, 1);
            }
            match taken {
                Ok(keys) if keys.is_empty() => {}
                Ok(keys) => {
                    room -= keys.len();
                    bytes += name_bytes(&keys);
                    batch.is_backlog |= source.walk.is_backlog();
                    batch.rounds.push((partition, keys));
                    self.busy.insert(partition);
                }
                Err(error) => {
                    tracing::warn!(partition, %error, "the digest index cannot be read: no garbage is collected in this partition");
                    self.unreadable += 1;
                    // Each pass counts it, also one that searches only for expired keys.
                    core.replica.records.ending.note(partition, 1);
                    continue;
                }
            }
            if !source.is_read || !source.found.is_empty() {
                unfinished.push(source);
            }
        }
        // They come first, so that only a few partitions keep keys in memory.
        unfinished.into_iter().rev().for_each(|source| self.sources.push_front(source));
        if !batch.rounds.is_empty() {
            // The permit is not kept, because the rounds mostly wait for the network.
            drop(permit(core, batch.is_backlog).await);
        }
        batch
    }

    /// Leaves the keys that are no longer due to a later pass: those of `batch`, and those that
    /// were found for later batches.
    pub(super) fn retain(&mut self, batch: &mut Batch, is_due: impl Fn(&GcKey) -> bool) {
        for (_, keys) in &mut batch.rounds {
            keys.retain(&is_due);
        }
        for source in &mut self.sources {
            source.found.retain(&is_due);
        }
    }

    /// Leaves the rest of a partition to the next pass.
    pub(super) fn skip(&mut self, partition: u32) {
        self.sources.retain(|source| source.walk.partition() != partition);
    }
}

impl Source {
    /// Reads the index until it has found `max` keys, or until the time is up.
    async fn take(
        &mut self,
        core: &Core,
        view: &View,
        max: usize,
        until: Instant,
    ) -> Result<Vec<GcKey>, StorageError> {
        while !self.is_read
            && self.found.len() < max
            && name_bytes(&self.found) < BYTES_MAX
            && Instant::now() < until
        {
            let _permit = permit(core, self.walk.is_backlog()).await;
            let began = Instant::now();
            let (keys, more) = self.walk.page(core, view).await?;
            self.found.extend(keys);
            self.is_read = !more;
            if more && !self.walk.is_backlog() {
                sleep((began.elapsed() * PAGE_PAUSE_FACTOR).max(PAGE_PAUSE_MIN)).await;
            }
        }
        Ok(self.found.drain(..max.min(self.found.len())).collect())
    }
}

/// A backlog does not wait: garbage must go at the rate at which clients make it.
pub(super) async fn permit(core: &Core, is_backlog: bool) -> Option<Permit<'_>> {
    match is_backlog {
        true => Some(core.background.permit_now(Work::GarbageCollection)),
        false => core.background.permit(Work::GarbageCollection).await,
    }
}

/// About how many members a round asks.
pub(super) fn round_size(view: &View) -> usize {
    if view.are_keepers_limited { MEMBERS_PER_PIECE } else { view.membership.members().len() }
}

fn name_bytes(keys: &[GcKey]) -> usize {
    keys.iter().map(|key| key.bucket.len() + key.key.0.len()).sum()
}
