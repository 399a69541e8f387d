//! Which node to ask first, by distance, latency and recent failures. No I/O, no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_net::{FAR, Liveness};
use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::calls::waiting::{Cause, Doubts, Facts, Step, Time, Waiting, Work};

/// The age at which a latency counts as stale. The node is then measured again, because it may have
/// become faster.
const STALE: Duration = Duration::from_secs(10);
/// The shortest time between two requests that measure a stale node.
const TRIAL_PAUSE: Duration = Duration::from_secs(1);
/// How often a latency counts. A node that was blocked for a moment gives many answers at once, all
/// of them slow. Together they count as one.
const SAMPLE_PERIOD: Duration = Duration::from_millis(10);
/// The time that a failure adds to a node's latency. It doubles with each further failure, up to
/// the maximum, and halves in each half-life without one.
const PENALTY_FIRST: Duration = Duration::from_millis(500);
const PENALTY_MAX: Duration = Duration::from_secs(8);
const PENALTY_HALF_LIFE: Duration = Duration::from_secs(2);
/// A smaller penalty no longer keeps a node from being preferred or measured.
const PENALTY_MIN: Duration = Duration::from_millis(50);

/// A node that has not reacted in a turn leads nothing for this time, even if it answers again. One
/// that loses packets would otherwise get the same command once more.
const BAN: Duration = Duration::from_secs(1);

/// A node in the client's process is asked first unless it takes this many times as long as
/// another one. Latencies vary by more than the hop that it saves.
const DIRECT_FACTOR: u32 = 4;

/// A node counts as this much slower if another one is nearer. It answers from the replicas around
/// it, which the client's latest writes may not have reached yet.
const FARTHER_COST: Duration = Duration::from_millis(300);

/// A quiet node counts as this much slower. It may be back before a far one could answer.
const QUIET_COST: Duration = Duration::from_millis(200);

/// Whether the client is connected to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// Connected.
    Up,
    /// Connected, but [quiet](Liveness::Quiet).
    Quiet,
    /// Not connected yet, or no longer.
    Unknown,
    /// The latest attempt to connect failed, or the node is silent or falters.
    Down,
}

impl From<Liveness> for Reach {
    fn from(liveness: Liveness) -> Reach {
        match liveness {
            Liveness::Steady => Reach::Up,
            Liveness::Quiet => Reach::Quiet,
            _ => Reach::Down,
        }
    }
}

/// The time that recent failures add to a node's latency.
#[derive(Clone, Copy, Debug, Default)]
struct Penalty {
    /// Its size at `failed_at`.
    size: Duration,
    failed_at: Option<Instant>,
}

impl Penalty {
    fn left(self, now: Instant) -> Duration {
        let Some(failed_at) = self.failed_at else { return Duration::ZERO };
        let age = now.saturating_duration_since(failed_at).as_secs_f64();
        self.size.mul_f64((-age / PENALTY_HALF_LIFE.as_secs_f64()).exp2())
    }

