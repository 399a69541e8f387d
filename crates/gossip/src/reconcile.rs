//! The protocol by which two maps find and exchange their differences.
//!
//! The hashes of the keys form a trie with 16 branches at each node. A [`Branch`] has the digest of
//! a part of the trie, a [`Leaf`] the list of its entries. A side answers
//!
//! | to | if this side | with |
//! |---|---|---|
//! | a branch | has an equal digest | nothing |
//! | | has few entries there | a leaf |
//! | | has entries there, and the peer none | its values |
//! | | otherwise | 16 branches, one nibble longer |
//! | a leaf | has newer or further entries | their values |
//! | | lacks entries, or has older ones | their keys, as wanted |
//! | wanted keys | | the values |
//! | values | has a newer value after merging | the merged value |
//!
//! An opening has the branch of the root. The opening and its answer also include recently changed
//! values. While a change spreads, it is usually the only difference, and this saves the descent.
//!
//! If values, leaves or 16 more branches do not fit into a message, a branch takes their place, so
//! that the peer asks again. The first branch or leaf of a message always gets an answer that leads
//! further, so the exchange ends. Branches and leaves beyond [`PARTS_MAX`](MapMessage::PARTS_MAX)
//! are ignored until the next exchange.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::hash::Hash;

use crate::map::{Merged, hash};
use crate::map_message::{Branch, LEAF_ENTRIES_MAX, Leaf, MapMessage, Prefix};
use crate::{Digest, Payload, Reply, Versioned, VersionedMap};

/// The result of handling a message.
pub(crate) struct Handled<K, M> {
    pub(crate) answer: Option<M>,
    /// The keys of changed values, in the order of the message.
    pub(crate) changed: Vec<K>,
}

type Message<K, V> = MapMessage<K, V, <V as Versioned>::Version>;

/// The first message to a peer: the digest of the whole map, and recent changes.
pub(crate) fn open<K: Hash + Clone + Eq, V: Versioned>(
    map: &mut VersionedMap<K, V>,
) -> Message<K, V> {
    let root = Branch { prefix: Prefix::ROOT, digest: map.digest() };
    MapMessage {
        branches: vec![root],
        leaves: Vec::new(),
        wanted: Vec::new(),
        values: map.take_recent(),
    }
}

/// Merges the values of a message and returns the answer. Keys for which `accepts` is false are not
/// requested.
///
/// Parts beyond the limit are ignored, and all parts if a value was refused.
pub(crate) fn handle<K: Hash + Clone + Eq, V: Versioned>(
    map: &mut VersionedMap<K, V>,
    message: Message<K, V>,
    accepts: impl Fn(&K) -> bool,
) -> Handled<K, Message<K, V>> {
    let mut changed = Vec::new();
    let mut newer_here = Vec::new();
    let mut received = BTreeSet::new();
    let mut refused = false;
    for (key, value) in message.values.into_iter().take(Message::<K, V>::VALUES_MAX) {
        let sent = value.version();
        match map.merge(key.clone(), value) {
            Merged::Refused => {
                map.count_refused();
                refused = true;
                continue;
            }
            Merged::Changed => changed.push(key.clone()),
            Merged::Known => {}
        }
        let at = hash(&key);
        received.insert(at);
        if map.slot(at).is_some_and(|slot| slot.value.version() != sent) {
            newer_here.push(at);
        }
    }
    // To a peer that opens an exchange and differs, send the recent changes. They may be all it
    // lacks.
    let different =
        |branch: &Branch| branch.prefix == Prefix::ROOT && branch.digest != map.digest();
    let recent =
        if message.branches.iter().any(different) { map.take_recent() } else { Vec::new() };

    let mut answer = Answer::new(map);
    for at in newer_here {
        answer.add_value_or_branch(at);
    }
    for (key, value) in &recent {
        let at = hash(key);
        if !received.contains(&at) {
            answer.add_value(at, key, value);
        }
    }
    for key in message.wanted.iter().take(Message::<K, V>::WANTED_MAX) {
        answer.add_value_or_branch(hash(key));
    }
    // Answering the parts would make the peer send the refused values again, without end.
    let (leaves, branches) =
        if refused { (&[][..], &[][..]) } else { (&message.leaves[..], &message.branches[..]) };
    for leaf in leaves.iter().take(Message::<K, V>::PARTS_MAX) {
        answer.compare(leaf.prefix, &leaf.entries, &accepts);
    }
    let branches = &branches[..branches.len().min(Message::<K, V>::PARTS_MAX)];
    for (at, branch) in branches.iter().enumerate() {
        answer.divide(*branch, branches.len() - at - 1, &accepts);
    }
    let answer = answer.finish();
    Handled { answer: (!answer.is_empty()).then_some(answer), changed }
}

impl<K: Hash + Clone + Eq, V: Versioned> Payload for VersionedMap<K, V> {
    type Message = MapMessage<K, V, V::Version>;

    fn open(&mut self) -> Self::Message {
        open(self)
    }

    fn handle(&mut self, message: Self::Message) -> Reply<Self::Message> {
        let handled = handle(self, message, |_| true);
        Reply { answer: handled.answer, changes: handled.changed.len() }
    }
}

