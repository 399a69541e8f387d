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
//! decided since the snapshot. So does a store that returns after its node has used another one,
//! unless an operator has given it up.
//!
//! See `docs/internals/protocols/garbage-collection.md`. In a large cluster, an admitted disk must
//! also enrol for each partition: see `keepers`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_datadir::disk;
use dynkv_net::Class;
use dynkv_proto::{
    Admit, AdmitReply, Failure, FailureCode, Frame, Holder, Marks, NodeInfo, PartitionMarks,
    RecoveryChange,
};
use dynkv_replica::{
    partitions::{DiskCheck, MergeError, Written},
    record::partition_prefix,
};
use dynkv_ring::{Change, History, NodeId, PartitionId, most_hosts};
use dynkv_store::{Space, StorageError};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::{
    cluster::{NotServing, View},
    core::Core,
    membership::MembershipChanges,
    peers::PeerError,
    placement::losses::is_awaited,
};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
const WAIT_MAX: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an empty disk waits for further answers when it has those of a majority. A member whose
/// disk hangs is not silent, and takes seconds to fail.
const LATE: Duration = Duration::from_millis(200);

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
        if !core.cluster.is_admitted() {
            core.partitions.note_check(DiskCheck::ByAdmission);
        }
        while !core.cluster.is_admitted() {
            let mut changes = core.cluster.subscribe();
            match self.admit().await {
                Ok(true) => break,
                Ok(false) => drop(timeout(WAIT_MAX, changes.changed()).await),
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
            () = until_set_aside(core) => true,
            () = confirm(core) => false,
        };
        if is_given_up(core) {
            // A new store here would displace the disk that the node has used since.
            let reason = NotServing::GivenUp { node: core.cluster.me.id };
            tracing::error!("{reason}");
            return core.cluster.refuse(reason);
        }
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
            let may_be_second = state.disk.is_some() && !core.gossip.is_settled();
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
        let marks = if is_first { BTreeMap::new() } else { ask(core, &view, disk).await? };
        // The answers may have brought the limit.
        let must_enrol = !is_first && core.cluster.view().are_keepers_limited;
        enter(core, marks, must_enrol, state.first_disk != Some(disk)).await?;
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
        core.note_disk();
        announced.map(drop).map_err(|failure| AdmitError::History(failure.message))
    }

    /// Answers a node that asks for the admission of its disk, or only for a confirmation.
    pub(crate) async fn answer(
        self: Arc<Self>,
        request: Admit,
        confirms: bool,
    ) -> Result<AdmitReply, Failure> {
        let core = &self.core;
        let refused = |code, reason: String| {
            Failure::not_done(code, format!("node {}: {reason}", core.cluster.me.id))
        };
        let view = core.cluster.view();
        match core.cluster.serving(&view) {
            Ok(()) => {}
            // A restored disk that waits for most hosts holds data, so it is no newcomer.
            Err(NotServing::Admitting { .. }) if !core.cluster.is_admitted() => {
                let history = if confirms { Vec::new() } else { view.history.to_bytes() }.into();
                return Ok(AdmitReply { marks: Vec::new(), history, is_newcomer: true });
            }
            Err(reason) => return Err(refused(FailureCode::NotServing, reason.to_string())),
        }
        // Answer from within a transaction. The answer then contains every round that was promised
        // before it. A round that arrives later is refused if its history lacks the disk.
        let stored = core.transact(move |core, _| {
            let view = core.cluster.view();
            let named = view.membership.member(&request.node).and_then(|state| state.disk);
            let history = if confirms { Vec::new() } else { view.history.to_bytes() };
            let marks = core.partitions.all_written().into_iter();
            let marks = marks.map(|(partition, marks)| PartitionMarks { partition, marks });
            let reply =
                AdmitReply { marks: marks.collect(), history: history.into(), is_newcomer: false };
            (named == Some(request.disk)).then_some(reply)
        });
        match stored.await {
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

/// Waits until the disk is found to be an old copy, and no partition waits for this node. No other
/// function lets a store be set aside for a missed round.
async fn until_set_aside(core: &Core) {
    core.partitions.found_old.notified().await;
    // Old as it is, the disk may hold the last copies.
    while is_awaited(core) {
        sleep(WAIT_MAX).await;
    }
}

/// Whether an operator has accepted the loss of this disk. It must not return then, because an
/// import may have restored its writes, and increments would count twice.
fn is_given_up(core: &Core) -> bool {
    let view = core.cluster.view();
    let NodeInfo { id: node, disk, .. } = core.cluster.me;
    let is_first = view.membership.member(&node).is_some_and(|it| it.first_disk == Some(disk));
    let disk = if is_first { Holder::FIRST_DISK } else { disk };
    view.recoveries.is_given_up(&Holder { node, disk })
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

/// Whether this node has made sure, as far as it can, that its disk is no old copy. Until then, no
/// verdict may count on the disk.
pub(crate) fn is_disk_checked(core: &Core, view: &View) -> bool {
    let me = core.cluster.me.id;
    let host = |node: &NodeId| view.membership.member(node).map(|state| state.member.host_id());
    // The other nodes of this host may have been rolled back with it.
    let members = view.membership.members().map(|state| state.member.id);
    let peers = Vec::from_iter(members.filter(|node| host(node) != host(&me)));
    let connected = peers.iter().copied().filter(|node| core.peers.is_connected(*node));
    core.partitions.is_disk_checked(&peers, &Vec::from_iter(connected))
}

/// Asks all other members to confirm that they know no newer disk of this node, and no round that
/// this disk has missed. This node serves a partition only when enough of its replicas have
/// confirmed that.
///
/// Returns when the history names another disk of this node. This disk must then stop serving,
/// because the other members count its data as lost.
async fn confirm(core: &Core) {
    let (me, disk) = (core.cluster.me.id, core.cluster.me.disk);
    let mut confirmed = BTreeSet::from([me]);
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
        core.note_disk();
        let members = view.membership.members().map(|state| state.member.id);
        let others: Vec<NodeId> = members.filter(|id| !confirmed.contains(id)).collect();
        let all = others.is_empty();
        let asked = others.into_iter().map(|other| async move {
            let was_connected = core.peers.is_connected(other);
            let frame = Frame::new(&Admit { node: me, disk }, Bytes::from_static(&[1]));
            let answer = core
                .peers
                .request::<AdmitReply>(other, Class::Background, frame, CALL_TIMEOUT)
                .await;
            let reply = answer.ok().map(|(reply, _)| reply).filter(|reply| !reply.is_newcomer);
            if reply.is_none() && was_connected && core.peers.is_connected(other) {
                core.partitions.note_unable(other);
            }
            Some((other, reply?.marks))
        });
        // Each answer counts at once, because a silent member takes seconds to fail.
        let mut asked: FuturesUnordered<_> = asked.collect();
        while let Some(answer) = asked.next().await {
            let Some((other, marks)) = answer else { continue };
            let shows_old_disk = |it: &PartitionMarks| {
                let compared = core.partitions.check_disk_current(it.partition, &it.marks);
                matches!(compared, Err(MergeError::OldDisk(_)))
            };
            if !marks.iter().any(shows_old_disk) {
                core.partitions.confirmed_by(other);
                confirmed.insert(other);
            }
        }
        core.partitions.note_check(DiskCheck::AllAsked);
        match all {
            true => changes.changed().await,
            false => drop(timeout(WAIT_MAX, changes.changed()).await),
        }
    }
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
async fn ask(core: &Core, view: &View, disk: u64) -> Result<BTreeMap<u32, Marks>, AdmitError> {
    let me = core.cluster.me.id;
    let members = view.membership.members().map(|state| state.member.id);
    let mut unheard: BTreeSet<NodeId> = members.filter(|id| *id != me).collect();
    let mut asked: FuturesUnordered<_> =
        unheard.iter().map(|other| ask_member(core, *other, disk, false)).collect();
    // A disk with data waits for all members: a single one may know that it is an old copy.
    let is_empty = !has_data(core)?;
    let mut until = Instant::now() + CALL_TIMEOUT;
    let mut replies = Replies::new();
    while !unheard.is_empty() {
        let Ok(Some((other, answer))) = timeout_at(until, asked.next()).await else { break };
        unheard.remove(&other);
        let Some(reply) = answer else {
            // A member refuses until it has stored the entry that names the disk.
            asked.push(ask_member(core, other, disk, true));
            continue;
        };
        let history = History::from_bytes(&reply.history)
            .map_err(|error| AdmitError::History(error.to_string()))?;
        if !core.cluster.take_removals(&history, other) {
            continue;
        }
        core.cluster
            .merge_history(&history)
            .await
            .map_err(|error| AdmitError::History(error.to_string()))?;
        replies.insert(other, reply);
        if is_empty && is_majority(view, me, &replies) {
            until = until.min(Instant::now() + LATE);
        }
    }
    let suffices = is_majority(view, me, &replies);
    replies.retain(|_, reply| !reply.is_newcomer);
    if !suffices {
        return Err(AdmitError::TooFew { got: replies.len() });
    }
    let mut greatest = BTreeMap::<u32, Marks>::new();
    for PartitionMarks { partition, marks } in replies.into_values().flat_map(|it| it.marks) {
        let greatest = greatest.entry(partition).or_default();
        *greatest = greatest.latest(marks);
    }
    Ok(greatest)
}

async fn ask_member(
    core: &Core,
    other: NodeId,
    disk: u64,
    is_repeated: bool,
) -> (NodeId, Option<AdmitReply>) {
    if is_repeated {
        sleep(RETRY_PAUSE).await;
    }
    let frame = Frame::new(&Admit { node: core.cluster.me.id, disk }, Bytes::new());
    let asked = core.peers.request::<AdmitReply>(other, Class::Background, frame, CALL_TIMEOUT);
    let silent = || PeerError::Unreachable(format!("{other} is silent"));
    let answer = tokio::select! {
        biased;
        answer = asked => answer,
        () = core.peers.until_silent(other) => Err(silent()),
    };
    if let Err(error) = &answer {
        tracing::debug!(%error, "a member did not admit this node's disk");
    }
    (other, answer.ok().map(|(reply, _)| reply))
}

type Replies = BTreeMap<NodeId, AdmitReply>;

/// Members that wait for admission do not count. Otherwise, several new disks would wait for each
/// other.
fn is_majority(view: &View, me: NodeId, replies: &Replies) -> bool {
    let is_newcomer = |id: NodeId| id == me || replies.get(&id).is_some_and(|it| it.is_newcomer);
    let members = view.membership.members().map(|state| &state.member);
    let holders: Vec<_> = members.filter(|it| !is_newcomer(it.id)).collect();
    holders.is_empty() || most_hosts(holders, |id| replies.contains_key(&id))
}

fn has_any(core: &Core, space: Space, prefix: &[u8]) -> Result<bool, StorageError> {
    let mut found = false;
    core.replica.storage.scan(space, prefix, &[], &mut |_, _| {
        found = true;
        ControlFlow::Break(())
    })?;
    Ok(found)
}

fn has_data(core: &Core) -> Result<bool, StorageError> {
    Ok(has_any(core, Space::Records, &[])? || has_any(core, Space::Hints, &[])?)
}

/// The partitions for which a restored or returned disk keeps its own agreement, sorted. A disk
/// that need not enrol keeps all partitions.
fn partitions_with_data(core: &Core, must_enrol: bool) -> Result<Vec<u32>, StorageError> {
    let mut found = Vec::new();
    if has_data(core)? {
        for partition in 0..core.cluster.view().membership.partitions().get() {
            let hints = core.replica.hints.targets_in(partition);
            let was_kept = core.partitions.look(partition, |part| part.rules.role().is_some());
            if !must_enrol
                || hints.map_or(was_kept, |targets| !targets.is_empty())
                || has_any(core, Space::Records, &partition_prefix(PartitionId(partition)))?
            {
                found.push(partition);
            }
        }
    }
    Ok(found)
}

/// Stores that the disk is admitted, unless its data has missed a round. It takes over the `latest`
/// marks now, or when it enrols.
async fn enter(
    core: &Arc<Core>,
    mut latest: BTreeMap<u32, Marks>,
    must_enrol: bool,
    replaces_disk: bool,
) -> Result<(), AdmitError> {
    let with_data = partitions_with_data(core, must_enrol)?;
    for (partition, marks) in with_data.iter().filter_map(|it| latest.get_key_value(it)) {
        core.partitions.check_not_missed(*partition, marks)?;
    }
    let written = core.transact(move |core, tx| {
        disk::note_admitted(tx, core.cluster.me.disk);
        if replaces_disk {
            tx.put(Space::Meta, disk::REFILLING, Bytes::from_static(b"1"));
        }
        if must_enrol {
            core.partitions.admit(tx, &with_data);
            latest.clear();
        }
        let inherit = |(partition, marks)| {
            core.partitions.inherit(
                tx,
                partition,
                marks,
                with_data.binary_search(&partition).is_ok(),
            )
        };
        latest.into_iter().map(inherit).collect::<Vec<_>>()
    });
    written.await?.into_iter().for_each(Written::synced);
    Ok(())
}
