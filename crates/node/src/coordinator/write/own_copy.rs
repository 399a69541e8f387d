//! Brings the states on which a write depends into the coordinator's copy.
//!
//! Invariant: the transaction of the write sees them. Storing them is not enough for that: a hint
//! is deleted as soon as it is delivered, and a move can turn a home replica into a fallback, or
//! the reverse.

use std::sync::Arc;

use dynkv_replica::{
    hints::HintError,
    record::{Incoming, Key, Place},
};
use dynkv_store::{Durability, Purpose};

use crate::{coordinator::request::Context, core::Core};

/// A state on which a write depends.
#[derive(Clone)]
pub(crate) struct Basis {
    pub(super) incoming: Arc<Incoming>,
    is_in_record: bool,
}

/// Notes that the write depends on a state that this node's copy has now.
pub(super) fn depend_on(core: &Core, context: &mut Context, incoming: Incoming) {
    let is_in_record = context.place(core.cluster.me.id) == Place::Home;
    context.bases.push(Basis { incoming: Arc::new(incoming), is_in_record });
}

/// Forgets the states that a new read covers. A leader reads again for each ballot, and must not
/// keep all results.
pub(super) fn forget_older(context: &mut Context, read: &Incoming) {
    context.bases.retain(|old| !read.state.context().includes(old.incoming.state.context()));
}

/// Merges a state into this node's copy, and notes that the write depends on it.
pub(super) async fn merge_here(
    core: &Core,
    context: &mut Context,
    key: &Key,
    incoming: Incoming,
) -> Result<(), HintError> {
    let (me, conflict, copy) = (core.cluster.me.id, context.properties.conflict, incoming.clone());
    match context.place(me) {
        Place::Home => {
            core.replica.merge(key, copy, conflict, Durability::Memory, Purpose::Repair).await?;
        }
        Place::Fallback(homes) => {
            let target = homes.first().copied().unwrap_or(me);
            core.replica.merge_hint(key, target, copy, conflict).await?;
        }
    }
    depend_on(core, context, incoming);
    Ok(())
}

/// Completes the record of a home replica. For a fallback, returns the states that its transaction
/// must merge.
pub(super) async fn prepare(
    core: &Core,
    context: &mut Context,
    key: &Key,
) -> Result<Vec<Arc<Incoming>>, HintError> {
    if context.place(core.cluster.me.id) != Place::Home {
        return Ok(context.bases.iter().map(|basis| basis.incoming.clone()).collect());
    }
    for basis in Vec::from_iter(context.bases.extract_if(.., |basis| !basis.is_in_record)) {
        merge_here(core, context, key, Arc::unwrap_or_clone(basis.incoming)).await?;
    }
    Ok(Vec::new())
}