/// Builds an answer within the limits of a message.
struct Answer<'a, K, V: Versioned> {
    map: &'a VersionedMap<K, V>,
    message: Message<K, V>,
    /// Hashes of the values in the message.
    sent: BTreeSet<u128>,
    bytes: usize,
}

impl<'a, K: Hash + Clone + Eq, V: Versioned> Answer<'a, K, V> {
    fn new(map: &'a VersionedMap<K, V>) -> Self {
        let message = MapMessage {
            branches: Vec::new(),
            leaves: Vec::new(),
            wanted: Vec::new(),
            values: Vec::new(),
        };
        Self { map, message, sent: BTreeSet::new(), bytes: 0 }
    }

    fn finish(self) -> Message<K, V> {
        self.message
    }

    /// Adds a value if there is room. The first value always fits. Returns whether it is included.
    fn add_value(&mut self, at: u128, key: &K, value: &V) -> bool {
        if self.sent.contains(&at) {
            return true;
        }
        let bytes = self.bytes.saturating_add(value.size_bytes());
        let fits = self.sent.is_empty()
            || self.sent.len() < Message::<K, V>::VALUES_MAX
                && bytes <= self.map.limits().message_bytes_max;
        if fits {
            self.bytes = bytes;
            self.sent.insert(at);
            self.message.values.push((key.clone(), value.clone()));
        }
        fits
    }

    /// Adds a value. If it does not fit, adds a branch around it, so that the peer asks again.
    fn add_value_or_branch(&mut self, at: u128) {
        let Some(slot) = self.map.slot(at) else { return };
        if !self.add_value(at, &slot.key, &slot.value) {
            self.add_branch(Prefix::new((at >> 64) as u64, 4));
        }
    }

    /// Adds a branch if there is room.
    fn add_branch(&mut self, prefix: Prefix) {
        let branches = &mut self.message.branches;
        if branches.len() < Message::<K, V>::PARTS_MAX
            && !branches.iter().any(|branch| branch.prefix == prefix)
        {
            branches.push(Branch { prefix, digest: self.map.digest_of(prefix) });
        }
    }

    /// Whether a leaf with this many entries fits. Leaves and wanted keys together name one key for
    /// each 32 bytes of the limit, because 1,024 long keys alone would exceed a UDP datagram.
    fn has_room_for_leaf(&self, entries: usize) -> bool {
        let MapMessage { leaves, wanted, .. } = &self.message;
        let keys_max = (self.map.limits().message_bytes_max / 32).max(Message::<K, V>::WANTED_MAX);
        let listed: usize = leaves.iter().map(|leaf| leaf.entries.len()).sum();
        leaves.len() < Message::<K, V>::PARTS_MAX && wanted.len() + listed + entries <= keys_max
    }

    /// Compares with a peer that has exactly `entries` under `prefix`.
    fn compare(
        &mut self,
        prefix: Prefix,
        entries: &[(K, V::Version)],
        accepts: impl Fn(&K) -> bool,
    ) {
        let range = prefix.range();
        let entries: BTreeMap<u128, &(K, V::Version)> = entries
            .iter()
            .take(Message::<K, V>::LEAF_ENTRIES_MAX)
            .map(|entry| (hash(&entry.0), entry))
            .filter(|(at, _)| range.contains(at))
            .collect();
        for (at, (key, version)) in &entries {
            let ours = self.map.slot(*at).map(|slot| slot.value.version());
            let is_newer = ours.map_or(!self.map.is_full(), |ours| ours < *version);
            if is_newer && self.message.wanted.len() < Message::<K, V>::WANTED_MAX && accepts(key) {
                self.message.wanted.push(key.clone());
            }
        }
        for (at, slot) in self.map.range(range) {
            let ours = slot.value.version();
            let as_new = entries.get(&at).is_some_and(|(_, theirs)| ours <= *theirs);
            if !as_new && !self.add_value(at, &slot.key, &slot.value) {
                self.add_branch(prefix);
                break;
            }
        }
    }

    /// Compares a branch of the peer, and divides it if it differs. `more` branches follow this
    /// one.
    fn divide(&mut self, theirs: Branch, more: usize, accepts: impl Fn(&K) -> bool) {
        let Branch { prefix, digest } = theirs;
        if self.map.digest_of(prefix) == digest {
            return;
        }
        if digest == Digest::EMPTY {
            self.compare(prefix, &[], accepts);
            return;
        }
        let few =
            self.map.range(prefix.range()).take(LEAF_ENTRIES_MAX + 1).count() <= LEAF_ENTRIES_MAX;
        let count = self.message.branches.len();
        if few || prefix.is_deepest() {
            let entries = self.map.range(prefix.range()).take(LEAF_ENTRIES_MAX);
            let entries: Vec<_> =
                entries.map(|(_, slot)| (slot.key.clone(), slot.value.version())).collect();
            if self.has_room_for_leaf(entries.len()) {
                self.message.leaves.push(Leaf { prefix, entries });
            } else {
                self.add_branch(prefix);
            }
        } else if count == 0 || count + 16 + more <= Message::<K, V>::PARTS_MAX {
            prefix.children().for_each(|child| self.add_branch(child));
        } else {
            self.add_branch(prefix);
        }
    }
}
