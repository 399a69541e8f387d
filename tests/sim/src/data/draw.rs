//! Adds random requests and a very wrong clock to a plan.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    buckets::Bucket,
    data::{Action, HOUR_MS, Life, YEAR_MS},
    history::Key,
    plan::{Fault, Place, Plan, PlannedFault, SessionPlan, Work},
    workload::{self, Step},
};

/// Adds three clients, and often lets one clock jump by a year. Half of the plans have machines
/// with two nodes, and half have seeds in another spelling. Uses its own random numbers, so that
/// the rest of the plan does not depend on it.
pub fn draw(plan: &mut Plan) {
    let mut random = StdRng::seed_from_u64(plan.seed ^ 0xda7a);
    let first = plan.sessions.len();
    for number in first..first + 3 {
        let work = Work::Steps(random_steps(random.random(), plan.duration_ms, 300));
        plan.sessions.push(SessionPlan { work, ..SessionPlan::draw(number, &mut random) });
        for planned in &mut plan.faults {
            match &mut planned.fault {
                Fault::Island(_, sessions) if random.random_bool(0.5) => sessions.push(number),
                Fault::Cut(Place::Session(cut), _) | Fault::Cut(_, Place::Session(cut))
                    if random.random_bool(0.2) =>
                {
                    *cut = number;
                }
                _ => {}
            }
        }
    }
    let node = random.random_range(0..plan.nodes);
    for _ in 0..random.random_range(0..3) {
        // It ends in time: a clock that stays a year behind stops the collection of expired values.
        let at_ms = random.random_range(0..plan.duration_ms - 1);
        let lasts_ms = random.random_range(1..plan.duration_ms - at_ms);
        let fault = Fault::Clock(node, if random.random_bool(0.5) { YEAR_MS } else { -YEAR_MS });
        plan.faults.push(PlannedFault { at_ms, lasts_ms, fault });
    }
    plan.respelled_seeds = random.random_bool(0.5);
    if random.random_bool(0.5) {
        plan.machines = plan.nodes.div_ceil(2).max(3);
    }
}

/// Like [`draw`], with named quorums, because the numbers of the other buckets assume n = 3.
pub fn draw_regional(plan: &mut Plan, loses_region: bool) {
    draw(plan);
    // A machine would lie in both regions.
    plan.machines = 0;
    for session in &mut plan.sessions {
        let Work::Steps(steps) = &mut session.work else { continue };
        for Step { key, .. } in steps {
            key.bucket = match key.bucket {
                Bucket::Strict | Bucket::Timed => Bucket::Majority,
                Bucket::Plain if !loses_region => Bucket::Local,
                _ => Bucket::Remote,
            };
        }
    }
}

/// Random steps of all kinds for `duration_ms`, with pauses of up to `pause_ms_max`.
pub fn random_steps(seed: u64, duration_ms: u64, pause_ms_max: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let (mut steps, mut at_ms) = (Vec::new(), 0);
    while at_ms < duration_ms {
        let ttl_ms = if random.random_bool(0.3) { HOUR_MS } else { random.random_range(1..8_000) };
        let mut bucket = [Bucket::Strict, Bucket::Plain, Bucket::Lww][random.random_range(0..3)];
        // Only with strict quorums can the checker tell which changes must not begin a window.
        let window = Life::Window(if bucket == Bucket::Strict { 12_000 } else { 3_000 });
        let short_ms = random.random_range(1..10_000);
        let (name, action) = match (random.random_range(0..15), random.random_range(0..20)) {
            (0, 0) if random.random_bool(0.5) => ("map", Action::Crowd),
            (0..4, 0..8) => ("map", Action::Edit(Life::Unlimited)),
            (0..4, 8) => ("map", Action::Increment),
            (0..4, 9..12) => ("map", Action::Add(Life::Unlimited)),
            (0..4, 12..15) => ("map", Action::Repeat),
            (0..4, 15) => ("map", Action::Delete),
            (0..4, 16..18) => ("map", Action::Look),
            (0..4, _) => ("map", Action::Get),
            (4..7, 0..5) => ("expiring", Action::Put(Some(ttl_ms))),
            (4..7, 5..7) => ("expiring", Action::Put(None)),
            (4..7, 7..9) => ("expiring", Action::BlindPut(ttl_ms)),
            (4..7, 9..12) => ("expiring", Action::Claim(ttl_ms)),
            (4..7, 12) => ("expiring", Action::Delete),
            (4..7, 13) => ("expiring", Action::Look),
            (4..7, 14..17) => ("expiring", Action::Touch(short_ms)),
            (4..7, _) => ("expiring", Action::Get),
            (7..9, 0..15) => ("swapped", Action::Swap),
            (7..9, _) => ("swapped", Action::Look),
            (9, _) => ("counter", Action::Count),
            (10..13, 0..5) => ("sliding", Action::Edit(Life::Sliding(short_ms))),
            (10..13, 5..9) => ("sliding", Action::Add(Life::Sliding(short_ms))),
            (10..13, 9..13) => ("sliding", Action::Touch(short_ms)),
            (10..13, 13) => ("sliding", Action::Delete),
            (10..13, 14) => ("sliding", Action::Look),
            (10..13, _) => ("sliding", Action::Get),
            (_, 0..5) => ("window", Action::Edit(window)),
            (_, 5..12) => ("window", Action::Add(window)),
            (_, 12) => ("window", Action::Look),
            _ => ("window", Action::Get),
        };
        if (name, bucket) == ("expiring", Bucket::Strict) {
            bucket = Bucket::Timed;
        }
        let wait_ms = random.random_range(1..pause_ms_max);
        steps.push(Step::new(wait_ms, workload::Action::Data(action), &Key::shared(bucket, name)));
        at_ms += wait_ms;
    }
    steps
}
