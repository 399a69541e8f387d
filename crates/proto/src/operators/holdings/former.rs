//! The smaller quorums that a cluster has outgrown.
//!
//! A member that has missed the growth still counts with them. It may also keep writes that it has
//! acknowledged alone. So they apply to each member until another one has seen it catch up.
//!
//! The default of `w` also rises when a cluster with many replicas enables [`Level::SAFETY`].
//!
//! A cluster that was founded without the feature `resilience` has counted the nodes of one host
//! singly. That time is no stage: nodes store and send numbers of stages, and those of the last
//! release count only the growths.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_ring::{Change, Entry, History, Layout, Member, Membership, NodeId};

use crate::{Feature, Features, Level, data::defaults::default_quorum, majority, quorum_hosts};

/// From this level on, quorums count hosts.
const COUNTS_HOSTS: Level = Level(6);

/// What made a quorum at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Counting {
    /// The number of replicas, at which coordinators cap `w`.
    pub(super) replicas: usize,
    /// Whether the nodes of one host counted singly, because there were fewer hosts than replicas.
    pub(super) counts_nodes: bool,
    /// The `w` of the buckets that had chosen none.
    pub(super) default_w: usize,
}

impl Counting {
    pub(super) fn most_lenient(self, other: Counting) -> Counting {
        Counting {
            replicas: self.replicas.min(other.replicas),
            counts_nodes: self.counts_nodes || other.counts_nodes,
            default_w: self.default_w.min(other.default_w),
        }
    }

    fn is_more_lenient_than(self, later: Counting) -> bool {
        self.most_lenient(later) != later
    }
}

/// The stages of a cluster after which its quorums became larger, the oldest first.
#[derive(Clone, Debug, Default)]
pub struct FormerQuorums {
    stages: Vec<Counting>,
    /// For each node that has changed its disk, the number of stages before the latest change.
    before_disk: BTreeMap<NodeId, u32>,
    /// See [`FormerQuorums::has_counted_singly`].
    counted_singly: BTreeSet<NodeId>,
}

/// The nodes on the ring at one point of the history.
#[derive(Default)]
struct Replay<'a> {
    n: usize,
    level: Level,
    has_regions: bool,
    /// The host of each node; empty if the node has a host of its own.
    hosts: BTreeMap<NodeId, &'a str>,
}

impl<'a> Replay<'a> {
    /// Returns whether the change concerns the quorums.
    fn apply(&mut self, change: &'a Change) -> bool {
        match change {
            Change::Create(founding) => {
                self.n = founding.replicas.into();
                founding.members.iter().for_each(|member| self.add(member));
            }
            Change::Join(member) => self.add(member),
            Change::Leave(node) | Change::Remove(node) => drop(self.hosts.remove(node)),
            Change::Replace { old, new } => {
                self.hosts.remove(old);
                self.add(new);
            }
            Change::Place { node, host, .. } => {
                self.hosts.entry(*node).and_modify(|known| *known = host);
            }
            other => match (Layout::of(other), Feature::enabled_by(other)) {
                (Some(Layout::Replicas(n)), _) => self.n = n.into(),
                (Some(Layout::Regions(_)), _) => self.has_regions = true,
                (_, Some(feature)) => self.level = self.level.max(feature.level()),
                _ => return false,
            },
        }
        true
    }

    fn add(&mut self, member: &'a Member) {
        self.hosts.insert(member.id, &member.host);
    }

    fn counting(&self) -> Counting {
        let mut seen = BTreeSet::new();
        let distinct = self.hosts.values().filter(|host| host.is_empty() || seen.insert(**host));
        let replicas = self.n.min(self.hosts.len());
        let hosts = distinct.take(self.n).count();
        Counting {
            replicas,
            counts_nodes: hosts < self.n && hosts < self.hosts.len(),
            default_w: default_quorum(self.level, self.has_regions, replicas).into(),
        }
    }
}