    fn raise(&mut self, now: Instant) {
        self.size = (self.left(now) * 2).clamp(PENALTY_FIRST, PENALTY_MAX);
        self.failed_at = Some(now);
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct NodeHealth {
    /// Exponentially weighted mean of the latencies.
    latency: Duration,
    measured_at: Option<Instant>,
    /// When the node was last ranked first so that it is measured again.
    tried_at: Option<Instant>,
    /// For all failures, and for those with enough time. Only these move a leader.
    penalty: Penalty,
    penalty_as_leader: Penalty,
    /// Until when it leads nothing.
    banned_until: Option<Instant>,
    /// Whether another replica has led in its place when it was last the first one.
    is_left: bool,
    /// Whether the node is in this process, and gets its requests in memory.
    is_direct: bool,
}

impl NodeHealth {
    fn cost(&self, now: Instant) -> Duration {
        let latency = if self.is_direct { self.latency / DIRECT_FACTOR } else { self.latency };
        latency + self.penalty.left(now)
    }

    fn is_stale(&self, now: Instant) -> bool {
        let older =
            |at: Option<Instant>, age| at.is_none_or(|at| now.saturating_duration_since(at) >= age);
        older(self.measured_at, STALE)
            && older(self.tried_at, TRIAL_PAUSE)
            && self.penalty.left(now) < PENALTY_MIN
    }
}

/// The latencies and failures of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Health {
    nodes: BTreeMap<NodeId, NodeHealth>,
    pub(crate) doubts: Doubts,
    /// How often a leader was left.
    pub(crate) leaders_left: u64,
}

impl Health {
    /// Records that `node` answered after `latency`.
    pub(crate) fn answered(&mut self, node: NodeId, work: Work, latency: Duration, now: Instant) {
        self.doubts.answered(node, work, now.checked_sub(latency).unwrap_or(now));
        let has_recovered = !self.doubts.doubts_writes(node, now);
        let node = self.nodes.entry(node).or_default();
        if has_recovered {
            node.penalty = Penalty::default();
            node.penalty_as_leader = Penalty::default();
        }
        let age = node.measured_at.map(|at| now.saturating_duration_since(at));
        if age.is_some_and(|age| age < SAMPLE_PERIOD) {
            return;
        }
        // The usual gain of 1/8 (RFC 6298), but a new latency replaces a stale mean.
        let stale = age.is_none_or(|age| age >= STALE);
        node.latency = if stale { latency } else { (node.latency * 7 + latency) / 8 };
        node.measured_at = Some(now);
    }

    /// Records that `node` is in this process.
    pub(crate) fn set_direct(&mut self, node: NodeId) {
        self.nodes.entry(node).or_default().is_direct = true;
    }

    /// Records a failure that makes other nodes the better choice for a while.
    pub(crate) fn failed(&mut self, node: NodeId, time: Time, now: Instant) {
        let node = self.nodes.entry(node).or_default();
        node.penalty.raise(now);
        if time == Time::Enough {
            node.penalty_as_leader.raise(now);
        }
    }

    /// Records that `node` has not reacted in a turn.
    pub(crate) fn ban(&mut self, node: NodeId, now: Instant) {
        self.nodes.entry(node).or_default().banned_until = Some(now + BAN);
    }

    pub(crate) fn is_banned(&self, node: NodeId, now: Instant) -> bool {
        self.nodes.get(&node).is_some_and(|node| Some(now) < node.banned_until)
    }

    /// The next step of an attempt whose node has this liveness.
    pub(crate) fn decide(
        &mut self,
        attempt: &mut Waiting,
        liveness: Liveness,
        now: Instant,
    ) -> Step {
        let usual = self.latency(attempt.node).unwrap_or_default();
        let step = attempt.next(&mut self.doubts, Facts { now, liveness, usual });
        match step {
            Step::Wait(_) | Step::Hedge(Cause::Quiet) => {}
            Step::Hedge(Cause::Overdue) => {
                self.nodes.entry(attempt.node).or_default().penalty.raise(now);
            }
            Step::Hedge(Cause::Failed) | Step::Abandon => {
                self.failed(attempt.node, Time::Enough, now);
            }
        }
        step
    }

    /// Whether `node` is no stuck leader, and has not failed recently except for lack of time.
    pub(crate) fn may_lead(&self, node: NodeId, now: Instant) -> bool {
        self.nodes.get(&node).is_none_or(|node| node.penalty_as_leader.left(now) < PENALTY_MIN)
            && !self.doubts.is_stuck_leader(node, now)
            && !self.is_banned(node, now)
    }

    /// Moves the sick ones of these home replicas to the end, and keeps the order of the others.
    pub(crate) fn put_leader_first(&mut self, homes: &mut [(NodeId, Reach)], now: Instant) {
        let Some(&(first, _)) = homes.first() else { return };
        homes.sort_by_key(|&(node, reach)| (reach == Reach::Down, !self.may_lead(node, now)));
        let is_left = homes[0].0 != first;
        let was_left = &mut self.nodes.entry(first).or_default().is_left;
        self.leaders_left += u64::from(is_left && !*was_left);
        *was_left = is_left;
    }

