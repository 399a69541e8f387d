//! Written plans that several tests use: scenarios, and hunts for planted bugs.

pub mod data;
pub mod garbage;
pub mod membership;
pub mod moving;

use crate::{
    buckets::Bucket,
    disk::{DiskErrors, Operation},
    history::Key,
    plan::{Fault, Place, Plan},
    workload::{Action, Step},
};

/// Applies `action` to one key after the other: the first after `first_ms`, the others every
/// `pause_ms`.
fn each_after(first_ms: u64, pause_ms: u64, keys: &[Key], action: Action) -> Vec<Step> {
    let wait_ms = |at| if at == 0 { first_ms } else { pause_ms };
    keys.iter().enumerate().map(|(at, key)| Step::new(wait_ms(at), action, key)).collect()
}

/// Cuts links in both directions.
fn cut(plan: Plan, at_ms: u64, lasts_ms: u64, links: &[(Place, Place)]) -> Plan {
    links.iter().fold(plan, |plan, &(one, other)| {
        plan.fault(at_ms, lasts_ms, Fault::Cut(one, other)).fault(
            at_ms,
            lasts_ms,
            Fault::Cut(other, one),
        )
    })
}

/// Twice, all clients reach only two of five nodes. For some keys both are fallbacks, and write
/// hints. The hints are delivered in between, so the fallbacks forget them. The second time they
/// must not reuse dots of the first.
pub fn fallback_writes_twice(seed: u64) -> Plan {
    let side: Vec<usize> = vec![seed as usize % 5, (seed as usize + 1) % 5];
    let steps = |action| {
        (0..120)
            .map(|turn| {
                Step::new(250, action, &Key::shared(Bucket::Plain, &format!("k{}", turn % 10)))
            })
            .collect()
    };
    Plan::quiet(seed, 5, 50_000)
        .session(steps(Action::ReadModifyWrite))
        .session(steps(Action::BlindPut))
        .fault(1_000, 12_000, Fault::Island(side.clone(), vec![0, 1]))
        .fault(22_000, 12_000, Fault::Island(side, vec![0, 1]))
}

/// A home replica is down while its keys are written for the last time. It comes back with a slow
/// disk, receives its hints, and loses power at about that time. Every write that it has
/// acknowledged must be on its disk, or still be a hint.
pub fn hint_target_loses_power(seed: u64) -> Plan {
    let target = seed as usize % 4;
    let keys = (0..10).map(|number| Key::shared(Bucket::Plain, &format!("k{number}")));
    let steps = keys.map(|key| Step::new(300, Action::BlindPut, &key)).collect();
    Plan::quiet(seed, 4, 30_000)
        .session(steps)
        .fault(500, 9_500, Fault::Kill(target))
        .fault(9_900, 5_000, Fault::SlowDisk(target, 400))
        .fault(10_100 + 100 * (seed % 20), 2_000, Fault::PowerLoss(target))
}

/// All nodes lose power, several times, while their slow disks sync many new values. Each value is
/// on one disk before it is acknowledged.
pub fn all_nodes_lose_power(seed: u64) -> Plan {
    let plan = (0..8).fold(Plan::quiet(2 * seed + 1, 3, 5_000), |plan, writer| {
        let keys = (0..40).map(|number| Key::shared(Bucket::Plain, &format!("k{writer}-{number}")));
        plan.session(keys.map(|key| Step::new(20, Action::BlindPut, &key)).collect())
    });
    let plan = (0..3).fold(plan, |plan, node| plan.fault(0, 5_000, Fault::SlowDisk(node, 400)));
    let at_ms = |turn: u64| 400 + 20 * (seed % 20) + 1_000 * turn;
    (0..4).fold(plan, |plan, turn| plan.fault(at_ms(turn), 200, Fault::Blackout))
}

