//! Compares what operators are told with what the disks hold (promise 15).
//!
//! A [`Case`] cuts some nodes off, often in the middle of a move. A client writes all that these
//! nodes accept by themselves, and then they stop. The real code of backups, exports, bucket lists,
//! plans, `removable` and `diag` judges the rest, and again when the nodes [`Return`] on other
//! disks, or after their removal. The experiment refutes a wrong yes by a missing write or a failed
//! request, and a wrong no by their absence. It shares no rule with that code.

mod apart;
pub(crate) mod audit;
mod checks;
mod removed;
mod replaced;
mod returns;
mod rollback;
mod stage;

use clap::Args;
use dynkv_proto::Quorum;
use rand::{RngExt, SeedableRng, rngs::StdRng};

pub use self::{apart::Difference, returns::Return};
use crate::{
    batch::{cores, in_parallel},
    checker::Violation,
    report::Coverage,
    world::simulate,
};

/// A cluster, and the move that is under way in it. With regions, the first three nodes are one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Six hosts.
    Six,
    /// Three hosts with two nodes each.
    Shared,
    /// Five hosts without disks, of which the last one is down.
    Memory,
    /// Two regions with three replicas each.
    Regions,
    /// A region with three replicas, and one with two.
    SmallRegion,
    /// Two hosts join one that has three nodes.
    Growing,
    /// Two nodes join a single one, and n rises from 1 to 3.
    Rising,
    /// n falls from 5 to 3.
    Falling,
    /// A fifth node joins.
    Joining,
    /// The last of five nodes leaves.
    Leaving,
    /// A fifth node replaces the dead fourth one.
    Replacing,
    /// The last of four nodes has a new disk.
    Refilling,
    /// A second region joins, and n rises from 3 to 6.
    AddingRegion,
    /// Three hosts with two nodes each have n = 5 and w = 2. Two hosts join after the nodes have
    /// stopped.
    Spreading,
    /// Five hosts have n = 5 and w = 2. The level that raises w is enabled after the nodes have
    /// stopped.
    Enabling,
    /// A third node joins, and n rises from 1 to 2. It is cut off when it has its partitions, and
    /// the move ends without it.
    Doubling,
    /// Two hosts have joined one that has two nodes, and n has risen from 1 to 3. All nodes restart
    /// after some have stopped.
    Grown,
    /// Two regions have removed each other, and the link is back. Only the first one is judged.
    Split,
}

impl Layout {
    /// All layouts.
    pub const ALL: [Layout; 18] = {
        use Layout::*;
        [
            Six,
            Shared,
            Memory,
            Regions,
            SmallRegion,
            Growing,
            Rising,
            Falling,
            Joining,
            Leaving,
            Replacing,
            Refilling,
            AddingRegion,
            Spreading,
            Enabling,
            Doubling,
            Grown,
            Split,
        ]
    };

    /// The numbers of nodes, of founding members, and of replicas at the founding.
    fn sizes(self) -> (usize, usize, u8) {
        match self {
            Layout::Six | Layout::Shared => (6, 6, 3),
            Layout::Memory | Layout::Leaving => (5, 5, 3),
            Layout::Regions | Layout::Split => (6, 6, 6),
            Layout::SmallRegion | Layout::Falling | Layout::Enabling => (5, 5, 5),
            Layout::Growing => (5, 3, 3),
            Layout::Rising => (3, 1, 1),
            Layout::Joining | Layout::Replacing => (5, 4, 3),
            Layout::Refilling => (4, 4, 3),
            Layout::AddingRegion => (6, 3, 3),
            Layout::Spreading => (8, 6, 5),
            Layout::Doubling => (3, 2, 1),
            Layout::Grown => (4, 2, 1),
        }
    }

    fn has_regions(self) -> bool {
        matches!(self, Layout::Regions | Layout::SmallRegion | Layout::AddingRegion | Layout::Split)
    }

    /// Whether all members are up, and nothing moves.
    fn is_settled(self) -> bool {
        use Layout::{Grown, Regions, Shared, Six, SmallRegion, Split};
        matches!(self, Six | Shared | Regions | SmallRegion | Grown | Split)
    }

    /// The node that is killed when the move begins.
    fn dead(self) -> Option<usize> {
        match self {
            Layout::Memory => Some(4),
            Layout::Replacing => Some(3),
            _ => None,
        }
    }
}

/// One experiment.
#[derive(Clone, Debug)]
pub struct Case {
    /// Determines the fate of datagrams.
    pub seed: u64,
    /// The cluster.
    pub layout: Layout,
    /// The quorum of the bucket that is exported.
    pub quorum: Quorum,
    /// Whether buckets with default properties have keys, too.
    pub has_defaults: bool,
    /// Whether gets and an export first run while all replicas of a partition read slowly.
    pub has_slow_reads: bool,
    /// The time from the beginning of the move to the cut. A move takes about ten seconds.
    pub cut_at_ms: u64,
    /// The indexes of the nodes that are cut off and stopped.
    pub stopped: Vec<usize>,
    /// The disks on which they start again.
    pub returns: Option<Return>,
    /// How the histories of the two sides differ during the cut.
    pub difference: Option<Difference>,
    /// Whether a node first starts on an old copy of its disk.
    pub has_rollback: bool,
    /// The disk on which a host first starts, after two other disks were replaced in turn.
    pub after_replacements: Option<Return>,
    /// Whether the stopped nodes are removed, and then start again on their own disks.
    pub has_removal: bool,
}

