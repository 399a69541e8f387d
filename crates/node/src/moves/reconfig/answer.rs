//! Answers the requests of a node that proposes a change of members.

use dynkv_proto::{
    Accepted, Failure, FailureCode, Holder, ReconfigAccept, ReconfigAcceptReply, ReconfigJoin,
    ReconfigJoinReply, ReconfigPrepare, ReconfigPrepareReply, ReconfigReady, ReconfigReadyReply,
};
use dynkv_ring::{NodeId, PartitionId};
use dynkv_store::StorageError;

use crate::{
    core::Core,
    moves::reconfig::{service::Reconfiguration, sick},
    placement::losses,
};

impl Reconfiguration {
    pub(crate) async fn answer_prepare(
        &self,
        proposer: NodeId,
        request: ReconfigPrepare,
        body: &[u8],
    ) -> Result<ReconfigPrepareReply, Failure> {
        let core = &self.core;
        let layouts = body.first_chunk().copied().map_or(0, u32::from_be_bytes);
        let is_move = body.get(size_of::<u32>()) == Some(&1);
        let ReconfigPrepare { partition, epoch, ballot, replaced, all_members } = request;
        check_layouts(core, layouts)?;
        if !knows_disks(core, &replaced) {
            let message =
                format!("node {} does not know the new disk of a member yet", core.cluster.me.id);
            return Err(Failure::not_done(FailureCode::Stale, message));
        }
        let view = core.cluster.view();
        let members = core.partitions.members(PartitionId(partition));
        // No other replica would end a seal that the proposer has given only itself.
        if is_move
            && members.epoch == epoch
            && sick::passed_over(core, &view, &members).contains(&proposer)
        {
            let message = format!("node {proposer} hardly reacts, so another replica proposes");
            return Err(Failure::not_done(FailureCode::Stale, message));
        }
        if let Some(theirs) = all_members {
            core.cluster.serving(&view)?;
            if view.digest != theirs {
                let message =
                    format!("node {} has another view of the cluster", core.cluster.me.id);
                return Err(Failure {
                    view: view.digest,
                    ..Failure::not_done(FailureCode::Stale, message)
                });
            }
            // The proposer checks this, too.
            if members.epoch == epoch && losses::waits(&view, &members) {
                let message = losses::why_waiting(&view, &members);
                return Err(Failure::not_done(FailureCode::Stale, message));
            }
        }
        let vote = core.partitions.prepare(partition, epoch, ballot, all_members.is_some()).await;
        // While the promise waited for the disk, this node may have reported that nothing moves.
        check_layouts(core, layouts)?;
        vote.map(|vote| ReconfigPrepareReply { vote })
            .map_err(|error| storage_failure(core, &error))
    }

    pub(crate) async fn answer_accept(
        &self,
        request: ReconfigAccept,
    ) -> Result<ReconfigAcceptReply, Failure> {
        let core = &self.core;
        let ReconfigAccept { partition, epoch, ballot, members, all_members } = request;
        let vote = core
            .partitions
            .accept(partition, epoch, Accepted { ballot, members }, all_members)
            .await;
        vote.map(|vote| ReconfigAcceptReply { vote }).map_err(|error| storage_failure(core, &error))
    }

    pub(crate) async fn answer_copy(
        &self,
        request: ReconfigJoin,
    ) -> Result<ReconfigJoinReply, Failure> {
        let core = &self.core;
        let ReconfigJoin { partition, epoch, sources } = request;
        self.copy_to_join(partition, epoch, sources)
            .await
            .map(|()| ReconfigJoinReply { reserved: 0 })
            .map_err(|error| {
                Failure::not_done(
                    FailureCode::Stale,
                    format!("node {} cannot become a member: {error}", core.cluster.me.id),
                )
            })
    }

    pub(crate) fn answer_ready(&self, request: &ReconfigReady) -> ReconfigReadyReply {
        let core = &self.core;
        let disk = core.cluster.is_admitted().then_some(core.cluster.me.disk);
        let mut partitions = self.transfers.copied.complete(core, &request.partitions);
        partitions
            .retain(|partition| core.partitions.look(*partition, |part| part.rules.is_enrolled()));
        ReconfigReadyReply { partitions, disk }
    }
}

/// Refuses a proposer that would go back to a former n, or seal too few replicas of a region.
fn check_layouts(core: &Core, layouts: u32) -> Result<(), Failure> {
    if layouts < core.cluster.view().layouts {
        let message = format!("node {} knows a later n, or more regions", core.cluster.me.id);
        return Err(Failure::not_done(FailureCode::Stale, message));
    }
    Ok(())
}

/// Whether this node's history lists these disks as the present ones.
pub(super) fn knows_disks(core: &Core, replaced: &[Holder]) -> bool {
    let view = core.cluster.view();
    let present_disk = |node| view.membership.member(node).and_then(|state| state.disk);
    replaced.iter().all(|holder| present_disk(&holder.node) == Some(holder.disk))
}

fn storage_failure(core: &Core, error: &StorageError) -> Failure {
    Failure::not_done(FailureCode::Storage, format!("node {}: {error}", core.cluster.me.id))
}
