//! Takes the lists of a partition along to its next replicas (rule 7).

use std::sync::Arc;

use dynkv_proto::{KeeperList, KeeperListReply};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::future::join_all;

use crate::{
    core::Core,
    keepers::ask,
    planted::{self, Bug},
    storage::StorageError,
};

/// Adds the lists of `sources`, which are sealed at `epoch`, to this node's list. Returns a source
/// that has not answered, because the list would then be open without need.
pub(crate) async fn take_lists(
    core: &Arc<Core>,
    partition: u32,
    epoch: u64,
    sources: &[NodeId],
) -> Result<Option<NodeId>, StorageError> {
    // Before the limit, this node's list is open anyway.
    if !core.cluster.view().are_keepers_limited {
        return Ok(None);
    }
    let request = KeeperList { partition, epoch };
    let others = join_all(sources.iter().map(|source| ask(core, *source, &request))).await;
    if let Some(silent) = others.iter().position(Option::is_none) {
        return Ok(Some(sources[silent]));
    }
    let mut replies: Vec<_> =
        others.into_iter().flatten().chain([answer(core, &request)]).collect();
    replies.retain(|reply| reply.sealed_of.is_some());
    let is_majority =
        replies.iter().any(|it| it.sealed_of.map(usize::from) < Some(2 * replies.len()));
    let is_closed = (is_majority || planted::is(Bug::ListsOfMinority))
        && replies.iter().all(|reply| !reply.is_open);
    replies.retain(|_| !planted::is(Bug::ListsStayBehind));
    let promise = replies.iter().map(|reply| reply.promise).max().unwrap_or_default();
    let written = core.transact(move |core, tx| {
        if core.configurations.members(PartitionId(partition)).epoch <= epoch {
            core.replica.marks.lists.change(tx, partition, |list| {
                list.add(replies.into_iter().flat_map(|reply| reply.nodes));
                list.answered.clear();
                list.is_closed = is_closed;
            });
        }
        core.replica.marks.promise_within(tx, partition, promise)
    });
    written.await?.synced();
    Ok(None)
}

pub(crate) fn answer(
    core: &Core,
    &KeeperList { partition, epoch }: &KeeperList,
) -> KeeperListReply {
    // The seal is read before the list, and within one epoch.
    let members = || core.configurations.members(PartitionId(partition));
    let (before, is_sealed) = (members(), core.configurations.is_sealed(partition));
    let list = core.replica.marks.lists.get(partition);
    let counts = is_sealed && before.epoch == epoch && members().epoch == epoch;
    KeeperListReply {
        nodes: list.nodes.into_iter().collect(),
        is_open: !list.is_closed,
        sealed_of: counts.then_some(before.homes.len() as u8),
        promise: core.replica.marks.promised(partition),
    }
}
