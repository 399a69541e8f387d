//! Clusters with a long link. Each node holds all keys, and the client is beside the first nodes.

use std::time::Duration;

use bytes::Bytes;
use dynkv_client::{Client, Trace};
use dynkv_node::storage::Space;
use dynkv_proto::BucketChange;
use dynkv_sim::world::{World, simulate};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::first_seeds;

const ROUND_TRIP: Duration = Duration::from_millis(80);
const SECOND: Duration = Duration::from_secs(1);

/// Runs `test` on clusters with so many near and far nodes.
fn check_apart(near: u8, far: u8, test: impl AsyncFn(&mut World, Client)) {
    for seed in first_seeds(3) {
        simulate(async {
            let mut world = World::new(seed, near + far);
            world.network.keep_order();
            for host in &world.hosts[near.into()..] {
                world.network.move_far(host.address.ip(), ROUND_TRIP);
            }
            world.create_cluster(8, near + far, 0).await;
            sleep(3 * SECOND).await;
            let client = world.client(5 * SECOND).await;
            client.get("b", "opens the connections").await.unwrap();
            sleep(SECOND).await;
            test(&mut world, client).await;
        });
    }
}

/// Without regions, only such quorums let the near half of the replicas answer alone.
async fn choose_two_replicas(client: &Client) {
    let change = BucketChange { r: Some(2), w: Some(2), ..BucketChange::new("b") };
    client.propose(change.to_change(), Vec::new()).await.unwrap();
    sleep(3 * SECOND).await;
}

fn value(bytes: usize) -> Bytes {
    vec![7; bytes].into()
}

#[test]
fn quiet_client_stays_near_and_reads_its_writes() {
    check_apart(3, 3, async |_, client| {
        choose_two_replicas(&client).await;
        for key in (0..25).map(|key| format!("k{key}")) {
            client.put("b", key.clone(), value(40_000)).await.unwrap();
            let begun = Instant::now();
            assert_eq!(client.get("b", key.clone()).await.unwrap().siblings.len(), 1, "{key}");
            assert!(begun.elapsed() < ROUND_TRIP, "{key} took {:?}", begun.elapsed());
            sleep(SECOND).await;
        }
    });
}

#[test]
fn context_from_a_far_node_does_not_lead_there() {
    check_apart(2, 2, async |world, client| {
        choose_two_replicas(&client).await;
        world.network.move_far([10, 0, 1, 2].into(), ROUND_TRIP);
        let far_client = world.client(5 * SECOND).await;
        let context = far_client.get("b", "k").await.unwrap().context;
        let begun = Instant::now();
        client.put("b", "k", "v").context(&context).await.unwrap();
        assert!(begun.elapsed() < ROUND_TRIP);
    });
}

#[test]
fn short_timeout_suffices_for_far_replicas() {
    check_apart(3, 3, async |_, client| {
        for round_trips in 2..10 {
            let (timeout, trace) = (round_trips * ROUND_TRIP, Trace::default());
            client.put("b", "k", "v").w(6).timeout(timeout).trace(&trace).await.unwrap();
            client.get("b", "k").r(6).timeout(timeout).trace(&trace).await.unwrap();
            let steps = trace.steps();
            let is_attempt = |text: &str| text.starts_with("writes") || text.starts_with("reads");
            let attempts = steps.iter().filter(|it| it.node.is_none() && is_attempt(&it.text));
            assert_eq!(attempts.count(), 2, "{steps:#?}");
        }
    });
}

#[test]
fn read_of_a_far_replica_is_not_hedged() {
    check_apart(1, 2, async |world, client| {
        // The usual stalls of simulated disks would justify a hedge.
        world.hosts.iter().for_each(|host| host.disk.set_reads_wait(SECOND / 1000));
        let before = world.counters()["hedged_reads"];
        for _ in 0..20 {
            client.get("b", "k").await.unwrap();
            sleep(SECOND / 5).await;
        }
        assert_eq!(world.counters()["hedged_reads"], before);
    });
}

