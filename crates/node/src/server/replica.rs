//! Answers other nodes that read, write and list this node's replicas.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::{Class, Responder};
use dynkv_partition::Service;
use dynkv_proto::{
    Conflict, Failure, FailureCode, Frame, ListBuckets, ListBucketsReply, Promise, PromiseReply,
    PromisedPut, PutLookup, PutLookupReply, ReplicaGet, ReplicaGetReply, ReplicaList,
    ReplicaListMany, ReplicaListManyReply, ReplicaListReply, ReplicaPut, ReplicaPutReply, Stamp,
};
use dynkv_replica::{
    Replica,
    hints::HintError,
    partitions::{MergeError, Standing},
    promises::Claim,
    record::{Incoming, Key, Place, Record},
};
use dynkv_ring::{NodeId, PartitionId, Position};
use dynkv_store::{Durability, Purpose, StorageError};
use tokio::time::{Instant, sleep};

use crate::{
    core::Core,
    server::answer::{decode, send},
    tasks,
};

/// Keys in one page of a replica's listing.
const LIST_KEYS_MAX: usize = 1000;

/// Nodes that heal a record recognise damage by the beginning of this message.
fn storage_failure(core: &Core, error: &StorageError) -> Failure {
    let message = format!("node {}: {error}", core.cluster.me.id);
    match error {
        StorageError::Busy { .. } => Failure::not_done(FailureCode::Overloaded, message),
        // A failed write may still be on disk.
        StorageError::Failed { .. } => Failure::unknown(FailureCode::Storage, message),
        StorageError::Damaged { .. }
        | StorageError::Newer { .. }
        | StorageError::Refused(_)
        | StorageError::Closed => Failure::not_done(FailureCode::Storage, message),
        _ => Failure::unknown(FailureCode::Storage, message),
    }
}

/// The key of a replica message, and how its bucket resolves conflicts.
///
/// The limits on keys and values are not checked: the coordinator has done so, and a limit that was
/// lowered since must not stop repairs.
fn key(core: &Core, bucket: String, key: Bytes) -> Result<(Key, Conflict), Failure> {
    let view = core.cluster.view();
    core.cluster.serving(&view)?;
    dynkv_proto::check_bucket_name(&bucket)
        .map_err(|error| Failure::not_done(FailureCode::Invalid, error.to_string()))?;
    let conflict = view.buckets.get(&bucket).conflict;
    Ok((Key::new(bucket, key, view.membership.partitions()), conflict))
}

pub(super) fn replica_get(core: &Arc<Core>, frame: Frame, responder: Responder) {
    let request = match decode::<ReplicaGet>(&frame) {
        Ok(request) => request,
        Err(failure) => return send::<Failure>(responder, Err(failure)),
    };
    let core = core.clone();
    if request.promise {
        tasks::spawn(async move {
            let promised = promise(&core, &request.bucket, &request.key, request.stamp).await;
            send(responder, promised.and_then(|()| read_replica(&core, request, false)));
        });
        return;
    }
    let may_wait = core.replica.storage.reads_may_wait() && {
        let partitions = core.cluster.view().membership.partitions();
        let key = Key::new(request.bucket.clone(), request.key.0.clone(), partitions);
        core.replica.get_may_wait(&key, request.have)
    };
    if !may_wait {
        return send(responder, read_replica(&core, request, true));
    }
    if let Err(error) = core.replica.check_reads_end() {
        return send::<Failure>(responder, Err(storage_failure(&core, &error)));
    }
    let replica = core.replica.clone();
    replica.get_elsewhere(move || send(responder, read_replica(&core, request, true)));
}

/// Makes the promises in `stamp`, which another node has made, unless this node has.
async fn promise(core: &Core, bucket: &str, key: &[u8], stamp: Stamp) -> Result<(), Failure> {
    let view = core.cluster.view();
    let partition = Position::of(bucket, key).partition(view.membership.partitions()).0;
    if !core.partitions.is_behind(partition, &stamp.1) {
        return Ok(());
    }
    // A new disk has no marks until it is admitted: it must not be taken for an old one.
    core.cluster.serving(&view)?;
    core.partitions.promise(partition, &stamp.1).await.map_err(|error| take_failure(core, &error))
}

