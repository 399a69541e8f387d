//! A hash map whose entries leave in the order in which they came.
//!
//! Each write looks up a put id among 100,000. A tree of that size misses the processor's cache at
//! every level, and a usual hash map stops all puts while it grows and hashes its entries again.
//!
//! Here the entries stand in one queue and are numbered. A fixed table has the number of the newest
//! entry for each hash, and each entry has that of the one before it. A chain ends at a number that
//! has left the queue, so a removal changes no link.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, Hash, RandomState},
};

const CHAINS: usize = 1 << 16;

pub(super) struct Arrivals<K, V> {
    entries: VecDeque<Entry<K, V>>,
    /// The number of the oldest entry. No entry has the number 0.
    first: u64,
    newest: Vec<u64>,
    /// Random, because clients choose the keys. It affects no result and no order.
    hasher: RandomState,
}

struct Entry<K, V> {
    key: K,
    value: V,
    earlier: u64,
}

impl<K: Eq + Hash, V> Arrivals<K, V> {
    pub(super) fn new() -> Arrivals<K, V> {
        let (newest, hasher) = (vec![0; CHAINS], RandomState::new());
        Arrivals { entries: VecDeque::new(), first: 1, newest, hasher }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.find(self.chain_of(key), key).map(|at| &self.entries[at].value)
    }

    /// The value of `key`. If there is none, `new` becomes the newest entry.
    pub(super) fn get_or_push(&mut self, key: K, new: V) -> &mut V {
        let chain = self.chain_of(&key);
        let at = self.find(chain, &key).unwrap_or_else(|| {
            let at = self.entries.len();
            let earlier = std::mem::replace(&mut self.newest[chain], self.first + at as u64);
            self.entries.push_back(Entry { key, value: new, earlier });
            at
        });
        &mut self.entries[at].value
    }

    pub(super) fn oldest(&self) -> Option<&V> {
        self.entries.front().map(|entry| &entry.value)
    }

    pub(super) fn pop_oldest(&mut self) -> Option<(K, V)> {
        let Entry { key, value, .. } = self.entries.pop_front()?;
        self.first += 1;
        Some((key, value))
    }

    fn chain_of(&self, key: &K) -> usize {
        self.hasher.hash_one(key) as usize % CHAINS
    }

    fn find(&self, chain: usize, key: &K) -> Option<usize> {
        let mut number = self.newest[chain];
        loop {
            let at = number.checked_sub(self.first)? as usize;
            let entry = &self.entries[at];
            if entry.key == *key {
                return Some(at);
            }
            number = entry.earlier;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::hash::Hasher;

    use proptest::prelude::*;

    use super::*;

    /// Has only three hashes, so that chains are long.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Colliding(u8);

    impl Hash for Colliding {
        fn hash<H: Hasher>(&self, hasher: &mut H) {
            hasher.write_u8(self.0 % 3);
        }
    }

    proptest! {
        #[test]
        fn behaves_like_a_list(steps in prop::collection::vec(prop::option::of(0..12u8), 0..80)) {
            let (mut map, mut list) = (Arrivals::new(), VecDeque::new());
            for (step, key) in steps.into_iter().enumerate() {
                match key.map(Colliding) {
                    None => prop_assert_eq!(map.pop_oldest(), list.pop_front()),
                    Some(key) => {
                        *map.get_or_push(key, 0) = step;
                        match list.iter_mut().find(|(other, _)| *other == key) {
                            Some((_, value)) => *value = step,
                            None => list.push_back((key, step)),
                        }
                    }
                }
                prop_assert_eq!(map.len(), list.len());
                prop_assert_eq!(map.oldest(), list.front().map(|(_, value)| value));
                for key in (0..12).map(Colliding) {
                    let listed = list.iter().find(|(other, _)| *other == key);
                    prop_assert_eq!(map.get(&key), listed.map(|(_, value)| value));
                }
            }
        }
    }
}