/// The result of a [`Case`].
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Each verdict and its answer, such as `backup yes`.
    pub answers: Vec<String>,
    /// The verdicts that the experiment has refuted.
    pub wrong: Vec<String>,
}

impl Case {
    /// A case whose nodes stop early in the move.
    pub fn new(seed: u64, layout: Layout, quorum: Quorum, stopped: &[usize]) -> Case {
        let (has_defaults, stopped) = (quorum == Quorum::None, stopped.to_vec());
        Case {
            seed,
            layout,
            quorum,
            has_defaults,
            has_slow_reads: false,
            cut_at_ms: 2_000,
            stopped,
            returns: None,
            difference: None,
            has_rollback: false,
            after_replacements: None,
            has_removal: false,
        }
    }

    /// The case of a seed. Consecutive seeds take the layouts in turn.
    pub fn draw(seed: u64) -> Case {
        let mut random = StdRng::seed_from_u64(seed);
        let layout = Layout::ALL[(seed % Layout::ALL.len() as u64) as usize];
        let quorums = [Quorum::None, Quorum::Majority, Quorum::Local, Quorum::Remote];
        let quorum = quorums[random.random_range(0..if layout.has_regions() { 4 } else { 2 })];
        let mut up = Vec::from_iter((0..layout.sizes().0).filter(|it| layout.dead() != Some(*it)));
        let stopped = match (layout, random.random_range(0..4)) {
            (Layout::Growing, 0 | 1) => vec![0, 1, 2],
            (Layout::Shared, 0 | 1) | (Layout::Spreading | Layout::Enabling, _) => vec![0, 3],
            (Layout::Doubling, _) => vec![2],
            (Layout::Split, _) => vec![random.random_range(0..3)],
            (_, 0) if layout.has_regions() => {
                up.chunks(3).nth(random.random_range(0..2)).unwrap_or_default().into()
            }
            (_, kind) => {
                (0..=kind % 2).map(|_| up.remove(random.random_range(0..up.len()))).collect()
            }
        };
        let mut returns = vec![None, Some(Return::Empty), Some(Return::Restored)];
        returns.extend(layout.is_settled().then_some(Some(Return::Old)));
        let mut differences = vec![None];
        // A later plan would be refused, because it names a history that no running node has.
        if !matches!(layout, Layout::Split | Layout::Spreading | Layout::Enabling) {
            differences.push(Some(Difference::Tenants));
        }
        if layout == Layout::Six {
            differences.extend([Some(Difference::Quorum), Some(Difference::Members)]);
        }
        let mut case = Case {
            has_defaults: quorum == Quorum::None || random.random_bool(0.3),
            has_slow_reads: random.random_bool(0.2),
            cut_at_ms: random.random_range(1_500..12_000),
            returns: returns[random.random_range(0..returns.len())],
            difference: differences[random.random_range(0..differences.len())],
            has_rollback: layout.is_settled() && layout != Layout::Split && random.random_bool(0.3),
            ..Case::new(seed, layout, quorum, &stopped)
        };
        if matches!(layout, Layout::Six | Layout::Shared) {
            let disks = [None, None, Some(Return::Empty), Some(Return::Restored)];
            case.after_replacements = disks[random.random_range(0..disks.len())];
            case.has_removal = case.returns.is_none() && random.random_bool(0.7);
            // The removal is such a later plan, too.
            case.difference = case.difference.filter(|_| !case.has_removal);
        }
        case
    }

    /// Runs the experiment.
    pub fn run(&self) -> Findings {
        simulate(Box::pin(checks::run(self)))
    }

    fn check(&self) -> Result<(), Violation> {
        let Some(what) = self.run().wrong.pop() else { return Ok(()) };
        Err(Violation { promise: "verdicts are true", key: None, what })
    }
}

/// Two nodes acknowledge writes by themselves, are removed, and start again.
pub(crate) fn removed_nodes_return(seed: u64) -> Result<(), Violation> {
    Case { has_removal: true, ..Case::new(seed, Layout::Six, Quorum::None, &[0, 1]) }.check()
}

/// A host starts on an empty disk after two other disks were replaced.
pub(crate) fn host_starts_after_replacements(seed: u64) -> Result<(), Violation> {
    let case = Case::new(seed, Layout::Shared, Quorum::None, &[0]);
    Case { after_replacements: Some(Return::Empty), ..case }.check()
}

/// Stop nodes in the middle of moves, and compare backups, exports and advice with the disks.
#[derive(Args, Clone, Copy, Debug)]
pub struct Verdicts {
    /// Number of cases.
    #[arg(long, default_value_t = 260)]
    seeds: u32,
    /// First seed [default: random].
    #[arg(long)]
    start: Option<u32>,
}

impl Verdicts {
    /// Prints the wrong verdicts, and how often each answer was given. Returns whether all held.
    pub fn run(self) -> bool {
        let start = u64::from(self.start.unwrap_or_else(rand::random));
        let cases = Vec::from_iter((start..start + u64::from(self.seeds)).map(Case::draw));
        let (mut answers, mut have_held) = (Coverage::new(), true);
        for (case, findings) in cases.iter().zip(in_parallel(&cases, cores(), Case::run)) {
            findings.answers.into_iter().for_each(|it| *answers.entry(it).or_default() += 1);
            if !findings.wrong.is_empty() {
                have_held = false;
                println!("verdicts --seeds 1 --start {}: {case:?}", case.seed);
                findings.wrong.iter().for_each(|wrong| println!("  {wrong}"));
            }
        }
        answers.iter().for_each(|(answer, count)| println!("{count:6}  {answer}"));
        have_held
    }
}
