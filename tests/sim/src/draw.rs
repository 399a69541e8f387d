//! Random plans, drawn from seeds.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    buckets::Bucket,
    data,
    disk::{DiskErrors, Operation},
    history::Key,
    keepers,
    network::{Latency, Weather},
    plan::{
        Fault, FaultKind, MemberChange, Place, Plan, PlannedFault, Release, SessionPlan,
        WARM_UP_MS_MIN, Work,
    },
    regions::{self, WEST},
};

/// From this seed on, some plans have watchers.
const WATCHING_SEEDS: u64 = 6_000_000;

/// From this seed on, every third plan changes the members. Lower seeds keep the plans with which
/// they have once found bugs.
const MOVING_SEEDS: u64 = 1_000_000;

impl Plan {
    /// Draws the plan of `seed` with random kinds of faults.
    pub fn draw(seed: u64) -> Plan {
        let mut random = StdRng::seed_from_u64(seed);
        let kinds: Vec<FaultKind> =
            FaultKind::ALL.into_iter().filter(|_| random.random_bool(0.35)).collect();
        if seed >= keepers::FIRST_SEED && seed % 37 == 3 {
            return Plan::draw_large(seed, &kinds);
        }
        if seed >= regions::FIRST_SEED && seed % 11 == 1 {
            return Plan::draw_regional(seed, &kinds);
        }
        Plan::draw_with(seed, &kinds)
    }

    /// Draws the plan of `seed` with these kinds of faults only.
    pub fn draw_with(seed: u64, kinds: &[FaultKind]) -> Plan {
        let mut random = StdRng::seed_from_u64(seed ^ 0x5eed);
        let nodes = random.random_range(3..=5);
        let session_count = random.random_range(2..=5);
        let duration_ms = random.random_range(10_000..40_000);
        let mut plan = Plan {
            seed,
            nodes,
            spares: 0,
            zones: 0,
            regional_n: None,
            machines: 0,
            respelled_seeds: false,
            seedless: false,
            two_disks: kinds.iter().any(|kind| kind.loses_disk()),
            lost_at_once: 1,
            grace_ms: draw_grace(seed),
            keys: draw_keys(&mut random),
            sessions: (0..session_count)
                .map(|number| SessionPlan::draw(number, &mut random))
                .collect(),
            ballast: 0,
            watchers: seed >= WATCHING_SEEDS && seed % 7 < 2,
            warm_up_ms: if random.random_bool(0.5) { WARM_UP_MS_MIN } else { 70_000 },
            duration_ms,
            faults: Vec::new(),
        };
        plan.draw_faults(&mut random, kinds);
        if seed >= MOVING_SEEDS && seed.is_multiple_of(3) {
            plan.draw_changes();
        }
        // Only with a short grace period does a run wait for the collection of garbage.
        if seed >= data::FIRST_SEED && seed % 5 == 2 && plan.grace_ms.is_some() {
            data::draw(&mut plan);
        }
        plan
    }

    /// Draws a plan with two regions and cuts between them. In one of four, a region is given up.
    /// In the others, n changes.
    pub fn draw_regional(seed: u64, kinds: &[FaultKind]) -> Plan {
        let mut random = StdRng::seed_from_u64(seed ^ 0x7265_6769);
        let loses_region = seed % 8 < 2;
        let nodes = if loses_region { 6 } else { random.random_range(4..=6) };
        let buckets = [Bucket::Majority, Bucket::Remote, Bucket::Local, Bucket::Plain];
        // Only the first two outlive a region.
        let buckets = buckets.into_iter().take(if loses_region { 2 } else { 4 });
        let keys: Vec<Key> =
            buckets.flat_map(|it| ["k0", "k1"].map(|name| Key::shared(it, name))).collect();
        let duration_ms = random.random_range(10_000..25_000);
        let mut plan = Plan::quiet(seed, nodes, duration_ms).zones(6).random_sessions(4, &keys);
        (plan.grace_ms, plan.two_disks) = (draw_grace(seed), true);
        let mut kinds = kinds.to_vec();
        kinds.retain(|kind| !(loses_region && kind.loses_disk()));
        plan.draw_faults(&mut random, &kinds);
        for cut in [Fault::Split(WEST.into()), Fault::Island(WEST.into(), vec![1, 3])] {
            plan = plan.fault(
                random.random_range(0..duration_ms),
                random.random_range(100..6_000),
                cut,
            );
        }
        plan.watchers = seed % 7 < 3;
        if seed % 5 < 3 && plan.grace_ms.is_some() {
            data::draw_regional(&mut plan, loses_region);
        }
        let mut n = if loses_region { 6 } else { random.random_range(3..=nodes as u8) };
        plan.regional_n = Some(n);
        let mut at_ms = random.random_range(100..duration_ms / 2);
        if loses_region {
            let changes =
                WEST.map(MemberChange::Remove).into_iter().chain([MemberChange::Replicas(3)]);
            return changes.fold(plan, |plan, it| plan.fault(2 * at_ms, 0, Fault::Change(it)));
        }
        if seed.is_multiple_of(3) {
            plan.draw_changes();
        }
        let least = if plan.loses_disk() { 3 } else { 2 };
        while at_ms < duration_ms {
            let other = random.random_range(least..nodes as u8);
            n = other + u8::from(other >= n);
            plan = plan.fault(at_ms, 0, Fault::Change(MemberChange::Replicas(n)));
            at_ms += random.random_range(100..duration_ms);
        }
        plan
    }

