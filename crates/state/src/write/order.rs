//! Fits changes into the order in which their coordinator writes, or refuses them. Only the Redis
//! port of a cluster without `safety` sends such changes (`crates/redis/src/before_safety`).
//!
//! Invariant: a change replaces a write that it has not read only if no reply depends on that
//! write, and only before its writer can have repeated the change or given it up.

use std::borrow::Cow;

use dynkv_vclock::{CausalContext, Dot};

use crate::{
    Actor, Change, ChangeId, Delivery, Facts, MapError, State, Unread,
    write::{map_life, writer_context::isolated},
};

/// The dots that a change may replace.
///
/// Unread writes without an id are among them if the change is in time, so that a stream of
/// increments cannot starve it. A write with an id never is: its timestamp is that of its client.
pub(super) fn replaceable<'a>(
    state: &State,
    change: &'a Change,
    facts: &Facts,
) -> Cow<'a, CausalContext<Actor>> {
    let mut seen = Cow::Borrowed(&change.seen);
    if replaces_unread(state, change, facts) && !seen.includes(state.context()) {
        let has_no_id = |actor: &Actor| ChangeId::of(actor).is_none();
        let vector = state.context().vector().filter(|(actor, _)| has_no_id(actor));
        let vector = vector.map(|(actor, counter)| (*actor, counter));
        let dots = isolated(state.context()).filter(|dot| has_no_id(&dot.actor));
        seen.to_mut().merge(&CausalContext::from_parts(vector, dots));
    }
    seen
}

fn replaces_unread(state: &State, change: &Change, facts: &Facts) -> bool {
    let replaces = change.replaced.is_some() || change.clears();
    // A pause of the machine may have stopped its clocks. A later write still tells the time.
    let is_in_time = |late_ms: u64| passed_ms(facts).max(state.latest_time().wall_ms()) < late_ms;
    let may_replace = || match change.unread {
        Some(Unread::Replace) => {
            change.late_from_ms.is_some_and(is_in_time)
                && state.context().highest(&change.id.first_dot().actor) == 0
        }
        Some(Unread::Refuse | Unread::Keep) => false,
        None => change.delivery == Delivery::Once,
    };
    has_order(change) && replaces && may_replace()
}

fn has_order(change: &Change) -> bool {
    (change.is_ordered || change.is_rewrite) && !change.spares_unread
}

fn passed_ms(facts: &Facts) -> u64 {
    facts.now_ms().max(facts.merged_at_ms)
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

/// Refuses an ordered change or a rewrite if an element would survive in a field that it replaces,
/// or if another writer has taken what it shows.
pub(super) fn check_fields(state: &State, change: &Change, facts: &Facts) -> Result<(), MapError> {
    if !has_order(change) || change.unread == Some(Unread::Keep) {
        return Ok(());
    }
    let is_replaced = |field: &String| match &change.replaced {
        Some(replaced) => replaced.fields.contains(field),
        None => change.clears(),
    };
    let seen = replaceable(state, change, facts);
    let mut unread = state.visible_at(facts.now_ms()).filter(|(dot, _)| !seen.contains(dot));
    let read = change.replaced.iter().flat_map(|replaced| &replaced.dots);
    let mut read = read.map(|&(actor, counter)| Dot::new(actor, counter));
    let is_gone = |dot| state.context().contains(&dot) && state.siblings().get(&dot).is_none();
    if unread.any(|(_, version)| version.field().is_some_and(is_replaced))
        || change.unread == Some(Unread::Refuse) && read.any(is_gone)
    {
        return Err(MapError::Changed);
    }
    Ok(())
}

/// Refuses a late change whose setting would replace one that may have been sent after it.
pub(super) fn check_setting(state: &State, change: &Change, facts: &Facts) -> Result<(), MapError> {
    let Some(late_ms) = change.late_from_ms.filter(|ms| *ms <= passed_ms(facts)) else {
        return Ok(());
    };
    let mut settings = state.siblings().values().filter(|version| version.is_setting());
    if settings.any(|setting| setting.time.wall_ms() >= late_ms) {
        return Err(MapError::Changed);
    }
    Ok(())
}