/// Checks the waits for gets or puts while one node is paused.
fn check_failover(near: u8, far: u8, paused: usize, puts: bool, limit_ms: u128) {
    check_apart(near, far, async |world, client| {
        for step in 0..30 {
            world.set_paused(paused, step >= 5);
            let (key, begun) = (format!("k{step}"), Instant::now());
            match puts {
                true => drop(client.put("b", key, "v").await.unwrap()),
                false => drop(client.get("b", key).await.unwrap()),
            }
            let waited = begun.elapsed();
            assert!(waited.as_millis() <= limit_ms, "{waited:?}: node {paused} of {near} + {far}");
            sleep(SECOND / 20).await;
        }
    });
}

const FAILURES: [(u8, u8, usize); 5] = [(3, 3, 0), (2, 1, 0), (2, 1, 1), (1, 2, 1), (1, 2, 2)];

#[test]
fn gets_fail_over_quickly() {
    FAILURES.into_iter().for_each(|(near, far, node)| check_failover(near, far, node, false, 300));
    check_failover(1, 2, 0, false, 300);
}

#[test]
fn puts_fail_over_quickly() {
    FAILURES.into_iter().for_each(|(near, far, node)| check_failover(near, far, node, true, 300));
    // A far coordinator asks the paused node about the first attempt, for four round trips.
    check_failover(1, 2, 0, true, 300 + 4 * ROUND_TRIP.as_millis());
}

#[test]
fn new_disk_is_refilled_from_near_members() {
    const KEYS: usize = 100;
    const BYTES: usize = 100_000;
    check_apart(2, 2, async |world, client| {
        for key in 0..KEYS {
            client.put("b", format!("k{key}"), value(BYTES)).w(4).await.unwrap();
        }
        world.kill(0);
        world.hosts[0].disk.wipe();
        let before = world.network.crossed_bytes();
        world.start(0);
        sleep(15 * SECOND).await;
        assert_eq!(world.hosts[0].disk.count(Space::Records), KEYS);
        // This includes handshakes, gossip and comparisons.
        let crossed = (world.network.crossed_bytes() - before) as usize;
        println!("{crossed} bytes crossed for a refill of {}", KEYS * BYTES);
        assert!(crossed < KEYS * BYTES / 20);
    });
}

#[test]
fn stream_to_a_far_node_carries_15_mb_a_second() {
    const WRITERS: usize = 8;
    const PUTS: usize = 5;
    const BYTES: usize = 500_000;
    check_apart(1, 1, async |world, client| {
        assert!(world.gauges("peers_throttled").iter().all(|(_, peers)| *peers == 0));
        let write = async |bucket: &'static str| {
            let writers = (0..WRITERS).map(|writer| {
                let client = client.clone();
                async move {
                    for put in 0..PUTS {
                        let key = format!("{writer}-{put}");
                        client.put(bucket, key, value(BYTES)).w(2).await.unwrap();
                    }
                }
            });
            let begun = Instant::now();
            writers.collect::<JoinSet<()>>().join_all().await;
            (WRITERS * PUTS * BYTES) as f64 / 1e6 / begun.elapsed().as_secs_f64()
        };
        let (first, rate) = (write("slow-start").await, write("b").await);
        println!("{first:.1} MB/s at first, then {rate:.1} MB/s");
        assert!(rate >= 15.0);
    });
}

/// A handshake on a busy machine must not keep the client away from a near node for ever.
#[test]
fn node_that_only_seemed_far_is_used_again() {
    check_apart(1, 1, async |world, _| {
        let near = world.hosts[0].address.ip();
        world.network.slow_down(near, ROUND_TRIP);
        let client = world.client(5 * SECOND).await;
        client.get("b", "k").await.unwrap();
        sleep(3 * SECOND).await;
        world.network.clear();
        sleep(client.options().refresh_interval).await;
        let begun = Instant::now();
        client.get("b", "k").r(1).await.unwrap();
        assert!(begun.elapsed() < ROUND_TRIP);
    });
}
