//! What clients that count replicas themselves need after a change of n.

use bytes::Bytes;
use dynkv_proto::{Failure, FailureCode, Scope};

use crate::core::Core;

/// Refuses a request without a scope if its client may count with the n of the founding.
pub(super) fn check_unscoped(core: &Core, kind: u16) -> Result<(), Failure> {
    let view = Scope::is_required(kind).then(|| core.cluster.view());
    let Some(view) = view.filter(|view| view.has_n_changed) else { return Ok(()) };
    let message = "the cluster has changed its number of replicas, and this client has missed that: it must refresh its view";
    // Only this code ends a watch. The digest tells a client to refresh its view instead.
    Err(Failure { view: view.digest, ..Failure::not_done(FailureCode::Forbidden, message) })
}

/// The present number of replicas of each partition; nothing if n has never changed.
pub(super) fn replica_counts(core: &Core) -> Bytes {
    let view = core.cluster.view();
    let partitions = view.membership.partitions().ids().filter(|_| view.has_n_changed);
    partitions.map(|partition| core.partitions.members(partition).homes.len() as u8).collect()
}
