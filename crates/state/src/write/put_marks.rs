//! The [marks](PutMark) that a put stores, and those that its answer contains.
//!
//! Invariant: a mark removes a copy only if it is later than each mark in the context of that copy.
//! Otherwise the attempts of two puts could read and replace each other's put, and leave nothing.

use std::borrow::Cow;

use dynkv_vclock::CausalContext;

use crate::{
    Actor, Conflict, Facts, PUT_MARKS_MAX, Put, PutMark, Refusal, Repetition, State, Version,
    put_mark::{self, name_of, name_of_read},
};

impl Put {
    /// Whether the put adds marks. In an `lww` bucket, a copy may have discarded a version that no
    /// writer has read, so only a later timestamp may remove it.
    pub fn adds_marks(&self, facts: &Facts) -> bool {
        self.repetition.is_some() && facts.conflict == Conflict::Siblings
    }
}

/// The name of the put's copy, if it may replace what the first attempt has not read.
fn read_name(put: &Put, facts: &Facts) -> Option<u64> {
    let may_differ = put.repetition == Some(Repetition::Resumed) && !put.seen.is_empty();
    (may_differ && put.adds_marks(facts)).then(|| name_of_read(put.version.put_id, &put.seen))
}

/// Notes in the put's version which marks may remove it.
pub(super) fn add_to_version(version: &mut Version, put: &Put, facts: &Facts) {
    if let Some(name) = read_name(put, facts) {
        version.set_read_name(name);
    } else if let Some(time_ms) = put_mark::latest_ms(&put.seen) {
        version.set_after_mark_ms(time_ms);
    }
}

/// A time by which a new mark removes the earlier copies, even if this replica's time is behind.
fn time_of_new_mark(state: &State, put: &Put, facts: &Facts) -> u64 {
    let latest_ms = put_mark::latest_ms(&put.seen).max(put_mark::latest_ms(state.context()));
    facts.now_ms().max(latest_ms.map_or(0, |time_ms| time_ms + 1))
}

/// The put's own marks: those that the state has, or new ones for a repetition.
pub(super) fn own(state: &State, put: &Put, facts: &Facts) -> Result<Vec<PutMark>, Refusal> {
    let mut own = Vec::new();
    for name in [name_of(put.version.put_id)].into_iter().chain(read_name(put, facts)) {
        if let Some(found) = PutMark::all_in(state.context()).find(|mark| mark.name() == name) {
            own.push(found);
        } else if put.adds_marks(facts) {
            if PutMark::all_in(state.context()).count() >= PUT_MARKS_MAX {
                return Err(Refusal::MarkLimit { limit: PUT_MARKS_MAX });
            }
            own.push(PutMark::new(name, time_of_new_mark(state, put, facts)));
        }
    }
    Ok(own)
}

/// Whether the writer has read a repetition of this very put. A gateway reads for each attempt.
pub(super) fn has_read_itself(put: &Put) -> bool {
    PutMark::all_in(&put.seen).any(|mark| mark.is_for(put.version.put_id))
}

/// Makes the put replace the other copies of each version that it replaces, also if its writer has
/// read before the mark was made. It never replaces itself.
pub(super) fn add_to_write(
    covered: &mut Cow<'_, CausalContext<Actor>>,
    state: &State,
    own: &[PutMark],
) {
    let (replaced, _) = state.split_marks(|dot, _| covered.contains(dot));
    for mark in replaced {
        mark.replace_in(covered.to_mut());
    }
    for own in own {
        put_mark::remove(covered.to_mut(), |mark| mark.name() == own.name());
        covered.to_mut().insert(own.dot());
    }
}

/// Gives the answer its `own` marks, and those that the writer has sent. Marks before the floor are
/// left out: otherwise a writer that never reads would store them again after each collection.
pub(super) fn add_to_answer(
    mut context: CausalContext<Actor>,
    put: &Put,
    own: &[PutMark],
    facts: &Facts,
) -> CausalContext<Actor> {
    let is_sent = |mark: &PutMark| put.seen.contains(&mark.dot()) && !own.contains(mark);
    let is_wanted = |mark: &PutMark| is_sent(mark) && mark.time_ms() >= facts.floor_ms;
    let earlier = PutMark::replaced_in(&context).filter(is_wanted).collect();
    put_mark::hand_out(&mut context, own, earlier);
    context
}
