//! Reconfiguration: which replicas serve a partition.
//!
//! The model has one partition with one key on a few nodes. Every message is an atomic step of its
//! receiver, and may arrive late, twice, out of order, or never; `README.md` explains why that is
//! enough.

mod bug;
mod change;
mod check;
mod handoff;
pub mod regions;
mod replicas;
mod requests;
mod show;
mod state;
mod steps;
mod world;

pub use bug::Bug;
pub use replicas::{Config, Replica, Replicas};
pub use state::{Faults, State, Step};
pub use world::{Bucket, Op, World};

use crate::engine::{Coverage, Model, Violation};

/// Events that random schedules must contain. A run proves nothing about events it lacks.
pub const REQUIRED_COVERAGE: &[&str] = &[
    "a configuration that only lost disks had accepted is void",
    "a configuration that only lost disks had adopted is void",
    "a departed target's hint is dropped after its hand-over",
    "a hand-over restarts in a newer epoch",
    "a hint is delivered",
    "a hint is kept",
    "a new replica has read all sealed replicas",
    "a non-replica drops the partition",
    "a non-replica refuses a hint",
    "a proposer chooses the target",
    "a proposer has promised more and discards its decision",
    "a proposer keeps the old replicas",
    "a proposer takes over an accepted value",
    "a put counts acknowledgements of several epochs",
    "a put reaches a learner",
    "a request brings a newer configuration",
    "a sealed replica promises a higher ballot",
    "a sealed replica stores a sloppy put",
    "a stale request continues with the newer configuration",
    "all nodes vote",
    "all nodes vote, and every replica's disk is lost",
    "changes aborted",
    "changes decided",
    "hand-overs of a departed target's hint",
    "hand-overs",
    "lost disks",
    "nodes leave",
    "replicas removed",
    "restarts",
    "seals",
    "sloppy puts acknowledged",
    "strict puts acknowledged",
    "strict reads after an acknowledged write",
    "the end: every node in the target is gone",
    "the end: the target is reached",
    "the new configuration is smaller",
];

impl World {
    fn take(
        &self,
        state: &mut State,
        step: &Step,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        match step {
            Step::Request { .. }
            | Step::SendToLearner { .. }
            | Step::StoreHint { .. }
            | Step::FinishWrite { .. } => {
                self.request(state, step, coverage)?;
            }
            Step::Propose { .. }
            | Step::Prepare { .. }
            | Step::Choose { .. }
            | Step::ReadSealed { .. }
            | Step::Accept { .. }
            | Step::Adopt { .. }
            | Step::LearnConfig { .. } => self.change(state, step, coverage)?,
            Step::CopyToLearner { .. }
            | Step::Repair { .. }
            | Step::DeliverHint { .. }
            | Step::HandOver { .. }
            | Step::DropHint { .. }
            | Step::DropPartition { .. } => self.handoff(state, step, coverage)?,
            Step::ChangeTarget
            | Step::Restart { .. }
            | Step::LoseDisk { .. }
            | Step::Remove { .. }
            | Step::Leave { .. }
            | Step::Unseal { .. } => self.fault(state, step, coverage),
        }
        check::always(self, state)
    }
}

impl Model for World {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        self.beginning()
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        self.possible(state, steps);
    }

    fn weight(&self, step: &Step) -> u32 {
        let weight = self.weights[step.kind()] * 16;
        let slow = step.node().is_some_and(|node| self.slow.contains(&node));
        let weight = if slow { weight / 16 } else { weight };
        if step.is_answered() { weight } else { weight.div_ceil(8) }
    }

    fn apply(
        &self,
        state: &mut State,
        step: &Step,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.take(state, step, coverage)
    }

    fn quiesce(
        &self,
        state: &mut State,
        taken: &mut Vec<Step>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.quiesce_world(state, taken, coverage)
    }

    fn show_step(&self, state: &State, step: &Step) -> String {
        self.describe_step(state, step)
    }

    fn show_state(&self, state: &State) -> String {
        self.describe_state(state)
    }

    fn title(&self) -> String {
        self.describe()
    }
}
