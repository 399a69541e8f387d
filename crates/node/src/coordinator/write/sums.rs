//! Keeps an addition from telling a sum that no home replica has confirmed.
//!
//! A fallback has only the additions of its hints, and a new disk only those since its start. A
//! counter of 1,001 would read 1 there.

use dynkv_replica::{
    ToWrite, WrittenVersion,
    partitions::Standing,
    record::{Key, Place},
};
use dynkv_state::{Operation, ReadFirst};

use crate::{coordinator::request::Context, core::Core};

fn is_witness(place: &Place, standing: Standing) -> bool {
    *place == Place::Home && standing != Standing::LacksData
}

/// The read with which a coordinator that lacks the key may still learn the sums of a change.
pub(super) fn read_first(
    core: &Core,
    context: &Context,
    key: &Key,
    new: &ToWrite,
) -> Option<ReadFirst> {
    let Operation::Change(change) = &*new.operation else { return None };
    let me = core.cluster.me.id;
    let adds = change.elements.iter().any(|element| element.value.is_none());
    let lacks_key = || !is_witness(&context.place(me), Standing::of(core.replica.stamp(key)));
    let mut others = context.members.homes.iter().filter(|home| **home != me);
    let may_help = adds && lacks_key() && others.any(|home| core.peers.is_reachable(*home));
    may_help.then_some(ReadFirst::MajorityIfPossible)
}

/// Removes the sums from the receipt, unless this node or one that it has read has the key.
pub(super) fn withhold_unwitnessed(context: &Context, place: &Place, version: &mut WrittenVersion) {
    if context.homes_read == 0 && !is_witness(place, Standing::of(version.stamp)) {
        version.receipt.quantities.clear();
    }
}
