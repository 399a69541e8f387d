//! Messages of anti-entropy: comparison of trees, and exchange of the states that differ.

use crate::{
    Blob, Digest, Marks, Stamp, TreePosition,
    array::{array, message},
};

message! {
    /// Compares the roots of all trees that two nodes share. Body: `dynkv_merkle::RootsRequest`.
    exhaustive TREE_ROOTS, TreeRoots => TreeRootsReply {
        /// The digest of the sender's membership history. A node with another history refuses,
        /// because the two may disagree on the partitions they share and on bucket properties.
        view: Digest,
        /// Compares only this partition, even if the histories differ or garbage is being
        /// collected. The answer is exact at the time when it is given.
        exact: Option<u32> = None,
    }
}

message! {
    /// The answer to [`TreeRoots`]. Body: `dynkv_merkle::RootsReply`.
    exhaustive TREE_ROOTS_REPLY, TreeRootsReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// One step in the comparison of a partition's trees. Body: `dynkv_merkle::Request`.
    exhaustive TREE_COMPARE, TreeCompare => TreeCompareReply {
        /// Whether to compare even while garbage is being collected in the partition.
        exact: bool,
    }
}

message! {
    /// The answer to [`TreeCompare`]. Body: `dynkv_merkle::Reply`.
    exhaustive TREE_COMPARE_REPLY, TreeCompareReply {
        /// Unused.
        reserved: u8,
    }
}

array! {
    /// Asks for the state at one position in the trees.
    exhaustive pub StateQuery {
        /// The position.
        position: TreePosition,
        /// The digest of the sender's state there; `None` if it has none.
        have: Option<Digest>,
        /// The sender's marks of the partition. The responder first promises the round that the
        /// sender has promised. If the responder has missed a decided round, these marks reveal
        /// that its disk is an old copy.
        marks: Marks = Marks::default(),
    }
}

message! {
    /// Asks for the states at some positions, in one partition or several. The body of the reply
    /// contains the states, one after the other.
    exhaustive STATES, States => StatesReply {
        /// The positions.
        asked: Vec<StateQuery>,
        /// Whether to send the states, or only the names of their keys.
        bodies: bool,
        /// Whether a client waits for the answer.
        urgent: bool = false,
    }
}

array! {
    /// One state in the body of a [`StatesReply`].
    exhaustive pub StateEntry {
        /// The index of its position in [`States::asked`].
        at: u32,
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The length of the state in the body, in bytes; 0 if only names were requested.
        len: u64,
        /// The stamp under which the state was read from storage.
        stamp: Stamp = Stamp::default(),
    }
}

message! {
    /// The responder's states that differ from those of the caller.
    ///
    /// If a position is neither in `absent` nor in `found`, the responder has the same state as the
    /// caller, or a damaged record.
    exhaustive STATES_REPLY, StatesReply {
        /// The responder has looked up this many of the positions, from the first on; at least one.
        /// The caller must ask again for the rest.
        through: u32,
        /// The indexes of positions at which the responder has no state.
        absent: Vec<u32>,
        /// The states that differ. If two keys have the same position, it contains both.
        found: Vec<StateEntry>,
    }
}
