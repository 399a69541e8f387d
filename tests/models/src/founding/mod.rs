//! Founding a cluster at most once: attempts that need every participant.
//!
//! Each message is an atomic step of its receiver. It may arrive late, again, out of order, or
//! never. The rules and the reasons are in `docs/internals/protocols/founding.md`.

mod bug;
mod show;
mod state;
mod steps;
mod world;

pub use bug::Bug;
pub use state::{Disk, State, Step};
pub use world::{Faults, World};

use crate::engine::{Coverage, Model, Violation};

/// What random schedules must have seen. They prove nothing about events that never happened.
pub const REQUIRED_COVERAGE: &[&str] = &[
    "a command ends early",
    "a disk is lost",
    "a message of a lost disk arrives",
    "a node learns the founding from another",
    "a participant of an earlier attempt is asked",
    "a seed is asked",
    "an attempt founds the cluster",
    "the end: a new attempt founds the cluster",
    "the end: a node is emptied",
    "the end: the cluster is founded",
];

impl Model for World {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State::new(self)
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        self.messages(state, steps);
        self.faults(state, steps);
    }

    fn weight(&self, step: &Step) -> u32 {
        match step {
            Step::Prepare { .. } | Step::Accept { .. } => 8,
            Step::Commit { .. } | Step::Tell { .. } => 4,
            Step::LoseDisk { .. } | Step::Forget { .. } => 2,
            Step::Stop { .. } | Step::Retry => 1,
        }
    }

    fn apply(
        &self,
        state: &mut State,
        step: &Step,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.take(state, step, coverage);
        self.check_one_founding(state)
    }

    fn quiesce(
        &self,
        state: &mut State,
        taken: &mut Vec<Step>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        // All other mistakes must be caught by a second founding.
        if self.bug.is_some_and(|bug| bug != Bug::CommittedDespitePromise) {
            return Ok(());
        }
        let mut end = End { world: self, state, taken, coverage };
        if end.is_founded() { end.complete() } else { end.retry() }
    }

    fn show_step(&self, state: &State, step: &Step) -> String {
        self.describe_step(state, step)
    }

    fn title(&self) -> String {
        self.describe()
    }

    fn show_state(&self, state: &State) -> String {
        state.describe()
    }
}

impl World {
    /// Two foundings never have a disk in common. If all nodes are seeds, there is never a second
    /// founding at all.
    fn check_one_founding(&self, state: &State) -> Result<(), Violation> {
        let foundings = || state.nodes.iter().filter_map(|node| node.founded);
        for one in foundings() {
            for other in foundings().filter(|&other| other > one) {
                if self.seeds == self.all() || state.shares_disk(one, other) {
                    return Violation::fail(
                        "a cluster is founded once",
                        format!("by attempt {} and by attempt {}", one + 1, other + 1),
                    );
                }
            }
        }
        Ok(())
    }
}

/// The end of a walk: no more faults, and all messages arrive.
struct End<'a> {
    world: &'a World,
    state: &'a mut State,
    taken: &'a mut Vec<Step>,
    coverage: &'a mut Coverage,
}

impl End<'_> {
    fn take(&mut self, step: Step) -> Result<(), Violation> {
        self.taken.push(step);
        self.world.apply(self.state, &step, self.coverage)
    }

    fn is_founded(&self) -> bool {
        self.state.nodes.iter().any(|node| node.founded.is_some())
    }

    /// Each participant of a founding learns of it without an operator, unless a disk was lost.
    fn complete(&mut self) -> Result<(), Violation> {
        self.coverage.record("the end: the cluster is founded");
        self.spread()?;
        if self.state.disks_lost > 0 {
            // Without that disk, an attempt may have ended in the middle. A node that has accepted
            // it has no data, so the operator can empty it.
            while let Some(node) = self.waiting() {
                self.coverage.record("the end: a node is emptied");
                self.take(Step::LoseDisk { node })?;
                self.spread()?;
            }
        }
        match self.waiting() {
            Some(node) => Violation::fail(
                "a founding reaches every participant",
                format!("{} does not learn of it", self.state.disk(node)),
            ),
            None => Ok(()),
        }
    }

    /// A participant of a founding that does not know of it.
    fn waiting(&self) -> Option<u8> {
        let state = &*self.state;
        let foundings = state.nodes.iter().filter_map(|node| node.founded);
        let participants =
            foundings.fold(0, |all, founding| all | state.attempt(founding).participants);
        (0..self.world.nodes)
            .find(|&node| state::contains(participants, node) && state.node(node).founded.is_none())
    }

    /// Founded nodes tell the others until no node learns anything new.
    fn spread(&mut self) -> Result<(), Violation> {
        loop {
            let mut steps = Vec::new();
            self.world.messages(self.state, &mut steps);
            let is_present = |from: Disk| self.state.disk(from.node) == from;
            let tell = steps
                .into_iter()
                .find(|step| matches!(step, Step::Tell { from, .. } if is_present(*from)));
            let Some(tell) = tell else { return Ok(()) };
            self.take(tell)?;
        }
    }

    /// The command succeeds when it is run again and all nodes are up.
    fn retry(&mut self) -> Result<(), Violation> {
        self.coverage.record("the end: a new attempt founds the cluster");
        let attempt = self.state.attempts.len() as u8;
        let nodes = 0..self.world.nodes;
        let promises = nodes.clone().map(|to| Step::Prepare { attempt, to, heard: true });
        let accepts = nodes.map(|to| Step::Accept { attempt, to });
        let commit = std::iter::once(Step::Commit { attempt });
        self.take(Step::Retry)?;
        for step in promises.chain(accepts).chain(commit) {
            let mut possible = Vec::new();
            self.world.messages(self.state, &mut possible);
            if !possible.contains(&step) {
                return Violation::fail(
                    "a new attempt succeeds when all nodes are up",
                    self.world.describe_step(self.state, &step) + " is not possible",
                );
            }
            self.take(step)?;
        }
        self.complete()
    }
}
