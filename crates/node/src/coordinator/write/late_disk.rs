//! Keeps a leader whose disk is late from holding up its conditional writes and turns.

use std::time::Duration;

use dynkv_net::slack::slack;
use dynkv_proto::{Failure, FailureCode};
use dynkv_replica::WriteError;
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use tokio::time::Instant;

use crate::{
    coordinator::{
        request::{Context, failure, unknown},
        write::{check::Write, decisions::LATE_MIN, replicate::late_after, retry::refusal},
    },
    core::Core,
};

/// For this time after its disk was late, a node leaves first attempts to the other replicas.
const DISK_LATE_FOR: Duration = Duration::from_secs(1);

/// How long the write waits for this node's disk before another replica should lead it. Later
/// attempts wait until their deadline, because all disks may be slow.
pub(super) fn patience(core: &Core, context: &Context, write: &Write) -> Option<Duration> {
    let is_other = |home: &NodeId| *home != core.cluster.me.id && core.peers.is_reachable(*home);
    let is_first = write.new.attempt.number == 0 && !write.is_second_choice;
    (is_first && context.members.homes.iter().any(is_other))
        .then(|| late_after(core, context, write.bytes) + slack())
}

/// Refuses the write if the disk is full or has failed, or if it has just been late.
pub(super) fn check_disk(core: &Core, context: &Context, write: &Write) -> Result<(), Failure> {
    let refused = |problem| WriteError::Storage(StorageError::Refused(problem));
    (core.replica.check_writable(!write.adds_data))
        .map_err(|problem| refusal(core, context, &refused(problem)))?;
    let late_at = *core.replica.promises.disk_late_at.lock();
    let was_late = late_at.is_some_and(|at| at.elapsed() < DISK_LATE_FOR);
    if was_late && patience(core, context, write).is_some() {
        return Err(disk_is_late(core, context, false));
    }
    Ok(())
}

/// Notes that a write has waited for the disk in vain.
pub(super) fn note_wait(core: &Core, waited: Duration) {
    // One hurried request must not send all others to the next leader.
    if waited >= LATE_MIN {
        *core.replica.promises.disk_late_at.lock() = Some(Instant::now());
    }
}

pub(super) fn disk_is_late(core: &Core, context: &Context, may_have_written: bool) -> Failure {
    let message =
        format!("the disk of node {} takes too long: ask another node", core.cluster.me.id);
    let failure = if may_have_written { unknown } else { failure };
    failure(&context.view, FailureCode::Timeout, message)
}
