//! Repairs differences between two replicas: checks them again, then exchanges states.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_merkle::Difference;
use dynkv_net::Class;
use dynkv_proto::{Conflict, State, StateQuery, States, TreePosition};
use dynkv_replica::{
    Replica,
    record::{Incoming, Key, Place},
    trees::index::ReadAhead,
};
use dynkv_ring::{NodeId, PartitionId, Position};
use dynkv_store::StorageError;
use futures_util::{StreamExt, stream};
use tokio::sync::oneshot;

use crate::{
    background::{Work, turn},
    core::Core,
    placement::receives,
    remote::{self, SendOptions, Source},
    repair::anti_entropy::{
        error::CompareError,
        lookup::{PLACES_MAX, ask_states, covers, keys_at, partition_at, place, verified},
        progress::Moved,
        service::{AntiEntropy, permit},
    },
};

/// Concurrent pushes.
const PUSHES_MAX: usize = 32;

/// Concurrent merges. They are few, because a client's write waits for the merges before it.
const MERGES_MAX: usize = 16;

const PUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// How differences are checked again before states are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Look {
    /// After a pause. Keys that have changed here since are being written: they are left to the
    /// next comparison.
    Second,
    /// At once: there are too many to be writes in progress.
    Batch,
    /// At once, because clients wait.
    AtOnce,
}

impl AntiEntropy {
    /// Checks the differences in `found` again and repairs them.
    ///
    /// `pushes` is the number of states that may still be sent for keys that `peer` does not have
    /// at all. Each one sent lowers it.
    pub(super) async fn repair(
        &self,
        peer: NodeId,
        mut found: Vec<Difference>,
        look: Look,
        pushes: &mut usize,
    ) -> Result<Moved, CompareError> {
        let core = &self.core;
        let view = core.cluster.view();
        found.retain(|difference| {
            let is_push = difference.there.is_none();
            let keep = !is_push || *pushes > 0;
            *pushes -= usize::from(is_push && keep);
            let partition = || PartitionId(partition_at(core, place(difference)));
            // A node that will become a replica copies the states itself. It gets many in one
            // message, and keeps to the rate limit that an operator has set.
            keep && !(is_push && receives(core, &view, partition(), peer))
        });
        let mut moved = Moved::default();
        let mut found = &found[..];
        while !found.is_empty() {
            let piece =
                if look == Look::AtOnce { PLACES_MAX } else { core.background.piece(PLACES_MAX) };
            let (batch, rest) = found.split_at(piece.min(found.len()));
            found = rest;
            let asked = batch.iter().zip(queries(core, batch).await?);
            let asked = asked.filter(|(difference, StateQuery { have, .. })| {
                let same = have.map(|digest| digest.0) == difference.there;
                let changed = have.map(|digest| digest.0) != difference.here;
                !(same || changed && look == Look::Second)
            });
            let asked = asked.map(|(_, query)| query).collect();
            moved += self.repair_batch(peer, asked, look == Look::AtOnce).await?;
        }
        Ok(moved)
    }

