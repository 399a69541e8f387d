//! The messages with which a client follows the changes of a bucket, and its cursor.
//!
//! See `docs/internals/protocols/watch.md`.

use dynkv_ring::NodeId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::{
    Blob, Digest, GetReply,
    array::{array, message},
};

/// A set of partitions, as one bit for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSet(Blob);

impl PartitionSet {
    /// The length of a set of 65,536 partitions.
    pub const BYTES_MAX: usize = 8192;

    /// Whether the set contains a partition.
    pub fn contains(&self, partition: u32) -> bool {
        self.0.get(partition as usize / 8).is_some_and(|byte| byte >> (partition % 8) & 1 == 1)
    }

    /// The partitions in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        let end = self.0.len().min(PartitionSet::BYTES_MAX) as u32 * 8;
        (0..end).filter(|partition| self.contains(*partition))
    }

    /// Whether `other` contains all partitions of this set.
    pub fn is_subset(&self, other: &PartitionSet) -> bool {
        let others = other.0.iter().chain(std::iter::repeat(&0));
        self.0.iter().zip(others).all(|(own, other)| own & !other == 0)
    }

    /// The bits.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl FromIterator<u32> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = u32>>(partitions: I) -> PartitionSet {
        let mut bits = Vec::new();
        for partition in partitions {
            let at = partition as usize / 8;
            bits.resize(bits.len().max(at + 1), 0u8);
            bits[at] |= 1 << (partition % 8);
        }
        PartitionSet(bits.into())
    }
}

message! {
    /// Lets a node log the changes of a bucket, and asks what a watch can expect of it.
    exhaustive WATCH_START, WatchStart => WatchStartReply {
        /// The bucket.
        bucket: String,
    }
}

message! {
    /// The end of the node's log, and the partitions that it has.
    exhaustive WATCH_START_REPLY, WatchStartReply {
        /// The id of the log.
        log: u64,
        /// The position of the next change.
        position: u64,
        /// The partitions of which the node is a replica.
        partitions: PartitionSet,
        /// Whether the node misses writes: it reaches no majority of the members, or its disk has
        /// a problem.
        is_isolated: bool,
        /// The digest of the responder's membership history.
        view: Digest,
    }
}

message! {
    /// Asks a node for the keys that have changed, and waits if there are none.
    exhaustive WATCH_POLL, WatchPoll => WatchPollReply {
        /// The bucket.
        bucket: String,
        /// Only keys that begin with these bytes.
        prefix: Blob,
        /// Only keys of these partitions.
        partitions: PartitionSet,
        /// The id of the log.
        log: u64,
        /// The position of the first change that the client has not seen.
        position: u64,
        /// Unused.
        reserved: (),
        /// How long the node may wait for a change, in milliseconds.
        wait_ms: u32,
    }
}

array! {
    /// A key with the state that one replica has.
    exhaustive pub WatchedKey {
        /// The key.
        key: Blob,
        /// The state, as the answer to a get.
        state: GetReply,
        /// The length of its values in the body.
        body_bytes: u32,
    }
}

message! {
    /// Changed keys. Body: their values.
    exhaustive WATCH_POLL_REPLY, WatchPollReply {
        /// Whether the node cannot continue: its log or one of the partitions is gone.
        has_gap: bool,
        /// The keys, in the order in which they were read.
        keys: Vec<WatchedKey>,
        /// The position for the next poll.
        position: u64,
        /// Unused.
        reserved: (),
        /// See [`WatchStartReply::is_isolated`].
        is_isolated: bool,
    }
}

/// How far a watch has come in the logs of its nodes.
///
/// ```text
///  0         1       9            17       for each node
///  +---------+-------+------------+------------+----+---------+--------------+--------------+
///  | version | scope | assignment | length (1) | id | log (8) | position (8) | checksum (4) |
///  +---------+-------+------------+------------+----+---------+--------------+--------------+
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorToken {
    /// Names the bucket and the prefix.
    pub scope: u64,
    /// How many of the logs, counted from the first, were followed since the latest reset.
    pub assignment: u64,
    /// The nodes, each with a name of its log and a position. Empty if the watch must reset.
    pub logs: Vec<(NodeId, u64, u64)>,
}

impl CursorToken {
    const VERSION: u8 = 1;

    /// A hash for [`scope`](CursorToken::scope), or for the name of a log.
    pub fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
        let mut hash = Xxh3::new();
        for part in parts {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        hash.digest()
    }

    /// The bytes of the cursor.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![CursorToken::VERSION];
        out.extend(self.scope.to_be_bytes());
        out.extend(self.assignment.to_be_bytes());
        for (node, log, position) in &self.logs {
            out.push(node.as_str().len() as u8);
            out.extend(node.as_str().bytes());
            out.extend(log.to_be_bytes());
            out.extend(position.to_be_bytes());
        }
        out.extend((xxh3_64(&out) as u32).to_be_bytes());
        out
    }

    /// Reads a cursor. `None` if the bytes are damaged, or of another version.
    pub fn decode(bytes: &[u8]) -> Option<CursorToken> {
        fn number(rest: &mut &[u8]) -> Option<u64> {
            Some(u64::from_be_bytes(rest.split_off(..8)?.try_into().ok()?))
        }
        let (mut rest, checksum) = bytes.split_last_chunk()?;
        let is_intact = u32::from_be_bytes(*checksum) == xxh3_64(rest) as u32;
        if !is_intact || *rest.split_off_first()? != CursorToken::VERSION {
            return None;
        }
        let (scope, assignment, mut logs) = (number(&mut rest)?, number(&mut rest)?, Vec::new());
        while let Some(&len) = rest.split_off_first() {
            let node = std::str::from_utf8(rest.split_off(..usize::from(len))?).ok()?;
            logs.push((node.parse().ok()?, number(&mut rest)?, number(&mut rest)?));
        }
        Some(CursorToken { scope, assignment, logs })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{collection::btree_set, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn partition_sets_are_sets(a in btree_set(0..20u32, 0..4), b in btree_set(0..20u32, 0..20)) {
            let set = |of: &BTreeSet<u32>| of.iter().copied().collect::<PartitionSet>();
            prop_assert_eq!(&set(&a).iter().collect::<BTreeSet<_>>(), &a);
            prop_assert_eq!(set(&a).is_subset(&set(&b)), a.is_subset(&b));
        }

        #[test]
        fn damaged_cursor_is_refused(log: u64, position: u64, at: prop::sample::Index) {
            let logs = vec![("n1".parse().unwrap(), log, position)];
            let cursor = CursorToken { scope: 1, assignment: 2, logs };
            let mut bytes = cursor.encode();
            prop_assert_eq!(CursorToken::decode(&bytes), Some(cursor));
            let at = at.index(bytes.len());
            prop_assert_eq!(CursorToken::decode(&bytes[..at]), None);
            bytes[at] ^= 1;
            prop_assert_eq!(CursorToken::decode(&bytes), None);
        }
    }
}
