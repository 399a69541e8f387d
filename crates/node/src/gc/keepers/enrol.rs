//! Enrols this node as a keeper of partitions, and resigns (rules 3, 4, 8 and 9).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use dynkv_datadir::disk;
use dynkv_partition::{Enrolment, Partition, Role};
use dynkv_proto::{Enrol, EnrolReply, Failure, FailureCode, Marks, majority};
use dynkv_replica::partitions::{Standing, Written};
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use futures_util::future::join_all;

use crate::{
    cluster::View,
    core::Core,
    gc::keepers::{ask, check, refusal},
    placement::{
        is_up,
        losses::{Fate, with_fate},
        wanted::{has_most_disks, has_no_records},
    },
};

/// The nodes to ask, and what they must answer.
type Attempt = (Vec<NodeId>, Enrolment);

/// Makes one attempt to keep exactly the partitions that prefer this node, or of which it has data.
pub(super) async fn follow(
    core: &Arc<Core>,
    view: &View,
    preferring: &BTreeSet<u32>,
    may_ask_all: bool,
) -> Result<(), StorageError> {
    let roles = core.partitions.roles();
    let kept = roles.values().filter(|role| **role == Role::Keeper);
    core.metrics.partitions_kept.set(kept.count() as i64);
    let may_resign = |it: &u32| has_no_records(core, *it) && core.replica.hints.has_none_in(*it);
    let unwanted = roles.keys().copied().filter(|it| !preferring.contains(it) && may_resign(it));
    resign(core, unwanted.collect()).await?;
    let is_needed = |partition: &&u32| {
        core.partitions.look(**partition, |part| {
            part.rules.has_unlisted_data()
                || preferring.contains(partition) && !part.rules.is_enrolled()
        })
    };
    let needed: BTreeSet<u32> = roles.keys().chain(preferring).filter(is_needed).copied().collect();
    enrol(core, view, &needed, |it| begin(core, view, it, may_ask_all)).await?;
    enrol(core, view, &needed, |it| begin_as_guest(core, view, it)).await
}

async fn resign(core: &Arc<Core>, mut partitions: Vec<u32>) -> Result<(), StorageError> {
    if partitions.is_empty() {
        return Ok(());
    }
    let written = core.transact(move |core, tx| {
        partitions.retain(|partition| core.replica.hints.has_none_in(*partition));
        core.partitions.change_roles(tx, partitions, |_, rules| rules.resign())
    });
    written.await?.into_iter().for_each(Written::synced);
    Ok(())
}

/// An attempt, if enough of its nodes are up.
fn begin(core: &Core, view: &View, partition: u32, may_ask_all: bool) -> Option<Attempt> {
    let (members, holds) =
        core.partitions.look(partition, |part| (part.members.clone(), part.rules.holds()));
    let with = |mut nodes: Vec<NodeId>, enrolment: Enrolment| {
        nodes.retain(|node| is_up(core, node));
        (nodes.len() >= enrolment.missing()).then_some((nodes, enrolment))
    };
    // A vote of all members needs its next replicas and the returned disks as keepers.
    let has_most = has_most_disks(view, &members);
    let may_vote = !has_most || with_fate(view, &members, Fate::Returned).next().is_some();
    let by_all = (may_ask_all && may_vote && holds).then(|| {
        let known = view.membership.members().filter(|state| state.disk.is_some());
        let all: Vec<NodeId> = known.map(|state| state.member.id).collect();
        with(all.clone(), Enrolment::by_all(all.len()))
    });
    let replicas = members.homes.len();
    let by_most = || with(members.homes.to_vec(), Enrolment::by_majority(members.epoch, replicas));
    by_all.flatten().or_else(|| by_most().filter(|_| has_most))
}

/// The same for the new disk of a replica, so that it can copy from the last one that is up.
fn begin_as_guest(core: &Core, view: &View, partition: u32) -> Option<Attempt> {
    let (members, may_be_guest) =
        core.partitions.look(partition, |part| (part.members.clone(), part.rules.may_be_guest()));
    let storage = &*core.replica.storage;
    let may_begin = may_be_guest
        && members.homes.contains(&core.cluster.me.id)
        && disk::is_refilling(storage)
        && disk::ids(storage, core.cluster.me.disk).is_ok_and(|ids| ids.len() == 1);
    let present = with_fate(view, &members, Fate::Present).map(|replica| replica.node);
    let up: Vec<NodeId> = present.filter(|node| is_up(core, node)).collect();
    let is_minority = (1..majority(members.homes.len())).contains(&up.len());
    (may_begin && is_minority).then(|| (up, Enrolment::as_guest(members.epoch)))
}

async fn enrol(
    core: &Arc<Core>,
    view: &View,
    needed: &BTreeSet<u32>,
    begin: impl Fn(u32) -> Option<Attempt>,
) -> Result<(), StorageError> {
    let me = core.cluster.me.id;
    let mut enrolments = BTreeMap::new();
    let mut asked = BTreeMap::<NodeId, Vec<u32>>::new();
    for &partition in needed {
        let Some((nodes, enrolment)) = begin(partition) else { continue };
        core.partitions.change(partition, |part| part.rules.begin_enrolment());
        nodes.into_iter().for_each(|node| asked.entry(node).or_default().push(partition));
        enrolments.insert(partition, enrolment);
    }
    let replies = asked.iter().map(|(&node, partitions)| async move {
        let request = Enrol { view: view.digest, partitions: partitions.clone() };
        let reply = if node == me {
            answer(core, me, request).await.ok()
        } else {
            ask(core, node, &request).await
        };
        partitions.iter().zip(reply.map(|reply| reply.stamps).unwrap_or_default())
    });
    for (partition, stamp) in join_all(replies).await.into_iter().flatten() {
        let Some(enrolment) = enrolments.get_mut(partition) else { continue };
        enrolment.count(Standing::of(stamp).epoch(), stamp.1);
    }
    enrolments.retain(|partition, it| it.missing() == 0 && !is_old(core, *partition, it.latest()));
    if enrolments.is_empty() {
        return Ok(());
    }
    let written = core.transact(move |core, tx| {
        core.partitions.change_roles(tx, enrolments.keys().copied(), |partition, rules| {
            rules.enrol(&enrolments[&partition]).ok()
        })
    });
    written.await?.into_iter().for_each(Written::synced);
    Ok(())
}

/// Whether this disk has data that has missed a round. It is then noted as an old copy.
fn is_old(core: &Core, partition: u32, latest: Marks) -> bool {
    let is_old = core
        .partitions
        .look(partition, |part| part.rules.has_unlisted_data() && part.rules.has_missed(&latest));
    if is_old {
        core.partitions.found_old(latest);
    }
    is_old
}

/// Lists `node` as a keeper.
pub(crate) async fn answer(
    core: &Arc<Core>,
    node: NodeId,
    Enrol { view, partitions }: Enrol,
) -> Result<EnrolReply, Failure> {
    check(core, view, &partitions)?;
    let enlist = move |rules: &mut Partition<NodeId>| {
        let (service, marks) = rules.enlist(node);
        Standing::of_service(service).stamp(marks)
    };
    let stamps = core.transact(move |core, tx| {
        partitions.into_iter().map(|it| core.partitions.change_list(tx, it, enlist)).collect()
    });
    let stamps = stamps.await.map_err(|error| refusal(core, FailureCode::Storage, error))?;
    Ok(EnrolReply { stamps })
}
