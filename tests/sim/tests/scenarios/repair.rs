//! Replicas that lack data, and repair themselves.

use std::time::Duration;

use dynkv_node::storage::Space;
use dynkv_sim::{
    buckets::Bucket,
    disk::Speed,
    history::Key,
    plan::{Fault, Plan},
    plans,
    workload::{Action, Step},
    world::{World, simulate},
};
use tokio::time::sleep;

use crate::{assert_none, assert_some, check, check_each, final_values, plain_key, repeat};

/// A seed with anti-entropy.
fn even(seed: u64) -> u64 {
    2 * seed
}

/// Writes many keys once, and one key repeatedly.
fn steps() -> Vec<Step> {
    let keys = (0..20).map(|number| Key::shared(Bucket::Plain, &format!("k{number}")));
    keys.map(|key| Step::new(50, Action::BlindPut, &key))
        .chain(repeat(10, 100, Action::PutAfterPut, &plain_key()))
        .collect()
}

#[test]
fn wiped_replica_heals_without_traffic() {
    let coverage = check(|seed| {
        Plan::quiet(even(seed), 3, 10_000).session(steps()).fault(
            5_000,
            1_000,
            Fault::Wipe(seed as usize % 3),
        )
    });
    assert_some(&coverage, "wiped disks");
    assert_none(&coverage, "repairs after the faults");
}

/// A node with hints loses its disk before the target is back.
#[test]
fn lost_hints_are_repaired() {
    let coverage = check(|seed| {
        let target = seed as usize % 4;
        Plan::quiet(even(seed), 4, 14_000)
            .session(steps())
            .fault(200, 9_800, Fault::Kill(target))
            .fault(6_000, 1_000, Fault::Wipe((target + 1 + seed as usize % 3) % 4))
    });
    assert_some(&coverage, "nodes: hints_kept");
    assert_some(&coverage, "nodes: states_pulled");
    assert_none(&coverage, "repairs after the faults");
}

/// The records of all home replicas but one are damaged. Damaged records must not be served, and
/// not count as absent.
#[test]
fn one_good_copy_heals_the_others() {
    check_each(
        |seed| {
            let good = seed as usize % 3;
            let plan = Plan::quiet(seed, 3, 15_000).session(steps());
            (0..3)
                .filter(|node| *node != good)
                .fold(plan, |plan, node| plan.fault(6_000, 1_000, Fault::Rot(node, 1)))
        },
        |report| {
            assert_some(&report.coverage, "nodes: records_healed");
            assert_eq!(final_values(report, &plain_key()).len(), 1);
        },
    );
}

#[test]
fn healing_waits_for_a_failing_disk() {
    let coverage = check(plans::last_good_copy_is_on_a_failing_disk);
    assert_some(&coverage, "gets failed");
    assert_some(&coverage, "nodes: records_healed");
}

#[test]
fn damaged_records_heal_under_load() {
    let keys = [plain_key(), Key::shared(Bucket::Strict, "k0"), Key::shared(Bucket::Lww, "k0")];
    let coverage = check(|seed| {
        Plan::quiet(seed, 4, 20_000).random_sessions(3, &keys).fault(
            4_000,
            1_000,
            Fault::Rot(seed as usize % 4, 1),
        )
    });
    assert_some(&coverage, "nodes: records_healed");
}

/// With some seeds the node also restarts, and builds its trees from the drifted index.
#[test]
fn drifted_index_is_corrected() {
    let coverage = check(|seed| {
        let node = seed as usize % 3;
        let plan = Plan::quiet(seed, 3, 20_000).session(steps()).fault(
            6_000,
            1_000,
            Fault::Drift(node, 2),
        );
        if seed % 4 < 2 { plan } else { plan.fault(6_001, 500, Fault::Kill(node)) }
    });
    assert_some(&coverage, "nodes: tree_drifts");
    assert_none(&coverage, "repairs after the faults");
    assert_none(&coverage, "gets failed");
}

/// Writes wait for the slow disk of one replica, so some of its roots differ most of the time.
#[test]
fn comparisons_under_load_follow_only_lasting_differences() {
    simulate(async {
        let mut world = World::new(2, 3);
        world.anti_entropy = true;
        world.create_cluster(64, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        for number in 0..20 {
            client.put("b", format!("early{number}"), "v").await.expect("no faults yet");
        }
        sleep(Duration::from_secs(5)).await;
        world.hosts[2].disk.set_speed(Speed { sync: Duration::from_millis(100), ..Speed::USUAL });
        for writer in 0..4 {
            let client = client.clone();
            tokio::spawn(async move {
                for number in 0..2_000 {
                    drop(client.put("b", format!("late{writer}-{number}"), "v").await);
                    sleep(Duration::from_millis(40)).await;
                }
            });
        }
        let before = world.counters();
        sleep(Duration::from_secs(25)).await;
        let after = world.counters();
        let more = |name: &str| after.get(name).unwrap_or(&0) - before.get(name).unwrap_or(&0);
        let unequal = more("comparisons").saturating_sub(more("comparisons_equal"));
        // A comparison of roots takes two messages, and so does each step of a descent.
        let steps = (more("tree_messages") / 2).saturating_sub(more("comparisons"));
        assert!(unequal >= 3 && steps < unequal / 2, "{steps} steps, {unequal} unequal roots");

        // No client touches the early keys again, so only comparisons can bring them back.
        world.kill(2);
        let disk = world.hosts[2].disk.clone();
        let early = || {
            let records = disk.content(Space::Records, &[]);
            records.iter().filter(|(key, _)| key.windows(5).any(|it| it == b"early")).count()
        };
        disk.drop_entries(Space::Records, 1);
        disk.drop_entries(Space::Digests, 1);
        assert_eq!(early(), 0);
        world.start(2);
        sleep(Duration::from_secs(25)).await;
        assert_eq!(early(), 20);
    });
}

#[test]
fn write_over_a_lost_record_counts_once() {
    simulate(async {
        let mut world = World::new(1, 3);
        world.create_cluster(8, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        sleep(Duration::from_secs(12)).await;
        for _ in 0..2 {
            world.hosts[2].disk.drop_entries(Space::Records, 1);
            for key in 0..40 {
                client.put("b", format!("k{key}"), "v").w(3).dw(3).await.unwrap();
            }
            assert_eq!(client.status(world.hosts[2].id).await.unwrap().records, 40);
        }
    });
}
