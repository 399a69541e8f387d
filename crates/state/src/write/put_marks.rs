//! The [marks](PutMark) that a put stores, and those that its answer contains.

use std::borrow::Cow;

use dynkv_vclock::CausalContext;

use crate::{Actor, Conflict, Facts, PUT_MARKS_MAX, Put, PutMark, Refusal, State, put_mark};

/// The put's own mark: one that the state has, or a new one for a repetition.
pub(super) fn own(state: &State, put: &Put, facts: &Facts) -> Result<Option<PutMark>, Refusal> {
    let found = state.find_mark(put.version.put_id);
    if found.is_some() || !put.is_repetition {
        return Ok(found);
    }
    if PutMark::all_in(state.context()).count() >= PUT_MARKS_MAX {
        return Err(Refusal::MarkLimit { limit: PUT_MARKS_MAX });
    }
    Ok(Some(PutMark::new(put.version.put_id, facts.now_ms())))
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
    (put, own): (&Put, Option<PutMark>),
    facts: &Facts,
) {
    let replaces_all = facts.conflict == Conflict::Lww;
    let (replaced, _) = state.split_marks(|dot, _| replaces_all || covered.contains(dot));
    for mark in replaced {
        mark.replace_in(covered.to_mut());
    }
    if let Some(own) = own {
        put_mark::remove(covered.to_mut(), |mark| mark.is_for(put.version.put_id));
        covered.to_mut().insert(own.dot());
    }
}

/// Gives the answer its own mark, and those that the writer has sent. Marks before the floor are
/// left out: otherwise a writer that never reads would store them again after each collection.
pub(super) fn add_to_answer(
    mut context: CausalContext<Actor>,
    (put, own): (&Put, Option<PutMark>),
    facts: &Facts,
) -> CausalContext<Actor> {
    let is_sent = |mark: &PutMark| put.seen.contains(&mark.dot()) && Some(*mark) != own;
    let is_wanted = |mark: &PutMark| is_sent(mark) && mark.time_ms() >= facts.floor_ms;
    let earlier = PutMark::replaced_in(&context).filter(is_wanted).collect();
    put_mark::hand_out(&mut context, own, earlier);
    context
}
