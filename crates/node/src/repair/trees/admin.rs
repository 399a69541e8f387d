//! Answers `dyn merkle` commands about this node's trees.

use bytes::Bytes;
use dynkv_proto::{Digest, Failure, FailureCode, TreeStatus, Trees, TreesReply};
use dynkv_replica::trees::OfPartition;

use crate::repair::trees::service::TreeUpkeep;

/// Trees in one page at most: keeps a reply far below the longest header.
const PAGE_TREES_MAX: u32 = 4096;

impl TreeUpkeep {
    /// Answers with a page of this node's trees.
    pub(crate) fn list(&self, request: &Trees) -> Result<(TreesReply, Bytes), Failure> {
        let core = &self.core;
        let trees = &core.replica.trees;
        let me = core.cluster.me.id;
        let (page, more) = match request.partition {
            Some(partition) if trees.holds(partition) => {
                (vec![(partition, trees.ready(partition))], false)
            }
            Some(partition) => {
                let message = format!(
                    "node {me} is not a replica of partition {partition}: see `dyn ring locate`"
                );
                return Err(Failure::not_done(FailureCode::Invalid, message));
            }
            None => trees.page(request.after, request.limit.clamp(1, PAGE_TREES_MAX) as usize),
        };
        let status = |(partition, tree): OfPartition| TreeStatus {
            partition,
            root: tree.as_ref().map(|tree| Digest(tree.root())),
            entries: tree.as_ref().map_or(0, |tree| tree.len()),
            depth: tree.as_ref().map_or(0, |tree| tree.depth()),
        };
        let (partitions, building) = trees.counts();
        let reply = TreesReply {
            node: me,
            view: core.cluster.view().digest,
            trees: page.into_iter().map(status).collect(),
            more,
            partitions,
            building,
        };
        Ok((reply, Bytes::new()))
    }
}
