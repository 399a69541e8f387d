//! The configurations of a running node or of a snapshot, as a reply to [`dynkv_proto::Holding`].

use std::collections::BTreeMap;

use bytes::Bytes;
use dynkv_proto::HoldingReply;
use dynkv_ring::{Founding, NodeId, PartitionId};

use super::{
    Configurations,
    cell::{Cell, Stored, founded, founding_ring},
};

impl Configurations {
    /// The configurations and the seals of these partitions, at one moment.
    pub(crate) fn report(&self, partitions: impl Iterator<Item = u32>) -> HoldingReply {
        report(&self.state().cells, partitions)
    }

    /// The same for all partitions, from the `stored` cells of `node`. `None` if one is damaged.
    pub(crate) fn report_stored(
        founding: &Founding,
        node: NodeId,
        stored: &BTreeMap<u32, Bytes>,
    ) -> Option<HoldingReply> {
        let ring = founding_ring(founding, node);
        let cell = |partition: PartitionId| match stored.get(&partition.0) {
            Some(bytes) => ciborium::from_reader::<Stored, _>(&bytes[..]).ok().map(Cell::from),
            None => Some(founded(&ring, partition)),
        };
        let cells: Vec<Cell> = ring.partitions().ids().map(cell).collect::<Option<_>>()?;
        Some(report(&cells, 0..ring.partitions().get()))
    }
}

fn report(cells: &[Cell], partitions: impl Iterator<Item = u32>) -> HoldingReply {
    let cells = Vec::from_iter(partitions.filter_map(|at| Some((at, cells.get(at as usize)?))));
    let configurations = cells.iter().map(|(at, cell)| cell.members.to_configuration(*at));
    let mut reply = HoldingReply::new(configurations);
    reply.sealed = cells.iter().filter(|(_, cell)| cell.is_sealed()).map(|(at, _)| *at).collect();
    reply
}
