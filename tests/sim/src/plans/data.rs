//! Plans with expiry, maps and conditions.

use crate::{
    buckets::Bucket,
    data::{Action, HOUR_MS, Life, YEAR_MS, random_steps},
    history::Key,
    plan::{Fault, MemberChange, Place, Plan},
    plans::{cut, each_after},
    workload::{Action::Data, Step},
};

/// A younger node cannot tell a retry that it has not applied the put.
const CERTAIN_AFTER_MS: u64 = 70_000;

/// Enough keys for each node to lead some, and to issue the rounds of some.
fn keys(bucket: Bucket) -> Vec<Key> {
    (0..12).map(|number| Key::shared(bucket, &format!("k{number}"))).collect()
}

/// Takes each action on all keys, after its pause.
fn in_turn(keys: &[Key], actions: &[(u64, Action)]) -> Vec<Step> {
    let each = |&(wait_ms, action): &(u64, Action)| each_after(wait_ms, 10, keys, Data(action));
    actions.iter().flat_map(each).collect()
}

/// Lets a session reach only one of the nodes.
fn tie(plan: Plan, session: usize, node: usize) -> Plan {
    let others = (0..plan.nodes).filter(|other| *other != node);
    let links: Vec<_> = others.map(|other| (Place::Session(session), Place::Node(other))).collect();
    let lasts_ms = plan.duration_ms;
    cut(plan, 0, lasts_ms, &links)
}

/// Short-lived values replace lasting ones, and others live for an hour. Meanwhile one clock is a
/// year ahead, then a year behind. A second client asks only that node.
pub fn one_clock_jumps_by_a_year(seed: u64) -> Plan {
    let node = seed as usize % 3;
    let keys = keys(Bucket::Timed);
    let (short, long) = keys.split_at(4);
    let lasting = Action::Put(Some(HOUR_MS));
    let plan = Plan::quiet(seed, 3, 24_000)
        .grace(0)
        .session(in_turn(short, &[(0, lasting), (0, Action::Put(None)), (9_000, Action::Get)]))
        .session(in_turn(
            long,
            &[(0, lasting), (4_000, Action::Get), (0, Action::Claim(1)), (6_000, lasting)],
        ))
        .fault(3_000, 7_000, Fault::Clock(node, YEAR_MS))
        .fault(10_001, 12_000, Fault::Clock(node, -YEAR_MS));
    tie(plan, 1, node)
}

/// A node whose clock is a year behind restarts while it reaches no other, and gets expiring puts
/// that it could acknowledge alone.
pub fn wrong_clock_restarts_alone(seed: u64) -> Plan {
    let node = seed as usize % 3;
    Plan::quiet(seed, 3, 20_000)
        .session(in_turn(&keys(Bucket::One)[..3], &[(8_000, Action::BlindPut(HOUR_MS))]))
        .fault(0, 19_000, Fault::Clock(node, -YEAR_MS))
        .fault(0, 19_000, Fault::Island(vec![node], vec![0]))
        .fault(500, 500, Fault::Kill(node))
}

/// One node is down, and another restarts with a clock that is a year behind. It finds itself among
/// its seeds. A client puts expiring values through it.
pub fn wrong_clock_is_its_own_seed(seed: u64) -> Plan {
    let [node, down] = [0, 1].map(|offset| (seed as usize + offset) % 3);
    let plan = Plan { respelled_seeds: true, ..Plan::quiet(seed, 3, 20_000) }
        .session(in_turn(&keys(Bucket::Strict)[..3], &[(10_000, Action::BlindPut(HOUR_MS))]))
        .fault(0, 19_000, Fault::Clock(node, -YEAR_MS))
        .fault(0, 19_000, Fault::Kill(down))
        .fault(500, 500, Fault::Kill(node));
    tie(plan, 0, node)
}

/// Like [`wrong_clock_restarts_alone`], but the machine runs two nodes, which hear each other.
pub fn wrong_machine_restarts_alone(seed: u64) -> Plan {
    let nodes = [0, 3].map(|offset| seed as usize % 3 + offset);
    Plan { machines: 3, ..Plan::quiet(seed, 6, 30_000) }
        .session(in_turn(&keys(Bucket::One)[..3], &[(12_000, Action::BlindPut(HOUR_MS))]))
        .fault(0, 29_000, Fault::Clock(nodes[0], -YEAR_MS))
        .fault(0, 29_000, Fault::Island(nodes.into(), vec![0]))
        .fault(500, 500, Fault::Kill(nodes[0]))
        .fault(500, 500, Fault::Kill(nodes[1]))
}

/// Three clients race with conditional puts and updates. Each reaches another node only.
pub fn writers_race_through_all_nodes(seed: u64) -> Plan {
    let mut steps = Vec::new();
    for bucket in [Bucket::Plain, Bucket::Lww] {
        let [swapped, counter] = ["swapped", "counter"].map(|name| Key::shared(bucket, name));
        steps.extend(vec![Step::new(1, Data(Action::Swap), &swapped); 10]);
        steps.extend(vec![Step::new(0, Data(Action::Count), &counter); 10]);
    }
    // By then the connections to the other nodes have timed out.
    steps[0].wait_ms = 8_000;
    let plan = Plan::quiet(seed, 3, 40_000);
    (0..3).fold(plan, |plan, number| tie(plan.session(steps.clone()), number, number))
}

