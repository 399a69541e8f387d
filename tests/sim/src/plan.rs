//! The plan of a run, as data: drawn from a seed, written by hand, or reduced after a failure.

mod show;

use std::time::Duration;

use dynkv_proto::{Feature, Level};
use rand::{SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};

use crate::{buckets::Bucket, disk::DiskErrors, history::Key, network::Weather, workload::Step};

/// Everything that determines a run. The same plan gives the same run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Seed for everything that the plan does not name, such as latencies and what a crash loses.
    pub seed: u64,
    /// Number of nodes. Without regions, three of them are the home replicas of a key.
    pub nodes: usize,
    /// How many of the last nodes are not members at first.
    pub spares: usize,
    /// Number of zones, assigned to the nodes in turn; 0 for none.
    pub zones: usize,
    /// The first n of a cluster with two [regions](crate::regions); `None` without regions.
    #[serde(default)]
    pub regional_n: Option<u8>,
    /// Number of machines, assigned to the nodes in turn; 0 if each node has its own. The nodes of
    /// a machine share its clock.
    #[serde(default)]
    pub machines: usize,
    /// Whether the seeds of nodes are spelled differently from the addresses that nodes announce.
    #[serde(default)]
    pub respelled_seeds: bool,
    /// Whether nodes that start after the founding get no seeds, and know only the addresses on
    /// their disks.
    pub seedless: bool,
    /// Whether a write is on two disks before it is acknowledged, if its bucket allows that.
    /// Needed if the run loses a disk.
    pub two_disks: bool,
    /// How many disks may be lost before other replicas have their content.
    pub lost_at_once: u32,
    /// Grace period of garbage collection; `None` for the default of a day.
    pub grace_ms: Option<u64>,
    /// The keys shared by all random sessions.
    pub keys: Vec<Key>,
    /// The clients.
    pub sessions: Vec<SessionPlan>,
    /// Number of large records that are written before the clients begin. With them, partitions
    /// are copied in several pieces.
    #[serde(default)]
    pub ballast: usize,
    /// Whether clients watch the buckets.
    #[serde(default)]
    pub watchers: bool,
    /// Time between the founding and the first request. A node younger than the retry window
    /// cannot tell whether it has applied a put.
    pub warm_up_ms: u64,
    /// Time during which clients work and faults begin.
    pub duration_ms: u64,
    /// The faults.
    pub faults: Vec<PlannedFault>,
}

/// A client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionPlan {
    /// The client's number. It stays the same when other clients are left out.
    pub number: usize,
    /// Seed for the client's choices.
    pub seed: u64,
    /// Time after which a request without an answer has an unknown outcome.
    pub timeout_ms: u64,
    /// What the client does.
    pub work: Work,
}

/// What a client does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Random actions, on the plan's keys and on keys of its own.
    Random,
    /// These steps.
    Steps(Vec<Step>),
}

/// A fault with its beginning and duration. Faults do not depend on each other, so any of them can
/// be left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedFault {
    /// Time from the beginning of the work to the fault.
    pub at_ms: u64,
    /// Time until the fault ends.
    pub lasts_ms: u64,
    /// The fault.
    pub fault: Fault,
}

/// What goes wrong. Numbers of type `usize` are indexes of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// A process is killed. Its disk keeps everything that was committed.
    Kill(usize),
    /// A machine loses power. Its disk keeps everything that was synced, and perhaps more.
    PowerLoss(usize),
    /// All machines lose power at the same time.
    Blackout,
    /// A process is paused (see [`crate::gate`]).
    Pause(usize),
    /// Datagrams from the first place to the second are lost.
    Cut(Place, Place),
    /// These nodes and the others cannot reach each other. Clients reach all of them.
    Split(Vec<usize>),
    /// These nodes and clients cannot reach the others, or be reached by them. So a client may find
    /// no home replica of a key.
    Island(Vec<usize>, Vec<usize>),
    /// Datagrams are lost, duplicated and delayed.
    Storm(Weather),
    /// All datagrams from and to a node take this many milliseconds longer, and its disk takes a
    /// hundred times as long.
    SlowNode(usize, u64),
    /// A disk takes this many times as long.
    SlowDisk(usize, u32),
    /// Half of the reads of a disk wait for this many milliseconds.
    SlowReads(usize, u64),
    /// Some operations of a disk fail.
    DiskErrors(usize, DiskErrors),
    /// A disk is full.
    FullDisk(usize),
    /// A clock is wrong by this many milliseconds.
    Clock(usize, i64),
    /// A node restarts at another address.
    Move(usize),
    /// A node restarts with an empty disk.
    Wipe(usize),
    /// A node restarts with a copy of its disk that is this many milliseconds old.
    Restore(usize, u64),
    /// A node restarts with a snapshot of its disk that is this many milliseconds old, restored as
    /// `dyn snapshot restore` does it: the copy counts as a new disk.
    Snapshot(usize, u64),
    /// A second process runs on a copy of a node's disk, at another address.
    Clone(usize),
    /// A node is killed and restarts with this release.
    Restart(usize, Release),
    /// An operator enables the feature of the new release.
    EnableFeature,
    /// A second process runs under a node's name on an empty disk, at another address.
    Twin(usize),
    /// A bit flips in about one of this many records on a disk.
    Rot(usize, u32),
    /// About one of this many entries in a node's digest index is changed or lost.
    Drift(usize, u32),
    /// An operator changes the members.
    Change(MemberChange),
}

