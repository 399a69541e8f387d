//! The partitions of which this node is a keeper (`docs/internals/protocols/keepers.md`).
//!
//! Invariant: the node acts as a keeper only while its disk says so, and denies being one only
//! while its disk does not. In between, its role is [`Role::Changing`].

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::storage::{Space, Storage, StorageError, Transaction};

/// The key of the roles in [`Space::Meta`]. Its value is a CBOR map from partitions to roles.
const ROLES: Bytes = Bytes::from_static(b"roles");

/// The role of this node in a partition. Without a role, it denies being a keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Role {
    Keeper,
    /// It has no data, and enrols or resigns.
    Changing,
    /// It has data from before its disk was admitted, and must enrol again.
    Returning,
    /// Its new disk stores states, but has yet to enrol with a majority.
    Guest,
}

impl Role {
    /// Whether the node has data of which the lists may know nothing.
    pub(crate) fn has_unlisted_data(self) -> bool {
        matches!(self, Role::Returning | Role::Guest)
    }
}

/// The roles of this node. `None` means that it keeps all partitions.
pub(crate) struct Roles(RwLock<Option<BTreeMap<u32, Role>>>);

impl Roles {
    pub(super) fn load(storage: &dyn Storage) -> Result<Roles, StorageError> {
        let stored = storage.get(Space::Meta, &ROLES)?;
        let roles = stored.map(|bytes| ciborium::from_reader(&bytes[..])).transpose();
        let damaged = |_| StorageError::Damaged { reason: "the roles of a keeper".into() };
        Ok(Roles(RwLock::new(roles.map_err(damaged)?)))
    }

    pub(crate) fn of(&self, partition: u32) -> Option<Role> {
        self.0.read().as_ref().map_or(Some(Role::Keeper), |roles| roles.get(&partition).copied())
    }

    /// Whether this node may store states of the partition.
    pub(crate) fn keeps(&self, partition: u32) -> bool {
        matches!(self.of(partition), Some(Role::Keeper | Role::Guest))
    }

    /// Whether it may also agree to rounds, and become a replica.
    pub(crate) fn is_enrolled(&self, partition: u32) -> bool {
        self.of(partition) == Some(Role::Keeper)
    }

    pub(crate) fn has_unlisted_data(&self) -> bool {
        self.0.read().iter().flat_map(BTreeMap::values).any(|role| role.has_unlisted_data())
    }

    /// All roles, in a cluster with `count` partitions. Must be called before any role changes.
    pub(crate) fn all(&self, count: u32) -> BTreeMap<u32, Role> {
        let keeps_all = || (0..count).map(|partition| (partition, Role::Keeper)).collect();
        self.0.write().get_or_insert_with(keeps_all).clone()
    }

    /// Changes roles in memory.
    pub(crate) fn set(&self, partitions: &[u32], role: Option<Role>) {
        assign(self.0.write().get_or_insert_default(), partitions, role);
    }

    /// Stores the roles as they would be after [`set`](Roles::set).
    pub(crate) fn store(&self, tx: &mut Transaction<'_>, partitions: &[u32], role: Option<Role>) {
        let (mut roles, mut bytes) = (self.0.read().clone().unwrap_or_default(), Vec::new());
        assign(&mut roles, partitions, role);
        ciborium::into_writer(&roles, &mut bytes).expect("writing to memory does not fail");
        tx.put(Space::Meta, ROLES, bytes.into());
    }

    /// Sets the roles of a disk that is being admitted, and has data of these partitions.
    pub(crate) fn begin(&self, tx: &mut Transaction<'_>, partitions: &[u32]) {
        *self.0.write() = Some(partitions.iter().map(|it| (*it, Role::Returning)).collect());
        self.store(tx, &[], None);
    }
}

fn assign(roles: &mut BTreeMap<u32, Role>, partitions: &[u32], role: Option<Role>) {
    for partition in partitions {
        match role {
            Some(role) => roles.insert(*partition, role),
            None => roles.remove(partition),
        };
    }
}
