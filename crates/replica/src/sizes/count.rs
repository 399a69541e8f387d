//! The size of one bucket in one partition, which changes with the time as values expire.
//!
//! Expiring bytes are counted in *slots*: ranges of expiries. Each expiry gets a slot of its own,
//! until there are too many and neighbours are joined. The size is exact unless the present time
//! lies within a slot. Each *class* of sizes has its own slots, because a large value among many
//! small ones would seem to expire bit by bit.
//!
//! Invariant: each counted part lies in exactly one slot of its class, so it can be subtracted.

use dynkv_proto::BucketSize;
use serde::{Deserialize, Serialize};

use crate::sizes::weight::{NEVER, Weight};

/// The number of classes. They begin at 0, 512 bytes, 16 KiB and 512 KiB.
pub(super) const CLASSES: usize = 4;

/// Keys and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sum(u64, u64);

/// The parts of one class that expire from `first_ms` to `last_ms`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Slot {
    class: u8,
    first_ms: u64,
    last_ms: u64,
    sum: Sum,
}

/// The records of a bucket in a partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Count {
    /// The keys and bytes that never expire.
    lasting: Sum,
    tombstones: u64,
    /// Sorted by class, and then by time.
    slots: Vec<Slot>,
    /// The latest expiry of a value that was freed or collected. Earlier ones are gone as well, so
    /// the rest of a slot is taken to expire after this time.
    freed_ms: u64,
}

impl Sum {
    /// The class of a single part.
    fn class(self) -> u8 {
        ((self.1 / 16).max(1).ilog2() / 5).min(CLASSES as u32 - 1) as u8
    }

    fn add(&mut self, Sum(keys, bytes): Sum) {
        *self = Sum(self.0 + keys, self.1 + bytes);
    }

    fn subtract(&mut self, Sum(keys, bytes): Sum) -> Option<()> {
        *self = Sum(self.0.checked_sub(keys)?, self.1.checked_sub(bytes)?);
        Some(())
    }
}

impl Slot {
    /// Takes in the `next` slot, if it has the same class and `is_wanted`. Returns whether it has.
    fn join(&mut self, next: &Slot, is_wanted: impl Fn(&Slot) -> bool) -> bool {
        let is_joined = self.class == next.class && is_wanted(self);
        if is_joined {
            self.last_ms = next.last_ms;
            self.sum.add(next.sum);
        }
        is_joined
    }
}

impl Count {
    pub(super) fn is_empty(&self) -> bool {
        self.lasting == Sum::default() && self.tombstones == 0 && self.slots.is_empty()
    }

    pub(super) fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Counts the record `new` in place of `old`. Returns `None` if `old` cannot have been counted.
    pub(super) fn replace(
        &mut self,
        (old, new): (&Weight, &Weight),
        key_bytes: u64,
        slots_max: usize,
    ) -> Option<()> {
        self.tombstones =
            (self.tombstones + u64::from(new.is_tombstone)).checked_sub(old.is_tombstone.into())?;
        for (part, keys) in old.parts(key_bytes) {
            self.subtract(part.expires_ms, Sum(keys, part.bytes))?;
        }
        for (part, keys) in new.parts(key_bytes) {
            self.add(part.expires_ms, Sum(keys, part.bytes));
        }
        // Only garbage collection leaves no record.
        let collected =
            old.last.filter(|last| last.expires_ms < NEVER && *new == Weight::default());
        let freed_ms = collected.map_or(new.hollow_ms, |last| last.expires_ms);
        self.freed_ms = self.freed_ms.max(freed_ms);
        self.thin(slots_max);
        Some(())
    }

    /// The index of the slot that contains `ms`, or else the place for a new slot.
    fn find(&self, class: u8, ms: u64) -> Result<usize, usize> {
        let at = self.slots.partition_point(|slot| (slot.class, slot.last_ms) < (class, ms));
        let found = self.slots.get(at).filter(|slot| slot.class == class && slot.first_ms <= ms);
        found.map(|_| at).ok_or(at)
    }

    fn add(&mut self, ms: u64, sum: Sum) {
        if ms == NEVER || sum == Sum::default() {
            return self.lasting.add(sum);
        }
        let class = sum.class();
        match self.find(class, ms) {
            Ok(at) => self.slots[at].sum.add(sum),
            Err(at) => self.slots.insert(at, Slot { class, first_ms: ms, last_ms: ms, sum }),
        }
    }

    fn subtract(&mut self, ms: u64, sum: Sum) -> Option<()> {
        if ms == NEVER || sum == Sum::default() {
            return self.lasting.subtract(sum);
        }
        let at = self.find(sum.class(), ms).ok()?;
        self.slots[at].sum.subtract(sum)?;
        if self.slots[at].sum == Sum::default() {
            self.slots.remove(at);
        }
        Some(())
    }

    /// Joins the slots that have expired at `now_ms`, and others if there are too many.
    pub(super) fn tidy(&mut self, now_ms: u64, slots_max: usize) {
        self.slots.dedup_by(|slot, before| before.join(slot, |_| slot.last_ms <= now_ms));
        self.thin(slots_max);
        self.slots.shrink_to(slots_max.min(2 * self.slots.len()));
    }

    /// Joins the neighbours whose share of the keys and bytes, multiplied by their range, is least.
    /// So a burst keeps a slot of its own. Many are joined at once, so that few writes do this.
    fn thin(&mut self, slots_max: usize) {
        while self.slots.len() > slots_max.max(CLASSES) {
            let mut all = Sum(1, 1);
            self.slots.iter().for_each(|slot| all.add(slot.sum));
            let cost = |one: &Slot, next: &Slot| {
                let keys = (one.sum.0 + next.sum.0) as f64 / all.0 as f64;
                let bytes = (one.sum.1 + next.sum.1) as f64 / all.1 as f64;
                (keys + bytes) * (next.last_ms - one.first_ms) as f64
            };
            // There are more slots than classes, so there is a pair.
            let pairs = self.slots.windows(2).filter(|pair| pair[0].class == pair[1].class);
            let mut costs: Vec<f64> = pairs.map(|pair| cost(&pair[0], &pair[1])).collect();
            let quarter = costs.len() / 4;
            let cost_max = *costs.select_nth_unstable_by(quarter, f64::total_cmp).1;
            self.slots.dedup_by(|slot, before| before.join(slot, |it| cost(it, slot) <= cost_max));
        }
    }

    /// Adds the size at `now_ms` to `size`. The expiries within a slot count as evenly spread.
    pub(super) fn add_to(&self, size: &mut BucketSize, now_ms: u64) {
        let mut live = self.lasting;
        for &Slot { first_ms, last_ms, sum: Sum(keys, bytes), .. } in &self.slots {
            let mut left = if now_ms < last_ms { Sum(keys, bytes) } else { Sum::default() };
            if (first_ms..last_ms).contains(&now_ms) {
                let from_ms = first_ms.saturating_sub(1).max(self.freed_ms.min(now_ms));
                let share = (last_ms - now_ms) as f64 / (last_ms - from_ms) as f64;
                let of = |number: u64| ((number as f64 * share).round() as u64).min(number);
                left = Sum(of(keys), of(bytes));
                size.is_estimate = true;
            }
            live.add(left);
            size.expired_bytes += bytes - left.1;
        }
        size.keys += live.0;
        size.bytes += live.1;
        size.tombstones += self.tombstones;
    }
}