    /// The usual latency of a node, if it has answered before.
    pub(crate) fn latency(&self, node: NodeId) -> Option<Duration> {
        let node = self.nodes.get(&node).filter(|node| node.measured_at.is_some())?;
        Some(node.latency)
    }

    /// The time of the latest answer of `node`, or up to [`SAMPLE_PERIOD`] before it.
    pub(crate) fn answered_at(&self, node: NodeId) -> Option<Instant> {
        self.nodes.get(&node)?.measured_at
    }

    /// Whether `node` has failed recently.
    pub(crate) fn is_suspect(&self, node: NodeId, now: Instant) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.penalty.left(now) >= PENALTY_MIN)
    }

    /// Sorts `candidates`, best first: connected nodes before the others, then by latency,
    /// penalty and distance.
    ///
    /// `preferred` comes first, unless it is quiet or down, or has failed recently. Without a
    /// preferred node, a node with a stale latency occasionally comes first, to be measured again,
    /// unless another node is nearer.
    pub(crate) fn rank(
        &mut self,
        candidates: &mut [(NodeId, Reach)],
        preferred: Option<NodeId>,
        distance: impl Fn(NodeId) -> Duration,
        now: Instant,
    ) {
        let well = candidates
            .iter()
            .filter(|(id, reach)| *reach <= Reach::Quiet && !self.is_suspect(*id, now));
        let farther = match candidates.iter().all(|(id, _)| distance(*id).is_zero()) {
            true => FAR,
            false => FAR + well.map(|(id, _)| distance(*id)).min().unwrap_or_default(),
        };
        // Usually no latency is stale, which saves a second search for each node.
        let mut fresh = 0;
        let stale_until = now.checked_sub(STALE);
        let mut cost = |id: NodeId| {
            let node = self.nodes.get(&id);
            fresh += usize::from(node.is_some_and(|node| node.measured_at > stale_until));
            let cost = node.map_or(Duration::ZERO, |node| node.cost(now));
            let distance = distance(id);
            if distance < farther { cost } else { cost.max(distance) + FARTHER_COST }
        };
        candidates.sort_by_cached_key(|&(id, reach)| match reach {
            Reach::Quiet => (Reach::Up, cost(id) + QUIET_COST),
            _ => (reach, cost(id)),
        });
        let preferred = preferred.filter(|&id| !self.is_suspect(id, now)).and_then(|id| {
            candidates.iter().position(|&(other, reach)| {
                other == id && matches!(reach, Reach::Up | Reach::Unknown)
            })
        });
        if let Some(at) = preferred {
            candidates[..=at].rotate_right(1);
            return;
        }
        let needs_trial = |&(id, reach): &(NodeId, Reach)| {
            reach == Reach::Up
                && self.nodes.get(&id).is_none_or(|node| node.is_stale(now))
                && distance(id) < farther
        };
        if fresh < candidates.len()
            && let Some(at) = candidates.iter().position(needs_trial)
        {
            self.nodes.entry(candidates[at].0).or_default().tried_at = Some(now);
            candidates[..=at].rotate_right(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::calls::{attempts::RetryPolicy, specification::attempt, waiting::Choice};

    fn node(n: usize) -> NodeId {
        format!("n{n}").parse().unwrap()
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn order(health: &mut Health, preferred: Option<usize>, now: Instant) -> Vec<NodeId> {
        let mut nodes = [1, 2, 3].map(|n| (node(n), Reach::Up));
        health.rank(&mut nodes, preferred.map(node), |_| ms(0), now);
        nodes.map(|(id, _)| id).to_vec()
    }

    /// Three measured nodes: n1 is the slowest, n3 the fastest.
    fn measured(now: Instant) -> Health {
        let mut health = Health::default();
        for (n, latency) in [(1, ms(30)), (2, ms(20)), (3, ms(10))] {
            health.answered(node(n), Work::Read, latency, now);
        }
        health
    }

    #[test]
    fn node_in_the_process_comes_first_unless_sick() {
        let now = Instant::now();
        let mut health = measured(now);
        health.set_direct(node(1));
        assert_eq!(order(&mut health, None, now), [node(1), node(3), node(2)]);
        health.answered(node(1), Work::Read, ms(500), now + SAMPLE_PERIOD);
        assert_eq!(order(&mut health, None, now), [node(3), node(2), node(1)]);
        let mut health = measured(now);
        health.set_direct(node(1));
        health.failed(node(1), Time::Enough, now);
        assert_eq!(order(&mut health, None, now), [node(3), node(2), node(1)]);
    }

    #[test]
    fn only_a_failure_with_enough_time_moves_a_leader() {
        let now = Instant::now();
        let mut health = measured(now);
        for (limit, leader, left) in [(ms(1), 3, 0), (ms(99), 3, 0), (ms(100), 1, 1), (ms(1), 1, 1)]
        {
            health.failed(node(3), Time::of(limit, ms(0)), now);
            let mut homes = [3, 1, 2].map(|n| (node(n), Reach::Up));
            health.put_leader_first(&mut homes, now);
            assert_eq!((homes[0].0, health.leaders_left), (node(leader), left));
            assert_eq!(order(&mut health, None, now)[2], node(3));
        }
    }

    #[test]
    fn fastest_node_comes_first_unless_one_is_preferred() {
        let now = Instant::now();
        let mut health = measured(now);
        assert_eq!(order(&mut health, None, now), [node(3), node(2), node(1)]);
        assert_eq!(order(&mut health, Some(1), now), [node(1), node(3), node(2)]);
        assert_eq!(order(&mut health, Some(9), now), [node(3), node(2), node(1)]);
        health.failed(node(1), Time::Enough, now);
        assert_eq!(order(&mut health, Some(1), now), [node(3), node(2), node(1)]);
    }

    #[test]
    fn farther_node_comes_first_only_if_the_nearest_is_sick() {
        let now = Instant::now();
        let first = |health: &mut Health| {
            let mut nodes = [3, 2, 1].map(|n| (node(n), Reach::Up));
            let distances = BTreeMap::from([1, 2, 3].map(|n| (node(n), ms(40) * n as u32)));
            health.rank(&mut nodes, None, |id| distances[&id], now);
            nodes[0].0
        };
        let mut health = Health::default();
        health.answered(node(1), Work::Read, ms(250), now);
        assert_eq!(first(&mut health), node(1));
        health.failed(node(1), Time::Enough, now);
        assert_eq!(first(&mut health), node(2));
    }

    #[test]
    fn latency_is_smoothed() {
        let now = Instant::now();
        let mut health = measured(now);
        let later = now + SAMPLE_PERIOD;
        // They count as one answer: (7 * 10 + 80) / 8 = 18.75
        (0..9).for_each(|_| health.answered(node(3), Work::Read, ms(80), later));
        assert_eq!(order(&mut health, None, now)[0], node(3));
        health.answered(node(3), Work::Read, ms(80), later + SAMPLE_PERIOD);
        assert_eq!(order(&mut health, None, now)[0], node(2));
    }

    #[test]
    fn penalty_decays() {
        let mut now = Instant::now();
        let mut health = measured(now);
        health.failed(node(3), Time::Enough, now);
        assert_eq!(order(&mut health, None, now), [node(2), node(1), node(3)]);
        // The penalty of n3 decays below the latencies of n1 and n2, which must not become stale.
        for _ in 0..20 {
            now += ms(1000);
            health.answered(node(1), Work::Read, ms(30), now);
            health.answered(node(2), Work::Read, ms(20), now);
        }
        assert_eq!(order(&mut health, None, now)[0], node(3));
    }

    #[test]
    fn penalty_is_bounded() {
        let now = Instant::now();
        let mut health = measured(now);
        for _ in 0..100 {
            health.failed(node(3), Time::Enough, now);
        }
        let cost = health.nodes[&node(3)].cost(now);
        assert_eq!(cost, PENALTY_MAX + ms(10));
    }

    #[test]
    fn slow_node_is_overtaken_within_budget() {
        let now = Instant::now();
        let mut health = Health::default();
        let sent_at = now + ms(200_000);
        let may = |health: &mut Health, waited, farthest| {
            let mut attempt = Waiting {
                farthest,
                ..attempt(node(1), RetryPolicy::Read, Choice::Fastest, sent_at)
            };
            let step = health.decide(&mut attempt, Liveness::Steady, sent_at + waited);
            step == Step::Hedge(Cause::Overdue)
        };
        (0..20).for_each(|_| assert!(may(&mut health, ms(100), ms(0))));
        assert!(!may(&mut health, ms(9000), ms(0)), "the allowance of a new client is used up");
        (0..50).for_each(|_| health.answered(node(1), Work::Read, ms(20), now));
        assert!(!may(&mut health, ms(159), ms(0)));
        assert!(!may(&mut health, ms(160), ms(1)));
        (0..5).for_each(|_| assert!(may(&mut health, ms(160), ms(0))));
        assert!(!may(&mut health, ms(9000), ms(0)));
        (0..10_000)
            .for_each(|n| health.answered(node(1), Work::Read, ms(1), now + n * SAMPLE_PERIOD));
        assert!(!may(&mut health, ms(99), ms(0)));
        assert_eq!((0..100).filter(|_| may(&mut health, ms(100), ms(0))).count(), 20);
    }

    #[test]
    fn slow_node_is_measured_again_occasionally() {
        let mut now = Instant::now();
        let mut health = measured(now);
        health.answered(node(1), Work::Read, ms(9000), now);
        now += STALE;
        health.answered(node(2), Work::Read, ms(20), now);
        health.answered(node(3), Work::Read, ms(10), now);
        assert_eq!(order(&mut health, None, now)[0], node(1));
        // No second request measures n1 before the first one has its answer.
        assert_eq!(order(&mut health, None, now)[0], node(3));
        assert_eq!(order(&mut health, None, now + TRIAL_PAUSE)[0], node(1));
        health.answered(node(1), Work::Read, ms(5), now + TRIAL_PAUSE);
        assert_eq!(order(&mut health, None, now + TRIAL_PAUSE)[0], node(1));
    }

    proptest! {
        #[test]
        fn ranking_keeps_all_nodes_and_puts_down_ones_last(
            reach in prop::collection::vec(0..3u8, 0..6),
            failed in prop::collection::vec(0..6usize, 0..8),
            preferred in prop::option::of(0..6usize),
        ) {
            let now = Instant::now();
            let mut health = Health::default();
            for &n in &failed {
                health.failed(node(n), Time::Enough, now);
            }
            let reaches = [Reach::Up, Reach::Unknown, Reach::Down];
            let before: Vec<_> =
                reach.iter().enumerate().map(|(n, &r)| (node(n), reaches[usize::from(r)])).collect();
            let mut after = before.clone();
            health.rank(&mut after, preferred.map(node), |_| ms(0), now);
            let sorted = |mut nodes: Vec<_>| { nodes.sort(); nodes };
            prop_assert_eq!(sorted(before), sorted(after.clone()));
            // The first node may be preferred or stale, but is down only if all nodes are.
            let reach_of: Vec<_> = after.iter().map(|&(_, reach)| reach).collect();
            prop_assert!(reach_of.iter().skip(1).is_sorted());
            if reach_of.iter().any(|&r| r != Reach::Down) {
                prop_assert!(reach_of[0] != Reach::Down);
            }
        }
    }
}
