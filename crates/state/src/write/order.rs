//! Fits changes into the order in which their coordinator writes, or refuses them
//! (`docs/internals/protocols/one-life.md`).
//!
//! Invariant: an ordered change or a rewrite that passes has the effect which it would have if its
//! writer had read the coordinator's copy just now.

use std::borrow::Cow;

use dynkv_vclock::CausalContext;

use crate::{
    Actor, Change, ChangeId, Delivery, MapError, State,
    write::{map_life, writer_context::isolated},
};

/// The dots that a change may replace.
///
/// An ordered change or a rewrite without an id also replaces unread writes without an id, so that
/// the writers of a busy map cannot starve it. Other unread writes stay out of its reach: it may be
/// delayed, and they may be those that its client has sent after giving it up.
pub(super) fn replaceable<'a>(state: &State, change: &'a Change) -> Cow<'a, CausalContext<Actor>> {
    let replaces = change.replaced.is_some() || change.clears();
    let mut seen = Cow::Borrowed(&change.seen);
    if (change.is_ordered || change.is_rewrite) && change.delivery == Delivery::Once && replaces {
        let has_no_id = |actor: &Actor| ChangeId::of(actor).is_none();
        let vector = state.context().vector().filter(|(actor, _)| has_no_id(actor));
        let vector = vector.map(|(actor, counter)| (*actor, counter));
        let dots = isolated(state.context()).filter(|dot| has_no_id(&dot.actor));
        seen.to_mut().merge(&CausalContext::from_parts(vector, dots));
    }
    seen
}

/// Refuses an ordered change of a map that has ended, or has lost all its elements, since the read.
pub(super) fn check_life(state: &State, change: &Change, now_ms: u64) -> Result<(), MapError> {
    let present = state.map_life();
    let goes_on = |life: u64| life == present.begun && present.is_open() && state.shows_map(now_ms);
    if change.is_ordered && !map_life::life_read(change).is_none_or(goes_on) {
        return Err(MapError::Ended);
    }
    Ok(())
}

/// Refuses an ordered change or a rewrite if an element would survive in a field that it replaces.
pub(super) fn check_fields(state: &State, change: &Change, now_ms: u64) -> Result<(), MapError> {
    if !change.is_ordered && !change.is_rewrite {
        return Ok(());
    }
    let is_replaced = |field: &String| match &change.replaced {
        Some(replaced) => replaced.fields.contains(field),
        None => change.clears(),
    };
    let seen = replaceable(state, change);
    let mut unread = state.visible_at(now_ms).filter(|(dot, _)| !seen.contains(dot));
    if unread.any(|(_, version)| version.field().is_some_and(is_replaced)) {
        return Err(MapError::Changed);
    }
    Ok(())
}
