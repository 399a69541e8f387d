//! Checks which requests a peer may send, and which ones this node answers now.

use std::collections::BTreeSet;

use dynkv_net::{PeerName, Responder, Right};
use dynkv_proto::{Failure, FailureCode, Feature, Frame, kinds};

use super::audit;
use crate::{cluster::NotServing, core::Core, membership::features};

/// Checks the `right` and the `feature` that a request needs, and logs administrative requests.
pub(super) fn admit(
    core: &Core,
    peer: &PeerName,
    frame: &Frame,
    right: Right<'_>,
    feature: Option<Feature>,
    responder: &mut Responder,
) -> Result<(), Failure> {
    debug_assert_eq!(feature, Feature::of_kind(frame.kind), "senders expect another feature");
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
    feature.map_or(Ok(()), |feature| features::check_kind(core, frame.kind, feature))?;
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
