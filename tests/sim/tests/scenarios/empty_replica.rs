//! A node restarts with an empty disk: how long the others need to refill it, and how much is sent.
//!
//! The test with a million keys takes minutes and several gigabytes of memory:
//!
//! ```sh
//! cargo test --release -p dynkv-sim --test scenarios empty_replica -- --ignored --nocapture
//! ```

use std::time::Duration;

use bytes::Bytes;
use dynkv_node::storage::Space;
use dynkv_sim::world::{World, simulate};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};

const VALUE_BYTES: usize = 100;

/// Time limit for the delivery of all hints after the last put.
const HINTS_WITHIN: Duration = Duration::from_secs(60);

/// Refills an empty disk with `keys` keys within a time limit, and checks the traffic.
fn refill(keys: usize, within: Duration) {
    simulate(async {
        let mut world = World::new(7, 3);
        world.create_cluster(64, 3, 0).await;
        let client = world.client(Duration::from_secs(30)).await;
        let put = |number: usize| {
            let (client, value) = (&client, Bytes::from(vec![b'v'; VALUE_BYTES]));
            async move { client.put("default", format!("key{number}"), value).await.expect("no faults") }
        };
        stream::iter(0..keys).map(put).buffer_unordered(256).for_each(|_| async {}).await;
        let held = |world: &World, node: usize| world.hosts[node].disk.count(Space::Records);
        // Slow replicas get some keys as hints, which wait until clients are idle.
        let loaded = Instant::now();
        while (0..3).any(|node| held(&world, node) < keys) {
            assert!(
                loaded.elapsed() < HINTS_WITHIN,
                "{:?} of {keys}",
                [0, 1, 2].map(|node| held(&world, node))
            );
            sleep(Duration::from_millis(500)).await;
        }

        world.kill(1);
        world.hosts[1].disk.wipe();
        let before = world.counters();
        let begun = Instant::now();
        world.start(1);
        while held(&world, 1) < keys {
            assert!(begun.elapsed() < within, "{} of {keys} after {within:?}", held(&world, 1));
            sleep(Duration::from_millis(500)).await;
        }
        let took = begun.elapsed();
        let after = world.counters();
        let more = |name: &str| after[name] - before.get(name).copied().unwrap_or_default();
        let moved = more("states_pulled") + more("states_pushed");
        // On the wire, a state has a header of about fifty bytes.
        let states: usize = world.hosts[0]
            .disk
            .content(Space::Records, &[])
            .iter()
            .map(|(_, record)| record.len())
            .sum();
        let bytes = more("tree_bytes") as usize;
        println!(
            "{keys} keys: complete after {took:?}; {bytes} bytes for {states} bytes of records, {} messages, {moved} states moved",
            more("tree_messages")
        );
        assert!(bytes < 2 * states, "{bytes} bytes for {states} bytes of records");
        assert!(moved as usize <= keys + keys / 10, "{moved} states for {keys} keys");
        client.close().await;
    });
}

#[test]
fn empty_disk_is_refilled_with_20_000_keys() {
    refill(20_000, Duration::from_secs(120));
}

#[test]
#[ignore = "takes minutes, see above"]
fn empty_disk_is_refilled_with_a_million_keys() {
    refill(1_000_000, Duration::from_secs(3600));
}