/// Two nodes cannot reach each other, so both lead some keys. A client reads at one of them, and
/// writes long after another client has replaced that at the other one.
pub fn two_nodes_lead(seed: u64) -> Plan {
    let [one, other] = [0, 1].map(|offset| (seed as usize + offset) % 3);
    let keys = keys(Bucket::Strict);
    let plan = Plan::quiet(2 * seed + 1, 3, 40_000)
        .session(in_turn(&keys, &[(8_000, Action::Look), (16_000, Action::Swap)]))
        .session(in_turn(&keys, &[(12_000, Action::Swap)]));
    let link = (Place::Node(one), Place::Node(other));
    cut(tie(tie(plan, 0, one), 1, other), 0, 40_000, &[link])
}

/// A conditional put wins, and its answer is lost. Another one replaces it, and all nodes restart.
/// The retry then finds a changed key, and no trace of the first attempt.
pub fn winner_is_forgotten_before_its_retry(seed: u64) -> Plan {
    let key = [Key::shared(Bucket::Strict, "k0")];
    let plan = Plan::quiet(seed, 3, 12_000)
        .session(in_turn(&key, &[(0, Action::Swap), (0, Action::Look), (1_000, Action::Swap)]))
        .session(in_turn(&key, &[(2_300, Action::Put(None))]))
        .fault(2_500, 100, Fault::Blackout);
    (0..3).fold(plan, |plan, node| {
        plan.fault(1_000, 1_550, Fault::Cut(Place::Node(node), Place::Session(0)))
            // An earlier retry would leave its mark.
            .fault(2_250, 300, Fault::Cut(Place::Session(0), Place::Node(node)))
    })
}

/// The first attempt to claim a key is slow. The retry is forwarded to the same leader, and fails.
/// The key is deleted, and then the first attempt arrives.
pub fn first_attempt_arrives_last(seed: u64) -> Plan {
    let (node, key) = (seed as usize % 3, [Key::shared(Bucket::Strict, "k0")]);
    let claim = Action::Claim(HOUR_MS);
    let mut plan = Plan::quiet(seed, 3, 8_000)
        .session(in_turn(&key, &[(0, claim), (1_000, claim)]))
        .session(in_turn(&key, &[(2_000, Action::Delete)]))
        .fault(995, 60, Fault::SlowNode(node, 1_500))
        .fault(1_055, 1_435, Fault::Cut(Place::Session(0), Place::Node(node)));
    // The retry must come before the silent connection is closed.
    plan.sessions[0].timeout_ms = 1_000;
    Plan { warm_up_ms: CERTAIN_AFTER_MS, ..plan }
}

/// Conditional puts are forwarded to a slow leader, which is cut off when only it has them. It
/// leaves, and another client claims the keys at their new replicas. Only then come the retries.
pub fn leader_leaves_before_the_retry(seed: u64) -> Plan {
    let [leader, asked] = [0, 1].map(|offset| (seed as usize + offset) % 4);
    let (keys, claim) = (&keys(Bucket::Strict)[..6], Action::Claim(HOUR_MS));
    let mut plan = Plan { warm_up_ms: CERTAIN_AFTER_MS, ..Plan::quiet(seed, 4, 50_000) };
    for (number, key) in keys.chunks(1).enumerate() {
        plan = plan.session(in_turn(key, &[(10_000, claim)]));
        plan.sessions[number].timeout_ms = 38_000;
        for node in 0..4 {
            let cut_at_ms = if node == asked { 10_900 } else { 0 };
            let lasts_ms = if node == asked { 19_000 } else { 50_000 };
            let link = Fault::Cut(Place::Session(number), Place::Node(node));
            plan = plan.fault(cut_at_ms, lasts_ms, link);
        }
    }
    plan.session(in_turn(keys, &[(26_000, claim)]))
        .fault(9_900, 2_000, Fault::SlowNode(leader, 400))
        .fault(11_450, 34_000, Fault::Island(vec![leader], Vec::new()))
        .fault(11_450, 34_000, Fault::Cut(Place::Operator, Place::Node(leader)))
        .fault(15_000, 0, Fault::Change(MemberChange::Leave(leader)))
}

/// Increments are repeated while they are live, after a round has removed the tombstone of their
/// map, and at the end, when their ids are forgotten.
pub fn removed_changes_are_repeated(seed: u64) -> Plan {
    let actions = [
        (0, Action::Increment),
        (0, Action::Repeat),
        (0, Action::Delete),
        (4_000, Action::Repeat),
        (0, Action::Get),
    ];
    Plan::quiet(seed, 3, 6_000).grace(0).session(in_turn(&keys(Bucket::Strict)[..3], &actions))
}

