//! Shows operators the keys in which two nodes differ. Changes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use dynkv_merkle::Difference;
use dynkv_proto::{
    Conflict, Diff, DiffKey, DiffReply, DiffSide, Failure, FailureCode, Relation, State, StateQuery,
};
use dynkv_replica::record::Key;
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use tokio::time::timeout;

use crate::{
    background::{Work, turn},
    core::Core,
    repair::anti_entropy::{
        error::CompareError,
        lookup::{PLACES_MAX, keys_at, look, place, query_all, verified},
        pass::Pass,
        service::{AntiEntropy, DIFFS_MAX, permit},
    },
};

/// Keys in one reply: keeps it far below the longest header.
const KEYS_MAX: u32 = 1000;

const TIMEOUT_MAX: Duration = Duration::from_secs(60);

impl AntiEntropy {
    /// Answers with the differences between this node and `request.peer`.
    pub(crate) async fn diff(&self, request: Diff) -> Result<DiffReply, Failure> {
        let core = &self.core;
        let me = core.cluster.me.id;
        let view = core.cluster.view();
        let refused = |code, message: String| Err(Failure::not_done(code, message));
        if let Err(reason) = core.cluster.serving(&view) {
            return refused(FailureCode::NotServing, reason.to_string());
        }
        let peer = request.peer;
        if peer == me {
            return refused(
                FailureCode::Invalid,
                format!("node {me} cannot be compared with itself: name two nodes"),
            );
        }
        let shares = self.shares(&view);
        let shared = shares.get(&peer).map(Vec::as_slice).unwrap_or_default();
        if shared.is_empty() {
            let message =
                format!("{me} and {peer} have no partition in common: see `dyn ring show`");
            return refused(FailureCode::Invalid, message);
        }
        let only = match request.partition {
            Some(partition) if shared.contains(&partition) => Some(BTreeSet::from([partition])),
            Some(partition) => {
                let message =
                    format!("{me} and {peer} are not both replicas of partition {partition}");
                return refused(FailureCode::Invalid, message);
            }
            None => None,
        };
        let shared = only.as_ref().map_or(shared.len(), BTreeSet::len) as u32;
        let Ok(_permit) = self.diffs.try_acquire() else {
            let message = format!(
                "node {me} already runs {DIFFS_MAX} comparisons for operators: try again later"
            );
            return refused(FailureCode::Overloaded, message);
        };
        let limit = Duration::from_millis(request.timeout_ms.into()).min(TIMEOUT_MAX);
        match timeout(limit, self.compare_for_operator(&request, only, shared)).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => refused(
                FailureCode::NoAnswer,
                format!("{me} was not compared with {peer}: {}", error.reason()),
            ),
            Err(_) => refused(
                FailureCode::Timeout,
                format!(
                    "{me} was not compared with {peer} in {} ms: allow more time, or ask for one partition",
                    limit.as_millis()
                ),
            ),
        }
    }

    async fn compare_for_operator(
        &self,
        request: &Diff,
        only: Option<BTreeSet<u32>>,
        shared: u32,
    ) -> Result<DiffReply, CompareError> {
        let core = &self.core;
        let mut pass = Pass::new(self, request.peer);
        let only = |partition| only.as_ref().is_none_or(|only| only.contains(&partition));
        let mut roots = pass.roots(&only).await?;
        // Report the partitions in order, so that the limit cuts off the last ones.
        roots.differing.sort_unstable();
        let mut reply = DiffReply {
            node: core.cluster.me.id,
            shared,
            skipped: roots.skipped,
            differing: roots.differing.iter().map(|(partition, _)| *partition).collect(),
            keys: Vec::new(),
            more: false,
        };
        if !request.keys {
            return Ok(reply);
        }
        let limit = request.limit.clamp(1, KEYS_MAX) as usize;
        for (partition, depth) in roots.differing {
            let mut descent = pass.descend(partition, depth);
            loop {
                let more = descent.step(&mut pass).await?;
                let found = std::mem::take(&mut pass.found);
                for batch in found.chunks(PLACES_MAX) {
                    if reply.keys.len() > limit {
                        break;
                    }
                    explain(core, request.peer, batch, &mut reply.keys).await?;
                }
                if !more || reply.keys.len() > limit {
                    break;
                }
            }
            if reply.keys.len() > limit {
                reply.keys.truncate(limit);
                reply.more = true;
                break;
            }
        }
        Ok(reply)
    }
}

/// The copy of a key on one node.
#[derive(Default)]
enum KeyCopy {
    #[default]
    Nothing,
    Damaged,
    State(Bytes, State),
}

impl KeyCopy {
    fn side(&self) -> Option<DiffSide> {
        let KeyCopy::State(bytes, state) = self else { return None };
        Some(DiffSide {
            digest: State::digest(bytes).ok()?,
            bytes: bytes.len() as u64,
            // Their number is limited by the length of a header.
            versions: state.siblings().len() as u32,
        })
    }
}

