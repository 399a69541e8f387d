//! Strikes former keepers off the lists of this node's partitions, and closes open lists (rule 6).

use std::{collections::BTreeMap, sync::Arc};

use dynkv_proto::{Failure, FailureCode, RollCall, RollCallReply, Round};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::future::join_all;

use crate::{
    cluster::{View, disk::is_refilling},
    core::Core,
    keepers::{ask, check, refusal},
    placement::{
        is_up,
        wanted::{awaited, wanted},
    },
    planted::{self, Bug},
    replica::{marks::Written, roles::Role},
    storage::StorageError,
};

/// Lists the wanted nodes, and asks those for which the rounds of this node's partitions wait.
pub(super) async fn hold(core: &Arc<Core>, view: Arc<View>) -> Result<(), StorageError> {
    let (membership, book) = (&view.membership, &core.replica.marks.lists);
    let (mut lists, mut asked) = (BTreeMap::new(), BTreeMap::<NodeId, Vec<u32>>::new());
    for partition in core.configurations.held() {
        let list = book.get(partition);
        for node in awaited(core, &view, partition, &list) {
            asked.entry(node).or_default().push(partition);
        }
        lists.insert(partition, (list, Round::default()));
    }
    let replies = asked.iter().map(|(node, partitions)| denials(core, &view, *node, partitions));
    for ((node, partitions), denied) in asked.iter().zip(join_all(replies).await) {
        let Some(denied) = denied.map(BTreeMap::from_iter) else { continue };
        for partition in partitions {
            let Some((list, promise)) = lists.get_mut(partition) else { continue };
            list.answered.insert((*node, membership.member(node).and_then(|state| state.disk)));
            list.nodes.insert(*node);
            if let Some(theirs) = denied.get(partition) {
                list.nodes.remove(node);
                if !planted::is(Bug::FormerPromiseForgotten) {
                    *promise = (*theirs).max(*promise);
                }
            }
        }
    }
    lists.retain(|&partition, (list, _)| {
        let members = core.configurations.members(PartitionId(partition));
        list.nodes.extend(wanted(&view, partition, &members));
        list.nodes.retain(|node| membership.departure(node).is_none());
        if list.unanswered(membership).next().is_none() {
            list.is_closed = true;
            list.answered.clear();
        }
        *list != book.get(partition)
    });
    if lists.is_empty() {
        return Ok(());
    }
    let written = core.transact(move |core, tx| {
        let (marks, mut written) = (&core.replica.marks, Vec::new());
        for (partition, (after, promise)) in lists {
            // A node may have enrolled again since its denial.
            marks.lists.change(tx, partition, |list| {
                if list.uses == after.uses || planted::is(Bug::StruckOffAfterAnyDenial) {
                    *list = after;
                }
            });
            written.push(marks.promise_within(tx, partition, promise));
        }
        written
    });
    written.await?.into_iter().for_each(Written::synced);
    Ok(())
}

async fn denials(
    core: &Core,
    view: &View,
    node: NodeId,
    partitions: &[u32],
) -> Option<Vec<(u32, Round)>> {
    let request = RollCall { view: view.digest, partitions: partitions.to_vec() };
    match is_up(core, &node) && core.peers.is_connected(node) {
        _ if node == core.cluster.me.id => Some(Vec::new()),
        true => Some(ask(core, node, &request).await?.denied),
        false => planted::is(Bug::SilentKeeperStruckOff)
            .then(|| partitions.iter().map(|it| (*it, Round::default())).collect()),
    }
}

pub(crate) fn answer(core: &Core, request: RollCall) -> Result<RollCallReply, Failure> {
    check(core, request.view, &request.partitions)?;
    // Its former disk may return, and its refill must learn what that disk has kept.
    if is_refilling(&*core.replica.storage) && !planted::is(Bug::NewDiskDenies) {
        return Err(refusal(core, FailureCode::Stale, "its disk is being refilled"));
    }
    let marks = &core.replica.marks;
    let denies = |role| role == Role::Changing && planted::is(Bug::DeniesDuringEnrolment);
    let denied = request.partitions.into_iter().filter(|it| marks.roles.of(*it).is_none_or(denies));
    Ok(RollCallReply { denied: denied.map(|it| (it, marks.promised(it))).collect() })
}
