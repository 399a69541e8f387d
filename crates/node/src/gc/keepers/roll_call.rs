//! Strikes former keepers off the lists of this node's partitions, and closes open lists (rule 6).

use std::{collections::BTreeMap, sync::Arc};

use dynkv_datadir::disk::is_refilling;
use dynkv_proto::{Failure, FailureCode, RollCall, RollCallReply, Round};
use dynkv_replica::partitions::{Part, Written};
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use futures_util::future::join_all;

use crate::{
    cluster::View,
    core::Core,
    gc::keepers::{ask, check, refusal},
    placement::{
        is_up,
        wanted::{Roster, awaited, wanted},
    },
};

/// Lists the wanted nodes, and asks those for which the rounds of this node's partitions wait.
pub(super) async fn hold(core: &Arc<Core>, view: Arc<View>) -> Result<(), StorageError> {
    let mut calls = BTreeMap::new();
    let mut asked = BTreeMap::<NodeId, Vec<u32>>::new();
    for partition in core.partitions.held() {
        core.partitions.look(partition, |part| {
            for node in awaited(&view, partition, part) {
                asked.entry(node).or_default().push(partition);
            }
            calls.insert(partition, part.rules.begin_roll_call());
        });
    }
    let replies = asked.iter().map(|(node, partitions)| denials(core, &view, *node, partitions));
    for ((node, partitions), denied) in asked.iter().zip(join_all(replies).await) {
        let Some(denied) = denied.map(BTreeMap::from_iter) else { continue };
        let disk = view.membership.member(node).and_then(|state| state.disk);
        for partition in partitions {
            let Some(call) = calls.get_mut(partition) else { continue };
            call.count(*node, disk, denied.get(partition).copied());
        }
    }
    calls.retain(|&partition, call| {
        core.partitions.look(partition, |part| {
            call.close(wanted(&view, partition, &part.members), &Roster(&view.membership));
            part.rules.is_changed_by(call)
        })
    });
    if calls.is_empty() {
        return Ok(());
    }
    let written = core.transact(move |core, tx| {
        let mut written = Vec::new();
        for (partition, call) in calls {
            written.push(
                core.partitions
                    .change_list_and_marks(tx, partition, |rules| rules.end_roll_call(call)),
            );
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
    if node == core.cluster.me.id {
        Some(Vec::new())
    } else if is_up(core, &node) && core.peers.is_connected(node) {
        let request = RollCall { view: view.digest, partitions: partitions.to_vec() };
        Some(ask(core, node, &request).await?.denied)
    } else {
        None
    }
}

pub(crate) fn answer(core: &Core, request: RollCall) -> Result<RollCallReply, Failure> {
    check(core, request.view, &request.partitions)?;
    // Its former disk may return, and its refill must learn what that disk has kept.
    if is_refilling(&*core.replica.storage) {
        return Err(refusal(core, FailureCode::Stale, "its disk is being refilled"));
    }
    let denial = |part: &Part| part.rules.denial();
    let denied = |partition| Some((partition, core.partitions.look(partition, denial)?));
    Ok(RollCallReply { denied: request.partitions.into_iter().filter_map(denied).collect() })
}
