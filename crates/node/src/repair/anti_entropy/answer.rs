//! Answers nodes that compare their replicas with this node's.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dynkv_merkle::{AnswerError, Request, RootsRequest};
use dynkv_proto::{
    Failure, FailureCode, Frame, Stamp, StateEntry, StateQuery, States, StatesReply,
    TreeCompareReply, TreeRoots, TreeRootsReply,
};
use dynkv_replica::{
    Replica,
    record::{Key, parse_record_key},
    trees::index::{Index, ReadAhead, to_entries},
};
use dynkv_ring::{NodeId, PartitionCount, PartitionId};
use dynkv_store::{StorageError, write_durably};

use crate::{
    background::Work,
    core::Core,
    placement::can_wait,
    repair::anti_entropy::{
        lookup::{PLACES_MAX, partition_at},
        service::{AntiEntropy, comparable},
    },
};

/// Bytes of states in one reply. A longer state is sent alone.
const STATES_BYTES: usize = 1024 * 1024;

fn invalid(error: impl ToString) -> Failure {
    Failure::not_done(FailureCode::Invalid, error.to_string())
}

fn storage_failure(core: &Core, error: &StorageError) -> Failure {
    Failure::not_done(FailureCode::Storage, format!("node {}: {error}", core.cluster.me.id))
}

impl AntiEntropy {
    /// Answers with the roots of the partitions shared with `from`; a short answer if all are
    /// equal.
    pub(crate) async fn answer_roots(
        &self,
        from: NodeId,
        request: &TreeRoots,
        body: &[u8],
    ) -> Result<(TreeRootsReply, Bytes), Failure> {
        let core = &self.core;
        let view = core.cluster.view();
        core.cluster.serving(&view)?;
        if request.exact.is_none() && view.digest != request.view {
            let message = format!("node {} has another view of the cluster", core.cluster.me.id);
            return Err(Failure {
                view: view.digest,
                ..Failure::not_done(FailureCode::Stale, message)
            });
        }
        self.schedule.compared(from, &core.env);
        let asked = RootsRequest::from_bytes(body).map_err(invalid)?;
        let compared = match request.exact {
            Some(partition) => vec![partition],
            None => {
                let shares = self.shares(&view);
                comparable(core, shares.get(&from).map(Vec::as_slice).unwrap_or_default())
            }
        };
        let roots = core.replica.trees.roots_of(&compared).and_then(|roots| roots.answer(&asked));
        let answer = roots.map_err(invalid)?;
        if request.exact.is_some() {
            // The tree may contain writes that are not on disk yet: this write flushes them.
            let synced = write_durably(&*core.replica.storage, Vec::new()).await;
            synced.map_err(|error| storage_failure(core, &error))?;
        }
        // The peer compares and repairs the rest, or reports that it could not.
        self.schedule.completed(from);
        Ok(counted(core, TreeRootsReply { reserved: 0 }, answer.to_bytes().into()))
    }

    /// Answers one step of a comparison.
    pub(crate) async fn answer_compare(
        &self,
        from: NodeId,
        exact: bool,
        body: &[u8],
    ) -> Result<(TreeCompareReply, Bytes), Failure> {
        let core = &self.core;
        self.schedule.compared(from, &core.env);
        let request = Request::from_bytes(body).map_err(invalid)?;
        let span = request.span();
        let work = work_for(core, from, span.index());
        // Clients may wait for an exact comparison.
        let _permit = match exact {
            true => Some(core.background.permit_now(work)),
            false => core.background.permit(work).await,
        };
        core.background.measure(work, self.compare_tree(work, exact, &request)).await
    }

    async fn compare_tree(
        &self,
        work: Work,
        exact: bool,
        request: &Request,
    ) -> Result<(TreeCompareReply, Bytes), Failure> {
        let core = &self.core;
        let span = request.span();
        let tree = core
            .replica
            .trees
            .ready(span.index())
            .filter(|tree| {
                tree.span() == span && (exact || !core.partitions.is_quiet(span.index()))
            })
            .ok_or_else(|| {
                let message =
                    format!("node {} has no tree of partition {span} now", core.cluster.me.id);
                Failure::not_done(FailureCode::Stale, message)
            })?;
        let failed = |error: AnswerError<StorageError>| match error {
            AnswerError::Span { .. } => invalid(error),
            AnswerError::Read(error) => {
                storage_failure(core, &StorageError::Failed { reason: error.to_string() })
            }
        };
        let answering = tree.begin_answer(request);
        // A write would have to copy the tree as long as this reference exists.
        drop(tree);
        let read = move |replica: &Arc<Replica>| answering.finish(&Index(&*replica.storage));
        let read = core.read_apart(work, read).await;
        let answer = read.map_err(|error| storage_failure(core, &error))?.map_err(failed)?;
        // If the partition was given up meanwhile, records may be missing from the answer.
        if !core.partitions.holds(span.index()) {
            let message =
                format!("node {} does not hold partition {span} any more", core.cluster.me.id);
            return Err(Failure::not_done(FailureCode::Stale, message));
        }
        Ok(counted(core, TreeCompareReply { reserved: 0 }, answer.to_bytes().into()))
    }

