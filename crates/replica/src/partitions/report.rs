//! The configurations of a running node or of a snapshot, as a reply to [`dynkv_proto::Holding`].

use std::collections::BTreeMap;

use bytes::Bytes;
use dynkv_proto::HoldingReply;
use dynkv_ring::{Founding, NodeId, PartitionId};

use crate::partitions::{
    members::founding_ring,
    stored::{StoredVote, decode},
    table::{Part, Partitions},
};

impl Partitions {
    /// The configurations and the seals of these partitions, at one moment.
    pub fn report(&self, partitions: impl Iterator<Item = u32>) -> HoldingReply {
        let table = self.table.read();
        let known = partitions.filter(|partition| *partition < table.count);
        report(known.map(|partition| (partition, table.part(partition))).collect())
    }

    /// The same for all partitions, from the `stored` votes of `node`. `None` if one is damaged.
    pub fn report_stored(
        founding: &Founding,
        node: NodeId,
        stored: &BTreeMap<u32, Bytes>,
    ) -> Option<HoldingReply> {
        let ring = founding_ring(founding, node);
        let part = |partition: PartitionId| {
            let mut part = Part::default();
            part.load_vote(match stored.get(&partition.0) {
                Some(bytes) => decode(bytes)?,
                None => StoredVote::founded(&ring, partition),
            });
            Some(part)
        };
        let parts: Vec<Part> = ring.partitions().ids().map(part).collect::<Option<_>>()?;
        Some(report((0..).zip(&parts).collect()))
    }
}

fn report(parts: Vec<(u32, &Part)>) -> HoldingReply {
    let configurations = parts.iter().map(|(at, part)| part.members.to_configuration(*at));
    let mut reply = HoldingReply::new(configurations);
    let sealed = parts.iter().filter(|(_, part)| part.rules.ballot().is_some());
    reply.sealed = sealed.map(|(at, _)| *at).collect();
    reply
}
