//! Finds and removes the garbage of a record.

mod removal;
mod steps;
#[cfg(test)]
mod tally_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod timed_tests;

use dynkv_proto::{Actor, State};
use dynkv_state::without_garbage;
use dynkv_store::StorageError;

use crate::{put_ids::RETRY_WINDOW, record::Record};

pub use self::{
    removal::{Candidate, Changes},
    steps::step_of,
};

/// The cutoff of a round is this much before the slowest clock of the members. It is the time for
/// which a change of a map can be retried.
pub const CUTOFF_MARGIN_MS: u64 = RETRY_WINDOW.as_millis() as u64;

/// The record without garbage, and its decoded state. The local actor stays only if its context
/// entry does: otherwise its counter would start again from 1 and use dots twice.
fn record_without_garbage(
    record: &Record,
    cutoff_ms: u64,
) -> Result<Option<(Record, State)>, StorageError> {
    let Some(state) = without_garbage(record.decode_state()?, cutoff_ms) else { return Ok(None) };
    let left = |actor: &Actor| state.context().actors().any(|left| left == actor);
    let record = Record { local_actor: record.local_actor.filter(left), state: state.encode() };
    Ok(Some((record, state)))
}