/// A node loses power before its slow disk has synced the last writes. It has acknowledged them, so
/// there are no hints: only comparisons can repair it, in all parts of the trees.
pub fn unsynced_writes_are_lost(seed: u64) -> Plan {
    let target = seed as usize % 3;
    let keys = (0..24).map(|number| Key::shared(Bucket::Plain, &format!("k{seed}-{number}")));
    let steps = keys.map(|key| Step::new(20, Action::BlindPut, &key)).collect();
    Plan::quiet(2 * seed, 3, 12_000)
        .session(steps)
        .fault(0, 2_000, Fault::SlowDisk(target, 1_500))
        .fault(900, 500, Fault::PowerLoss(target))
}

/// The third home replica misses the last writes, because it cannot reach the first. Then all
/// records of the second are damaged, and the first is cut off. The remaining two must not answer
/// as if they had everything.
pub fn damaged_replica_beside_outdated_one(seed: u64) -> Plan {
    let (ahead, rotten) = (seed as usize % 3, (seed as usize + 1) % 3);
    let behind = 3 - ahead - rotten;
    let keys: Vec<Key> =
        (0..6).map(|number| Key::shared(Bucket::Strict, &format!("k{number}"))).collect();
    let writes = (0..30).map(|turn| Step::new(150, Action::PutAfterPut, &keys[turn % 6])).collect();
    let reads = (0..60)
        .map(|turn| Step::new(if turn == 0 { 11_000 } else { 100 }, Action::Get, &keys[turn % 6]));
    let (ahead_at, behind_at) = (Place::Node(ahead), Place::Node(behind));
    let plan = Plan::quiet(2 * seed + 1, 3, 25_000).session(writes).session(reads.collect());
    cut(plan, 200, 20_000, &[(ahead_at, behind_at)])
        .fault(10_000, 10_000, Fault::Split(vec![ahead]))
        .fault(10_500, 100, Fault::Rot(rotten, 1))
}

/// A second process starts with a node's certificate and an empty disk. Other nodes must not take
/// this disk for the node's new one: the node would set its own disk aside, with all its data.
pub fn twin_on_an_empty_disk(seed: u64) -> Plan {
    let keys = ["k0", "k1"].map(|name| Key::shared(Bucket::Plain, name));
    Plan::quiet(seed, 3, 15_000).random_sessions(2, &keys).fault(
        2_000 + 50 * (seed % 20),
        8_000,
        Fault::Twin(seed as usize % 3),
    )
}

/// Each key is written once. Then two of three nodes lose their disks at the same time, while
/// clients read. One copy of each key is left, so no read may say that a key does not exist. The
/// third node is slow, so the other two ask each other first, and copy the keys late.
pub fn two_disks_are_replaced_at_once(seed: u64) -> Plan {
    let keys: Vec<Key> =
        (0..20).map(|number| Key::shared(Bucket::Wide, &format!("k{number}"))).collect();
    let puts = keys.iter().map(|key| Step::new(50, Action::BlindPut, key)).collect();
    let gets = |offset: usize| {
        let get = |turn| {
            let wait_ms = if turn == 0 { 4_000 } else { 10 };
            Step::new(wait_ms, Action::Get, &keys[(turn + offset) % keys.len()])
        };
        (0..400).map(get).collect()
    };
    let [one, other, last] = [0, 1, 2].map(|offset| (seed as usize + offset) % 3);
    let mut plan = Plan::quiet(seed, 3, 20_000)
        .session(puts)
        .session(gets(0))
        .session(gets(10))
        // Slow disks copy slowly.
        .fault(4_400, 10_000, Fault::SlowDisk(one, 200))
        .fault(4_400, 10_000, Fault::SlowDisk(other, 200))
        .fault(4_400, 10_000, Fault::SlowNode(last, 100))
        .fault(4_500, 300, Fault::Wipe(one))
        .fault(4_500, 300 + 20 * (seed % 10), Fault::Wipe(other))
        .lost_at_once(2);
    plan.sessions.iter_mut().for_each(|session| session.timeout_ms = 300);
    // The readers reach only the nodes with empty disks.
    let links = [1, 2].map(|reader| (Place::Session(reader), Place::Node(last)));
    cut(plan, 4_400, 6_000, &links)
}

