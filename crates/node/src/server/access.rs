//! Checks which requests a peer may send, and which ones this node answers now.

use std::collections::BTreeSet;

use dynkv_net::{PeerName, Responder, Right};
use dynkv_proto::{Failure, FailureCode, Frame, NodeInfo, TooOld, kinds};

use super::audit;
use crate::{cluster::NotServing, core::Core};

/// Checks the `right` that a request needs, and logs administrative requests.
pub(super) fn admit(
    core: &Core,
    peer: &PeerName,
    frame: &Frame,
    right: Right<'_>,
    responder: &mut Responder,
) -> Result<(), Failure> {
    check_right(peer, right)?;
    check_serving(core, peer, frame.kind)?;
    // Gossip tells a removed node of its removal, and takes nothing from it.
    if right == Right::Replicate
        && frame.kind != kinds::GOSSIP
        && let Some(node) = peer.node_id().filter(|node| core.cluster.excludes(node))
    {
        core.cluster.note_excluded(*node);
        let message = format!("node {node} was removed from the cluster");
        return Err(Failure::not_done(FailureCode::NotServing, message));
    }
    // A node that was too old needs these two kinds before it can announce its upgrade.
    if let Some(node) =
        peer.node_id().filter(|_| !matches!(frame.kind, kinds::GOSSIP | kinds::VIEW))
    {
        let refusal = |error: TooOld| Failure::not_done(FailureCode::NotServing, error.to_string());
        core.cluster.addresses.check_release(node).map_err(refusal)?;
    }
    // A piece needs the ticket of a `BeginFetch`, which is logged.
    if right == Right::Administer && frame.kind != kinds::FETCH_PIECE {
        audit::log(frame, responder);
    }
    Ok(())
}

pub(super) fn check_right(peer: &PeerName, right: Right<'_>) -> Result<(), Failure> {
    peer.check(right)
        .map_err(|forbidden| Failure::not_done(FailureCode::Forbidden, forbidden.to_string()))
}

/// The buckets whose keys a report shows to the peer: the `named` ones if it may read them, or else
/// those to which its role is limited. An empty set stands for all buckets.
pub(super) fn readable(peer: &PeerName, named: Vec<String>) -> Result<BTreeSet<String>, Failure> {
    named.iter().try_for_each(|bucket| check_right(peer, Right::Read(bucket)))?;
    Ok(match peer {
        PeerName::Client { buckets, .. } if named.is_empty() => buckets.clone(),
        _ => named.into_iter().collect(),
    })
}

/// Refuses requests if this process may not act as its node, except those about its status. A
/// process whose version is too old still gossips, so that the others know its address.
fn check_serving(core: &Core, peer: &PeerName, kind: u16) -> Result<(), Failure> {
    match core.cluster.refused() {
        Some(NotServing::Feature { .. }) if kind == kinds::GOSSIP => Ok(()),
        // Clients must not take over the history of another generation. The own gateway needs it.
        Some(reason @ NotServing::NotFounded(_))
            if kind == kinds::VIEW && peer.node_id() != Some(&core.cluster.me.id) =>
        {
            Err(reason.clone().into())
        }
        Some(reason)
            if !matches!(kind, kinds::VIEW | kinds::STATUS | kinds::METRICS | kinds::HEALTH) =>
        {
            Err(Failure::not_done(FailureCode::NotServing, reason.to_string()))
        }
        _ => Ok(()),
    }
}

/// The answer to a message of a kind that this version does not know.
pub(super) fn unknown_kind(core: &Core, kind: u16) -> Failure {
    let NodeInfo { id, version, .. } = &core.cluster.me;
    let message = format!(
        "node {id} (dynkv {version}) does not know messages of kind {kind}: upgrade this node or its caller, whichever is older"
    );
    Failure::not_done(FailureCode::UnknownKind, message)
}