/// Fetches the states at the differing positions, and adds how they differ to `differences`.
async fn explain(
    core: &Core,
    peer: NodeId,
    found: &[Difference],
    differences: &mut Vec<DiffKey>,
) -> Result<(), CompareError> {
    // Ask without `have`, so that equal states are sent, too: a key missing from the reply is then
    // damaged.
    let mut asked: Vec<StateQuery> =
        found.iter().map(|difference| query_all(place(difference))).collect();
    while !asked.is_empty() {
        let permit = permit(core, Work::AntiEntropy).await?;
        let (reply, mut body) = look(core, peer, &asked, true).await?;
        drop(permit);
        let mut keys: BTreeMap<Bytes, (Key, KeyCopy, KeyCopy)> = BTreeMap::new();
        let looked_at = (reply.through as usize).min(asked.len());
        for (at, asked) in asked.iter().enumerate().take(looked_at) {
            let absent = reply.absent.iter().any(|absent| *absent as usize == at);
            turn().await;
            for key in keys_at(core, asked.position)? {
                let here = held(core, &key)?;
                // Replaced below if the reply contains a state.
                let there = if absent { KeyCopy::Nothing } else { KeyCopy::Damaged };
                keys.insert(key.record.clone(), (key, here, there));
            }
        }
        for found in reply.found {
            turn().await;
            let position = asked.get(found.at as usize).map(|asked| asked.position);
            let Some((key, theirs)) = verified(core, peer, found, position, &mut body)? else {
                continue;
            };
            let new = || (key.clone(), KeyCopy::Nothing, KeyCopy::Nothing);
            keys.entry(key.record.clone()).or_insert_with(new).2 =
                KeyCopy::State(theirs.bytes, theirs.state);
        }
        let view = core.cluster.view();
        for (key, here, there) in keys.into_values() {
            let conflict = view.buckets.get(&key.bucket).conflict;
            if let Some(relation) = relation(&here, &there, conflict) {
                let partition = key.partition.0;
                let (here, there) = (here.side(), there.side());
                let Key { bucket, key, .. } = key;
                differences.push(DiffKey {
                    partition,
                    bucket,
                    key: key.into(),
                    relation,
                    here,
                    there,
                });
            }
        }
        asked.drain(..looked_at);
    }
    Ok(())
}

fn held(core: &Core, key: &Key) -> Result<KeyCopy, StorageError> {
    match core.replica.read_intact(key) {
        Ok(Some(record)) => {
            let state = record.decode_state()?;
            Ok(KeyCopy::State(record.state, state))
        }
        // The index lists a record that does not exist.
        Ok(None) | Err(StorageError::Damaged { .. } | StorageError::Newer { .. }) => {
            Ok(KeyCopy::Damaged)
        }
        Err(error) => Err(error),
    }
}

/// How two copies differ; `None`: they are equal.
fn relation(here: &KeyCopy, there: &KeyCopy, conflict: Conflict) -> Option<Relation> {
    match (here, there) {
        (KeyCopy::Damaged, _) => Some(Relation::DamagedHere),
        (_, KeyCopy::Damaged) => Some(Relation::DamagedThere),
        (KeyCopy::Nothing, KeyCopy::Nothing) => None,
        (KeyCopy::Nothing, KeyCopy::State(..)) => Some(Relation::MissingHere),
        (KeyCopy::State(..), KeyCopy::Nothing) => Some(Relation::MissingThere),
        (KeyCopy::State(_, here), KeyCopy::State(_, there)) => relation_of(here, there, conflict),
    }
}

/// How two states differ, by comparing each with their union.
///
/// Their contexts are not enough: in `lww` buckets a later timestamp removes a version that no
/// context covers.
fn relation_of(here: &State, there: &State, conflict: Conflict) -> Option<Relation> {
    let mut union = here.clone();
    union.merge(there.clone(), conflict);
    match (union == *here, union == *there) {
        (true, true) => None,
        (false, true) => Some(Relation::OlderHere),
        (true, false) => Some(Relation::OlderThere),
        (false, false) => Some(Relation::Concurrent),
    }
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{Actor, PutId, Version, value_hash};
    use dynkv_vclock::{CausalContext, HybridTime};

    use super::*;

    fn put(
        state: &mut State,
        actor: u64,
        time: u64,
        context: &CausalContext<Actor>,
        conflict: Conflict,
    ) {
        let version = Version {
            time: HybridTime::from_u64(time),
            put_id: PutId(time.into()),
            tombstone: false,
            content_type: String::new(),
            meta: BTreeMap::new(),
            hash: value_hash(b""),
            value: Bytes::new(),
        };
        state.put(Actor(1, actor), context, version, conflict).expect("small counters");
    }

    #[test]
    fn older_state_differs_from_the_union() {
        let blind = CausalContext::new();
        for conflict in [Conflict::Siblings, Conflict::Lww] {
            let mut first = State::default();
            put(&mut first, 1, 1, &blind, conflict);
            let mut next = first.clone();
            put(&mut next, 2, 2, first.context(), conflict);
            let mut other = first.clone();
            put(&mut other, 3, 3, first.context(), conflict);
            assert_eq!(relation_of(&first, &first, conflict), None);
            assert_eq!(relation_of(&first, &next, conflict), Some(Relation::OlderHere));
            assert_eq!(relation_of(&next, &first, conflict), Some(Relation::OlderThere));
            assert_eq!(relation_of(&next, &other, conflict), Some(Relation::Concurrent));
        }
    }

    #[test]
    fn damaged_and_missing_copies_are_reported() {
        let state = || KeyCopy::State(State::default().encode(), State::default());
        let table = [
            (KeyCopy::Nothing, KeyCopy::Nothing, None),
            (state(), state(), None),
            (KeyCopy::Nothing, state(), Some(Relation::MissingHere)),
            (state(), KeyCopy::Nothing, Some(Relation::MissingThere)),
            (KeyCopy::Damaged, state(), Some(Relation::DamagedHere)),
            (KeyCopy::Damaged, KeyCopy::Nothing, Some(Relation::DamagedHere)),
            (state(), KeyCopy::Damaged, Some(Relation::DamagedThere)),
        ];
        for (here, there, expected) in table {
            assert_eq!(relation(&here, &there, Conflict::Siblings), expected);
        }
    }
}