/// A change of members, of a member's weight, or of n.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// A node joins.
    Join(usize),
    /// A node leaves.
    Leave(usize),
    /// A node is killed for good, then removed.
    Remove(usize),
    /// A node is removed, whether or not it still runs.
    Exclude(usize),
    /// A node is killed for good, and another one takes its place.
    Replace(usize, usize),
    /// A node gets another weight.
    Weight(usize, u32),
    /// Each partition gets this many replicas.
    Replicas(u8),
}

impl MemberChange {
    /// The node that is killed for good.
    pub fn victim(self) -> Option<usize> {
        match self {
            MemberChange::Remove(node) | MemberChange::Replace(node, _) => Some(node),
            _ => None,
        }
    }

    /// Whether other nodes lose access to a member's disk.
    pub fn loses_disk(self) -> bool {
        self.victim().is_some() || matches!(self, MemberChange::Exclude(_))
    }
}

/// A release of the software.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Release {
    /// This release.
    Old,
    /// A later release, which adds a level without any effect.
    New,
}

impl Release {
    /// The feature that only the new release knows.
    pub fn new_feature() -> Feature {
        Feature { number: Level::LATEST.0 + 1, name: "later".into(), since: "new".into() }
    }

    /// The highest level that the release knows.
    pub fn level(self) -> Level {
        match self {
            Release::Old => Level::LATEST,
            Release::New => Release::new_feature().level(),
        }
    }
}

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// A node, by its index.
    Node(usize),
    /// A client, by its number.
    Session(usize),
    /// The operator's client.
    Operator,
}

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "each is a variant of `Fault`")]
pub enum FaultKind {
    Kill,
    PowerLoss,
    Blackout,
    Pause,
    Cut,
    Split,
    Storm,
    SlowNode,
    SlowDisk,
    DiskErrors,
    FullDisk,
    Clock,
    Move,
    Wipe,
    Restore,
    Snapshot,
    Clone,
    Rot,
    Drift,
    Change,
    Upgrade,
    Twin,
}

impl FaultKind {
    /// The kinds that random plans contain. Member changes are drawn separately, and snapshots in
    /// place of some old copies. A twin could take the place of a node that is cut off from it, so
    /// only written plans contain twins.
    pub const ALL: [FaultKind; 18] = [
        FaultKind::Kill,
        FaultKind::PowerLoss,
        FaultKind::Blackout,
        FaultKind::Pause,
        FaultKind::Cut,
        FaultKind::Split,
        FaultKind::Storm,
        FaultKind::SlowNode,
        FaultKind::SlowDisk,
        FaultKind::DiskErrors,
        FaultKind::FullDisk,
        FaultKind::Clock,
        FaultKind::Move,
        FaultKind::Wipe,
        FaultKind::Restore,
        FaultKind::Clone,
        FaultKind::Rot,
        FaultKind::Drift,
    ];

    /// Whether the fault destroys data on a disk. A run may have one such fault.
    pub fn loses_disk(self) -> bool {
        matches!(
            self,
            FaultKind::Wipe
                | FaultKind::Restore
                | FaultKind::Snapshot
                | FaultKind::Clone
                | FaultKind::Rot
        )
    }

