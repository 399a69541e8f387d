//! A round of garbage collection skips no node that may hold its partition.
//!
//! Six members have one partition with one key. It wants three replicas and one fallback. Each
//! member has the product's own [`Partition`](dynkv_partition::Partition).

mod rules;
mod state;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

pub use self::state::{ALL, Set, State};
use self::{
    Kind::*,
    Step::*,
    rules::Rules,
    state::{NODES, each},
};
use crate::engine::{Coverage, Model, Violation};

/// A node that knows the decision of a round holds no value whose tombstone that round removed.
pub const STAYS_DELETED: &str = "no deleted value returns";
/// Only a restored or rolled-back disk misses a round.
pub const GOOD_DISK: &str = "no good disk is set aside";
const PROGRESS: &str = "a round succeeds without the unwanted members";

/// A simpler rule for what a node does around its partition. `.ci/mutations` has those of the
/// partition itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Bug {
    SilenceDenies,
    NewDiskDenies,
    NewDiskAgrees,
    NewDiskKeeps,
    AskChecksNothing,
    /// Changes no rule, but expects [`GOOD_DISK`] even after the rollback of a replica.
    TrustInLists,
}

/// The purpose of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The admission of a disk.
    Admit,
    /// An enrolment.
    Enrol,
    /// A roll call.
    RollCall,
    /// A new replica seals and reads the old ones.
    Join,
    /// A put, a hint or a repair.
    Send,
    /// The first step of a round. The end of each step begins the next one.
    Ask,
    /// The second step.
    Prepare,
    /// The third step.
    Decide,
    /// The fourth step.
    Remove,
}

/// A step of one node. It has no effect if the rules forbid it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Sends requests.
    Begin(Kind),
    /// Its requests arrive at these nodes.
    Reach(Kind, Set),
    /// Acts on the answers so far.
    End(Kind),
    /// The three steps above at once, so that random schedules get far.
    Run(Kind, Set),
    /// Sends its state to these nodes, and runs a whole round.
    Collect(Set),
    /// Adds the limit to its history.
    Limit,
    /// Adds an entry that leads to these home replicas and this fallback.
    Ring(Set, usize),
    /// Gossips its history.
    TellHistory(Set),
    /// Gossips its configuration.
    TellEpoch(Set),
    /// Writes a value.
    Put,
    /// Writes a tombstone.
    Delete,
    /// Writes its resignation.
    Resign,
    /// Its role reaches the disk.
    Sync,
    /// Its next sync fails.
    FailSync,
    /// Promises a ballot, so that an abandoned move can end.
    Seal,
    /// Decides that the home replicas serve the next epoch.
    Switch,
    /// Decides that the old replicas do.
    Stay,
    /// Ends its refill.
    Refilled,
    /// Restarts.
    Crash,
    /// Its disk is copied.
    Snapshot,
    /// Starts on an empty disk.
    Lose,
    /// The same, but another partition waits for the former disk.
    Unmount,
    /// Starts on that disk again.
    Return,
    /// Starts on the copy, under a new id.
    Restore,
    /// Starts on the copy, under the same id.
    RollBack,
}

/// The rules, and the tendencies of a random schedule.
#[derive(Clone, Debug)]
pub struct World {
    bug: Option<Bug>,
    /// Factors for groups of steps.
    moods: [u32; 16],
    /// For each node: the ring that it may announce, and the peers that it reaches more often.
    habits: [(Step, Set); NODES],
}

impl World {
    /// The world, the seed and the length of a random schedule.
    pub fn schedule(seed: u64, bug: Option<Bug>) -> (World, u64, usize) {
        let mut random = SmallRng::seed_from_u64(seed);
        let moods = [(); 16].map(|()| [1, 4, 4, 12][random.random_range(0..4)]);
        let triples: Vec<Set> = (0..ALL).filter(|set| set.count_ones() == 3).collect();
        let habits = [(); NODES].map(|()| {
            let homes = triples[random.random_range(0..triples.len())];
            let fallback = each(!homes).nth(random.random_range(0..3)).expect("three are left");
            (Ring(homes, fallback), random.random_range(0..ALL) | random.random_range(0..ALL))
        });
        (World { bug, moods, habits }, random.random(), 1200)
    }
}

impl Model for World {
    type State = State;
    type Step = (usize, Step);

    fn start(&self) -> State {
        State::founded()
    }