impl FormerQuorums {
    /// Finds the stages. `membership` must be the fold of `history`.
    pub fn fold(history: &History, membership: &Membership) -> FormerQuorums {
        let ignored = BTreeSet::from_iter(membership.ignored().iter().map(|it| &it.entry));
        let first_level = level_of_founding(history);
        let mut replay = Replay { level: first_level, ..Replay::default() };
        let mut stages = Vec::new();
        let mut before_disk = BTreeMap::new();
        let mut latest: Option<Counting> = None;
        for entry in history.entries().filter(|entry| !ignored.contains(entry)) {
            if let Change::Disk { node, disk } = entry.change()
                && membership.member(node).is_some_and(|state| state.first_disk != Some(*disk))
            {
                before_disk.insert(*node, stages.len() as u32);
            }
            if !replay.apply(entry.change()) {
                continue;
            }
            let now = replay.counting();
            stages.extend(latest.replace(now).filter(|before| before.is_more_lenient_than(now)));
        }
        let counted_singly =
            if first_level >= COUNTS_HOSTS { BTreeSet::new() } else { sharing(membership) };
        FormerQuorums { stages, before_disk, counted_singly }
    }

    /// Whether the cluster has outgrown no quorum.
    pub fn is_empty(&self) -> bool {
        self.stages.is_empty() && self.counted_singly.is_empty()
    }

    /// Whether a member shares its host, in a cluster whose quorums have not always counted hosts.
    /// It may keep such writes until another member has seen it catch up, whatever its stages.
    pub fn has_counted_singly(&self, node: &NodeId) -> bool {
        self.counted_singly.contains(node)
    }

    /// The number of stages.
    pub fn stages(&self) -> u32 {
        self.stages.len() as u32
    }

    /// The number of stages that had ended when a member last changed its disk; 0 if it never has.
    pub fn stages_before_disk(&self, node: &NodeId) -> u32 {
        self.before_disk.get(node).copied().unwrap_or(0)
    }

    /// The most lenient counting of a member that has left only the first `passed` stages behind.
    pub(super) fn after(&self, passed: u32) -> Option<Counting> {
        self.stages.iter().copied().skip(passed as usize).reduce(Counting::most_lenient)
    }

    /// Whether a minority of the replicas could acknowledge a write in a stage after the first
    /// `passed`, by a default that was below `default_w`. No move has spread such a write.
    pub fn has_had_minority(&self, passed: u32, default_w: usize) -> bool {
        let mut stages = self.stages.iter().skip(passed as usize);
        stages.any(|stage| stage.default_w < default_w.min(majority(stage.replicas)))
    }

    /// The number of replicas in the latest stage that had at most `replicas`.
    pub(super) fn replicas_up_to(&self, replicas: usize) -> Option<usize> {
        self.stages.iter().map(|stage| stage.replicas).rfind(|former| *former <= replicas)
    }
}

/// The level that the founding itself has enabled. Its features precede its disks, and no
/// node acknowledges a write before the history names its disk. A migration has another issuer.
fn level_of_founding(history: &History) -> Level {
    let founding = history.entries().find(|entry| matches!(entry.change(), Change::Create(_)));
    let founder = founding.map(Entry::issuer);
    let first = history.entries().take_while(|it| !matches!(it.change(), Change::Disk { .. }));
    Features::of_entries(first.filter(|entry| Some(entry.issuer()) == founder)).level()
}

/// The members that have a disk, and count as one with another such member.
fn sharing(membership: &Membership) -> BTreeSet<NodeId> {
    let hosts = quorum_hosts(membership);
    let mut by_host = BTreeMap::<NodeId, Vec<NodeId>>::new();
    for state in membership.members().filter(|state| state.disk.is_some()) {
        by_host.entry(hosts.of(state.member.id)).or_default().push(state.member.id);
    }
    by_host.into_values().filter(|nodes| nodes.len() > 1).flatten().collect()
}
