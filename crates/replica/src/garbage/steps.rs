//! Finds and takes the next step of a join in a record.

use dynkv_state::{Digest, JoinStep, Joining, State};

use crate::{record::Record, records::NewRecord, sizes::Weight};

/// The next step of a record, and its state.
pub fn step_of(record: &Record) -> Option<(JoinStep, State)> {
    let state = record.decode_state().ok().filter(State::is_intact)?;
    Some((JoinStep::of(&state, Joining::default())?, state))
}

/// The record after its next step, if that is the `agreed` one.
pub(super) fn with_step(record: &Record, agreed: Digest) -> Option<NewRecord> {
    let found = JoinStep::may_have(agreed).then(|| step_of(record))?;
    let (step, mut state) = found.filter(|(step, _)| step.digest() == agreed)?;
    let local_actor = record.local_actor.filter(|actor| !step.retires(actor));
    let replaced = Some(Weight::of(&state));
    step.apply(&mut state);
    Some(NewRecord::new(Record { local_actor, state: state.encode() }, &state, replaced))
}
