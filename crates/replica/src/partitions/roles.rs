//! Stores the roles and the lists of keepers (`docs/internals/protocols/keepers.md`).

use std::{collections::BTreeMap, sync::Arc};

use dynkv_partition::{Partition, Role, Unsynced};
use dynkv_ring::NodeId;
use dynkv_store::{Space, Transaction};

use crate::partitions::{
    marks::Written,
    stored::{LISTS, StoredList, encode, key, put_roles},
    table::{Part, Partitions},
};

impl Partitions {
    /// The partitions in which this node has a role.
    pub fn roles(&self) -> BTreeMap<u32, Role> {
        let table = self.table.read();
        table.with_role.iter().filter_map(|&at| Some((at, table.part(at).rules.role()?))).collect()
    }

    /// Whether this disk has data of a partition whose list of keepers may lack it.
    pub fn has_unlisted_data(&self) -> bool {
        let table = self.table.read();
        table.with_role.iter().any(|&at| table.part(at).rules.has_unlisted_data())
    }

    /// Sets the roles of a disk that is being admitted, and has data of these sorted partitions.
    pub fn admit(&self, tx: &mut Transaction<'_>, with_data: &[u32]) {
        let mut table = self.table.write();
        table.blank.rules.admit(false);
        for (partition, part) in &mut table.parts {
            part.rules.admit(with_data.binary_search(partition).is_ok());
        }
        table.index_all();
        drop(table);
        put_roles(tx, &self.roles());
    }

    /// Changes the roles of these partitions, as far as `change` does. One entry holds all roles.
    pub fn change_roles(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partitions: impl IntoIterator<Item = u32>,
        mut change: impl FnMut(u32, &mut Partition<NodeId>) -> Option<Unsynced>,
    ) -> Vec<Written> {
        let mut written = Vec::new();
        for partition in partitions {
            let (unsynced, has_lost_list) = self.change(partition, |Part { rules, .. }| {
                let had_list = rules.list().is_some();
                (change(partition, rules), had_list && rules.list().is_none())
            });
            if has_lost_list {
                tx.delete(Space::Meta, key(LISTS, partition));
            }
            written.extend(unsynced.map(|unsynced| self.write(tx, partition, unsynced)));
        }
        let mut roles = self.roles();
        for Written { partition, unsynced, .. } in &written {
            match unsynced.role() {
                Some(Some(role)) => _ = roles.insert(*partition, role),
                Some(None) => _ = roles.remove(partition),
                None => {}
            }
        }
        put_roles(tx, &roles);
        written
    }

    /// Changes the list of a partition, and stores it with `tx`.
    pub fn change_list<T>(
        &self,
        tx: &mut Transaction<'_>,
        partition: u32,
        change: impl FnOnce(&mut Partition<NodeId>) -> T,
    ) -> T {
        self.change(partition, |Part { rules, .. }| {
            let result = change(rules);
            if let Some(list) = rules.list() {
                let list = StoredList { nodes: list.nodes().clone(), is_closed: list.is_closed() };
                tx.put(Space::Meta, key(LISTS, partition), encode(&list));
            }
            result
        })
    }

    /// Like [`change_list`](Partitions::change_list), for a change that also takes over promises.
    pub fn change_list_and_marks(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        partition: u32,
        change: impl FnOnce(&mut Partition<NodeId>) -> Unsynced,
    ) -> Written {
        let unsynced = self.change_list(tx, partition, change);
        self.write(tx, partition, unsynced)
    }
}
