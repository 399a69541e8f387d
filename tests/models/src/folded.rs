//! A put without a context: as a read and a write of the client, or folded into one request.
//!
//! The first attempt of a put reaches a paused node. The hedged attempt succeeds, and the client
//! writes the key again. Then the paused node wakes. Its attempt must not replace the later value.

use crate::engine::{Coverage, Model, Violation};

/// The event in which the paused node writes after the later value was acknowledged.
pub const LATE_WRITE: &str = "the first attempt is written after the later put";

/// The home replicas beside the paused one.
const OTHERS: usize = 2;

/// Where the context of a put comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Design {
    /// The client reads once, and all attempts carry that context. dynkv does this.
    TwoRequests,
    /// Each coordinator reads a quorum, and replaces the values that it finds.
    Folded,
    /// That read also asks for the put id. The coordinator writes unless a replica knows the id.
    AsksForId,
    /// The coordinator writes only if the replica that it reads is sure not to have seen the id.
    NeedsDenial,
}

/// A home replica beside the paused one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    knows_id: bool,
    /// Whether it has lost ids, by a restart or because its memory of them was full.
    has_forgotten: bool,
    has_later_value: bool,
}

/// The replicas, and how far the client and the paused node are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    replicas: [Replica; OTHERS],
    is_put_done: bool,
    is_later_done: bool,
    /// Whether the context of the first attempt covers the later value, once it has a context.
    covers_later: Option<bool>,
    has_ended: bool,
}

/// One step. The numbers are those of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The hedged attempt reaches a replica. With a hint, that is a quorum.
    Hedged(usize),
    /// The client's later put reaches a replica.
    Later(usize),
    /// A replica loses its memory of put ids.
    Forget(usize),
    /// The paused node wakes, and reads its own copy and this replica.
    Read(usize),
    /// It writes the first attempt.
    Write,
}

impl Model for Design {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State { covers_later: (*self == Design::TwoRequests).then_some(false), ..State::default() }
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        if state.has_ended {
            return;
        }
        for (at, replica) in state.replicas.iter().enumerate() {
            let possible = [
                (!replica.knows_id && !replica.has_forgotten, Step::Hedged(at)),
                (state.is_put_done && !replica.has_later_value, Step::Later(at)),
                (replica.knows_id, Step::Forget(at)),
                (state.covers_later.is_none(), Step::Read(at)),
            ];
            steps.extend(possible.into_iter().filter(|(is, _)| *is).map(|(_, step)| step));
        }
        steps.extend(state.covers_later.map(|_| Step::Write));
    }

    fn weight(&self, _: &Step) -> u32 {
        1
    }

    fn apply(
        &self,
        state: &mut State,
        step: &Step,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        match *step {
            Step::Hedged(at) => (state.replicas[at].knows_id, state.is_put_done) = (true, true),
            Step::Later(at) => {
                (state.replicas[at].has_later_value, state.is_later_done) = (true, true);
            }
            Step::Forget(at) => {
                (state.replicas[at].knows_id, state.replicas[at].has_forgotten) = (false, true);
            }
            Step::Read(at) => {
                let Replica { knows_id, has_forgotten, has_later_value } = state.replicas[at];
                state.covers_later = Some(has_later_value);
                state.has_ended = match self {
                    Design::TwoRequests | Design::Folded => false,
                    Design::AsksForId => knows_id,
                    Design::NeedsDenial => knows_id || has_forgotten,
                };
            }
            Step::Write => {
                state.has_ended = true;
                if state.is_later_done {
                    coverage.record(LATE_WRITE);
                }
                if state.covers_later == Some(true) {
                    let what = "an earlier put has replaced the later value".into();
                    return Violation::fail("no silent loss", what);
                }
            }
        }
        Ok(())
    }

    fn quiesce(&self, _: &mut State, _: &mut Vec<Step>, _: &mut Coverage) -> Result<(), Violation> {
        Ok(())
    }

    fn show_step(&self, _: &State, step: &Step) -> String {
        format!("{step:?}")
    }

    fn title(&self) -> String {
        format!("{self:?}")
    }

    fn show_state(&self, state: &State) -> String {
        format!("{state:?}")
    }
}
