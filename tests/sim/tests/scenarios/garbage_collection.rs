//! Garbage collection: nothing may bring back a value whose tombstone was dropped.

use dynkv_sim::{
    buckets::Bucket,
    gc_rounds,
    history::Key,
    network::{Latency, Weather},
    plan::{Fault, Plan},
    plans,
    workload::{Action, Step},
};
use std::time::Duration;

use crate::{
    assert_none, assert_some, check, check_each, final_values, first_seeds, plain_key, repeat,
};

const DROPPED: &str = "nodes: tombstones_dropped";
const COMPACTED: &str = "nodes: contexts_compacted";
const REFUSED: &str = "nodes: states_refused_outdated";
const SET_ASIDE: &str = "nodes: disks_set_aside";

/// A client that writes a key, and deletes it after a while.
fn deleted(key: &Key, after_ms: u64) -> Vec<Step> {
    vec![Step::new(500, Action::BlindPut, key), Step::new(after_ms, Action::DeleteOnly, key)]
}

/// The first `count` keys of a bucket.
fn keys(count: usize) -> Vec<Key> {
    (0..count).map(|at| Key::shared(Bucket::Strict, &format!("k{at}"))).collect()
}

#[test]
fn all_garbage_is_collected() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(2 * seed, 4, 15_000).grace(200);
        keys(3).iter().fold(plan, |plan, key| {
            plan.session(repeat(8, 300, Action::ReadModifyWrite, key)).session(deleted(key, 6_000))
        })
    });
    assert_some(&coverage, DROPPED);
    assert_some(&coverage, COMPACTED);
    assert_none(&coverage, SET_ASIDE);
    assert_none(&coverage, "puts unknown");
}

/// A replica with the value is away during the delete, for longer than the grace period.
#[test]
fn tombstone_waits_for_absent_replica() {
    for what in [|node| Fault::Kill(node), |node| Fault::Split(vec![node])] {
        check_each(
            |seed| {
                Plan::quiet(2 * seed, 3, 25_000)
                    .grace(0)
                    .session(deleted(&plain_key(), 3_000))
                    .fault(2_000, 18_000, what(seed as usize % 3))
            },
            |report| {
                assert_some(&report.coverage, DROPPED);
                assert_eq!(final_values(report, &plain_key()), Vec::<&str>::new());
            },
        );
    }
}

/// The absent node is not a home replica, but it keeps hints.
#[test]
fn tombstone_waits_for_absent_hint_holder() {
    let coverage = check(|seed| {
        let homes_down = seed as usize % 5;
        let plan = Plan::quiet(2 * seed, 5, 40_000).grace(0);
        let plan = keys(4).iter().fold(plan, |plan, key| plan.session(deleted(key, 4_000)));
        // Hints for the first node are kept by others, which are away during the deletes.
        plan.fault(100, 2_500, Fault::Kill(homes_down))
            .fault(2_550, 15_000, Fault::Kill((homes_down + 3) % 5))
            .fault(2_600, 15_000, Fault::Split(vec![(homes_down + 4) % 5]))
    });
    assert_some(&coverage, "nodes: hints_kept");
    assert_some(&coverage, DROPPED);
}

/// Datagrams take seconds, so writes arrive after the tombstones that replaced them were dropped.
#[test]
fn delayed_write_after_collection_is_refused() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(2 * seed, 4, 30_000).grace(0).random_sessions(3, &keys(3));
        (0..6).fold(plan, |plan, turn| {
            let slow = Fault::SlowNode((seed as usize + turn as usize) % 4, 700);
            let storm = Weather {
                latency: Latency::LongTail { typical: Duration::from_millis(20) },
                lost_percent: 10,
                duplicated_percent: 10,
            };
            plan.fault(1_000 + 4_500 * turn, 2_000, slow).fault(
                3_100 + 4_500 * turn,
                1_500,
                Fault::Storm(storm),
            )
        })
    });
    assert_some(&coverage, DROPPED);
    assert_some(&coverage, REFUSED);
}

/// Read repair and anti-entropy repair replicas that were cut off or wiped, while keys are deleted.
#[test]
fn deletes_survive_concurrent_repair() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(2 * seed, 3, 25_000).grace(100).random_sessions(3, &keys(4));
        let plan = plan.fault(7_500, 300, Fault::Wipe(seed as usize % 3));
        (0..5).fold(plan, |plan, turn| {
            plan.fault(500 + 4_500 * turn, 1_800, Fault::Split(vec![(seed + turn) as usize % 3]))
        })
    });
    assert_some(&coverage, DROPPED);
    assert_some(&coverage, "nodes: states_pulled");
}

