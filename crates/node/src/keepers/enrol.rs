//! Enrols this node as a keeper of partitions, and resigns (rules 3, 4, 8 and 9).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use dynkv_proto::{Enrol, EnrolReply, Failure, FailureCode, Marks, Round, Stamp, majority};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::future::join_all;

use crate::{
    cluster::{View, disk},
    core::Core,
    keepers::{ask, check, refusal},
    placement::{
        is_up,
        losses::{Fate, is_awaited, with_fate},
        wanted::{has_most_disks, has_no_records, is_empty},
    },
    planted::{self, Bug},
    replica::{
        marks::{Written, latest_marks},
        roles::Role,
    },
    storage::StorageError,
};

/// Makes one attempt to keep exactly the partitions that prefer this node, or of which it has data.
pub(super) async fn follow(
    core: &Arc<Core>,
    view: &View,
    preferring: &BTreeSet<u32>,
    may_ask_all: bool,
) -> Result<(), StorageError> {
    let (book, count) = (&core.replica.marks.roles, view.membership.partitions().get());
    let roles = book.all(count);
    let kept = roles.values().filter(|role| **role == Role::Keeper);
    core.metrics.partitions_kept.set(kept.count() as i64);
    let unwanted = roles.keys().filter(|it| !preferring.contains(it) && may_resign(core, **it));
    resign(core, unwanted.copied().collect()).await?;
    let unlisted = roles.keys().filter(|it| book.of(**it).is_some_and(Role::has_unlisted_data));
    let needed = unlisted.chain(preferring).copied().filter(|it| !book.is_enrolled(*it));
    let needed: BTreeSet<u32> = needed.collect();
    enrol(core, view, &needed, Role::Keeper, |it| begin(core, view, it, may_ask_all)).await?;
    enrol(core, view, &needed, Role::Guest, |it| begin_as_guest(core, view, it)).await
}

fn may_resign(core: &Core, partition: u32) -> bool {
    is_empty(core, partition)
        || planted::is(Bug::ResignsWithHints) && has_no_records(core, partition)
}

async fn resign(core: &Arc<Core>, mut partitions: Vec<u32>) -> Result<(), StorageError> {
    if partitions.is_empty() {
        return Ok(());
    }
    let resigned = core.transact(move |core, tx| {
        let marks = &core.replica.marks;
        partitions.retain(|partition| may_resign(core, *partition));
        partitions.iter().for_each(|partition| marks.lists.remove(tx, *partition));
        marks.roles.set(&partitions, Some(Role::Changing));
        marks.roles.store(tx, &partitions, None);
        partitions
    });
    core.replica.marks.roles.set(&resigned.await?, None);
    Ok(())
}

/// The enrolment for one partition.
struct Attempt {
    /// The epoch at which an answer must be given; `None` if all members are asked.
    epoch: Option<u64>,
    missing: usize,
    latest: Marks,
}

/// The nodes to ask, if enough of them are up.
fn begin(
    core: &Core,
    view: &View,
    partition: u32,
    may_ask_all: bool,
) -> Option<(Vec<NodeId>, Attempt)> {
    let members = core.configurations.members(PartitionId(partition));
    let with = |mut nodes: Vec<NodeId>, epoch, missing| {
        nodes.retain(|node| is_up(core, node));
        let attempt = Attempt { epoch, missing, latest: Marks::default() };
        (nodes.len() >= missing).then_some((nodes, attempt))
    };
    // A vote of all members needs its next replicas and the returned disks as keepers.
    let has_most = has_most_disks(view, &members);
    let may_vote = !has_most || with_fate(view, &members, Fate::Returned).next().is_some();
    let by_all = (may_ask_all && may_vote && core.configurations.holds(partition)).then(|| {
        let known = view.membership.members().filter(|state| state.disk.is_some());
        let all: Vec<NodeId> = known.map(|state| state.member.id).collect();
        with(all.clone(), None, all.len())
    });
    let most = if planted::is(Bug::EnrolledByOne) { 1 } else { majority(members.homes.len()) };
    let by_most = || with(members.homes.to_vec(), Some(members.epoch), most);
    by_all.flatten().or_else(|| by_most().filter(|_| has_most))
}