    async fn repair_batch(
        &self,
        peer: NodeId,
        mut asked: Vec<StateQuery>,
        urgent: bool,
    ) -> Result<Moved, CompareError> {
        let core = &self.core;
        let mut moved = Moved::default();
        let me = core.cluster.me.id;
        while !asked.is_empty() {
            let view = core.cluster.view();
            let partition = |asked: &StateQuery| PartitionId(partition_at(core, asked.position));
            let joins = || asked.iter().any(|asked| receives(core, &view, partition(asked), me));
            // Keep the permit until all states are written: the writes are most of the work.
            let (permit, limited) = match urgent {
                // Clients wait.
                true => (core.background.permit_now(Work::Joining), false),
                false if joins() => {
                    self.transfers.limit.free().await;
                    (permit(core, Work::Joining).await?, true)
                }
                false => (permit(core, Work::AntiEntropy).await?, false),
            };
            let request = States { asked: asked.clone(), bodies: true, urgent };
            let (reply, mut body) = ask_states(core, peer, request).await?;
            if limited {
                self.transfers.limit.spend(body.len() as u64);
            }
            let answered: BTreeSet<u32> = reply
                .found
                .iter()
                .map(|found| found.at)
                .chain(reply.absent.iter().copied())
                .collect();
            moved.left_out += u64::from(reply.through).saturating_sub(answered.len() as u64);
            let mut lacking: Vec<Key> = Vec::new();
            for place in reply.absent.iter().filter_map(|at| asked.get(*at as usize)) {
                turn().await;
                lacking.extend(keys_at(core, place.position)?);
            }
            let mut pulled = Vec::new();
            for found in reply.found {
                turn().await;
                let at = asked.get(found.at as usize).map(|asked| asked.position);
                let Some((key, incoming)) = verified(core, peer, found, at, &mut body)? else {
                    // A new replica must not join without this state.
                    moved.failed += 1;
                    continue;
                };
                pulled.push((key, incoming));
            }
            let merges = pulled.into_iter().map(|(key, theirs)| async move {
                let (digest, bytes) = (theirs.digest().ok(), theirs.bytes.len() as u64);
                (merge(core, &key, theirs).await, key, digest, bytes)
            });
            let mut merges = stream::iter(merges).buffered(MERGES_MAX);
            while let Some((ours, key, digest, bytes)) = merges.next().await {
                match ours {
                    Some(ours) => {
                        moved += Moved { pulled: 1, bytes, ..Moved::default() };
                        self.transfers.count_received(peer, key.partition, 1, bytes);
                        if State::digest(&ours).ok() != digest {
                            lacking.push(key);
                        }
                    }
                    None => moved.failed += 1,
                }
            }
            drop(permit);
            // Clients must not wait until `peer` has stored states: its disk may be full.
            if !urgent {
                moved += self.push_keys(peer, lacking).await;
            }
            asked.drain(..(reply.through as usize).min(asked.len()));
        }
        Ok(moved)
    }

    /// Sends `peer` the states of `found` that it lacks, and pulls none: with constant writes on
    /// both nodes an exchange in both directions would not end.
    pub(super) async fn push_missing(
        &self,
        peer: NodeId,
        found: Vec<Difference>,
    ) -> Result<Moved, CompareError> {
        let core = &self.core;
        let mut moved = Moved::default();
        let found: Vec<Difference> =
            found.into_iter().filter(|difference| difference.here.is_some()).collect();
        let mut found = &found[..];
        while !found.is_empty() {
            let (batch, rest) = found.split_at(core.background.piece(PLACES_MAX).min(found.len()));
            found = rest;
            let mut asked = queries(core, batch).await?;
            asked.retain(|query| query.have.is_some());
            while !asked.is_empty() {
                let permit = permit(core, Work::AntiEntropy).await?;
                let request = States { asked: asked.clone(), bodies: true, urgent: false };
                let (reply, mut body) = ask_states(core, peer, request).await?;
                let mut theirs = BTreeMap::new();
                let mut answered: BTreeSet<u32> = reply.absent.iter().copied().collect();
                for found in reply.found {
                    turn().await;
                    answered.insert(found.at);
                    let at = asked.get(found.at as usize).map(|asked| asked.position);
                    let verified = verified(core, peer, found, at, &mut body)?;
                    theirs.extend(verified.map(|(key, state)| (key.record.clone(), state)));
                }
                // Equal to this node's state, or damaged.
                moved.left_out += u64::from(reply.through).saturating_sub(answered.len() as u64);
                drop(permit);
                let mut lacking = Vec::new();
                for place in answered.iter().filter_map(|at| asked.get(*at as usize)) {
                    turn().await;
                    for key in keys_at(core, place.position)? {
                        if !theirs.get(&key.record).is_some_and(|theirs| covers(core, theirs, &key))
                        {
                            lacking.push(key);
                        }
                    }
                }
                moved += self.push_keys(peer, lacking).await;
                asked.drain(..(reply.through as usize).min(asked.len()));
            }
        }
        Ok(moved)
    }

