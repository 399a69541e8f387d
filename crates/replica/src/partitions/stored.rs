//! The entries of [`Space::Meta`] that hold the table.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use bytes::Bytes;
use dynkv_partition::Role;
use dynkv_proto::{Accepted, Holder, Marks, Round};
use dynkv_ring::{NodeId, PartitionId, Ring};
use dynkv_store::{Space, Storage, StorageError, Transaction};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Prefix of the keys in [`Space::Meta`] whose values are configurations. The partition follows, as
/// a `u16` in big-endian order.
pub const CONFIGURATIONS: &[u8] = b"configurations/";

/// The prefix of the keys of marks. The partition (u16) follows, as in the next one.
pub const MARKS: &[u8] = b"marks/";

/// The prefix of the keys of lists.
pub(super) const LISTS: &[u8] = b"keepers/";

/// The key of a CBOR map from partitions to roles. Without it, the node keeps all partitions.
const ROLES: Bytes = Bytes::from_static(b"roles");

/// A configuration with this node's vote, in CBOR: epoch, members, promised, accepted, joining,
/// holds.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredVote(
    pub(super) u64,
    pub(super) Vec<Holder>,
    pub(super) Round,
    pub(super) Option<Accepted>,
    pub(super) u64,
    pub(super) bool,
);

impl StoredVote {
    /// A partition at epoch 0, which the nodes of the founding ring serve.
    pub(super) fn founded(ring: &Ring, partition: PartitionId) -> StoredVote {
        let first = |&node: &NodeId| Holder { node, disk: Holder::FIRST_DISK };
        let holders = ring.homes(partition).iter().map(first).collect();
        StoredVote(0, holders, Round::default(), None, 0, false)
    }
}

/// A list, in CBOR.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredList {
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) is_closed: bool,
}

/// All that a store has about its partitions.
pub(super) struct Stored {
    pub(super) votes: BTreeMap<u32, StoredVote>,
    pub(super) marks: BTreeMap<u32, Marks>,
    pub(super) roles: Option<BTreeMap<u32, Role>>,
    pub(super) lists: BTreeMap<u32, StoredList>,
}

impl Stored {
    /// # Errors
    /// [`StorageError::Damaged`], because a node that has forgotten a promise could break it. Only
    /// a list may be unreadable, and is then open.
    pub(super) fn load(storage: &dyn Storage) -> Result<Stored, StorageError> {
        let damaged = |reason: &str| StorageError::Damaged { reason: reason.into() };
        let (votes, are_whole) = scan(storage, CONFIGURATIONS, decode)?;
        if !are_whole {
            return Err(damaged("the configuration of a partition"));
        }
        let (marks, are_whole) = scan(storage, MARKS, Marks::from_bytes)?;
        if !are_whole {
            return Err(damaged("the garbage collection marks of a partition"));
        }
        let roles = storage.get(Space::Meta, &ROLES)?;
        let roles = roles.map(|it| decode(&it).ok_or_else(|| damaged("the roles of a keeper")));
        let roles = roles.transpose()?;
        Ok(Stored { votes, marks, roles, lists: scan(storage, LISTS, decode)?.0 })
    }
}

/// The readable entries with a prefix, and whether that is all of them.
fn scan<T>(
    storage: &dyn Storage,
    prefix: &[u8],
    decode: fn(&[u8]) -> Option<T>,
) -> Result<(BTreeMap<u32, T>, bool), StorageError> {
    let mut entries = BTreeMap::new();
    let mut are_whole = true;
    storage.scan(Space::Meta, prefix, &[], &mut |key, value| {
        let tail = key.get(prefix.len()..).and_then(|tail| <[u8; 2]>::try_from(tail).ok());
        match tail.zip(decode(&value)) {
            Some((tail, entry)) => drop(entries.insert(u16::from_be_bytes(tail).into(), entry)),
            None => are_whole = false,
        }
        ControlFlow::Continue(())
    })?;
    Ok((entries, are_whole))
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    ciborium::from_reader(bytes).ok()
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).expect("writing to memory does not fail");
    bytes.into()
}

pub(super) fn key(prefix: &[u8], partition: u32) -> Bytes {
    // At most 65,536 partitions.
    [prefix, &(partition as u16).to_be_bytes()].concat().into()
}

pub(super) fn put_roles(tx: &mut Transaction<'_>, roles: &BTreeMap<u32, Role>) {
    tx.put(Space::Meta, ROLES, encode(roles));
}
