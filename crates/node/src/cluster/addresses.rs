//! The addresses of the nodes, as far as this node knows them.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use dynkv_datadir::history::NODES;
use dynkv_proto::{NodeInfo, TooOld};
use dynkv_replica::notify::ChangeNotifier;
use dynkv_ring::NodeId;
use dynkv_store::{Durability, Space, Storage, StorageError};
use parking_lot::{Mutex, MutexGuard};

/// The addresses and boot counters of all known nodes, this one included.
pub(crate) struct Addresses {
    me: NodeInfo,
    storage: Arc<dyn Storage>,
    nodes: Mutex<Nodes>,
    /// Those of `nodes` whose release is too old. Each request looks here, and usually finds none.
    too_old: Mutex<BTreeMap<NodeId, TooOld>>,
    changed: ChangeNotifier,
}

type Nodes = BTreeMap<NodeId, NodeInfo>;

/// Nodes whose addresses are kept.
const NODES_MAX: usize = 20_000;

impl Addresses {
    /// Loads the addresses that the last run has stored. `me` gets a higher boot counter if an
    /// earlier run had raised its own above that of the data directory.
    ///
    /// A node that `is_restored` with the whole cluster forgets them if its own address has
    /// changed. It may be part of a rehearsal, whose clients must not learn the live addresses.
    pub(super) fn load(
        storage: Arc<dyn Storage>,
        me: &mut NodeInfo,
        is_restored: bool,
        changed: ChangeNotifier,
    ) -> Result<Addresses, StorageError> {
        // Addresses are only a hint: unreadable ones are learned again.
        let mut known = match storage.get(Space::Meta, &NODES)? {
            Some(bytes) => decode_nodes(&bytes),
            None => Vec::new(),
        };
        if let Some(own) = known.iter().find(|info| info.id == me.id) {
            me.boot = me.boot.max(own.boot.saturating_add(1));
            if is_restored && own.address != me.address {
                known.clear();
            }
        }
        let nodes = Mutex::new(BTreeMap::from([(me.id, me.clone())]));
        let addresses =
            Addresses { me: me.clone(), storage, nodes, too_old: Mutex::default(), changed };
        addresses.merge(known);
        Ok(addresses)
    }

    /// The addresses of all known nodes, this one included.
    pub(crate) fn all(&self) -> Vec<NodeInfo> {
        self.lock().values().cloned().collect()
    }

    /// The address of one node, if it is known.
    pub(crate) fn get(&self, id: &NodeId) -> Option<NodeInfo> {
        self.lock().get(id).cloned()
    }

    /// Checks the release that a node has announced last, also in an earlier run of this one.
    pub(crate) fn check_release(&self, id: &NodeId) -> Result<(), TooOld> {
        self.too_old.lock().get(id).cloned().map_or(Ok(()), Err)
    }

    /// Whether another node has the same address as this one, apart from the port.
    pub(crate) fn is_on_this_machine(&self, id: &NodeId) -> bool {
        let host = |info: &NodeInfo| info.address.rsplit_once(':').map(|(host, _)| host.to_owned());
        self.get(id).is_some_and(|other| host(&other) == host(&self.me))
    }

    /// The boot counter that this node announces.
    pub(crate) fn own_boot(&self) -> u64 {
        self.get(&self.me.id).map_or(self.me.boot, |own| own.boot)
    }

    /// Merges addresses from an operator or from this node's disk. Of two addresses of one node,
    /// that with the higher boot counter stays. This node's own address never changes.
    pub(crate) fn merge(&self, others: Vec<NodeInfo>) {
        self.change(others, |known, other| known.boot < other.boot);
    }

    /// Merges addresses that nodes have announced by gossip. They replace known ones also if the
    /// boot counters are equal, because gossip has determined the latest announcement of each node.
    pub(crate) fn update(&self, others: Vec<NodeInfo>) {
        for other in &others {
            if let Err(too_old) = other.check_release()
                && self.get(&other.id).as_ref() != Some(other)
            {
                tracing::warn!("{too_old}");
            }
        }
        self.change(others, |known, other| known.boot <= other.boot && known != other);
    }

    /// Raises the boot counter of this run. The next run gets a higher one.
    pub(crate) fn set_own_boot(&self, boot: u64) {
        let own = NodeInfo { boot, ..self.me.clone() };
        let mut nodes = self.lock();
        nodes.insert(own.id, own);
        self.store(nodes);
    }

    fn change(&self, others: Vec<NodeInfo>, is_newer: impl Fn(&NodeInfo, &NodeInfo) -> bool) {
        let mut nodes = self.lock();
        let mut changed = false;
        for other in others {
            let room = nodes.len() < NODES_MAX || nodes.contains_key(&other.id);
            if other.id == self.me.id || !room {
                continue;
            }
            if nodes.get(&other.id).is_none_or(|known| is_newer(known, &other)) {
                match other.check_release() {
                    Ok(()) => self.too_old.lock().remove(&other.id),
                    Err(too_old) => self.too_old.lock().insert(other.id, too_old),
                };
                nodes.insert(other.id, other);
                changed = true;
            }
        }
        if changed {
            self.store(nodes);
        }
    }

    /// Stores the addresses, and notifies the listeners.
    fn store(&self, nodes: MutexGuard<'_, Nodes>) {
        let stored = encode_nodes(nodes.values());
        drop(nodes);
        // Do not wait for the disk: lost addresses can be learned again from a seed.
        let stored = self.storage.submit(
            Durability::Memory,
            Box::new(move |tx| {
                tx.put(Space::Meta, NODES, stored);
                Box::new(|_| {})
            }),
        );
        if let Err(error) = stored {
            tracing::warn!(%error, "the addresses of the nodes were not stored");
        }
        self.changed.notify();
    }

    fn lock(&self) -> MutexGuard<'_, Nodes> {
        self.nodes.lock()
    }
}

fn encode_nodes<'a>(nodes: impl Iterator<Item = &'a NodeInfo>) -> Bytes {
    let nodes: Vec<&NodeInfo> = nodes.collect();
    // Text and numbers only: this cannot fail.
    serde_json::to_vec(&nodes).unwrap_or_default().into()
}

fn decode_nodes(bytes: &[u8]) -> Vec<NodeInfo> {
    serde_json::from_slice(bytes).unwrap_or_else(|error| {
        tracing::warn!(%error, "the stored addresses of the nodes cannot be read, and will be learned again from a seed");
        Vec::new()
    })
}
