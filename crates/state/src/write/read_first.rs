//! The only place that decides whether a write must first read other replicas.

use crate::{
    Change, Conflict, Facts, MapError, MapExpiry, Merged, Operation, Put, Receipt, Refusal, State,
    write::{lives, map_life},
};

/// A timestamp is in the future if it is further ahead than this. A smaller lead is usual on a busy
/// key, whose writes overtake each other and come from several clocks.
const LEAD_MS_MAX: u64 = 1_000;

/// The replicas whose copies a write needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFirst {
    /// As many as a read needs. The write fails without them.
    Quorum,
    /// A majority. The write fails without it.
    Majority,
    /// A majority. The write goes on without it.
    MajorityIfPossible,
}

impl Operation {
    /// The read that [`State::decide`] demands whatever the state is. A replica can begin this read
    /// before it loads the state.
    pub fn always_reads(&self) -> Option<ReadFirst> {
        match self {
            Operation::Touch(_) | Operation::Put(Put { if_tag: Some(_), .. }) => {
                Some(ReadFirst::Quorum)
            }
            // The writer may have got its tag from this replica alone.
            Operation::Change(Change { expected_tag: Some(_), .. }) => Some(ReadFirst::Majority),
            // A lifetime concerns all elements, also those that this replica has missed.
            Operation::Change(Change {
                expiry: MapExpiry::Sliding(_) | MapExpiry::Window(_),
                ..
            }) => Some(ReadFirst::MajorityIfPossible),
            _ => None,
        }
    }
}

/// The read that could change the result of an operation. `checked` is the result without it.
pub(super) fn needed(
    state: &State,
    operation: &Operation,
    facts: &Facts,
    checked: &Result<Option<Receipt>, Refusal>,
) -> Option<ReadFirst> {
    use MapError::{Changed, Ended, IsValue};
    use Refusal::{Forgotten, IsMap, Joined, Map, Quota};
    if facts.merged != Merged::NotAsked {
        return None;
    }
    if matches!(checked, Err(Joined)) {
        return operation.always_reads().or(Some(ReadFirst::MajorityIfPossible));
    }
    let is_open = matches!(
        checked,
        Ok(None) | Err(Forgotten | IsMap | Map(IsValue | Ended | Changed) | Quota)
    );
    if !is_open || operation.always_reads().is_some() {
        return operation.always_reads();
    }
    // The write may only seem to add data, because this replica lacks the versions it replaces.
    let seems_full = matches!(checked, Err(Quota));
    let may_help = match operation {
        Operation::Put(put) if may_miss_touch(state, put, facts) => true,
        Operation::Put(put) if matches!(checked, Err(Forgotten)) => {
            return (!lives::is_unnamed(state, put, facts)).then_some(ReadFirst::Majority);
        }
        Operation::Put(put) if lives::may_miss_logout(state, put, facts) => true,
        Operation::Put(put) if is_in_the_future(state, put, facts) => true,
        Operation::Put(put) => seems_full && !state.context().includes(&put.seen),
        Operation::Change(change) if map_life::applies(state, change, facts) => true,
        Operation::Change(change) => {
            // Another replica may have an older element of a replaced field, or a later expiry.
            let is_behind = change.replaced.is_some() && !state.context().includes(&change.seen);
            // A replica without the key may have missed a map that expires.
            let is_missing = state.context().is_empty();
            seems_full || is_behind || is_missing || state.has_expiry()
        }
        Operation::Restore(..) => seems_full || facts.one_life,
        Operation::Touch(_) => seems_full,
    };
    may_help.then_some(ReadFirst::MajorityIfPossible)
}

/// Whether the put inherits an expiry, or meets expired versions that its writer has not read.
fn may_miss_touch(state: &State, put: &Put, facts: &Facts) -> bool {
    let mut expired = state.siblings().iter().filter(|(_, it)| it.expires_by(facts.now_ms()));
    put.keeps_touches || expired.any(|(dot, _)| !put.seen.contains(dot))
}

/// Whether the clock cannot date the put. It is then dated one tick after the latest version that
/// this replica has, so it would lose against later ones that this replica has missed.
fn is_in_the_future(state: &State, put: &Put, facts: &Facts) -> bool {
    let is_ahead = |clock_ms: u64| {
        state.latest_time().max(put.version.time).wall_ms() > clock_ms.saturating_add(LEAD_MS_MAX)
    };
    facts.conflict == Conflict::Lww && facts.clock_ms.is_some_and(is_ahead)
}