    /// Draws a plan with twelve or more hosts, in which keepers change and garbage is collected. In
    /// one of five, the cluster grows from nine hosts, so that the limit begins under faults.
    fn draw_large(seed: u64, kinds: &[FaultKind]) -> Plan {
        let mut random = StdRng::seed_from_u64(seed ^ 0x6b65_6570);
        let (grows, keys) = (seed.is_multiple_of(5), draw_keys(&mut random));
        let duration_ms = random.random_range(20_000..40_000);
        let mut plan = Plan::quiet(seed, 12, duration_ms).random_sessions(3, &keys);
        plan.grace_ms = draw_grace(seed).or(Some(0));
        plan.two_disks = kinds.iter().any(|kind| kind.loses_disk());
        plan.draw_faults(&mut random, kinds);
        if grows {
            plan.spares = 3;
            for node in 9..12 {
                let join = Fault::Change(MemberChange::Join(node));
                plan = plan.fault(random.random_range(0..duration_ms / 2), 0, join);
            }
        } else {
            plan.draw_changes();
        }
        if seed % 5 == 2 {
            data::draw(&mut plan);
            plan.machines = plan.machines.min(1) * 12;
        }
        plan
    }

    /// Adds member changes. At least three members remain, and at most one disk is lost. Uses
    /// its own random numbers, so that the rest of the plan does not depend on it.
    pub fn draw_changes(&mut self) {
        let mut random = StdRng::seed_from_u64(self.seed ^ 0x6d6f_7665);
        let mut active: Vec<usize> = (0..self.nodes).collect();
        let spares = random.random_range(1..=3);
        let mut unused: Vec<usize> = (self.nodes..self.nodes + spares).collect();
        self.nodes += spares;
        self.spares += spares;
        let mut at_ms = 0;
        for _ in 0..random.random_range(1..=5) {
            at_ms += random.random_range(100..self.duration_ms / 3);
            let mut take =
                |from: &mut Vec<usize>| from.swap_remove(random.random_range(0..from.len()));
            let may_die = !self.loses_disk();
            let change = match at_ms % 5 {
                0 | 1 if !unused.is_empty() => {
                    let joins = unused.remove(0);
                    active.push(joins);
                    MemberChange::Join(joins)
                }
                2 if active.len() > 3 => MemberChange::Leave(take(&mut active)),
                3 if active.len() > 3 && may_die => MemberChange::Remove(take(&mut active)),
                4 if !unused.is_empty() && may_die => {
                    let (old, new) = (take(&mut active), unused.remove(0));
                    active.push(new);
                    MemberChange::Replace(old, new)
                }
                _ => {
                    let node = take(&mut active);
                    active.push(node);
                    MemberChange::Weight(node, random.random_range(1..=5))
                }
            };
            self.two_disks |= change.victim().is_some();
            self.faults.push(PlannedFault { at_ms, lasts_ms: 0, fault: Fault::Change(change) });
        }
    }

    fn draw_faults(&mut self, random: &mut StdRng, kinds: &[FaultKind]) {
        let mut kinds = kinds.to_vec();
        // In half of the plans faults end soon, in the others they overlap.
        let lasts_ms_max = if random.random_bool(0.5) { 3_000 } else { 10_000 };
        let mut at_ms = 0;
        while !kinds.is_empty() {
            at_ms += random.random_range(200..3000);
            if at_ms >= self.duration_ms {
                break;
            }
            let kind = kinds[random.random_range(0..kinds.len())];
            if kind.loses_disk() {
                kinds.retain(|kind| !kind.loses_disk());
            }
            let lasts_ms = match kind {
                // Sometimes longer than idle timeouts and the retry window.
                FaultKind::Pause => {
                    let most = if random.random_bool(0.3) { 60_000 } else { 6_000 };
                    random.random_range(500..most)
                }
                _ => random.random_range(100..lasts_ms_max),
            };
            let fault = match draw_fault(kind, random, self.nodes, self.sessions.len(), at_ms) {
                Fault::Restore(node, age_ms)
                    if self.seed >= MOVING_SEEDS && self.seed.is_multiple_of(2) =>
                {
                    Fault::Snapshot(node, age_ms)
                }
                fault => fault,
            };
            self.faults.push(PlannedFault { at_ms, lasts_ms, fault });
        }
    }
}

