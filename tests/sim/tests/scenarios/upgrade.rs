//! Nodes of two releases in one cluster.

use dynkv_sim::{
    buckets::Bucket,
    data::random_steps,
    history::Key,
    plan::{Fault, MemberChange, Place, Plan, Release},
};

use crate::{assert_none, assert_some, check_some};

const ADOPTED: &str = "nodes: configurations_adopted";
const REFUSED: &str = "refusals without a feature";

/// A little longer than an operator repeats a refused change.
const REFUSED_FOR_MS: u64 = 31_000;

/// Restarts a node with another release.
fn restart(plan: Plan, at_ms: u64, node: usize, release: Release) -> Plan {
    plan.fault(at_ms, 1_500, Fault::Restart(node, release))
}

/// Two clients that work all the time on a cluster of three old nodes.
fn busy(seed: u64, duration_ms: u64) -> Plan {
    let buckets = [Bucket::Strict, Bucket::All, Bucket::Plain];
    let keys: Vec<Key> =
        (0..8).map(|number| Key::shared(buckets[number % 3], &format!("k{number}"))).collect();
    Plan::quiet(seed, 3, duration_ms).old().spares(1).random_sessions(2, &keys)
}

/// Three nodes are upgraded one after the other, and one is downgraded in between. While one node
/// is old, no feature can be enabled and no node can join. After that an old node refuses to start.
#[test]
fn rolling_upgrade_enables_features_last() {
    check_some(
        4,
        |seed| {
            let turn = seed as usize;
            let [first, second, third] = [0, 1, 2].map(|node| (node + turn) % 3);
            let join = |node| Fault::Change(MemberChange::Join(node));
            let mut plan = busy(seed, 62_000).spares(1).fault(500, 0, join(4)).fault(
                500,
                0,
                Fault::EnableFeatures,
            );
            // The operator cannot reach the last old node, so new nodes must refuse, too.
            for (from, to) in
                [(Place::Operator, Place::Node(third)), (Place::Node(third), Place::Operator)]
            {
                plan = plan.fault(400, REFUSED_FOR_MS, Fault::Cut(from, to));
            }
            for (at_ms, node, release) in [
                (1_000, first, Release::New),
                (5_000, second, Release::New),
                (9_000, first, Release::Old),
                (13_000, first, Release::New),
                (REFUSED_FOR_MS + 1_000, third, Release::New),
                (48_000, second, Release::Old),
                (55_000, second, Release::New),
            ] {
                plan = restart(plan, at_ms + 100 * seed, node, release);
            }
            plan.fault(36_000, 0, Fault::EnableFeatures).fault(38_000, 0, join(3))
        },
        |report| {
            assert_eq!((report.coverage["upgrades"], report.coverage["changes refused"]), (9, 2));
            assert_eq!(report.coverage["members at the end"], 4);
            assert_some(&report.coverage, ADOPTED);
            assert_some(&report.coverage, REFUSED);
        },
    );
}

/// An old node loses its disk. Its new disk becomes a replica by reconfiguration, which old nodes
/// do not support. So it must wait until all nodes are upgraded and the feature is enabled.
#[test]
fn lost_disk_waits_for_the_upgrade() {
    check_some(
        4,
        |seed| {
            let plan = busy(seed, 22_000).fault(1_500, 1_000, Fault::Wipe(seed as usize % 3));
            let plan = (0..3).fold(plan, |plan, node| {
                restart(plan, 6_000 + 3_500 * node as u64, node, Release::New)
            });
            let mut plan = plan.fault(17_000, 0, Fault::EnableFeatures);
            plan.two_disks = true;
            plan
        },
        |report| {
            assert_eq!(report.coverage["upgrades"], 4);
            assert_none(&report.coverage, "changes refused");
            assert_some(&report.coverage, "nodes: disks_admitted");
            assert_some(&report.coverage, ADOPTED);
        },
    );
}

/// All nodes are upgraded, but no feature is enabled. So nodes can still be downgraded.
#[test]
fn new_features_rest_until_enabled() {
    check_some(
        4,
        |seed| {
            let plan = (0..3).fold(busy(seed, 14_000), |plan, node| {
                restart(plan, 1_000 + 3_500 * node as u64, node, Release::New)
            });
            restart(plan, 11_500, seed as usize % 3, Release::Old)
        },
        |report| {
            assert_eq!(report.coverage["upgrades"], 4);
            assert_none(&report.coverage, ADOPTED);
            assert_none(&report.coverage, "nodes: configuration_attempts");
            assert_none(&report.coverage, REFUSED);
        },
    );
}

/// Programs use expiry, maps, conditions and watches too early. They are refused without a trace
/// during the upgrade, and served once the features are enabled.
#[test]
fn new_requests_wait_for_the_upgrade() {
    check_some(
        2,
        |seed| {
            let plan = (0..3).fold(busy(seed, 26_000).grace(200), |plan, node| {
                let mut steps = random_steps(3 * seed + node as u64, 26_000, 300);
                // An old cluster has no bucket with a lifetime.
                steps.retain(|step| step.key.bucket != Bucket::Timed);
                restart(plan.session(steps), 1_000 + 3_500 * node as u64, node, Release::New)
            });
            Plan { watchers: true, ..plan.fault(12_000, 0, Fault::EnableFeatures) }
        },
        |report| {
            // A change of a map is refused before it has an id, and so is not counted.
            assert_some(&report.coverage, "changes of maps done");
            assert_some(&report.coverage, "touches done");
            for what in ["conditional puts", "expiring puts"] {
                assert_some(&report.coverage, &format!("{what} refused"));
                assert_some(&report.coverage, &format!("{what} done"));
            }
        },
    );
}

/// Rounds run before, while and after the keepers of twelve hosts become limited.
#[test]
fn keepers_are_enabled_under_load() {
    let keys = ["a", "b", "c"].map(|name| Key::shared(Bucket::Strict, name));
    let plan = |seed| {
        let mut plan = Plan::quiet(seed, 12, 40_000).old().random_sessions(2, &keys);
        plan.grace_ms = Some(0);
        let upgrade = |plan, node| restart(plan, 2_000 * node as u64, node, Release::New);
        (0..12).fold(plan, upgrade).fault(27_000, 0, Fault::EnableFeatures)
    };
    check_some(1, plan, |report| {
        assert_some(&report.coverage, "nodes: gc_decided");
        assert_some(&report.coverage, "nodes with limited partitions");
        assert_eq!(report.coverage["puts refused"], report.coverage["foreign contexts refused"]);
    });
}