    fn steps(&self, state: &State, steps: &mut Vec<(usize, Step)>) {
        for call in &state.calls {
            let reach = each(call.unreached).map(|to| Reach(call.kind, 1 << to));
            steps.extend(
                reach.chain([End(call.kind), Run(call.kind, ALL)]).map(|it| (call.from, it)),
            );
        }
        for (at, me) in state.nodes.iter().enumerate() {
            let (ring, near) = self.habits[at];
            let mut offer = |is_possible: bool, some: &[Step]| {
                if is_possible {
                    steps.extend(some.iter().map(|&step| (at, step)));
                }
            };
            for kind in [Admit, Enrol, RollCall, Join, Send, Ask] {
                let is_due = state.find(kind, at).is_none() && state.peers(kind, at).is_some();
                offer(is_due, &[Begin(kind), Run(kind, near), Run(kind, ALL)]);
            }
            let has_news = state.nodes.iter().any(|it| me.history & !it.history != 0);
            offer(has_news, &[TellHistory(near), TellHistory(ALL)]);
            offer(
                state.nodes.iter().any(|it| it.epoch() < me.epoch()),
                &[TellEpoch(near), TellEpoch(ALL)],
            );
            offer(me.history & state::LIMIT == 0, &[Limit]);
            offer(state.rings.len() < 20, &[ring]);
            offer(me.may_store(), &[Put, Delete, Collect(ALL)]);
            offer(me.part.role().is_some(), &[Resign]);
            offer(me.unsynced.is_some(), &[Sync]);
            offer(me.part.is_sealed() || me.joins > me.epoch(), &[Switch, Stay]);
            offer(me.is_refilling, &[Refilled, Return]);
            offer(true, &[Crash, Snapshot, FailSync]);
            // One of the four wanted nodes must remember a decision.
            offer(state.disk_faults < 3, &[Lose, Unmount, Restore, RollBack]);
        }
    }

    fn weight(&self, &(_, step): &(usize, Step)) -> u32 {
        let (mood, usual) = match step {
            Begin(kind) | Reach(kind, _) | End(kind) | Run(kind, _) => (
                kind as usize,
                match kind {
                    Ask => 10,
                    Send => 30,
                    _ => 160,
                },
            ),
            TellHistory(_) => (9, 150),
            TellEpoch(_) => (10, 100),
            Resign | Sync | Switch | Refilled => (11, 150),
            Limit => (12, 20),
            Ring(..) => (12, 3),
            Put => (13, 6),
            Delete | Collect(_) => (13, 12),
            Crash | Snapshot | FailSync | Seal | Stay | Return => (14, 10),
            Lose | Unmount | Restore | RollBack => (15, 1),
        };
        usual * self.moods[mood] / if matches!(step, End(_)) { 3 } else { 1 }
    }

    fn apply(
        &self,
        state: &mut State,
        &(at, step): &(usize, Step),
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let mut rules = Rules { state, bug: self.bug, coverage, outcome: Ok(()) };
        rules.take(at, step);
        rules.outcome?;
        let decided = state.nodes.iter().map(|it| it.part.durable_marks().decided).max();
        let decided = decided.unwrap_or_default();
        let (tombstone, round) = state.removed;
        for (at, it) in state.nodes.iter().enumerate() {
            let marks = it.part.durable_marks();
            if it.version % 2 == 1 && it.version < tombstone && marks.decided >= round {
                return Violation::fail(STAYS_DELETED, format!("n{at} holds it"));
            }
            let is_good = !it.is_copy && !state.has_forgotten;
            if is_good && it.is_admitted && it.part.is_enrolled() && marks.agreed < decided {
                return Violation::fail(GOOD_DISK, format!("n{at} has missed round {decided}"));
            }
        }
        Ok(())
    }

    fn quiesce(
        &self,
        state: &mut State,
        taken: &mut Vec<(usize, Step)>,
        _: &mut Coverage,
    ) -> Result<(), Violation> {
        // These steps do not count as coverage.
        let mut ignored = Coverage::default();
        let mut run = |state: &mut State, nodes: Set, steps: &[Step]| {
            let mut all = steps.iter().flat_map(|&step| each(nodes).map(move |at| (at, step)));
            all.try_for_each(|step| {
                taken.push(step);
                self.apply(state, &step, &mut ignored)
            })
        };
        run(state, ALL, &[Crash, Return, Limit, End(Ask), End(Prepare), End(Decide), End(Remove)])?;
        // Each old disk that is set aside takes another pass.
        for _ in 0..8 {
            // A refill and the vote after a loss may need all members.
            run(state, ALL, &[TellHistory(ALL), TellEpoch(ALL), Run(Admit, ALL), Run(Enrol, ALL)])?;
            run(state, ALL, &[Sync, Delete, Run(Send, ALL), Run(Join, ALL), Seal, Switch])?;
            run(state, ALL, &[TellEpoch(ALL), Refilled])?;
            let wanted = state.wanted(&state.nodes[0]);
            for visitor in each(!wanted).map(|at| 1 << at) {
                run(state, visitor, &[Run(Send, wanted), Resign, Sync])?;
                run(state, wanted, &[Run(RollCall, wanted | visitor)])?;
            }
            let before = state.removed;
            let homes = state.ring(state.nodes[0].history).0;
            run(state, homes, &[Delete, Run(Send, wanted)])?;
            run(state, 1 << homes.trailing_zeros(), &[Collect(wanted)])?;
            if state.removed != before && wanted.count_ones() == 4 {
                return Ok(());
            }
        }
        Violation::fail(PROGRESS, "the tombstone stays".into())
    }

    fn show_step(&self, _: &State, (at, step): &(usize, Step)) -> String {
        format!("n{at}: {step:?}")
    }

    fn title(&self) -> String {
        format!("keepers, with the mistake {:?}; sets of nodes are bit masks", self.bug)
    }

    fn show_state(&self, state: &State) -> String {
        each(ALL)
            .map(|at| format!("     n{at}: {:?}", state.nodes[at]))
            .collect::<Vec<_>>()
            .join("\n")
    }
}
