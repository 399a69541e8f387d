//! Gives a write its life, if its bucket or its request lets a delete win
//! (`docs/internals/protocols/delete-wins.md`).
//!
//! Invariant: a delete ends only the lives that it has read, and a value of an ended life never
//! returns, also after garbage collection has forgotten the delete. A life that begins after a
//! collection has a higher number than all forgotten lives. The end of an optional life never
//! travels without the entry that spares the values without a life.

use dynkv_vclock::{CausalContext, Dot, Siblings};

use crate::{
    Actor, ChangeId, Content, Facts, Lives, Put, PutMark, State, Version,
    write::writer_context::isolated,
};

/// The lives that the writer of `put` knows after its write, if it has `read` this context.
pub(super) fn after_write(
    state: &State,
    read: &CausalContext<Actor>,
    put: &Put,
    facts: &Facts,
) -> Lives {
    let (known, mut lives) = (Lives::of(state.context()), Lives::of(read));
    // A key that has lives keeps them, even at a node that has not heard of the property yet.
    if !facts.counts_lives() && known == Lives::default() && lives == known {
        return lives;
    }
    lives.is_optional = is_optional(state, read, facts);
    // No delete wins over a value without an optional life, so its successor needs a life.
    let is_first = writers(read).next().is_none() || lives.is_optional && !put.version.tombstone;
    if is_first && lives.is_empty() {
        lives.begun = facts.floor_ms.max(1);
        // A life that is numbered by the time survives earlier deletes that this node has missed.
        if put.is_blind && !put.version.tombstone {
            lives.begun = lives.begun.max(known.present()).max(facts.now_ms());
        }
    } else if put.version.tombstone {
        if facts.delete_wins || lives.is_optional {
            // From the request alone, so that a delayed attempt cannot end the next life.
            lives.ended = lives.next();
        }
        lives.floor = lives.floor.max(floor(known, facts));
    } else if lives.is_between() {
        lives.begun = lives.present().max(floor(known, facts));
    } else if put.begins_life {
        lives.begun = lives.next().max(floor(known, facts));
    }
    lives
}

/// The least number of a new life. A state without lives may be what a collection has left.
fn floor(known: Lives, facts: &Facts) -> u64 {
    if known.is_empty() { facts.floor_ms.max(1) } else { known.floor }
}

/// Whether the put would begin its life at the floor only because this replica lacks the key.
pub(super) fn may_miss_logout(state: &State, put: &Put, facts: &Facts) -> bool {
    let (known, lives) = (Lives::of(state.context()), Lives::of(&put.seen));
    can_revive(put, facts) && lives.is_between() && lives.present() < floor(known, facts)
}

/// Whether only other requests ask for the lives of this key, so that this one's value has none.
pub(super) fn stays_outside(state: &State, read: &CausalContext<Actor>, facts: &Facts) -> bool {
    !facts.delete_wins && is_optional(state, read, facts)
}

fn is_optional(state: &State, read: &CausalContext<Actor>, facts: &Facts) -> bool {
    facts.life_is_optional || Lives::of(state.context()).is_optional || Lives::of(read).is_optional
}

/// The context that a write without a life stores. The write replaces the versions in `covered`.
/// It keeps no life open: that life may have been ended and forgotten, and the next login would
/// continue it.
pub(super) fn without_life(
    state: &State,
    covered: CausalContext<Actor>,
    facts: &Facts,
) -> CausalContext<Actor> {
    let read = Lives { is_optional: is_optional(state, &covered, facts), ..Lives::of(&covered) };
    if !facts.counts_lives() && !read.is_optional {
        return covered;
    }
    let floor = floor(Lives::of(state.context()), facts).max(read.present());
    let vector = covered.vector().filter(|(actor, _)| !Lives::is_entry(actor));
    let mut context = CausalContext::from_parts(vector.map(|(it, n)| (*it, n)), isolated(&covered));
    Lives { begun: 0, floor, ..read }.add_to(&mut context);
    context
}

/// What the retry of the write `dot` adds to its writer's context: the life of its value, or the
/// end of a life. A retry begins and ends none, although it may carry the context of a later read.
pub(super) fn after_retry(state: &State, dot: &Dot<Actor>, is_delete: bool) -> Lives {
    let known = Lives::of(state.context());
    let mut lives = Lives { is_optional: known.is_optional, ..Lives::default() };
    if is_delete {
        lives.ended = known.ended;
    } else {
        lives.begun = state.siblings().get(dot).map_or(0, Version::life);
    }
    lives
}

/// Whether the put edits a value without naming its life, although a life of the key has ended.
pub(super) fn is_unnamed(state: &State, put: &Put, facts: &Facts) -> bool {
    can_revive(put, facts)
        && Lives::of(state.context()).ended > 0
        && Lives::of(&put.seen).is_empty()
        && writers(&put.seen).next().is_some()
}

/// Whether the put edits a value that `state` does not know, and whose delete may be collected.
pub(super) fn may_be_forgotten(state: &State, put: &Put, facts: &Facts) -> bool {
    if !can_revive(put, facts) {
        return false;
    }
    let (read, known, lives) = (&put.seen, Lives::of(state.context()), Lives::of(&put.seen));
    let has_read_value = (lives.begun > 0 || writers(read).next().is_some()) && !lives.is_between();
    // A known actor is not enough: a late delete of an earlier life can have brought it back.
    let is_as_old = |it: &Version| !it.tombstone && !it.is_element() && it.life() <= lives.begun;
    let knows_all = || {
        let mut versions = read.clone();
        PutMark::remove_from(&mut versions);
        state.context().includes(&versions)
    };
    let knows_life = || {
        known.ended > lives.begun
            || known.ended == 0 && known.floor == 0
            || knows_all()
            || state.siblings().values().any(is_as_old)
    };
    let is_known = lives.begun > 0 && lives.begun == known.begun
        || writers(read).any(|actor| state.context().highest(actor) > 0) && knows_life();
    has_read_value && !is_known && lives.begun < facts.floor_ms
}

fn can_revive(put: &Put, facts: &Facts) -> bool {
    facts.delete_wins && !put.version.tombstone && put.if_tag.is_none()
}

/// Begins a life for the `restored` values, if the bucket has lives. The time of the id is not
/// below the floor.
pub(super) fn of_restore(state: &State, restored: State, id: ChangeId, facts: &Facts) -> State {
    let (mut context, mut versions) = Siblings::from(restored).into_parts();
    if facts.counts_lives() && !stays_outside(state, &context, facts) {
        let mut lives = Lives::of(&context);
        lives.begun = lives.present().max(id.time_ms());
        lives.add_to(&mut context);
        let values = versions.iter_mut().filter(|(dot, it)| it.content(dot) == Content::Value);
        values.for_each(|(_, version)| version.set_life(lives.begun));
    } else {
        context = without_life(state, context, facts);
    }
    Siblings::from_parts(context, versions).into()
}

/// The actors of the values and tombstones in `context`.
fn writers(context: &CausalContext<Actor>) -> impl Iterator<Item = &Actor> {
    let is_entry = |actor: &Actor| Lives::is_entry(actor) || PutMark::of(actor).is_some();
    context.actors().filter(move |actor| !is_entry(actor) && ChangeId::of(actor).is_none())
}
