//! The promises that the read of a ballot leaves for its write.

use std::collections::BTreeSet;

use dynkv_proto::Ballot;
use dynkv_ring::NodeId;

/// The home replicas that have promised a ballot.
pub(super) struct Promisers {
    pub(super) ballot: Ballot,
    pub(super) homes: BTreeSet<NodeId>,
    pub(super) needed: u8,
}
