//! Takes the lists of a partition along to its next replicas (rule 7).

use std::sync::Arc;

use dynkv_partition::{List, Succession};
use dynkv_proto::{KeeperList, KeeperListReply};
use dynkv_replica::partitions::Part;
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use futures_util::future::join_all;

use crate::{core::Core, gc::keepers::ask};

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
    let mut succession = Succession::new(epoch);
    for reply in others.into_iter().flatten().chain([answer(core, &request)]) {
        let Some(replicas) = reply.sealed_of else { continue };
        succession.count(replicas.into(), reply.nodes, reply.is_open, reply.promise);
    }
    let written = core.transact(move |core, tx| {
        core.partitions.change_list_and_marks(tx, partition, |rules| rules.succeed(succession))
    });
    written.await?.synced();
    Ok(None)
}

pub(crate) fn answer(
    core: &Core,
    &KeeperList { partition, epoch }: &KeeperList,
) -> KeeperListReply {
    core.partitions.look(partition, |Part { rules, members, .. }| {
        let counts = rules.is_sealed() && rules.epoch() == epoch;
        KeeperListReply {
            nodes: rules.list().into_iter().flat_map(List::nodes).copied().collect(),
            is_open: !rules.list().is_some_and(List::is_closed),
            sealed_of: counts.then_some(members.homes.len() as u8),
            promise: rules.promised(),
        }
    })
}
