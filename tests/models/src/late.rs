//! A first attempt that is held back, while its repetition and a later write succeed.
//!
//! Time has three phases: before the attempt may be repeated, until its deadline, and after that.
//! The attempt must never take a meaning that undoes the later write.

use crate::engine::{Coverage, Model, Violation};

/// The event in which a first attempt is carried out without a question to other replicas.
pub const UNASKED: &str = "an early attempt is written without a further round trip";

/// The event in which the memory of another replica stops an attempt.
pub const REMEMBERED: &str = "a replica remembers the repetition";

const REPLICAS: usize = 3;

/// The kinds of writes whose meaning is fixed when they arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A put or delete without a context: it replaces what the gateway's read of a majority finds.
    WithoutContext,
    /// The later write is a delete, and the leader's read of a majority finds the key absent again.
    IfAbsent,
    /// Its timestamp is the time at which the coordinator takes it up.
    Lww,
    /// The later write is a logout, and the login begins a life at the coordinator's time.
    BlindLogin,
}

/// The rules for late attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Design {
    /// The rules of dynkv.
    Both,
    /// The coordinator relies on its own memory of ids, until the deadline.
    OnlyDeadline,
    /// The coordinator asks the replicas, and there is no deadline.
    OnlyMemory,
    /// The caller repeats at any moment, although its attempt names one.
    RepeatsAtOnce,
    /// The coordinator compares the moments with its own clock.
    OwnClock,
    /// The write takes its meaning after the check.
    ChecksFirst,
    /// The answer of a replica that has restarted rules a repetition out.
    TrustsRestarted,
}

/// One write under one design. The first replica coordinates the held attempt, and its clock is
/// wrong.
#[derive(Clone, Copy, Debug)]
pub struct Late {
    /// The held write.
    pub kind: Kind,
    /// The rules.
    pub design: Design,
    /// How many replicas may restart before the deadline. After it, all may.
    pub restarts_max: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Phase {
    #[default]
    Alone,
    Repeatable,
    GivenUp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    knows_id: bool,
    has_restarted: bool,
    has_later_write: bool,
}

/// The replicas, the caller, and the held attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    phase: Phase,
    replicas: [Replica; REPLICAS],
    restarts: u8,
    is_repeated: bool,
    is_later_done: bool,
    /// Whether the attempt would undo the later write, once it has its meaning.
    undoes: Option<bool>,
    is_checked: bool,
    has_ended: bool,
}

/// One step. The numbers are those of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The next phase of time begins.
    Tick,
    /// The repetition is acknowledged by all replicas but this one, which hears nothing of it.
    Repeat(usize),
    /// The same for the later write.
    Later(usize),
    /// A replica loses its memory of ids.
    Restart(usize),
    /// The attempt takes its meaning. A read asks the coordinator and this replica.
    Fix(usize),
    /// The coordinator checks the attempt. If it asks, this replica answers first.
    Check(usize),
    /// The coordinator writes it.
    Write,
}

impl Late {
    /// Whether the coordinator lets the attempt pass.
    fn passes(&self, state: &State, first: usize, coverage: &mut Coverage) -> bool {
        // The time of the cluster is the median, which the coordinator's slow clock cannot move.
        let phase = if self.design == Design::OwnClock { Phase::Alone } else { state.phase };
        if phase == Phase::GivenUp && self.design != Design::OnlyMemory {
            return false;
        }
        if phase == Phase::Alone || self.design == Design::OnlyDeadline {
            coverage.record(UNASKED);
            return true;
        }
        let mut denials = 0;
        for replica in [0, first, REPLICAS - first].map(|at| state.replicas[at]) {
            if replica.knows_id {
                coverage.record(REMEMBERED);
                return false;
            }
            denials +=
                usize::from(!replica.has_restarted || self.design == Design::TrustsRestarted);
            if denials > REPLICAS / 2 {
                break;
            }
        }
        true
    }
}

impl Model for Late {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State::default()
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        if state.has_ended {
            return;
        }
        let (is_fixed, checks_first) = (state.undoes.is_some(), self.design == Design::ChecksFirst);
        let may_repeat = state.phase > Phase::Alone || self.design == Design::RepeatsAtOnce;
        let may_restart = state.restarts < self.restarts_max || state.phase == Phase::GivenUp;
        let mut possible = vec![
            (state.phase < Phase::GivenUp, Step::Tick),
            (is_fixed && state.is_checked, Step::Write),
        ];
        for (at, replica) in state.replicas.iter().enumerate() {
            possible.extend([
                (may_repeat && !state.is_repeated, Step::Repeat(at)),
                (state.is_repeated && !state.is_later_done, Step::Later(at)),
                (may_restart && (replica.knows_id || !replica.has_restarted), Step::Restart(at)),
                (at > 0 && !is_fixed && state.is_checked == checks_first, Step::Fix(at)),
                (at > 0 && !state.is_checked && is_fixed != checks_first, Step::Check(at)),
            ]);
        }
        steps.extend(possible.into_iter().filter(|(is, _)| *is).map(|(_, step)| step));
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
        let all_but = |missed: usize| (0..REPLICAS).filter(move |at| *at != missed);
        match *step {
            Step::Tick if state.phase == Phase::Alone => state.phase = Phase::Repeatable,
            Step::Tick => state.phase = Phase::GivenUp,
            Step::Repeat(missed) => {
                all_but(missed).for_each(|at| state.replicas[at].knows_id = true);
                state.is_repeated = true;
            }
            Step::Later(missed) => {
                all_but(missed).for_each(|at| state.replicas[at].has_later_write = true);
                state.is_later_done = true;
            }
            Step::Restart(at) => {
                (state.replicas[at].knows_id, state.replicas[at].has_restarted) = (false, true);
                state.restarts += 1;
            }
            Step::Fix(other) => {
                state.undoes = Some(match self.kind {
                    Kind::WithoutContext | Kind::IfAbsent => {
                        [0, other].iter().any(|at| state.replicas[*at].has_later_write)
                    }
                    Kind::Lww | Kind::BlindLogin => state.is_later_done,
                });
            }
            Step::Check(first) => {
                state.is_checked = true;
                state.has_ended = !self.passes(state, first, coverage);
            }
            Step::Write => {
                state.has_ended = true;
                // The transaction finds a repetition that its own node remembers.
                if state.undoes == Some(true) && !state.replicas[0].knows_id {
                    let what = "a late attempt has undone the later write".into();
                    return Violation::fail("no silent loss, no resurrection", what);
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
