//! Finds and removes the garbage of a state: tombstones, expired values and old context entries.
//!
//! Invariant: a round treats a hollow version like one with its bytes. Otherwise replicas that have
//! agreed on one digest would remove different versions.

use std::collections::BTreeSet;

use dynkv_vclock::{CausalContext, Siblings};

use crate::{Actor, ChangeId, Lives, MapLife, PutMark, State, Version};

/// When a state has garbage. An index can store this, and find garbage without reading the states.
///
/// A *round* removes the garbage that is older than its *cutoff*, a time that has passed for all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Garbage {
    /// When the latest version was written, in milliseconds since 1970 by the writer's clock; 0 if
    /// no garbage waits for the grace period. Used only to decide when to try a collection.
    pub since_ms: u64,
    /// Whether the state consists of garbage only. Such a record can be removed without reading
    /// it.
    pub leaves_nothing: bool,
    /// The first cutoff at which an expired value, a mark or the id of a change is due; 0 if none
    /// is.
    pub first_cutoff_ms: u64,
    /// The cutoff from which a round removes the whole state; 0 if there is no such cutoff.
    pub last_cutoff_ms: u64,
    /// The first cutoff at which bytes may be freed; 0 if there is none.
    pub freeable_ms: u64,
    /// The number of hollow versions.
    pub hollow: u16,
}

impl Garbage {
    /// The garbage as a short entry of the index tells it. A pass that frees values corrects such
    /// an entry when its first cutoff is due.
    #[doc(hidden)]
    pub fn coarse(self) -> Garbage {
        Garbage { freeable_ms: self.first_cutoff_ms, hollow: 0, ..self }
    }

    /// Whether a round with this cutoff removes the whole record.
    pub fn leaves_nothing_at(self, cutoff_ms: u64) -> bool {
        self.leaves_nothing || (1..=cutoff_ms).contains(&self.last_cutoff_ms)
    }
}

/// Finds the garbage in `state`.
pub fn garbage_in(state: &State) -> Garbage {
    let garbage = garbage_without_marks(state);
    if !has_marks(state) {
        return garbage;
    }
    let first_cutoff_ms = dated_entries(state).min().map_or(0, |time_ms| time_ms + 1);
    Garbage { since_ms: 0, leaves_nothing: false, first_cutoff_ms, last_cutoff_ms: 0, ..garbage }
}

/// A round removes only [dated](date_of) entries from such a state. A mark is due after a minute,
/// and its round must not take a tombstone along before the grace period has passed.
fn has_marks(state: &State) -> bool {
    PutMark::all_in(state.context()).next().is_some()
}

/// The time of a change or of a mark, whose entry goes by its age.
fn date_of(actor: &Actor) -> Option<u64> {
    ChangeId::of(actor).map(ChangeId::time_ms).or_else(|| PutMark::of(actor).map(PutMark::time_ms))
}

/// The times of the marks, and of the changes that have no live element.
fn dated_entries(state: &State) -> impl Iterator<Item = u64> {
    let live: BTreeSet<Actor> = state.siblings().iter().map(|(dot, _)| dot.actor).collect();
    state.context().actors().filter(move |actor| !live.contains(actor)).filter_map(date_of)
}