/// A node restarts with a copy of its disk from before the delete, after the tombstone was dropped.
#[test]
fn old_disk_is_set_aside() {
    check_each(
        |seed| {
            Plan::quiet(2 * seed, 4, 25_000)
                .grace(0)
                .session(deleted(&plain_key(), 4_000))
                .session(repeat(
                    60,
                    300,
                    Action::ReadModifyWrite,
                    &Key::shared(Bucket::Strict, "k0"),
                ))
                // The copy still has the value.
                .fault(14_000, 300, Fault::Restore(seed as usize % 4, 12_000))
        },
        |report| {
            assert_some(&report.coverage, "restored disks");
            assert_some(&report.coverage, DROPPED);
            assert_some(&report.coverage, SET_ASIDE);
            assert_some(&report.coverage, "nodes: disks_admitted");
            assert_eq!(final_values(report, &plain_key()), Vec::<&str>::new());
        },
    );
}

/// An old disk must be recognised even if its first message is the next round of garbage
/// collection.
#[test]
fn old_disk_is_recognised_by_the_next_round() {
    let coverage = check(|seed| {
        let plan =
            Plan::quiet(2 * seed + 1, 5, 25_000).grace(0).session(deleted(&plain_key(), 2_000));
        let plan = keys(3).iter().fold(plan, |plan, key| {
            plan.session(repeat(50, 250, Action::ReadModifyWrite, key)).session(repeat(
                20,
                900,
                Action::Delete,
                key,
            ))
        });
        plan.fault(12_000, 100, Fault::Restore(seed as usize % 5, 10_000))
    });
    assert_some(&coverage, SET_ASIDE);
}

/// An empty disk is admitted during rounds of garbage collection.
#[test]
fn empty_disk_is_admitted_during_collection() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(2 * seed, 4, 20_000).grace(0).random_sessions(3, &keys(4));
        plan.fault(6_000, 200, Fault::Wipe(seed as usize % 4))
    });
    assert_some(&coverage, "nodes: disks_admitted");
    assert_some(&coverage, DROPPED);
}

/// A member that knows of a membership change must refuse rounds of nodes that do not.
#[test]
fn rounds_of_another_history_are_refused() {
    for seed in first_seeds(3) {
        assert_eq!(gc_rounds::check_foreign_rounds(seed), Ok(()));
    }
}

/// An old disk and an empty one reach only each other.
#[test]
fn old_disk_does_not_admit_an_empty_one() {
    check_each(plans::old_disk_meets_empty_disk, |report| {
        assert_some(&report.coverage, DROPPED);
        assert_some(&report.coverage, SET_ASIDE);
        assert_some(&report.coverage, "nodes: disks_admitted");
    });
}

#[test]
fn outages_may_exceed_the_grace_period() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(2 * seed, 3, 40_000)
            .grace(200)
            .random_sessions(3, &[plain_key(), keys(1).remove(0)]);
        (0..5).fold(plan, |plan, turn| {
            let node = (seed + turn) as usize % 3;
            let what = if turn % 2 == 0 { Fault::PowerLoss(node) } else { Fault::Pause(node) };
            plan.fault(1_000 + 7_500 * turn, 5_000, what)
        })
    });
    assert_some(&coverage, DROPPED);
    assert_some(&coverage, "nodes: gc_abandoned");
}

/// With even seeds, a tombstone is damaged on every home replica, and there is no good copy to heal
/// it. With odd seeds one good copy is left.
#[test]
fn damaged_tombstones_are_collected() {
    check_each(
        |seed| {
            let plan = Plan::quiet(2 * seed, 3, 20_000).grace(6_000);
            let plan = keys(3)
                .iter()
                .chain([&plain_key()])
                .fold(plan, |plan, key| plan.session(deleted(key, 3_000)));
            let rotten = (0..3).filter(|node| seed % 2 == 0 || *node != seed as usize % 3);
            rotten.fold(plan, |plan, node| plan.fault(5_000, 100, Fault::Rot(node, 1)))
        },
        |report| {
            assert_some(&report.coverage, DROPPED);
            assert_eq!(final_values(report, &plain_key()), Vec::<&str>::new());
        },
    );
}

/// A home replica loses power before its dropped tombstones are gone from the disk, and the records
/// that return are damaged. The other replicas no longer have these keys.
#[test]
fn returned_damaged_tombstones_are_dropped() {
    let coverage = check(|seed| {
        let node = seed as usize % 3;
        let all =
            |wait_ms, action| keys(24).into_iter().map(move |key| Step::new(wait_ms, action, &key));
        let steps = all(50, Action::BlindPut).chain(all(250, Action::DeleteOnly)).collect();
        let at_ms = 8_500 + 130 * seed;
        Plan::quiet(2 * seed, 3, 20_000)
            .grace(3_000)
            .session(steps)
            .fault(4_000, 8_000, Fault::SlowDisk(node, 400))
            .fault(at_ms, 1_000, Fault::PowerLoss(node))
            .fault(at_ms + 300, 100, Fault::Rot(node, 1))
    });
    assert_some(&coverage, DROPPED);
    assert_some(&coverage, "nodes: records_damaged");
}
