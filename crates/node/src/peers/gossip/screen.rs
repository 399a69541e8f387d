//! Takes out of a gossip message all that could mix the two sides of a split cluster.
//!
//! See `docs/internals/protocols/removed-nodes.md`.

use dynkv_gossip::GrowSet;
use dynkv_proto::Removals;
use dynkv_ring::{Entry, NodeId};

use crate::{
    cluster::{Cluster, removed::is_join_of},
    peers::gossip::wire::{HistoryEntry, Message},
};

/// Screens a message for a node that has the entries `known`. Returns whether the message had a new
/// removal, which the node must fetch with the whole history of the sender.
pub(super) fn screen(
    cluster: &Cluster,
    known: &GrowSet<HistoryEntry>,
    from: NodeId,
    message: &mut Message,
) -> bool {
    let Message::Exchange(exchange) = message else { return false };
    let (entries, configurations) = match &mut exchange.payload {
        Some((entries, configurations)) => (entries, configurations),
        None => (&mut None, &mut None),
    };
    let received = entries.iter().flat_map(|it| &it.values).map(|(_, it)| it.get());
    let new = Vec::from_iter(received.filter(|it| !known.contains(*it)).map(|it| &it.entry));
    let is_stranded = |entry: &&Entry| cluster.excludes(&entry.issuer());
    let is_excluded =
        cluster.excludes(&from) || new.iter().any(|it| is_join_of(it, from) && is_stranded(it));
    if is_excluded {
        cluster.note_excluded(from);
    }
    if is_excluded
        || new.iter().any(is_stranded) && cluster.view().membership.member(&from).is_none()
    {
        // The comparison goes on, so that the sender learns of its removal.
        entries.iter_mut().for_each(|it| it.values.clear());
        (exchange.states, *configurations) = (None, None);
        return false;
    }
    if new.iter().any(|it| Removals::node_of(it).is_some()) {
        exchange.payload = None;
        return true;
    }
    // Until both histories are equal, the sender may be on another side.
    if entries.as_ref().is_some_and(|it| {
        !it.leaves.is_empty() || it.branches.iter().any(|branch| branch.digest != known.digest())
    }) {
        *configurations = None;
    }
    false
}
