//! Messages about the nodes that may hold a partition. `docs/internals/protocols/keepers.md` has
//! the rules.

use dynkv_ring::{Change, Entry, Membership, NodeId};

use crate::{Digest, GcAskBatchReply, Round, Stamp, array::message};

/// The kind of the history entry that limits each partition to its keepers. It has no payload.
pub const KEEPERS_LIMIT_KIND: u16 = Change::FIRST_OTHER_KIND + 10;

/// Whether only the [fallbacks](Membership::fallbacks) of a partition stand in for its replicas.
pub fn are_keepers_limited(membership: &Membership) -> bool {
    let mut changes = membership.other_entries().iter().map(Entry::change);
    changes.any(|change| matches!(change, Change::Other { kind: KEEPERS_LIMIT_KIND, .. }))
}

message! {
    /// Asks a node to list the sender as a keeper.
    exhaustive ENROL, Enrol => EnrolReply {
        /// The digest of the sender's history. A node with another history refuses.
        view: Digest,
        /// The partitions that the sender wants to keep.
        partitions: Vec<u32>,
    }
}

message! {
    /// The node has listed the sender, on disk.
    exhaustive ENROL_REPLY, EnrolReply {
        /// For each partition: the epoch at which the node serves it, and its marks.
        stamps: Vec<Stamp>,
    }
}

message! {
    /// Asks a node whether it keeps some partitions.
    exhaustive ROLL_CALL, RollCall => RollCallReply {
        /// The digest of the sender's history. A node with another history refuses.
        view: Digest,
        /// The partitions.
        partitions: Vec<u32>,
    }
}

message! {
    /// The answer to [`RollCall`].
    exhaustive ROLL_CALL_REPLY, RollCallReply {
        /// The partitions for which the node would have to enrol again, each with its promise.
        denied: Vec<(u32, Round)>,
    }
}

message! {
    /// Asks a sealed replica for its list of keepers.
    exhaustive KEEPER_LIST, KeeperList => KeeperListReply {
        /// The partition.
        partition: u32,
        /// The epoch that is to end.
        epoch: u64,
    }
}

message! {
    /// The answer to [`KeeperList`].
    exhaustive KEEPER_LIST_REPLY, KeeperListReply {
        /// The listed nodes.
        nodes: Vec<NodeId>,
        /// Whether any other member may be a keeper, too.
        is_open: bool,
        /// The number of replicas at that epoch, if this node is a sealed one of them.
        sealed_of: Option<u8>,
        /// The last round of garbage collection that this node has promised.
        promise: Round,
    }
}

message! {
    /// Takes the place of [`GcAskBatch`](crate::GcAskBatch) once the keepers are limited.
    exhaustive GC_ASK_KEEPER, GcAskKeeper => GcAskKeeperReply {
        /// The digest of the sender's history. A node with another history refuses.
        view: Digest,
        /// The partitions, each with its epoch.
        rounds: Vec<(u32, u64)>,
    }
}

message! {
    /// The answer to [`GcAskKeeper`].
    exhaustive GC_ASK_KEEPER_REPLY, GcAskKeeperReply {
        /// The marks and the clock.
        batch: GcAskBatchReply,
        /// The partitions whose rounds must not go on.
        refused: Vec<u32>,
    }
}
