//! Finds keys with garbage in the digest index, and reads hardly any records.

use std::{sync::Arc, time::Duration};

use dynkv_merkle::Span;
use dynkv_proto::{GcKey, State, TreePosition};
use dynkv_replica::{
    Replica,
    env::{CLOCK_ERROR_MS_MAX, ClusterTime},
    garbage::CUTOFF_MARGIN_MS,
    record::{Record, parse_record_key},
    trees::index::{self, Indexed},
};
use dynkv_state::Garbage;
use dynkv_store::{Space, StorageError};
use tokio::time::Instant;

use crate::{background::Work, cluster::View, core::Core};

/// Index entries read at once.
const PAGE: usize = 512;

/// A page has a backlog if more than this fraction (one eighth) of it is due.
const BACKLOG_FRACTION: usize = 8;

/// A page or a batch takes no more keys once their names have this many bytes.
pub(super) const BYTES_MAX: usize = 256 * 1024;

/// [`Garbage::since_ms`] of a state that has no version, and therefore no time.
const NO_TIME_MS: u64 = 1;

/// A walk through the index of one partition.
pub(super) struct Walk {
    partition: u32,
    next: u128,
    last: u128,
    is_backlog: bool,
    /// See [`Urgency::hurries`](super::urgency::Urgency::hurries).
    pub(super) hurries: bool,
    /// Keys that have expired within this time are left out, because no round would remove them.
    pub(super) clock_lag_ms: u64,
    /// How overdue the oldest garbage is that the walk has found.
    pub(super) overdue_ms: u64,
    /// The time for which it has read pages without a backlog.
    pub(super) reading: Duration,
}

impl Walk {
    /// Starts at the beginning of `partition`. `None` if there is no such partition.
    pub(super) fn new(view: &View, partition: u32) -> Option<Walk> {
        let bits = view.membership.partitions().bits() as u8;
        let span = Span::new(bits, partition)?;
        Some(Walk {
            partition,
            next: span.first(),
            last: span.last(),
            is_backlog: false,
            hurries: false,
            clock_lag_ms: 0,
            overdue_ms: 0,
            reading: Duration::ZERO,
        })
    }

    pub(super) fn partition(&self) -> u32 {
        self.partition
    }

    /// Whether much of the last page had expired, or was due in a pass that hurries. Clients then
    /// make garbage faster than the share of background work removes it.
    pub(super) fn is_backlog(&self) -> bool {
        self.is_backlog
    }

    /// The next keys with garbage that is older than the grace period of their bucket. Returns
    /// whether there may be more.
    pub(super) async fn page(
        &mut self,
        core: &Core,
        view: &View,
    ) -> Result<(Vec<GcKey>, bool), StorageError> {
        let (first, last) = (TreePosition(self.next), TreePosition(self.last));
        let read = move |replica: &Arc<Replica>| {
            let begun = Instant::now();
            let (mut page, complete) = index::page(&*replica.storage, first, last, PAGE)?;
            for entry in page.iter_mut().filter(|entry| is_deleted_map(replica, entry)) {
                // It waits for the grace period, because imports rely on its tombstone.
                let garbage = &mut entry.summary.garbage;
                (garbage.first_cutoff_ms, garbage.last_cutoff_ms) = (0, 0);
            }
            Ok::<_, StorageError>((page, complete, begun.elapsed()))
        };
        let (page, complete, took) = core.read_apart(Work::GarbageCollection, read).await??;
        let (now, expected_ms) = (core.now(), expected_cutoff_ms(core));
        let cutoff_ms = expected_ms.saturating_sub(self.clock_lag_ms);
        let has_expired =
            |entry: &&Indexed| (1..=cutoff_ms).contains(&entry.summary.garbage.last_cutoff_ms);
        let dense = page.len() / BACKLOG_FRACTION;
        self.is_backlog = page.iter().filter(has_expired).count() > dense;
        // Also those that are due, because their round may fail.
        let ends_ms = page.iter().map(|entry| entry.summary.garbage.last_cutoff_ms);
        let first_end_ms = ends_ms.filter(|ms| *ms > 0).min().unwrap_or(0);
        core.replica.records.ending.note(self.partition, first_end_ms);
        let (mut keys, mut bytes) = (Vec::new(), 0);
        let mut more = !complete;
        for Indexed { place, summary, record } in page {
            if bytes >= BYTES_MAX {
                more = true;
                break;
            }
            self.next = place.0.saturating_add(1);
            // Most records have no garbage, and their keys need not be parsed.
            let is_cut_off = |at_ms| (1..=at_ms).contains(&summary.garbage.first_cutoff_ms);
            if summary.garbage.since_ms == 0 && !is_cut_off(expected_ms) {
                continue;
            }
            let Some((bucket, key)) = parse_record_key(&record) else { continue };
            let grace_ms = view.buckets.get(&bucket).grace_ms;
            self.overdue_ms = self.overdue_ms.max(overdue_ms(summary.garbage, grace_ms, now));
            if is_cut_off(cutoff_ms) || is_due(view, &bucket, summary.garbage, now) {
                bytes += bucket.len() + key.len();
                keys.push(GcKey { bucket, key: key.into(), digest: summary.digest });
            }
        }
        self.is_backlog |= self.hurries && keys.len() > dense;
        if !self.is_backlog {
            self.reading += took;
        }
        Ok((keys, more && self.next <= self.last))
    }
}

