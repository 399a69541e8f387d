//! Proposals to change the membership history.

use std::sync::Arc;

use crate::{
    core::Core,
    membership::{gossip::Gossip, search::Seeds},
};

/// Changes the membership history, and spreads the changes.
pub(crate) struct MembershipChanges {
    pub(super) core: Arc<Core>,
    pub(super) gossip: Arc<Gossip>,
    pub(super) seeds: Seeds,
}

impl MembershipChanges {
    /// `seeds` are the addresses at which a node without a founding looks for its cluster.
    pub(crate) fn new(
        core: Arc<Core>,
        gossip: Arc<Gossip>,
        seeds: Vec<String>,
    ) -> MembershipChanges {
        MembershipChanges { core, gossip, seeds: Seeds::new(seeds) }
    }
}