/// One node misses the touches of a value and of two maps. It then writes the value before its
/// old expiry, and the maps after theirs. A fourth key has a short value beside a lasting one.
pub fn node_misses_touches(seed: u64) -> Plan {
    let [one, other] = [0, 1].map(|offset| (seed as usize + offset) % 3);
    let keys = keys(Bucket::Strict);
    let (value, maps, mixed) = (&keys[..1], &keys[1..3], &keys[3..4]);
    let (put, get, add) = (Action::BlindPut, Action::Get, Action::Add(Life::Sliding(10_000)));
    let plan = Plan::quiet(2 * seed + 1, 3, 30_000)
        .session(in_turn(&keys[..3], &[(13_000, Action::Touch(HOUR_MS))]))
        .session(in_turn(value, &[(8_000, put(10_000)), (0, get), (8_000, put(1)), (8_000, get)]))
        .session(in_turn(maps, &[(8_000, add), (14_000, add), (0, get)]))
        .session(in_turn(mixed, &[(0, put(HOUR_MS)), (0, put(1_000)), (8_000, get)]));
    let plan = tie(tie(tie(plan, 0, other), 1, one), 2, one);
    cut(plan, 0, 30_000, &[(Place::Node(one), Place::Node(other))])
}

/// A node misses the touch of a map, and gets changes after the old expiry. By then the only
/// replica that it reaches is slow to read.
pub fn lone_node_has_missed_a_touch(seed: u64) -> Plan {
    let [lone, other, third] = [0, 1, 2].map(|offset| (seed as usize + offset) % 3);
    let (key, add) = (&keys(Bucket::Strict)[..1], Action::Add(Life::Sliding(10_000)));
    let mut plan = Plan::quiet(2 * seed + 1, 3, 30_000)
        .session(in_turn(key, &[(13_000, Action::Touch(HOUR_MS))]))
        .session(in_turn(key, &[(8_000, add)]))
        .session(in_turn(key, &[(22_000, add)]));
    plan = tie(tie(tie(plan, 0, other), 1, lone), 2, lone);
    plan = cut(plan, 0, 30_000, &[(Place::Node(lone), Place::Node(other))]);
    plan.fault(21_990, 3_000, Fault::SlowReads(third, 3_000))
}

/// One node misses the beginning of a window, and gets a change in the middle of it.
pub fn node_misses_a_window(seed: u64) -> Plan {
    let [one, other] = [0, 1].map(|offset| (seed as usize + offset) % 3);
    let (key, add) = (&keys(Bucket::Strict)[..1], Action::Add(Life::Window(15_000)));
    let plan = Plan::quiet(2 * seed + 1, 3, 20_000)
        .session(in_turn(key, &[(8_000, add)]))
        .session(in_turn(key, &[(15_000, add), (0, Action::Get)]));
    cut(tie(tie(plan, 0, other), 1, one), 0, 20_000, &[(Place::Node(one), Place::Node(other))])
}

/// Clients count through one node. For moments, the answers to what it forwards are lost.
pub fn forwarder_hears_no_answer(seed: u64) -> Plan {
    let (node, keys) = (seed as usize % 5, keys(Bucket::Plain));
    let mut plan = Plan::quiet(seed, 5, 14_000);
    for (number, key) in keys.chunks(1).enumerate() {
        let add = (1_000, Action::Add(Life::Unlimited));
        let steps = in_turn(key, &[(8_000, Action::Get), add, add, add, add]);
        plan = tie(plan.session(steps), number, node);
    }
    (0..5).filter(|other| *other != node).fold(plan, |plan, other| {
        plan.fault(9_500, 1_500, Fault::Cut(Place::Node(other), Place::Node(node)))
    })
}

/// Clients work for longer than the cutoff is behind. When rounds have begun to remove expired
/// values and ids, a node gets an empty disk or an old one, or is replaced. One client asks only
/// the node with the other disk, and repeats old changes there.
pub fn disk_changes_after_a_cutoff(seed: u64) -> Plan {
    const DURATION_MS: u64 = 110_000;
    let (node, fault) = match seed % 4 {
        0 => (0, Fault::Wipe(0)),
        1 => (1, Fault::Restore(1, 70_000)),
        2 => (2, Fault::Snapshot(2, 70_000)),
        _ => (3, Fault::Change(MemberChange::Replace(0, 3))),
    };
    let map = Key::shared(Bucket::Strict, "map");
    let mut repeats = vec![Step::new(200, Data(Action::Repeat), &map); 100];
    repeats[0].wait_ms = 80_000;
    let plan = Plan::quiet(2 * seed, 3, DURATION_MS)
        .spares(usize::from(node == 3))
        .grace(1_000)
        .session(repeats)
        .session(random_steps(seed, DURATION_MS, 1_000))
        .session(random_steps(!seed, 15_000, 100))
        .fault(80_000, 500, fault);
    tie(plan, 0, node)
}