/// For how long a round could have removed some of this garbage, as far as its age is known.
fn overdue_ms(garbage: Garbage, grace_ms: u64, now: Option<ClusterTime>) -> u64 {
    let after = |since_ms: u64, wait_ms: u64| match now {
        Some(now) if since_ms > NO_TIME_MS => {
            now.earliest_ms.saturating_sub(since_ms.saturating_add(wait_ms))
        }
        _ => 0,
    };
    after(garbage.since_ms, grace_ms).max(after(garbage.first_cutoff_ms, CUTOFF_MARGIN_MS))
}

/// Whether a record has only tombstones, and ids of changes.
fn is_deleted_map(replica: &Replica, entry: &Indexed) -> bool {
    // The ids are older than the delete. Few other records pass this test, so few are read.
    let Garbage { since_ms, last_cutoff_ms, .. } = entry.summary.garbage;
    if since_ms == 0 || !(1..=since_ms + CLOCK_ERROR_MS_MAX).contains(&last_cutoff_ms) {
        return false;
    }
    let stored = replica.storage.get(Space::Records, &entry.record).ok().flatten();
    let state = stored.and_then(|bytes| Record::decode(bytes).ok()?.decode_state().ok());
    state.is_some_and(|state| is_deleted(&state))
}

/// Whether a state has only tombstones, apart from the setting that a take leaves.
fn is_deleted(state: &State) -> bool {
    let versions = || state.siblings().values();
    let has_tombstone = versions().any(|it| it.tombstone);
    versions().all(|it| it.tombstone || has_tombstone && it.is_setting())
}

/// The cutoff that a round would have if no clock is behind. It only chooses the keys.
pub(super) fn expected_cutoff_ms(core: &Core) -> u64 {
    core.passed_ms().saturating_sub(CUTOFF_MARGIN_MS)
}

/// Whether there is garbage that is older than the grace period of the bucket.
///
/// Garbage from the far future was written by a node with a wrong clock. Its age is not known, and
/// it would stay until the clocks get there.
pub(super) fn is_due(
    view: &View,
    bucket: &str,
    garbage: Garbage,
    now: Option<ClusterTime>,
) -> bool {
    let (Garbage { since_ms, .. }, Some(now)) = (garbage, now) else { return false };
    let is_old = since_ms.saturating_add(view.buckets.get(bucket).grace_ms) <= now.earliest_ms;
    since_ms > 0 && (is_old || since_ms > now.latest_ms.saturating_add(CLOCK_ERROR_MS_MAX))
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{Actor, ChangeId, PutId};
    use dynkv_state::{Change, Delivery, Facts, Operation, Put, garbage_in};
    use dynkv_vclock::CausalContext;

    use super::*;

    #[test]
    fn taken_map_keeps_its_tombstone_like_a_deleted_one() {
        let mut facts = Facts::at(5);
        facts.one_life = true;
        let mut state = State::default();
        let change = Change::new(ChangeId::new(5, 0), Delivery::WithId).assign("a", "1");
        state.write(&Operation::Change(change), &facts, Actor(1, 0)).unwrap();
        assert!(!is_deleted(&state));

        let mut take = Put::delete(PutId(1), state.context_at(5));
        take.if_tag = Some(state.tag_at(5));
        take.is_take = true;
        state.write(&Operation::Put(take), &facts, Actor(1, 0)).unwrap();
        assert_eq!(state.siblings().len(), 2);
        assert!(is_deleted(&state));
    }

    #[test]
    fn state_without_versions_is_as_old_as_its_change() {
        let changed_ms = 1_800_000_000_000;
        let mut removed = CausalContext::default();
        removed.insert(dynkv_vclock::Dot { actor: Actor(1, 1), counter: 1 });
        let garbage = garbage_in(&State::of_change(ChangeId::new(changed_ms, 0), removed, &[]));
        assert_eq!(garbage.since_ms, NO_TIME_MS);
        let overdue_at =
            |ms| overdue_ms(garbage, 1000, Some(ClusterTime { earliest_ms: ms, latest_ms: ms }));
        assert_eq!(overdue_at(changed_ms), 0);
        assert_eq!(overdue_at(garbage.first_cutoff_ms + CUTOFF_MARGIN_MS + 7), 7);
    }
}
