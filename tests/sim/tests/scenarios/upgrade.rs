//! Nodes of two releases in one cluster.

use std::time::Duration;

use dynkv_net::{Class, Expect};
use dynkv_proto::{Clock, Failure, Frame};
use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    plan::{Fault, Place, Plan, Release},
    world::{World, simulate},
};
use tokio::time::sleep;

use crate::{assert_none, assert_some, check_some};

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
    Plan::quiet(seed, 3, duration_ms).random_sessions(2, &keys)
}

/// Three nodes are upgraded one after the other, and one is downgraded in between. While one node
/// is old, the new feature cannot be enabled. After that an old node refuses to serve.
#[test]
fn rolling_upgrade_enables_the_feature_last() {
    check_some(
        4,
        |seed| {
            let turn = seed as usize;
            let [first, second, third] = [0, 1, 2].map(|node| (node + turn) % 3);
            let mut plan = busy(seed, 62_000).fault(500, 0, Fault::EnableFeature);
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
            plan.fault(36_000, 0, Fault::EnableFeature)
        },
        |report| {
            assert_eq!((report.coverage["upgrades"], report.coverage["changes refused"]), (9, 1));
            assert_some(&report.coverage, REFUSED);
        },
    );
}

/// All nodes are upgraded, but the new feature is not enabled. So nodes can still be downgraded.
#[test]
fn new_feature_rests_until_enabled() {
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
            assert_none(&report.coverage, REFUSED);
        },
    );
}

/// It has the same level, but would skip fields that writes rely on.
#[test]
fn node_before_the_last_release_is_refused_by_name() {
    const SECOND: Duration = Duration::from_secs(1);
    const REFUSAL: &str = "node n3 has dynkv 0.1.7";
    simulate(async {
        let mut world = World::new(1, 3);
        world.create_cluster(8, 3, 0).await;
        let old = world.hosts[2].id;
        world.kill(2);
        world.hosts[2].version = "0.1.7";
        world.start(2);
        sleep(5 * SECOND).await;

        let client = world.client(2 * SECOND).await;
        client.put("b", "k", "v").await.unwrap();
        let error = client.status(old).await.unwrap_err().to_string();
        assert!(error.contains(REFUSAL) && error.contains("upgrade n3"), "{error}");
        let error = client.get("b", "k").r(3).pr(3).await.unwrap_err().to_string();
        assert!(error.contains(REFUSAL), "{error}");
        let endpoint = world.endpoint_of(old);
        let first = &world.hosts[0];
        let connection = endpoint.connect(first.address, Expect::Node(first.id)).await.unwrap();
        let request = Frame::new(&Clock { partition: 0 }, Default::default());
        let answer = connection.call(Class::Foreground, request, SECOND).await.unwrap();
        assert!(answer.message::<Failure>().unwrap().message.contains(REFUSAL));

        world.kill(2);
        world.hosts[2].version = "0.1.8";
        world.start(2);
        sleep(15 * SECOND).await;
        assert_eq!(client.get("b", "k").r(3).pr(3).await.unwrap().homes, 3);
        assert!(client.status(old).await.unwrap().serving);
    });
}
