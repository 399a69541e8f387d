//! A table of bounded size that keeps the names with the most weight.
//!
//! This is Space-Saving (Metwally, Agrawal and El Abbadi, 2005), except that a full table drops its
//! lighter half at once. So a new name takes constant time on average.
//!
//! A name ranks by its weight since its insertion, plus the highest rank that had been dropped
//! before. Hence no rank is below the true weight, and a late name overtakes the early ones. No
//! dropped rank exceeds `2 / MAX` of all weight, so every name with a larger share is in the table.

use std::{borrow::Borrow, collections::BTreeMap};

/// At most `MAX` names, each with a value.
pub(super) struct Heaviest<K, V, const MAX: usize> {
    /// The rank and the value of each name.
    entries: BTreeMap<K, (u64, V)>,
    /// The highest rank that was dropped.
    floor: u64,
}

impl<K, V, const MAX: usize> Default for Heaviest<K, V, MAX> {
    fn default() -> Self {
        Heaviest { entries: BTreeMap::new(), floor: 0 }
    }
}

impl<K: Ord, V, const MAX: usize> Heaviest<K, V, MAX> {
    /// Adds weight to a name, and calls `update` with its value. `new` makes a missing entry.
    pub(super) fn add<Q: Ord + ?Sized, T>(
        &mut self,
        name: &Q,
        weight: u64,
        new: impl FnOnce() -> (K, V),
        update: impl FnOnce(&mut V) -> T,
    ) -> T
    where
        K: Borrow<Q>,
    {
        if let Some((rank, value)) = self.entries.get_mut(name) {
            *rank += weight;
            return update(value);
        }
        if self.entries.len() >= MAX {
            self.drop_lighter_half();
        }
        let (name, value) = new();
        update(&mut self.entries.entry(name).or_insert((self.floor + weight, value)).1)
    }

    fn drop_lighter_half(&mut self) {
        let mut ranks: Vec<u64> = self.entries.values().map(|(rank, _)| *rank).collect();
        let median = *ranks.select_nth_unstable(MAX / 2).1;
        self.entries.retain(|_, (rank, _)| *rank > median);
        self.floor = median;
    }

    /// The most weight that a name has received while it was not in the table.
    pub(super) fn missed_max(&self) -> u64 {
        self.floor
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, name: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.entries.get(name).map(|(_, value)| value)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.values().map(|(_, value)| value)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.entries.values_mut().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn counts_lack_at_most_a_small_share(
            stream in vec((prop_oneof![0..3_u32, 0..200_u32], 0..20_u64), 0..600),
        ) {
            let (mut table, mut exact) = (Heaviest::<u32, u64, 16>::default(), BTreeMap::new());
            for &(name, weight) in &stream {
                table.add(&name, weight, || (name, 0), |count| *count += weight);
                *exact.entry(name).or_insert(0) += weight;
                prop_assert!(table.values().count() <= 16);
            }
            prop_assert!(table.missed_max() * 8 <= exact.values().sum::<u64>());
            for (name, weight) in exact {
                let counted = table.get(&name).copied().unwrap_or(0);
                prop_assert!((counted..=counted + table.missed_max()).contains(&weight));
            }
        }
    }
}