/// With `is_get`, the cache or the index may answer in place of the stored record.
fn read_replica(
    core: &Core,
    request: ReplicaGet,
    is_get: bool,
) -> Result<(ReplicaGetReply, Bytes), Failure> {
    core.metrics.replica_reads.inc();
    let (key, conflict) = key(core, request.bucket, request.key.0)?;
    // This node's marks are taken before its state: marks that are too low cost a retry, marks that
    // are too high let removed versions return.
    let begun = core.partitions.begin_read(key.partition.0, &request.stamp.1);
    let (reading, members) = begun.map_err(|error| take_failure(core, &error))?;
    let place = Place::of(&members.homes, &core.cluster.me.id);
    if reading.service() == Service::NoKeeper {
        let stamp = Standing::LacksData.stamp(reading.marks());
        return Ok((ReplicaGetReply { same: request.have.is_none(), stamp }, Bytes::new()));
    }
    let replica = &core.replica;
    let with_digest =
        |read: Option<Record>| read.map(|it| Ok((it.digest()?, it.state))).transpose();
    let held = match (&place, request.have) {
        // The coordinator verifies the values of hints.
        (Place::Fallback(_), _) => replica.read_at(&key, &place, conflict).and_then(with_digest),
        _ if !is_get || replica.damaged.contains(&key.record) => {
            replica.read_intact(&key).and_then(with_digest)
        }
        (_, Some(have)) if replica.confirms(&key, have) => Ok(Some((have, Bytes::new()))),
        _ => replica.get(&key, &place, conflict).map(|own| own.map(|it| (it.digest, it.bytes))),
    };
    let (digest, state) = held.map_err(|error| storage_failure(core, &error))?.unzip();
    let same = digest == request.have;
    let state = state.filter(|_| !same).unwrap_or_default();
    let stamp = core.partitions.end_read(key.partition.0, reading).stamp(reading.marks());
    Ok((ReplicaGetReply { same, stamp }, state))
}

pub(super) fn replica_put(core: &Arc<Core>, frame: Frame, responder: Responder) {
    core.metrics.replica_writes.inc();
    let class = responder.class();
    let prepared = decode::<ReplicaPut>(&frame).and_then(|request| {
        let (key, conflict) = key(core, request.bucket, request.key.0)?;
        let mut incoming = Incoming::verify(frame.body, request.stamp.1)
            .map_err(|error| Failure::not_done(FailureCode::Invalid, error.to_string()))?;
        incoming.replaced = request.replaced.map(Box::new);
        let durability = if request.durable { Durability::Disk } else { Durability::Memory };
        let hint_for = request.hint_for.filter(|target| *target != core.cluster.me.id);
        Ok((key, conflict, incoming, durability, hint_for, request.is_unpromised))
    });
    let (key, conflict, incoming, durability, hint_for, is_unpromised) = match prepared {
        Ok(prepared) => prepared,
        Err(failure) => return send::<Failure>(responder, Err(failure)),
    };
    if tracing::enabled!(tracing::Level::DEBUG) {
        for (put_id, _) in incoming.puts() {
            tracing::debug!(%put_id, "a value arrives from another node");
        }
    }
    // Two paths may answer: the callback after the write, and the refusal of a full queue below.
    let responder = Arc::new(parking_lot::Mutex::new(Some(responder)));
    let answer = {
        let (core, responder, partition) = (core.clone(), responder.clone(), key.partition.0);
        move |result: Result<Standing, Failure>| {
            let marks = core.partitions.durable(partition);
            let reply = result.map(|it| (ReplicaPutReply { stamp: it.stamp(marks) }, Bytes::new()));
            if class == Class::Foreground {
                // Clients avoid slow nodes, so this node may see its load only through other nodes.
                core.background.note_request();
            }
            if let Some(responder) = take(&responder) {
                send(responder, reply);
            }
        }
    };
    let submitted = match hint_for {
        None => {
            let core = core.clone();
            let done = {
                let core = core.clone();
                move |result: Result<Standing, MergeError>| {
                    // A leader with a promise of this replica may have missed such a write.
                    let result =
                        if is_unpromised { result.map(|_| Standing::Overtaken) } else { result };
                    answer(result.map_err(|error| take_failure(&core, &error)));
                }
            };
            core.replica.submit_merge(&key, incoming, conflict, durability, Purpose::NewValue, done)
        }
        Some(target) => {
            let done = {
                let core = core.clone();
                move |result: Result<(), HintError>| {
                    let result = result.map(|()| Standing::Fallback);
                    answer(result.map_err(|error| hint_failure(&core, &error)));
                }
            };
            core.replica.submit_hint(&key, target, incoming, conflict, done)
        }
    };
    if let Err(error) = submitted
        && let Some(responder) = take(&responder)
    {
        send::<Failure>(responder, Err(storage_failure(core, &error)));
    }
}