/// Keys are deleted, and their tombstones dropped. Then one of five nodes restarts with an old copy
/// of its disk, and another with an empty disk. Clients reach both, but the other three nodes do
/// not. The old disk must not admit the empty one. Otherwise the two could acknowledge writes, and
/// lose them when the old disk is set aside.
pub fn old_disk_meets_empty_disk(seed: u64) -> Plan {
    let (old, new) = (seed as usize % 5, (seed as usize + 1 + seed as usize / 5 % 4) % 5);
    let keys: Vec<Key> =
        (0..10).map(|number| Key::shared(Bucket::Strict, &format!("k{number}"))).collect();
    let all = |wait_ms, action| each_after(wait_ms, 50, &keys, action);
    let deleted = [all(300, Action::BlindPut), all(3_000, Action::DeleteOnly)].concat();
    let written = [all(16_000, Action::BlindPut), all(1_000, Action::BlindPut)].concat();
    Plan::quiet(2 * seed, 5, 30_000)
        .grace(0)
        .session(deleted)
        .session(written)
        .fault(13_000, 10_000, Fault::Split(vec![old, new]))
        // The copy still has the values.
        .fault(13_100, 300, Fault::Restore(old, 10_000))
        .fault(13_200, 300, Fault::Wipe(new))
}

/// Clients write and read with strict quorums while a node is restored from a snapshot. The copy
/// lacks the latest writes, so its node must not answer reads before it has copied them. `old` is
/// the way to restore it.
pub fn snapshot_under_strict_requests(seed: u64, old: impl Fn(usize, u64) -> Fault) -> Plan {
    let keys: Vec<Key> =
        (0..6).map(|number| Key::shared(Bucket::Strict, &format!("k{number}"))).collect();
    let plan = Plan::quiet(seed, 3, 20_000);
    let plan =
        keys.iter().fold(plan, |plan, key| {
            plan.session(vec![Step::new(150, Action::ReadModifyWrite, key); 90])
                .session(vec![Step::new(110, Action::Get, key); 120])
        });
    plan.fault(7_000, 200, old(seed as usize % 3, 4_000))
}

/// Keys are deleted, and their tombstones dropped. Then a node is restored from a snapshot that
/// still has the values.
pub fn snapshot_from_before_a_delete(seed: u64) -> Plan {
    let keys: Vec<Key> =
        (0..6).map(|number| Key::shared(Bucket::Plain, &format!("k{number}"))).collect();
    let all = |wait_ms, action| each_after(wait_ms, 50, &keys, action);
    let deleted = [all(300, Action::BlindPut), all(3_000, Action::DeleteOnly)].concat();
    Plan::quiet(2 * seed, 4, 25_000).grace(0).session(deleted).fault(
        14_000,
        300,
        Fault::Snapshot(seed as usize % 4, 12_000),
    )
}

/// A replica with a full disk misses puts and deletes. Then the records of the second replica are
/// damaged, while the third one cannot read its disk. The second must not heal from the first.
pub fn last_good_copy_is_on_a_failing_disk(seed: u64) -> Plan {
    let [behind, damaged, failing] = [0, 1, 2].map(|role| (seed as usize + role) % 3);
    let keys: Vec<Key> =
        (0..8).map(|number| Key::shared(Bucket::Strict, &format!("k{number}"))).collect();
    let steps = [
        each_after(0, 20, &keys, Action::BlindPut),
        each_after(2_000, 20, &keys[..4], Action::ReadModifyWrite),
        each_after(20, 20, &keys[4..], Action::DeleteOnly),
        each_after(4_000, 20, &keys, Action::Get),
        each_after(500, 20, &keys, Action::Get),
    ];
    let errors = DiskErrors { operation: Operation::Read, after: 0, times: u32::MAX };
    Plan::quiet(seed, 3, 30_000)
        .session(steps.concat())
        .fault(1_500, 18_500, Fault::FullDisk(behind))
        .fault(5_000, 12_000, Fault::DiskErrors(failing, errors))
        .fault(5_500, 1_000, Fault::Rot(damaged, 1))
}
