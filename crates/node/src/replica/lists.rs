//! The nodes that may be keepers of this node's partitions (`docs/internals/protocols/keepers.md`).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use bytes::Bytes;
use dynkv_ring::{Membership, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::storage::{Space, Storage, StorageError, Transaction};

/// The prefix of the keys of lists in [`Space::Meta`]. The partition (u16) follows.
const LISTS: &[u8] = b"keepers/";

/// The list of one partition. It is stored as CBOR.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct List {
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Until then, any member may be a keeper.
    pub(crate) is_closed: bool,
    /// The members and disks that have answered the roll call of the open list.
    #[serde(skip)]
    pub(crate) answered: BTreeSet<(NodeId, Option<u64>)>,
    /// Counts the additions and the rounds, each of which outdates earlier denials.
    #[serde(skip)]
    pub(crate) uses: u64,
}

impl List {
    pub(crate) fn add(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.nodes.extend(nodes);
        self.uses += 1;
    }

    /// The members that must answer a roll call before the list can close.
    pub(crate) fn unanswered(&self, membership: &Membership) -> impl Iterator<Item = NodeId> {
        let members = membership.members().take_while(|_| !self.is_closed);
        members
            .filter(|it| !self.answered.contains(&(it.member.id, it.disk)))
            .map(|it| it.member.id)
    }
}

/// The lists after all transactions that have run.
pub(crate) struct Lists(Mutex<BTreeMap<u32, List>>);

impl Lists {
    /// A list that cannot be decoded is open.
    pub(super) fn load(storage: &dyn Storage) -> Result<Lists, StorageError> {
        let mut lists = BTreeMap::new();
        storage.scan(Space::Meta, LISTS, &[], &mut |key, value| {
            let partition = key.last_chunk().map(|tail| u32::from(u16::from_be_bytes(*tail)));
            lists.extend(partition.zip(ciborium::from_reader::<List, _>(&value[..]).ok()));
            ControlFlow::Continue(())
        })?;
        Ok(Lists(Mutex::new(lists)))
    }

    pub(crate) fn get(&self, partition: u32) -> List {
        self.0.lock().get(&partition).cloned().unwrap_or_default()
    }

    /// Whether a round may rely on a list. If so, a roll call that is under way has no effect.
    pub(crate) fn rely(&self, partition: u32, suffices: impl FnOnce(&List) -> bool) -> bool {
        let mut lists = self.0.lock();
        lists.get_mut(&partition).filter(|list| suffices(list)).map(|list| list.uses += 1).is_some()
    }

    pub(crate) fn change(
        &self,
        tx: &mut Transaction<'_>,
        partition: u32,
        change: impl FnOnce(&mut List),
    ) {
        let (mut lists, mut bytes) = (self.0.lock(), Vec::new());
        let list = lists.entry(partition).or_default();
        change(list);
        ciborium::into_writer(list, &mut bytes).expect("writing to memory does not fail");
        tx.put(Space::Meta, key(partition), bytes.into());
    }

    pub(crate) fn remove(&self, tx: &mut Transaction<'_>, partition: u32) {
        if self.0.lock().remove(&partition).is_some() {
            tx.delete(Space::Meta, key(partition));
        }
    }
}

fn key(partition: u32) -> Bytes {
    [LISTS, &(partition as u16).to_be_bytes()].concat().into()
}