    /// The name in [`Coverage`](crate::report::Coverage).
    pub fn plural(self) -> &'static str {
        match self {
            FaultKind::Kill => "kills",
            FaultKind::PowerLoss => "power losses",
            FaultKind::Blackout => "blackouts",
            FaultKind::Pause => "pauses",
            FaultKind::Cut => "cuts",
            FaultKind::Split => "splits",
            FaultKind::Storm => "storms",
            FaultKind::SlowNode => "slow nodes",
            FaultKind::SlowDisk => "slow disks",
            FaultKind::DiskErrors => "failing disks",
            FaultKind::FullDisk => "full disks",
            FaultKind::Clock => "clock jumps",
            FaultKind::Move => "moves",
            FaultKind::Wipe => "wiped disks",
            FaultKind::Restore => "restored disks",
            FaultKind::Snapshot => "restored snapshots",
            FaultKind::Clone => "cloned disks",
            FaultKind::Rot => "rotten disks",
            FaultKind::Drift => "drifted indexes",
            FaultKind::Change => "member changes",
            FaultKind::Upgrade => "upgrades",
            FaultKind::Twin => "twins",
        }
    }
}

impl Fault {
    /// Whether the fault destroys data on a disk, or makes it inaccessible.
    pub fn loses_disk(&self) -> bool {
        match self {
            Fault::Change(change) => change.loses_disk(),
            other => other.kind().loses_disk(),
        }
    }

    /// The kind of this fault.
    pub fn kind(&self) -> FaultKind {
        match self {
            Fault::Kill(_) => FaultKind::Kill,
            Fault::PowerLoss(_) => FaultKind::PowerLoss,
            Fault::Blackout => FaultKind::Blackout,
            Fault::Pause(_) => FaultKind::Pause,
            Fault::Cut(..) => FaultKind::Cut,
            Fault::Split(_) | Fault::Island(..) => FaultKind::Split,
            Fault::Storm(_) => FaultKind::Storm,
            Fault::SlowNode(..) => FaultKind::SlowNode,
            Fault::SlowDisk(..) | Fault::SlowReads(..) => FaultKind::SlowDisk,
            Fault::DiskErrors(..) => FaultKind::DiskErrors,
            Fault::FullDisk(_) => FaultKind::FullDisk,
            Fault::Clock(..) => FaultKind::Clock,
            Fault::Move(_) => FaultKind::Move,
            Fault::Wipe(_) => FaultKind::Wipe,
            Fault::Restore(..) => FaultKind::Restore,
            Fault::Snapshot(..) => FaultKind::Snapshot,
            Fault::Clone(_) => FaultKind::Clone,
            Fault::Twin(_) => FaultKind::Twin,
            Fault::Rot(..) => FaultKind::Rot,
            Fault::Drift(..) => FaultKind::Drift,
            Fault::Change(_) => FaultKind::Change,
            Fault::Restart(..) | Fault::EnableFeature => FaultKind::Upgrade,
        }
    }
}

/// Gossip runs every second, so all nodes know the properties of the buckets long before this.
pub const WARM_UP_MS_MIN: u64 = 20_000;

impl Plan {
    /// A plan without clients and faults.
    pub fn quiet(seed: u64, nodes: usize, duration_ms: u64) -> Plan {
        Plan {
            seed,
            nodes,
            spares: 0,
            zones: 0,
            regional_n: None,
            machines: 0,
            respelled_seeds: false,
            seedless: false,
            two_disks: false,
            lost_at_once: 1,
            grace_ms: None,
            keys: Vec::new(),
            sessions: Vec::new(),
            ballast: 0,
            watchers: false,
            warm_up_ms: WARM_UP_MS_MIN,
            duration_ms,
            faults: Vec::new(),
        }
    }

    /// Adds a fault.
    pub fn fault(mut self, at_ms: u64, lasts_ms: u64, fault: Fault) -> Plan {
        self.two_disks |= fault.loses_disk();
        self.faults.push(PlannedFault { at_ms, lasts_ms, fault });
        self
    }

    /// Sets the grace period of garbage collection.
    pub fn grace(mut self, grace_ms: u64) -> Plan {
        self.grace_ms = Some(grace_ms);
        self
    }

    /// Sets the number of large records.
    pub fn ballast(mut self, records: usize) -> Plan {
        self.ballast = records;
        self
    }

    /// Adds a client that takes `steps`.
    pub fn session(mut self, steps: Vec<Step>) -> Plan {
        let number = self.sessions.len();
        let seed = self.seed ^ ((number as u64 + 1) << 32);
        let work = Work::Steps(steps);
        self.sessions.push(SessionPlan { number, seed, timeout_ms: 5_000, work });
        self
    }

    /// Adds clients that do random things to `keys`.
    pub fn random_sessions(mut self, count: usize, keys: &[Key]) -> Plan {
        let mut random = StdRng::seed_from_u64(self.seed);
        self.keys.extend_from_slice(keys);
        let first = self.sessions.len();
        self.sessions
            .extend((first..first + count).map(|number| SessionPlan::draw(number, &mut random)));
        self
    }

