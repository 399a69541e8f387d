//! Decides a write, and applies it.
//!
//! These are two steps, so that a replica takes its locks and its timestamp only for a write that
//! goes ahead.

mod change;
mod expired;
mod facts;
mod lives;
mod map_expiry;
mod map_life;
mod map_limits;
mod operation;
mod order;
mod put;
mod put_marks;
mod read_first;
mod refusal;
mod tallies;
mod writer_context;

use bytes::Bytes;
use dynkv_vclock::{CausalContext, Dot, HybridTime};

pub use self::{
    facts::{Facts, Merged, Now, Writer},
    map_expiry::MapExpiry,
    map_limits::MapError,
    operation::{Change, Delivery, Operation, Put, Repetition, Unread},
    read_first::ReadFirst,
    refusal::Refusal,
};
use crate::{Actor, PutMark, State};

/// What a replica does with an operation.
#[derive(Debug)]
pub enum Decision<'a> {
    /// It merges the copies of other replicas, sets [`Facts::merged`], and asks again.
    ReadFirst(ReadFirst),
    /// An earlier attempt has written this put, so it only [adds](State::add_marks) the
    /// [marks](Receipt::marks).
    Repeated(Receipt),
    /// It changes nothing.
    Refused(Refusal),
    /// It [applies](State::apply) the plan to the same state.
    Write(Plan<'a>),
}

/// An operation that [`State::decide`] has accepted.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    operation: &'a Operation,
    facts: &'a Facts,
}

/// The kind of change that a write has made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// It has added a value or a tombstone.
    Version,
    /// It has changed a map, or restored a key.
    Change,
    /// It has at most raised expiries.
    #[default]
    Touch,
    /// The state had an earlier attempt of it already.
    Repeated,
}

/// What the writer learns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The kind of change.
    pub effect: Effect,
    /// The dot by which replicas acknowledge the write. `None` if they need not get the state.
    pub dot: Option<Dot<Actor>>,
    /// After a put, the context for the writer's next put.
    pub context: CausalContext<Actor>,
    /// After a put, the time of its version.
    pub time: HybridTime,
    /// Whether the put may be stored more than once.
    pub twins: bool,
    /// After a put, its marks if it was repeated.
    pub marks: Vec<PutMark>,
    /// The number of concurrent versions that [`Lww`](crate::Conflict::Lww) has discarded.
    pub discarded: usize,
    /// After a change, the quantity of each field that it has incremented.
    pub quantities: Vec<(String, Option<i64>)>,
    /// After a change, when the last element of the map expires, if all of them do.
    pub expires_ms: Option<u64>,
    /// After a change, the number of tallies of the map, without those that a join will remove.
    pub tallies: usize,
    /// After a change, the limit for that number.
    pub tallies_max: usize,
}

/// The result of a write.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Applied {
    /// The new state.
    pub state: State,
    /// The [encoded](State::encode) new state.
    pub encoded: Bytes,
    /// What the writer learns.
    pub receipt: Receipt,
}

impl Applied {
    fn new(state: State, receipt: Receipt) -> Applied {
        Applied { encoded: state.encode(), state, receipt }
    }
}

impl State {
    /// Decides what becomes of an operation.
    pub fn decide<'a>(&self, operation: &'a Operation, facts: &'a Facts) -> Decision<'a> {
        let checked = self.check(operation, facts);
        match (read_first::needed(self, operation, facts, &checked), checked) {
            (Some(read), _) => Decision::ReadFirst(read),
            (None, Err(refusal)) => Decision::Refused(refusal),
            (None, Ok(Some(receipt))) => Decision::Repeated(receipt),
            (None, Ok(None)) => Decision::Write(Plan { operation, facts }),
        }
    }

    /// Judges an operation by this state alone. Returns a receipt if there is nothing left to do.
    fn check(&self, operation: &Operation, facts: &Facts) -> Result<Option<Receipt>, Refusal> {
        match operation {
            Operation::Put(put) => put::check(self, put, facts),
            _ if !self.is_intact() => Err(Refusal::Damaged),
            Operation::Change(change) => change::check(self, change, facts).map(|()| None),
            Operation::Restore(id, versions) => {
                change::check_restore(self, *id, versions, facts).map(|()| None)
            }
            Operation::Touch(_) => facts.now.map(|_| None).ok_or(MapError::NoTime.into()),
        }
    }

    /// Carries out the plan that [`decide`](State::decide) has made for this state.
    ///
    /// # Errors
    /// [`Refusal`] if the result would exceed a limit, or a change reuses the id of another one.
    pub fn apply(self, plan: Plan<'_>, writer: &mut dyn Writer) -> Result<Applied, Refusal> {
        let Plan { operation, facts } = plan;
        match operation {
            Operation::Put(put) => put::apply(self, put, facts, writer),
            Operation::Change(change) => change::apply(self, change, facts, writer),
            Operation::Restore(id, versions) => change::restore(self, *id, versions, facts, writer),
            Operation::Touch(until_ms) => Ok(touch(self, *until_ms, facts)),
        }
    }

    /// Decides and applies an operation without asking other replicas, as an offline device does.
    /// No other replica may use `actor`. After losing writes, a replica needs a new actor.
    ///
    /// # Errors
    /// [`Refusal`]. The state is unchanged then.
    pub fn write(
        &mut self,
        operation: &Operation,
        facts: &Facts,
        actor: Actor,
    ) -> Result<Receipt, Refusal> {
        if let Some(receipt) = self.check(operation, facts)? {
            self.add_marks(&receipt.marks);
            return Ok(receipt);
        }
        let applied =
            self.clone().apply(Plan { operation, facts }, &mut (actor, facts.now_ms()))?;
        *self = applied.state;
        Ok(applied.receipt)
    }
}

fn touch(mut state: State, until_ms: u64, facts: &Facts) -> Applied {
    let now_ms = facts.now_ms().max(facts.merged_at_ms);
    state.touch(now_ms, until_ms, false);
    map_life::touch(&mut state, until_ms, now_ms, facts);
    // Even an unchanged state is replicated: an earlier attempt may have reached only this replica.
    let expires = state.visible_at(now_ms).any(|(_, version)| version.expires_ms().is_some());
    let dot = state.visible_at(now_ms).next().filter(|_| expires).map(|(dot, _)| *dot);
    Applied::new(state, Receipt { dot, ..Receipt::default() })
}