impl SessionPlan {
    pub(crate) fn draw(number: usize, random: &mut StdRng) -> SessionPlan {
        let timeout_ms =
            if random.random_bool(0.7) { 5_000 } else { random.random_range(200..10_000) };
        SessionPlan { number, seed: random.random(), timeout_ms, work: Work::Random }
    }
}

/// Uses its own random numbers, so that the rest of the plan does not depend on it.
fn draw_grace(seed: u64) -> Option<u64> {
    let mut random = StdRng::seed_from_u64(seed ^ 0x96ace);
    random.random_bool(0.6).then(|| [0, 200, 1_000, 3_000][random.random_range(0..4)])
}

fn draw_keys(random: &mut StdRng) -> Vec<Key> {
    let mut buckets = Bucket::ALL.to_vec();
    while buckets.len() > 3 {
        buckets.swap_remove(random.random_range(0..buckets.len()));
    }
    let mut keys = Vec::new();
    for bucket in buckets {
        for number in 0..random.random_range(1..=3) {
            keys.push(Key::shared(bucket, &format!("k{number}")));
        }
    }
    keys
}

fn draw_fault(
    kind: FaultKind,
    random: &mut StdRng,
    nodes: usize,
    sessions: usize,
    at_ms: u64,
) -> Fault {
    let node = random.random_range(0..nodes);
    match kind {
        FaultKind::Change => Fault::Change(MemberChange::Weight(node, random.random_range(1..=5))),
        FaultKind::Upgrade => Fault::Restart(node, Release::New),
        FaultKind::Kill => Fault::Kill(node),
        FaultKind::PowerLoss => Fault::PowerLoss(node),
        FaultKind::Blackout => Fault::Blackout,
        FaultKind::Pause => Fault::Pause(node),
        FaultKind::Cut => {
            let other = match random.random_range(0..3) {
                0 => Place::Session(random.random_range(0..sessions)),
                _ => Place::Node((node + random.random_range(1..nodes)) % nodes),
            };
            match random.random_bool(0.5) {
                true => Fault::Cut(Place::Node(node), other),
                false => Fault::Cut(other, Place::Node(node)),
            }
        }
        FaultKind::Split => {
            let side: Vec<usize> = (0..nodes).filter(|_| random.random_bool(0.4)).collect();
            let side = if side.is_empty() { vec![node] } else { side };
            match random.random_bool(0.5) {
                true => Fault::Split(side),
                false => {
                    Fault::Island(side, (0..sessions).filter(|_| random.random_bool(0.6)).collect())
                }
            }
        }
        FaultKind::Storm => Fault::Storm(draw_weather(random)),
        FaultKind::SlowNode => Fault::SlowNode(node, random.random_range(2..500)),
        FaultKind::SlowDisk => Fault::SlowDisk(node, random.random_range(2..=400)),
        FaultKind::DiskErrors => {
            let operation =
                if random.random_bool(0.7) { Operation::Write } else { Operation::Read };
            let times = if random.random_bool(0.5) { 1 } else { u32::MAX };
            Fault::DiskErrors(
                node,
                DiskErrors { operation, after: random.random_range(0..20), times },
            )
        }
        FaultKind::FullDisk => Fault::FullDisk(node),
        FaultKind::Clock => Fault::Clock(node, random.random_range(-45_000..45_000)),
        FaultKind::Move => Fault::Move(node),
        FaultKind::Wipe => Fault::Wipe(node),
        FaultKind::Restore => Fault::Restore(node, random.random_range(0..=at_ms)),
        FaultKind::Snapshot => Fault::Snapshot(node, random.random_range(0..=at_ms)),
        FaultKind::Clone => Fault::Clone(node),
        FaultKind::Twin => Fault::Twin(node),
        FaultKind::Rot => Fault::Rot(node, random.random_range(1..=8)),
        FaultKind::Drift => Fault::Drift(node, random.random_range(2..=8)),
    }
}

fn draw_weather(random: &mut StdRng) -> Weather {
    let latency = if random.random_bool(0.5) {
        Latency::Uniform {
            min: Duration::from_micros(100),
            max: Duration::from_millis(random.random_range(1..200)),
        }
    } else {
        Latency::LongTail { typical: Duration::from_micros(random.random_range(100..5_000)) }
    };
    Weather {
        latency,
        lost_percent: random.random_range(0..20),
        duplicated_percent: random.random_range(0..10),
    }
}
