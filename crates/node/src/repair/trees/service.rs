//! The state of a node's tree upkeep.

use std::sync::Arc;

use crate::{core::Core, repair::trees::verification::Verification};

/// Builds Merkle trees, and verifies stored data.
pub(crate) struct TreeUpkeep {
    pub(super) core: Arc<Core>,
    pub(super) verification: Verification,
}

impl TreeUpkeep {
    pub(crate) fn new(core: Arc<Core>) -> TreeUpkeep {
        TreeUpkeep { core, verification: Verification::default() }
    }
}
