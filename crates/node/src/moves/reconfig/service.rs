//! The state shared by the parts of reconfiguration.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::{
    core::Core, moves::reconfig::bulk::BULK_COPIES_MAX, repair::anti_entropy::AntiEntropy,
    transfers::Transfers,
};

/// Moves partitions to the nodes that should hold them.
pub(crate) struct Reconfiguration {
    pub(super) core: Arc<Core>,
    pub(super) transfers: Arc<Transfers>,
    pub(super) anti_entropy: Arc<AntiEntropy>,
    /// One permit for each member that is copied from in bulk.
    pub(super) bulk_copies: Semaphore,
}

impl Reconfiguration {
    pub(crate) fn new(
        core: Arc<Core>,
        transfers: Arc<Transfers>,
        anti_entropy: Arc<AntiEntropy>,
    ) -> Reconfiguration {
        let bulk_copies = Semaphore::new(BULK_COPIES_MAX);
        Reconfiguration { core, transfers, anti_entropy, bulk_copies }
    }
}
