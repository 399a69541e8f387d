//! Explains to operators what a transfer waits for.

use std::{collections::BTreeSet, time::Duration};

use dynkv_proto::TransferState;
use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::{
    core::Core,
    placement::losses,
    transfers::{meter::Meter, survey::Partitions},
};

/// How long the latest error is reported.
const ERROR_SHOWN: Duration = Duration::from_secs(30);

pub(super) fn recent_error(meter: &Meter, now: Instant) -> Option<&str> {
    let (at, error) = meter.error.as_ref()?;
    (now.duration_since(*at) < ERROR_SHOWN).then_some(error)
}

pub(super) fn reason(
    core: &Core,
    waits_for_limit: bool,
    state: TransferState,
    peer: NodeId,
    partitions: &Partitions,
    error: Option<&str>,
) -> String {
    let out_of_reach = peer != core.cluster.me.id && !core.peers.is_reachable(peer);
    if let Some(problem) = core.replica.storage.problem() {
        return problem.to_string();
    }
    match (state, error) {
        (TransferState::Received, _) if losses::report(core, &core.cluster.view()).waiting > 0 => {
            "partitions wait for lost disks: see `dyn diag`".into()
        }
        (TransferState::Received, _) if !partitions.missing.is_empty() => {
            format!(
                "their members cannot agree without {}, which cannot be reached",
                names(&partitions.missing)
            )
        }
        _ if out_of_reach => format!("{peer} cannot be reached"),
        (TransferState::HandingOver, None) if !partitions.missing.is_empty() => {
            format!("kept until {}, which cannot be reached, has them", names(&partitions.missing))
        }
        (_, Some(error)) => error.to_owned(),
        (TransferState::Receiving, None) if waits_for_limit => "waits for the limit".into(),
        (TransferState::Receiving, None) if partitions.all.len() == partitions.read.len() => {
            "copied; waits for the other members".into()
        }
        (TransferState::Received, None) => "copied; waits until the members agree".into(),
        (TransferState::Serving, None) => format!("kept until {peer} serves them"),
        (TransferState::Receiving | TransferState::HandingOver, None) => String::new(),
    }
}

/// Lists the nodes, each once.
fn names(nodes: &[NodeId]) -> String {
    let nodes: BTreeSet<&NodeId> = nodes.iter().collect();
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
