//! Admits new disks, and detects old copies of disks.
//!
//! A disk may hold data only when every garbage collection round needs its agreement. An entry in
//! the history names the disk, and members refuse rounds that were started with another history.
//!
//! - The first disk of a founding member may hold data as soon as the member itself has stored the
//!   entry. No round was ever decided without this member.
//! - Any other disk must be admitted: a majority of the other members that may hold data must have
//!   stored its entry, where each host has one vote. After that, rounds that were started without
//!   the entry cannot be decided.
//!
//! A disk that was restored from a snapshot has a new id. It keeps its data, unless a round was
//! decided since the snapshot. So does a store that returns after its node has used another one.
//!
//! See `docs/protocols/garbage-collection.md`.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Admit, AdmitReply, Failure, FailureCode, Frame, Marks, PartitionMarks, RecoveryChange,
};
use dynkv_ring::{Change, History, NodeId, most_hosts};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use crate::{
    cluster::{NotServing, View, disk},
    core::Core,
    membership::MembershipChanges,
    peers::PeerError,
    placement::losses,
    planted::{self, Bug},
    replica::marks::{MergeError, Written},
    storage::{Apply, Done, Durability, Space, StorageError},
};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
const WAIT_MAX: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Gets this node's disk admitted, and answers other nodes that ask for admission.
pub(crate) struct Admission {
    core: Arc<Core>,
    membership: Arc<MembershipChanges>,
}

impl Admission {
    pub(crate) fn new(core: Arc<Core>, membership: Arc<MembershipChanges>) -> Admission {
        Admission { core, membership }
    }
}

