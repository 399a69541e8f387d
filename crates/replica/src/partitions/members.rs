//! The replicas of a partition.

use std::sync::Arc;

use dynkv_proto::{Configuration, Holder};
use dynkv_ring::{Change, Entry, Founding, History, Membership, NodeId, Ring};

/// The replicas that serve a partition, and their epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The number of this configuration of the partition.
    pub epoch: u64,
    /// In order of preference.
    pub holders: Vec<Holder>,
    /// The nodes of `holders`: the home replicas of the partition's keys.
    pub homes: Arc<[NodeId]>,
}

/// No replicas, as before the founding.
impl Default for Members {
    fn default() -> Members {
        Members { epoch: 0, holders: Vec::new(), homes: Arc::new([]) }
    }
}

impl Members {
    pub(super) fn new(epoch: u64, holders: Vec<Holder>) -> Arc<Members> {
        let homes = holders.iter().map(|holder| holder.node).collect();
        Arc::new(Members { epoch, holders, homes })
    }

    /// The form in which messages carry the members.
    pub fn to_configuration(&self, partition: u32) -> Configuration {
        Configuration { partition, epoch: self.epoch, members: self.holders.clone() }
    }
}

/// The ring as it was at the founding, without later changes.
pub(super) fn founding_ring(founding: &Founding, me: NodeId) -> Ring {
    let mut history = History::new();
    if let Ok(entry) = Entry::new(0, me, Change::Create(founding.clone())) {
        // An empty history has room for one entry.
        let _ = history.insert(entry);
    }
    Membership::fold(&history).ring().clone()
}