    /// Time during which clients work.
    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.duration_ms)
    }

    /// All buckets in use.
    pub fn buckets(&self) -> Vec<Bucket> {
        let own = self.own_buckets().into_iter().filter(|_| !self.sessions.is_empty());
        let mut buckets: Vec<Bucket> =
            self.all_keys().iter().map(|key| key.bucket).chain(own).collect();
        buckets.sort();
        buckets.dedup();
        buckets
    }

    fn own_buckets(&self) -> Vec<Bucket> {
        if self.regional_n.is_some() { vec![Bucket::Remote] } else { Bucket::OWN.into() }
    }

    /// The keys that only the random session with this number uses.
    pub fn own_keys(&self, number: usize) -> Vec<Key> {
        let own = |bucket| Key { bucket, name: format!("own{number}"), owner: Some(number) };
        self.own_buckets().into_iter().map(own).collect()
    }

    /// All keys that a client may write.
    pub fn all_keys(&self) -> Vec<Key> {
        let mut keys = self.keys.clone();
        for session in &self.sessions {
            match &session.work {
                Work::Random => keys.extend(self.own_keys(session.number)),
                Work::Steps(steps) => keys.extend(steps.iter().map(|step| step.key.clone())),
            }
        }
        keys.sort();
        keys.dedup();
        keys
    }

    /// Whether a machine loses power.
    pub fn loses_power(&self) -> bool {
        self.has(|kind| matches!(kind, FaultKind::PowerLoss | FaultKind::Blackout))
    }

    /// Whether data on a disk is lost.
    pub fn loses_disk(&self) -> bool {
        self.faults.iter().any(|planned| planned.fault.loses_disk())
    }

    /// Adds nodes that are not members at first.
    pub fn spares(mut self, spares: usize) -> Plan {
        self.nodes += spares;
        self.spares += spares;
        self
    }

    /// Sets how many disks may be lost before other replicas have their content.
    pub fn lost_at_once(mut self, disks: u32) -> Plan {
        self.lost_at_once = disks;
        self
    }

    /// Assigns the nodes to this many zones in turn.
    pub fn zones(mut self, zones: usize) -> Plan {
        self.zones = zones;
        self
    }

    /// Number of partitions: at least one for each node.
    pub fn partitions(&self) -> u32 {
        if self.nodes > 8 { 16 } else { 8 }
    }

    /// Whether a node restarts with another disk, or with other content on it. A restored snapshot
    /// does not count: its node serves no reads before it has copied what it lacks.
    pub fn replaces_disk(&self) -> bool {
        let serves = |kind| !matches!(kind, FaultKind::Rot | FaultKind::Snapshot);
        self.has(|kind| kind.loses_disk() && serves(kind))
    }

    /// The nodes that run on an old copy of a disk at some time.
    pub fn runs_old_disks(&self) -> impl Iterator<Item = usize> {
        self.faults.iter().filter_map(|planned| match planned.fault {
            Fault::Restore(node, _) | Fault::Snapshot(node, _) | Fault::Clone(node) => Some(node),
            _ => None,
        })
    }

    /// Whether anti-entropy runs. It is off for odd seeds, because it would hide writes that hints
    /// and read repair have missed.
    pub fn compares_replicas(&self) -> bool {
        self.seed.is_multiple_of(2)
    }

    /// Whether garbage may be dropped during the run: because of a short grace period, or because
    /// its age is not known. A drifted index loses the age, and wrong clocks make it doubtful.
    pub fn may_collect_garbage(&self) -> bool {
        self.grace_ms.is_some()
            || self.has(|kind| matches!(kind, FaultKind::Drift | FaultKind::Clock))
    }

    /// Whether the disks keep records and indexes intact.
    pub fn keeps_indexes(&self) -> bool {
        !self.has(|kind| matches!(kind, FaultKind::Rot | FaultKind::Drift))
    }

    /// Whether all processes keep running on working disks.
    pub fn keeps_processes(&self) -> bool {
        !self.has(|kind| {
            !matches!(
                kind,
                FaultKind::Pause
                    | FaultKind::Cut
                    | FaultKind::Split
                    | FaultKind::Storm
                    | FaultKind::SlowNode
                    | FaultKind::SlowDisk
                    | FaultKind::Clock
            )
        })
    }

    fn has(&self, wanted: impl Fn(FaultKind) -> bool) -> bool {
        self.faults.iter().any(|planned| wanted(planned.fault.kind()))
    }
}