    /// Sends `peer` this node's states of `keys`. The next comparison finds those that fail.
    async fn push_keys(&self, peer: NodeId, keys: Vec<Key>) -> Moved {
        let pushes = keys.into_iter().map(|key| self.push(peer, key));
        let mut pushes = stream::iter(pushes).buffer_unordered(PUSHES_MAX);
        let mut moved = Moved::default();
        while let Some(bytes) = pushes.next().await {
            moved += match bytes {
                Some(bytes) => Moved { pushed: 1, bytes, ..Moved::default() },
                None => Moved { failed: 1, ..Moved::default() },
            };
        }
        moved
    }

    /// Sends one state. Returns its length, or `None` if it was not stored.
    async fn push(&self, peer: NodeId, key: Key) -> Option<u64> {
        let core = &self.core;
        let _permit = core.background.permit(Work::AntiEntropy).await?;
        turn().await;
        let source = Source::At(Place::Home, Conflict::Siblings);
        let stamped = match remote::read_local(core, &key, &source) {
            Ok(Some(stamped)) => stamped,
            // The index lists a record that does not exist.
            Ok(None) => {
                core.replica.check(&key);
                return None;
            }
            // A damaged record was noted by `read_local`, and will be healed.
            Err(_) => return None,
        };
        let bytes = stamped.state.len() as u64;
        core.metrics.tree_message_sent(stamped.state.len());
        // Not durable: a lost state costs only another comparison, and this node keeps its own.
        let options = SendOptions {
            class: Class::Background,
            durable: false,
            hint_for: None,
            timeout: PUSH_TIMEOUT,
        };
        match remote::send(core, peer, &key, &source, stamped, options).await {
            Ok(_) => {
                core.metrics.states_pushed.inc();
                self.transfers.count_given(peer, key.partition, bytes);
                Some(bytes)
            }
            Err(error) => {
                tracing::debug!(%peer, %error, "a peer has not stored a state");
                None
            }
        }
    }
}

/// For each difference, the query for the peer's states there, with what this node holds now.
async fn queries(core: &Core, found: &[Difference]) -> Result<Vec<StateQuery>, StorageError> {
    let positions: Vec<TreePosition> = found.iter().map(place).collect();
    let partitions = core.cluster.view().membership.partitions();
    let look_up = move |replica: &Arc<Replica>| {
        let mut index = ReadAhead::new(&*replica.storage);
        let query = |position: TreePosition| {
            let have = index.digest_at(position)?;
            let partition = Position(position.0).partition(partitions);
            Ok(StateQuery { position, have, marks: replica.partitions.announced(partition.0) })
        };
        positions.into_iter().map(query).collect()
    };
    core.read_apart(Work::AntiEntropy, look_up).await?
}

/// Merges a state into this node's record. Returns the merged state; `None` if the write has
/// failed.
async fn merge(core: &Core, key: &Key, incoming: Incoming) -> Option<Bytes> {
    let conflict = core.cluster.view().buckets.get(&key.bucket).conflict;
    let (sender, merged) = oneshot::channel();
    let submitted = core
        .replica
        .merge_checked(key, Some(incoming), conflict, |outcome| drop(sender.send(outcome)));
    let outcome = match submitted {
        Ok(()) => merged.await.unwrap_or(Err(StorageError::Closed.into())),
        Err(error) => Err(error.into()),
    };
    match outcome {
        Ok(state) => {
            core.metrics.states_pulled.inc();
            state
        }
        Err(error) => {
            tracing::debug!(%error, "a state could not be merged");
            None
        }
    }
}