    /// Answers with the states at some tree positions.
    pub(crate) async fn answer_states(
        &self,
        from: NodeId,
        request: &States,
    ) -> Result<(StatesReply, Bytes), Failure> {
        let core = &self.core;
        // A new disk has no marks until it is admitted: it must not be taken for an old one.
        core.cluster.serving(&core.cluster.view())?;
        self.schedule.compared(from, &core.env);
        // No client waits for an ordinary request, so it must not slow down this node's clients.
        let first = request.asked.first().map(|asked| partition_at(core, asked.position));
        let work = first.map_or(Work::AnswerRepair, |first| work_for(core, from, first));
        let _permit = match request.urgent {
            true => Some(core.background.permit_now(work)),
            false => core.background.permit(work).await,
        };
        core.background.measure(work, self.read_states(work, request)).await
    }

    async fn read_states(
        &self,
        work: Work,
        request: &States,
    ) -> Result<(StatesReply, Bytes), Failure> {
        let core = &self.core;
        // The peer chooses the size of its request by its own load. If this node has more, it
        // answers only a part.
        let places_max =
            if request.urgent { PLACES_MAX } else { core.background.piece(PLACES_MAX) };
        let asked = &request.asked[..places_max.min(request.asked.len())];
        for asked in asked {
            let partition = partition_at(core, asked.position);
            // The marks reveal if one of the two nodes has an old disk, whichever of them asks.
            let promised = core.partitions.promise_if_behind(partition, &asked.marks).await;
            promised.map_err(|error| Failure::not_done(FailureCode::Storage, error.to_string()))?;
        }
        let (asked, bodies) = (asked.to_vec(), request.bodies);
        let partitions = core.cluster.view().membership.partitions();
        let read = move |replica: &Arc<Replica>| states_at(replica, partitions, &asked, bodies);
        let (reply, body) = core
            .read_apart(work, read)
            .await
            .flatten()
            .map_err(|error| storage_failure(core, &error))?;
        Ok(counted(core, reply, body))
    }
}

/// This node's states at tree positions, with their contents if `bodies` is set.
fn states_at(
    replica: &Arc<Replica>,
    partitions: PartitionCount,
    asked: &[StateQuery],
    bodies: bool,
) -> Result<(StatesReply, Bytes), StorageError> {
    let mut reply = StatesReply { through: 0, absent: Vec::new(), found: Vec::new() };
    let mut body = BytesMut::new();
    let mut index = ReadAhead::new(&*replica.storage);
    for (at, asked) in (0..).zip(asked) {
        let states = match local_states(replica, partitions, &mut index, asked, bodies)? {
            LocalStates::Absent => {
                reply.absent.push(at);
                Vec::new()
            }
            LocalStates::States(states) => states,
        };
        let bytes: usize = states.iter().map(|(_, _, state)| state.len()).sum();
        if body.len() + bytes > STATES_BYTES && reply.through > 0 {
            break;
        }
        for (key, stamp, state) in states {
            let len = state.len() as u64;
            reply.found.push(StateEntry {
                at,
                bucket: key.bucket,
                key: key.key.into(),
                len,
                stamp,
            });
            body.extend_from_slice(&state);
        }
        reply.through = at + 1;
    }
    Ok((reply, body.freeze()))
}

/// The kind of background work as which an answer to `peer` counts.
fn work_for(core: &Core, peer: NodeId, partition: u32) -> Work {
    match can_wait(core, PartitionId(partition), peer) {
        true => Work::AnswerJoining,
        false => Work::AnswerRepair,
    }
}

/// This node's states at one tree position.
enum LocalStates {
    Absent,
    /// The states that the peer lacks, without damaged ones.
    States(Vec<(Key, Stamp, Bytes)>),
}

fn local_states(
    replica: &Arc<Replica>,
    partitions: PartitionCount,
    index: &mut ReadAhead<'_>,
    asked: &StateQuery,
    bodies: bool,
) -> Result<LocalStates, StorageError> {
    let indexed = index.at(asked.position)?;
    let Some(summed) = to_entries(&indexed).first().map(|entry| entry.digest) else {
        return Ok(LocalStates::Absent);
    };
    if asked.have.is_some_and(|have| have.0 == summed) {
        return Ok(LocalStates::States(Vec::new()));
    }
    let mut states = Vec::new();
    for entry in indexed {
        let Some((bucket, key)) = parse_record_key(&entry.record) else { continue };
        let key = Key::new(bucket, key, partitions);
        if !bodies {
            states.push((key, Stamp::default(), Bytes::new()));
            continue;
        }
        let stamp = replica.stamp(&key);
        match replica.read_intact(&key) {
            Ok(Some(record)) => {
                if record.digest()? != entry.summary.digest {
                    replica.check(&key);
                }
                states.push((key, stamp, record.state));
            }
            // The index lists a record that does not exist.
            Ok(None) => replica.check(&key),
            Err(StorageError::Damaged { .. } | StorageError::Newer { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(LocalStates::States(states))
}

/// Counts an answer in the metrics.
fn counted<M: dynkv_proto::Message>(core: &Core, message: M, body: Bytes) -> (M, Bytes) {
    core.metrics.tree_message_sent(Frame::new(&message, body.clone()).wire_len());
    (message, body)
}
