//! Looks up the keys and states at positions of the Merkle trees, here and on a peer.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynkv_merkle::Difference;
use dynkv_proto::{Digest, Marks, StateEntry, StateQuery, States, StatesReply, TreePosition};
use dynkv_replica::{
    record::{Incoming, Key, parse_record_key},
    trees::index::{Index, place_of},
};
use dynkv_ring::{NodeId, Position};
use dynkv_store::StorageError;

use crate::{
    background::{Work, turn},
    core::Core,
    repair::anti_entropy::{
        error::CompareError,
        service::{ask, permit},
    },
};

/// Tree positions in one request: half a millisecond of reads from the cache.
pub(super) const PLACES_MAX: usize = 128;

/// Whether merging this node's state of `key` into `theirs` would change nothing.
pub(super) fn covers(core: &Core, theirs: &Incoming, key: &Key) -> bool {
    let Ok(Some(record)) = core.replica.read_intact(key) else { return false };
    let Ok(ours) = record.decode_state() else { return false };
    let conflict = core.cluster.view().buckets.get(&key.bucket).conflict;
    let mut union = theirs.state.clone();
    union.merge(ours, conflict);
    union == theirs.state
}

/// A key on which two nodes differ.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyDifference {
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: Bytes,
    /// Digest of this node's state; `None`: it has none.
    pub here: Option<Digest>,
    /// Digest of the other node's state.
    pub there: Option<Digest>,
}

/// The tree position of a difference.
pub(super) fn place(difference: &Difference) -> TreePosition {
    TreePosition(difference.position)
}

/// Asks for the states of `peer` at some tree positions. The caller holds a [`permit`].
pub(super) async fn look(
    core: &Core,
    peer: NodeId,
    asked: &[StateQuery],
    bodies: bool,
) -> Result<(StatesReply, Bytes), CompareError> {
    ask_states(core, peer, States { asked: asked.to_vec(), bodies, urgent: false }).await
}

pub(super) async fn ask_states(
    core: &Core,
    peer: NodeId,
    request: States,
) -> Result<(StatesReply, Bytes), CompareError> {
    let (reply, body) = ask(core, peer, &request, Bytes::new()).await?;
    if reply.through == 0 || reply.through as usize > request.asked.len() {
        return Err(CompareError::answer(peer, "it is about positions that were not asked for"));
    }
    Ok((reply, body))
}

/// This node's keys at a tree position.
pub(super) fn keys_at(core: &Core, position: TreePosition) -> Result<Vec<Key>, StorageError> {
    let partitions = core.cluster.view().membership.partitions();
    let indexed = Index(&*core.replica.storage).at(position)?;
    let names = indexed.iter().filter_map(|entry| parse_record_key(&entry.record));
    Ok(names.map(|(bucket, key)| Key::new(bucket, key, partitions)).collect())
}

/// Takes the next state from the front of `body` and verifies it; `None` if it is damaged.
pub(super) fn verified(
    core: &Core,
    peer: NodeId,
    found: StateEntry,
    position: Option<TreePosition>,
    body: &mut Bytes,
) -> Result<Option<(Key, Incoming)>, CompareError> {
    let wrong = |reason: &str| CompareError::answer(peer, reason);
    let len = usize::try_from(found.len).ok().filter(|len| *len <= body.len());
    let state = body.split_to(len.ok_or_else(|| wrong("a state is cut short"))?);
    dynkv_proto::check_bucket_name(&found.bucket).map_err(|error| wrong(&error.to_string()))?;
    let key = Key::new(found.bucket, found.key.0, core.cluster.view().membership.partitions());
    if position != Some(place_of(&key.at())) {
        return Err(wrong("a state does not belong to the position that was asked for"));
    }
    // The next comparison finds a damaged state again.
    Ok(Incoming::verify(state, found.stamp.1).ok().map(|incoming| (key, incoming)))
}

/// A query for all states at a position, whatever this node holds.
pub(super) fn query_all(position: TreePosition) -> StateQuery {
    StateQuery { position, have: None, marks: Marks::default() }
}

/// The partition of a tree position.
pub(super) fn partition_at(core: &Core, position: TreePosition) -> u32 {
    Position(position.0).partition(core.cluster.view().membership.partitions()).0
}

/// Finds the keys at the positions of `found`.
pub(super) async fn name_keys(
    core: &Core,
    peer: NodeId,
    found: &[Difference],
) -> Result<Vec<KeyDifference>, CompareError> {
    let mut named = BTreeMap::new();
    for batch in found.chunks(PLACES_MAX) {
        let mut unknown = Vec::new();
        for difference in batch {
            turn().await;
            let keys = keys_at(core, place(difference))?;
            if keys.is_empty() {
                unknown.push(difference);
            }
            for key in keys {
                named.insert((key.bucket, key.key), *difference);
            }
        }
        let mut asked: Vec<StateQuery> =
            unknown.iter().map(|difference| query_all(place(difference))).collect();
        while !asked.is_empty() {
            let permit = permit(core, Work::AntiEntropy).await?;
            let (reply, _) = look(core, peer, &asked, false).await?;
            drop(permit);
            for found in reply.found {
                let Some(asked) = asked.get(found.at as usize) else { continue };
                let difference =
                    unknown.iter().find(|difference| place(difference) == asked.position);
                if let Some(difference) = difference {
                    named.insert((found.bucket, found.key.0), **difference);
                }
            }
            asked.drain(..reply.through as usize);
        }
    }
    let digest = |digest: Option<u128>| digest.map(Digest);
    let differences = named.into_iter().map(|((bucket, key), Difference { here, there, .. })| {
        KeyDifference { bucket, key, here: digest(here), there: digest(there) }
    });
    Ok(differences.collect())
}