/// Answers the leader of a conditional write. The state is read after the promise.
pub(super) async fn promise_and_read(
    core: Arc<Core>,
    Promise { get, ballot, if_tag, tombstone, turn_ms, .. }: Promise,
) -> Result<(PromiseReply, Bytes), Failure> {
    let (key, ..) = key(&core, get.bucket.clone(), get.key.0.clone())?;
    if get.promise {
        promise(&core, &get.bucket, &get.key, get.stamp).await?;
    }
    let failed = |error| storage_failure(&core, &error);
    let mut promised = None;
    if core.replica.check_writable(tombstone).is_ok() {
        promised = Some(match turn_ms.map(|ms| Duration::from_millis(ms.into())) {
            Some(lasts) => {
                note_leader(&core, &key, ballot.1, lasts);
                core.replica.promise_turn(&key, ballot, lasts).await
            }
            None => {
                let promise = core.replica.promise(&key, ballot, (if_tag, core.passed_ms()));
                promise.await.map_err(failed)?
            }
        });
    }
    let reader = core.clone();
    let read = core.replica.read_without_delay(move |_| Ok(read_replica(&reader, get, false)));
    let (reply, state) = read.await.map_err(failed)??;
    Ok((PromiseReply::new(reply, promised), state))
}

/// Two busy leaders of a key would spoil each other's turns. So this node yields to one that comes
/// before it among the home replicas, until the next turn of that `leader` is overdue.
fn note_leader(core: &Core, key: &Key, leader: NodeId, turn: Duration) {
    let promises = &core.replica.promises;
    let present = promises.leader_ahead(key.position).unwrap_or(core.cluster.me.id);
    let members = core.partitions.members(key.partition);
    if members.homes.iter().find(|home| [leader, present].contains(home)) == Some(&leader) {
        let travel = core.peers.travel_time([leader].into_iter());
        promises.yield_to(key.position, leader, turn + 2 * travel);
    }
}

/// Merges the state of a conditional write.
pub(super) async fn promised_put(
    core: Arc<Core>,
    PromisedPut { put, ballot, written, seen, .. }: PromisedPut,
    state: Bytes,
) -> Result<(ReplicaPutReply, Bytes), Failure> {
    core.metrics.replica_writes.inc();
    core.background.note_request();
    let (key, conflict) = key(&core, put.bucket, put.key.0)?;
    let incoming = Incoming::verify(state, put.stamp.1)
        .map_err(|error| Failure::not_done(FailureCode::Invalid, error.to_string()))?;
    let durability = if put.durable { Durability::Disk } else { Durability::Memory };
    let merge = core.replica.merge(&key, incoming, conflict, durability, Purpose::NewValue);
    let standing = core.replica.under_promise(&key, &Claim { ballot, written, seen }, merge).await;
    let standing = standing.map_err(|error| take_failure(&core, &error))?;
    let stamp = standing.stamp(core.partitions.durable(key.partition.0));
    Ok((ReplicaPutReply { stamp }, Bytes::new()))
}

