//! Changes of maps whose reader has seen more than their coordinator.

use std::time::Duration;

use dynkv_client::Client;
use tokio::time::sleep;

use crate::{
    checker::Violation,
    data::stage::{Stage, expect},
    world::simulate,
};

/// The quantities of a map in the bucket `carts`.
pub(super) async fn cart(client: &Client, key: &'static str) -> String {
    let map = client.get("carts", key).await.expect("two replicas").map().expect("a map");
    let fields =
        map.fields.iter().map(|(name, it)| format!("{name}={}", it.quantity().unwrap_or(0)));
    fields.collect::<Vec<_>>().join(" ")
}

/// One replica has a new quantity of milk, and is cut off. With a context from there, a client
/// removes eggs from one cart and milk from another at the other replicas.
///
/// # Errors
/// The removal of eggs has erased milk, or the removal of milk has left its old quantity.
pub fn change_touches_only_its_fields(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let [apart, rest] = [0, 1].map(|offset| (seed as usize + offset) % 3);
        let (alone, client) = (&stage.clients[apart], &stage.clients[rest]);
        for key in ["eggs", "milk"] {
            let change = client.change("carts", key).assign("milk", "1").assign("eggs", "6");
            change.w(3).await.expect("no faults");
        }
        stage.isolate(apart).await;
        for key in ["eggs", "milk"] {
            let read = async || {
                let read = alone.get("carts", key).r(1).await.expect("one replica");
                read.map().expect("a map").context
            };
            let assign = alone.change("carts", key).assign("milk", "2").context(&read().await);
            assign.w(1).await.expect("one replica");
            let remove = client.change("carts", key).remove(key).context(&read().await);
            remove.await.expect("two replicas");
        }
        let promise = "a change affects exactly the fields that it names";
        expect(promise, cart(client, "eggs").await, "milk=1")?;
        expect(promise, cart(client, "milk").await, "eggs=6")?;
        stage.heal().await;
        expect(promise, cart(alone, "eggs").await, "milk=2")?;
        expect(promise, cart(alone, "milk").await, "eggs=6")
    })
}

/// All clocks are a day ahead while one partition collects garbage, and are then corrected.
///
/// # Errors
/// A change of a map is refused, the time of the cluster is wrong, or no node warns.
pub fn clocks_return_from_the_future(seed: u64) -> Result<(), Violation> {
    const DAY_MS: i64 = 24 * 60 * 60 * 1000;
    simulate(async {
        let bucket = crate::buckets::Bucket::Plain;
        let stage = Stage::new(seed, [bucket.change(false, Some(1_000)).to_change()]).await;
        let (world, client, bucket) = (&stage.world, &stage.clients[0], bucket.name());
        for skew_ms in [DAY_MS, 0] {
            (0..3).for_each(|node| world.set_skew(node, skew_ms));
            sleep(Duration::from_secs(10)).await;
            if skew_ms > 0 {
                let stored = client.put(bucket, "k", "v").await.expect("no faults");
                client.delete(bucket, "k").context(&stored.context).await.expect("no faults");
                sleep(Duration::from_secs(30)).await;
            }
        }
        let mut refused = Vec::new();
        for key in ["k", "a", "b", "c", "d", "k", "e", "f"] {
            let change = client.change(bucket, key).increment("milk", 1);
            // As a gateway does it: a prepared change cannot draw a second id.
            let (change, _) = change.prepare().await.expect("no faults");
            refused.extend(change.await.err().map(|error| error.to_string()));
        }
        expect("corrected clocks refuse no change", refused.join("; "), "")?;
        let passed_ms = client.passed_ms(Duration::from_secs(5)).await.expect("no faults");
        let now_ms = world.true_clock().ms_at(tokio::time::Instant::now());
        let is_right = passed_ms.is_some_and(|ms| (now_ms - 1_000..=now_ms).contains(&ms));
        expect("a floor does not move the time", is_right.to_string(), "true")?;
        let status = client.status(world.hosts[0].id).await.expect("no faults");
        let is_named = status.warnings.iter().any(|text| text.contains("all clocks were ahead"));
        expect("a floor in the future is reported", is_named.to_string(), "true")
    })
}

/// One node misses a new map with a lifetime, and the touch of another. Then it gets changes of
/// both that name no lifetime.
///
/// # Errors
/// A new element does not expire with the others.
pub fn change_keeps_a_lifetime_that_its_node_has_missed(seed: u64) -> Result<(), Violation> {
    const HOUR: Duration = Duration::from_secs(3600);
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let (one, other) = (&stage.clients[0], &stage.clients[1]);
        one.change("b", "touched").insert("old").ttl(HOUR).w(3).await.expect("no faults");
        stage.separate(0, 1).await;
        one.touch("b", "touched", 3 * HOUR).await.expect("two replicas");
        one.change("b", "new").insert("old").ttl(3 * HOUR).await.expect("two replicas");
        for key in ["touched", "new"] {
            other.change("b", key).increment("more", 1).await.expect("two replicas");
            let read = other.get("b", key).await.expect("two replicas");
            let hours = read.siblings.iter().map(|it| it.ttl.map(|ttl| ttl > 2 * HOUR));
            let hours = format!("{:?}", hours.collect::<Vec<_>>());
            expect("new elements expire with the others", hours, "[Some(true), Some(true)]")?;
        }
        Ok(())
    })
}