fn garbage_without_marks(state: &State) -> Garbage {
    let siblings = state.siblings();
    let (mut has_untimed, mut is_kept) = (state.context().is_empty(), false);
    let mut cutoffs: Option<(u64, u64)> = None;
    let mut goes_at = |ms: u64| {
        let (first, last) = cutoffs.unwrap_or((ms, ms));
        cutoffs = Some((first.min(ms), last.max(ms)));
    };
    for version in siblings.values() {
        match version.expires_ms() {
            _ if version.tombstone => has_untimed = true,
            // A setting goes with the last element.
            _ if version.is_setting() => has_untimed |= state.elements().next().is_none(),
            Some(expires_ms) => goes_at(expires_ms),
            None => is_kept = true,
        }
    }
    let families = live_families(siblings);
    // Both are sorted by actor.
    let mut live = siblings.iter().map(|(dot, _)| dot.actor).peekable();
    for actor in state.context().actors() {
        while live.next_if(|live| live < actor).is_some() {}
        match ChangeId::of(actor) {
            _ if live.peek() == Some(actor) || Lives::is_entry(actor) => {}
            _ if families.contains(&actor.family()) => {}
            Some(id) => goes_at(id.time_ms() + 1),
            None => has_untimed = true,
        }
    }
    let next = next_life(state.context());
    if next > 0 && !is_kept {
        // The lives go with the last version. A tombstone keeps them for its grace period.
        cutoffs = match cutoffs {
            Some((first, last)) => Some((first, last.max(next))),
            None => (!has_untimed).then_some((next, next)),
        };
    }
    let (mut first_cutoff_ms, last_cutoff_ms) = cutoffs.unwrap_or_default();
    let last_cutoff_ms = if is_kept { 0 } else { last_cutoff_ms };
    // A round removes all tombstones, and readers rely on one that stands beside values. So the
    // round waits until those values have expired, or for the grace period if one never expires.
    let has_concurrent_delete = siblings.values().any(|version| version.tombstone)
        && state.visible().any(|(_, version)| !version.is_element());
    if has_concurrent_delete {
        (first_cutoff_ms, has_untimed) = (last_cutoff_ms, is_kept);
    }
    Garbage {
        // At least 1, because 0 means that there is no garbage.
        since_ms: if has_untimed { state.latest_time().wall_ms().max(1) } else { 0 },
        leaves_nothing: !is_kept && cutoffs.is_none(),
        first_cutoff_ms,
        last_cutoff_ms,
        freeable_ms: if cutoffs.is_some() { state.first_freeable_ms() } else { 0 },
        hollow: siblings
            .values()
            .filter(|it| it.is_hollow())
            .count()
            .try_into()
            .unwrap_or(u16::MAX),
    }
}

/// A number above those of all lives of values and maps that `context` knows; 0 if it knows none.
fn next_life(context: &CausalContext<Actor>) -> u64 {
    let of_values = Some(Lives::of(context)).filter(|lives| *lives != Lives::default());
    of_values.map_or(0, Lives::next).max(MapLife::of(context).next())
}

/// The families with a live version, if the state has tallies. A family keeps all its context
/// entries: its node uses empty tallies again, and must never count their units twice.
fn live_families(siblings: &Siblings<Actor, Version>) -> BTreeSet<Actor> {
    if !siblings.context().actors().any(Actor::is_tally) {
        return BTreeSet::new();
    }
    siblings.iter().map(|(dot, _)| dot.actor.family()).collect()
}

/// The state without garbage: the values that are live at the cutoff, the context entries of their
/// actors, and the ids of changes from the cutoff on, which may still be retried. `None` if nothing
/// is left. A state with [marks](PutMark) loses only its old marks and ids.
///
/// All replicas must have this state, and must refuse older states from then on. Otherwise deleted
/// values return. An actor whose context entry was removed must not write again.
pub fn without_garbage(mut state: State, cutoff_ms: u64) -> Option<State> {
    if has_marks(&state) {
        state.siblings.compact_with(|actor| date_of(actor).is_none_or(|ms| ms >= cutoff_ms));
        return (!state.context().is_empty()).then_some(state);
    }
    state.drop_expired(cutoff_ms);
    let has_elements = state.elements().next().is_some();
    let mut siblings: Siblings<Actor, Version> = state.into();
    siblings.retain(|_, version| !version.tombstone && (has_elements || !version.is_setting()));
    // The next life of a key without a record begins at the floor, which the cutoff never exceeds.
    let keeps_lives = !siblings.is_empty() || next_life(siblings.context()) > cutoff_ms;
    let families = live_families(&siblings);
    siblings.compact_with(|actor| match ChangeId::of(actor) {
        Some(id) => id.time_ms() >= cutoff_ms,
        None => keeps_lives && Lives::is_entry(actor) || families.contains(&actor.family()),
    });
    (!siblings.context().is_empty()).then(|| State::from(siblings))
}

/// The number of marks before `cutoff_ms`, and of changes before it that have no live element.
pub fn forgettable_changes(state: &State, cutoff_ms: u64) -> usize {
    dated_entries(state).filter(|time_ms| *time_ms < cutoff_ms).count()
}