fn hint_failure(core: &Core, error: &HintError) -> Failure {
    match error {
        HintError::Full { .. } | HintError::Leaving => Failure::not_done(
            FailureCode::HintsFull,
            format!("node {}: {error}", core.cluster.me.id),
        ),
        HintError::Refused(refused) => take_failure(core, refused),
        HintError::Storage(error) => storage_failure(core, error),
    }
}

fn take_failure(core: &Core, error: &MergeError) -> Failure {
    let message = format!("node {}: {error}", core.cluster.me.id);
    match error {
        MergeError::Behind(marks) => {
            Failure { marks: *marks, ..Failure::not_done(FailureCode::Behind, message) }
        }
        MergeError::OldDisk(_) | MergeError::NoKeeper(_) => {
            Failure::not_done(FailureCode::NotServing, message)
        }
        MergeError::NotHeld { .. } => Failure::not_done(FailureCode::NotHome, message),
        MergeError::Storage(error) => storage_failure(core, error),
    }
}

fn take(responder: &parking_lot::Mutex<Option<Responder>>) -> Option<Responder> {
    responder.lock().take()
}

pub(super) fn replica_list(
    core: &Core,
    request: &ReplicaList,
) -> Result<(ReplicaListReply, Bytes), Failure> {
    if core.partitions.lacks_data(request.partition) {
        let message = format!("node {} has not copied the partition yet", core.cluster.me.id);
        return Err(Failure::not_done(FailureCode::NotHome, message));
    }
    let limit = (request.limit as usize).clamp(1, LIST_KEYS_MAX);
    let page = core
        .replica
        .list(
            PartitionId(request.partition),
            &request.bucket,
            &request.prefix,
            request.after.as_ref().map(|after| &after[..]),
            limit,
            core.passed_ms(),
        )
        .map_err(|error| storage_failure(core, &error))?;
    Ok((ReplicaListReply { keys: page.keys, more: page.more }, Bytes::new()))
}

pub(super) async fn list_many(
    core: Arc<Core>,
    request: ReplicaListMany,
) -> Result<(ReplicaListManyReply, Bytes), Failure> {
    dynkv_proto::check_bucket_name(&request.page.list.bucket)
        .map_err(|error| Failure::not_done(FailureCode::Invalid, error.to_string()))?;
    let page = core.replica.list_many(request, core.passed_ms()).await;
    Ok((page.map_err(|error| storage_failure(&core, &error))?, Bytes::new()))
}

pub(super) async fn list_buckets(
    core: &Core,
    request: ListBuckets,
) -> Result<(ListBucketsReply, Bytes), Failure> {
    core.cluster.serving(&core.cluster.view())?;
    let after = request.after.map(|after| after.0);
    let page = core
        .replica
        .buckets(after, core.passed_ms())
        .await
        .map_err(|error| storage_failure(core, &error))?;
    Ok((page, Bytes::new()))
}

/// How long a node that is asked about a put waits for its own attempt to end.
const PUT_END_WAIT: Duration = Duration::from_millis(50);
const PUT_END_POLL: Duration = Duration::from_millis(5);

pub(super) async fn put_lookup(
    core: &Core,
    request: PutLookup,
) -> Result<(PutLookupReply, Bytes), Failure> {
    promise(core, &request.bucket, &request.key, request.stamp).await?;
    let (key, conflict) = key(core, request.bucket, request.key.0)?;
    // If this node still writes the put, its answer is certain a moment later.
    let until = Instant::now() + PUT_END_WAIT;
    while core.replica.is_writing(request.put_id) && Instant::now() < until {
        sleep(PUT_END_POLL).await;
    }
    let PutLookup { put_id, attempt, .. } = request;
    let place = Place::of(&core.partitions.members(key.partition).homes, &core.cluster.me.id);
    let answer =
        move |replica: &Replica| replica.answer_put_seen(&key, &place, conflict, put_id, attempt);
    let answered = core.replica.read_without_delay(answer).await;
    answered.map_err(|error| storage_failure(core, &error))
}