/// The same for the new disk of a replica, so that it can copy from the last one that is up.
fn begin_as_guest(core: &Core, view: &View, partition: u32) -> Option<(Vec<NodeId>, Attempt)> {
    let (me, members) = (core.cluster.me.id, core.configurations.members(PartitionId(partition)));
    let (marks, storage) = (&core.replica.marks, &*core.replica.storage);
    // A returned disk may have last copies, and earlier marks would vouch for an old replica.
    let may_begin = marks.roles.of(partition).is_none_or(|it| it == Role::Changing)
        && members.homes.contains(&me)
        && marks.promised(partition) == Round::default()
        && disk::is_refilling(storage)
        && disk::ids(storage, core.cluster.me.disk).is_ok_and(|ids| ids.len() == 1);
    let present = with_fate(view, &members, Fate::Present).map(|replica| replica.node);
    let up: Vec<NodeId> = present.filter(|node| is_up(core, node)).collect();
    let attempt = Attempt { epoch: Some(members.epoch), missing: 1, latest: Marks::default() };
    (may_begin && (1..majority(members.homes.len())).contains(&up.len())).then_some((up, attempt))
}

async fn enrol(
    core: &Arc<Core>,
    view: &View,
    needed: &BTreeSet<u32>,
    role: Role,
    begin: impl Fn(u32) -> Option<(Vec<NodeId>, Attempt)>,
) -> Result<(), StorageError> {
    let (me, marks) = (core.cluster.me.id, &core.replica.marks);
    let (mut attempts, mut asked) = (BTreeMap::new(), BTreeMap::<NodeId, Vec<u32>>::new());
    for &partition in needed {
        let Some((nodes, attempt)) = begin(partition) else { continue };
        marks.roles.set(&[partition], marks.roles.of(partition).or(Some(Role::Changing)));
        nodes.into_iter().for_each(|node| asked.entry(node).or_default().push(partition));
        attempts.insert(partition, attempt);
    }
    let replies = asked.iter().map(|(&node, partitions)| async move {
        let request = Enrol { view: view.digest, partitions: partitions.clone() };
        let reply = match node == me {
            true => answer(core, me, request).await.ok(),
            false => ask(core, node, &request).await,
        };
        partitions.iter().zip(reply.map(|reply| reply.stamps).unwrap_or_default())
    });
    for (partition, Stamp(epoch, theirs)) in join_all(replies).await.into_iter().flatten() {
        let Some(attempt) = attempts.get_mut(partition) else { continue };
        if attempt.epoch.is_none_or(|needed| needed == epoch) {
            attempt.missing = attempt.missing.saturating_sub(1);
        }
        if !planted::is(Bug::KeeperWithoutMarks) {
            attempt.latest = latest_marks(attempt.latest, theirs);
        }
    }
    attempts.retain(|partition, it| it.missing == 0 && !is_old(core, *partition, &it.latest));
    if attempts.is_empty() {
        return Ok(());
    }
    let stored = core.transact(move |core, tx| {
        let (marks, partitions) = (&core.replica.marks, Vec::from_iter(attempts.keys().copied()));
        marks.roles.store(tx, &partitions, Some(role));
        let inherit = |(partition, Attempt { mut latest, .. })| {
            // A single replica may be an old copy, and its guest must then look as old.
            if role == Role::Guest {
                latest.promise = latest.agreed;
            }
            marks.inherit(tx, partition, latest, has_data(core, partition))
        };
        (partitions, attempts.into_iter().map(inherit).collect::<Vec<_>>())
    });
    let (partitions, written) = stored.await?;
    written.into_iter().for_each(Written::synced);
    marks.roles.set(&partitions, Some(role));
    Ok(())
}

fn has_data(core: &Core, partition: u32) -> bool {
    core.replica.marks.roles.of(partition).is_some_and(Role::has_unlisted_data)
        && !planted::is(Bug::RestoredEnrolsAsEmpty)
}

/// Whether this disk has data that has missed a round. It is then set aside, unless it may have the
/// last copies of a partition.
fn is_old(core: &Core, partition: u32, latest: &Marks) -> bool {
    let marks = &core.replica.marks;
    has_data(core, partition)
        && marks.durable(partition).agreed < latest.decided
        && (is_awaited(core) || marks.check_not_missed(partition, latest).is_err())
}

/// Lists `node` as a keeper.
pub(crate) async fn answer(
    core: &Arc<Core>,
    node: NodeId,
    Enrol { view, partitions }: Enrol,
) -> Result<EnrolReply, Failure> {
    check(core, view, &partitions)?;
    let is_seal_ignored = planted::is(Bug::SealedReplicaEnrols);
    let stamps = core.transact(move |core, tx| {
        let marks = &core.replica.marks;
        let list = |partition| {
            marks.lists.change(tx, partition, |list| list.add([node]));
            // The new keeper would never learn that the round was decided.
            if !planted::is(Bug::EnrolmentLeavesRound) {
                marks.void_agreement(partition);
            }
            let epoch = core.configurations.serving_unless(partition, is_seal_ignored);
            Stamp(epoch, marks.announced(partition))
        };
        partitions.into_iter().map(list).collect()
    });
    let stamps = stamps.await.map_err(|error| refusal(core, FailureCode::Storage, error))?;
    Ok(EnrolReply { stamps })
}
