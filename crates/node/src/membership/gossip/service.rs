//! The gossip of one node with others.

use std::sync::Arc;

use crate::core::Core;

/// Exchanges what nodes know of their cluster.
pub(crate) struct Gossip {
    pub(super) core: Arc<Core>,
}

impl Gossip {
    pub(crate) fn new(core: Arc<Core>) -> Gossip {
        Gossip { core }
    }
}