impl Admission {
    /// Gets this node's disk admitted, if necessary. Then waits until the node stops or the disk
    /// turns out to be an old copy.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        meet_most_hosts(core).await;
        while !core.cluster.is_admitted() {
            let mut changes = core.cluster.subscribe();
            match self.admit().await {
                Ok(true) => break,
                Ok(false) => drop(timeout(WAIT_MAX, changes.changed()).await),
                // Old as it is, it may hold the last copies.
                Err(AdmitError::OldDisk(_)) if is_awaited(core) => sleep(WAIT_MAX).await,
                // `found_old` is notified.
                Err(AdmitError::OldDisk(_)) => break,
                Err(error) => {
                    tracing::debug!(%error, "this node's disk was not admitted yet");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        let is_old = tokio::select! {
            biased;
            () = core.replica.marks.found_old.notified() => true,
            () = confirm(core) => planted::is(Bug::ReturnedDiskSetAside),
        };
        let storage = &*core.replica.storage;
        let noted = if is_old {
            tracing::error!(
                "this node has missed a decided garbage collection round: its disk is an old copy, and is set aside"
            );
            core.metrics.disks_set_aside.inc();
            disk::note_old(storage).await
        } else {
            tracing::warn!(
                "this node has used another disk meanwhile: the present one keeps its data, under a new id"
            );
            disk::rename(storage, core.cluster.me.disk, core.env.random().max(1)).await
        };
        if let Err(error) = noted {
            // The next run will notice it again.
            tracing::warn!(%error, "the disk could not be marked as out of date");
        }
        core.cluster.refuse(NotServing::OldDisk { node: core.cluster.me.id });
    }

    /// Makes one attempt to get the disk admitted. Returns `false` if this node cannot ask for that
    /// yet.
    async fn admit(&self) -> Result<bool, AdmitError> {
        let core = &self.core;
        let view = core.cluster.view();
        let (me, disk) = (core.cluster.me.id, core.cluster.me.disk);
        let Some(state) = view.membership.member(&me) else { return Ok(false) };
        if state.disk != Some(disk) {
            // This may be a second process of the same node, with an empty disk. If it named its
            // disk, the first process would set aside its own disk, with all its data.
            let may_be_second = state.disk.is_some()
                && !core.gossip.is_settled()
                && !planted::is(Bug::DiskNamedUnheard);
            if may_be_second || core.cluster.refused().is_some() {
                return Ok(false);
            }
            self.announce(disk).await?;
            return Box::pin(self.admit()).await;
        }
        let founding = view.membership.founding().map_or(&[][..], |founding| &founding.members);
        // Only a founding member needs no admission: before any other member joined, rounds may
        // have been decided without it.
        let is_first =
            state.first_disk == Some(disk) && founding.iter().any(|member| member.id == me);
        let mut marks = if is_first { Vec::new() } else { ask(core, &view, disk).await? };
        if holds_data(core)? && !planted::is(Bug::RestoredTakenForEmpty) {
            keep_own_marks(core, &mut marks)?;
        }
        enter(core, disk, marks, state.first_disk != Some(disk)).await?;
        if !is_first {
            core.metrics.disks_admitted.inc();
            tracing::info!(%me, disk, "this node's disk is admitted");
        }
        core.cluster.set_admitted();
        Ok(true)
    }

    /// Adds an entry to the history that names the disk.
    async fn announce(&self, disk: u64) -> Result<(), AdmitError> {
        let core = &self.core;
        let node = core.cluster.me.id;
        let mut changes = vec![Change::Disk { node, disk }];
        if let [.., was, _] = disk::ids(&*core.replica.storage, disk)?[..] {
            changes.push(RecoveryChange::Returned { node, was, disk }.to_change());
        }
        let announced = self.membership.commit(&changes, |_| Ok(())).await;
        core.note_format();
        announced.map(drop).map_err(|failure| AdmitError::History(failure.message))
    }

    /// Answers a node that asks for the admission of its disk.
    pub(crate) async fn answer(self: Arc<Self>, request: Admit) -> Result<AdmitReply, Failure> {
        let core = &self.core;
        let refused = |code, reason: String| {
            Failure::not_done(code, format!("node {}: {reason}", core.cluster.me.id))
        };
        let view = core.cluster.view();
        match core.cluster.serving(&view) {
            Ok(()) => {}
            // A restored disk that waits for most hosts holds data, so it is no newcomer.
            Err(NotServing::Admitting { .. }) if !core.cluster.is_admitted() => {
                let history = view.history.to_bytes().into();
                return Ok(AdmitReply { marks: Vec::new(), history, is_newcomer: true });
            }
            Err(reason) => return Err(refused(FailureCode::NotServing, reason.to_string())),
        }
        let (sender, answered) = oneshot::channel();
        let shared = core.clone();
        // Answer from within a transaction. The answer then contains every round that was promised
        // before it. A round that arrives later is refused if its history lacks the disk.
        let apply: Apply = Box::new(move |_| {
            let view = shared.cluster.view();
            let named = view.membership.member(&request.node).and_then(|state| state.disk);
            let reply = (named == Some(request.disk)).then(|| AdmitReply {
                marks: (shared.replica.marks.all_written().into_iter())
                    .map(|(partition, marks)| PartitionMarks { partition, marks })
                    .collect(),
                history: view.history.to_bytes().into(),
                is_newcomer: false,
            });
            Box::new(move |outcome: Result<(), StorageError>| {
                drop(sender.send(outcome.map(|()| reply)));
            }) as Done
        });
        let stored = match core.replica.storage.submit(Durability::Disk, apply) {
            Ok(()) => answered.await.unwrap_or(Err(StorageError::Closed)),
            Err(error) => Err(error),
        };
        match stored {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) => {
                let reason = format!(
                    "its history does not name disk {:016x} of {} yet",
                    request.disk, request.node
                );
                Err(refused(FailureCode::Stale, reason))
            }
            Err(error) => Err(refused(FailureCode::Storage, error.to_string())),
        }
    }
}

/// After a restore of the whole cluster, waits until this node is connected to most hosts. Only
/// nodes with the same past connect, so at most one of several restores begins to serve.
async fn meet_most_hosts(core: &Core) {
    let Core { cluster, peers, .. } = core;
    while cluster.awaits_most_hosts() {
        let has_met = cluster.view().most_hosts(|id| id == cluster.me.id || peers.is_connected(id));
        if !has_met || cluster.note_most_hosts_met().await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Asks all other members to confirm that they know no newer disk of this node. This node serves a
/// partition only when enough of its replicas have confirmed that.
///
/// Returns when the history names another disk of this node. This disk must then stop serving,
/// because the other members count its data as lost.
async fn confirm(core: &Core) {
    let (me, disk) = (core.cluster.me.id, core.cluster.me.disk);
    let mut confirmed = std::collections::BTreeSet::from([me]);
    loop {
        let mut changes = core.cluster.subscribe();
        let view = core.cluster.view();
        if view
            .membership
            .member(&me)
            .is_some_and(|state| state.disk.is_some_and(|named| named != disk))
        {
            return;
        }
        core.note_format();
        let members = view.membership.members().map(|state| state.member.id);
        let others: Vec<NodeId> = members.filter(|id| !confirmed.contains(id)).collect();
        let all = others.is_empty();
        let asked = others.into_iter().map(|other| async move {
            let frame = Frame::new(&Admit { node: me, disk }, Bytes::new());
            let answer = core
                .peers
                .request::<AdmitReply>(other, Class::Background, frame, CALL_TIMEOUT)
                .await;
            answer.ok().filter(|(reply, _)| !reply.is_newcomer).map(|_| other)
        });
        // Each answer counts at once, because a silent member takes seconds to fail.
        let mut asked: FuturesUnordered<_> = asked.collect();
        while let Some(answer) = asked.next().await {
            let Some(other) = answer else { continue };
            core.configurations.confirmed_by(other);
            confirmed.insert(other);
        }
        match all {
            true => changes.changed().await,
            false => drop(timeout(WAIT_MAX, changes.changed()).await),
        }
    }
}

/// Whether a partition waits for a former disk of this node.
fn is_awaited(core: &Core) -> bool {
    let (_, awaited) = losses::waiting(core, &core.cluster.view());
    awaited.iter().any(|disk| disk.node == core.cluster.me.id)
}

/// Why a disk was not admitted.
#[derive(Debug, thiserror::Error)]
enum AdmitError {
    #[error("only {got} members have admitted it")]
    TooFew { got: usize },
    #[error("the history could not be updated: {0}")]
    History(String),
    #[error(transparent)]
    OldDisk(#[from] MergeError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Asks the other members for admission. Returns the latest marks of those that have answered, if
/// they are a majority.
async fn ask(core: &Core, view: &View, disk: u64) -> Result<Vec<PartitionMarks>, AdmitError> {
    let me = core.cluster.me.id;
    let members = || view.membership.members().map(|state| &state.member);
    let others: Vec<NodeId> = members().map(|it| it.id).filter(|id| *id != me).collect();
    let asked = others.iter().copied().map(|other| async move {
        let frame = Frame::new(&Admit { node: me, disk }, Bytes::new());
        let asked = core.peers.request::<AdmitReply>(other, Class::Background, frame, CALL_TIMEOUT);
        tokio::select! {
            biased;
            answer = asked => answer,
            () = core.peers.until_silent(other) => Err(PeerError::Unreachable(format!("{other} is silent"))),
        }
    });
    let (mut admitting, mut newcomers) = (Vec::new(), vec![me]);
    let mut greatest = std::collections::BTreeMap::<u32, Marks>::new();
    for (other, answer) in others.iter().zip(join_all(asked).await) {
        let (reply, _) = match answer {
            Ok(reply) => reply,
            Err(error) => {
                tracing::debug!(%error, "a member did not admit this node's disk");
                continue;
            }
        };
        let history = History::from_bytes(&reply.history)
            .map_err(|error| AdmitError::History(error.to_string()))?;
        core.cluster
            .merge_history(&history)
            .await
            .map_err(|error| AdmitError::History(error.to_string()))?;
        if reply.is_newcomer {
            newcomers.push(*other);
            continue;
        }
        admitting.push(*other);
        for PartitionMarks { partition, marks } in reply.marks {
            let greatest = greatest.entry(partition).or_default();
            greatest.promise = greatest.promise.max(marks.promise);
            greatest.decided = greatest.decided.max(marks.decided);
            greatest.agreed = greatest.promise;
        }
    }
    // Members that wait for admission do not count. Otherwise, several new disks would wait for
    // each other.
    let holders: Vec<_> = members().filter(|it| !newcomers.contains(&it.id)).collect();
    let suffices = match planted::is(Bug::AdmittedByOne) {
        true => !admitting.is_empty(),
        false => holders.is_empty() || most_hosts(holders, |id| admitting.contains(&id)),
    };
    if !suffices {
        return Err(AdmitError::TooFew { got: admitting.len() });
    }
    Ok(greatest.into_iter().map(|(partition, marks)| PartitionMarks { partition, marks }).collect())
}

/// Whether this disk holds records or hints, because it was restored from a snapshot.
fn holds_data(core: &Core) -> Result<bool, StorageError> {
    let mut found = false;
    for space in [Space::Records, Space::Hints] {
        core.replica.storage.scan(space, &[], &[], &mut |_, _| {
            found = true;
            ControlFlow::Break(())
        })?;
    }
    Ok(found)
}

/// Replaces the marks for an empty disk by those for a restored one. An empty disk has agreed to
/// every round, since it holds nothing that a round has removed. A restored disk has agreed to
/// nothing since its snapshot.
fn keep_own_marks(core: &Core, marks: &mut [PartitionMarks]) -> Result<(), MergeError> {
    for PartitionMarks { partition, marks } in marks {
        core.replica.marks.check_disk_current(*partition, marks)?;
        let own = core.replica.marks.durable(*partition);
        marks.promise = marks.promise.max(own.promise);
        marks.decided = marks.decided.max(own.decided);
        marks.agreed = own.agreed;
    }
    Ok(())
}

/// Stores the marks, and that the disk is admitted.
async fn enter(
    core: &Core,
    disk: u64,
    marks: Vec<PartitionMarks>,
    replaces_disk: bool,
) -> Result<(), StorageError> {
    let (sender, entered) = oneshot::channel();
    let book = core.replica.marks.clone();
    let apply: Apply = Box::new(move |tx| {
        let begin = |PartitionMarks { partition, marks }| book.begin_with(tx, partition, marks);
        let written: Vec<Written> = marks.into_iter().map(begin).collect();
        disk::note_admitted(tx, disk);
        if replaces_disk {
            tx.put(Space::Meta, disk::REFILLING, Bytes::from_static(b"1"));
        }
        Box::new(move |outcome: Result<(), StorageError>| {
            if outcome.is_ok() {
                written.into_iter().for_each(Written::synced);
            }
            drop(sender.send(outcome));
        }) as Done
    });
    core.replica.storage.submit(Durability::Disk, apply)?;
    entered.await.unwrap_or(Err(StorageError::Closed))
}
