//! Resets of tallies: with old contexts, and after restarts and rounds.

use std::time::Duration;

use dynkv_client::{ChangeMap, Client, MapContext};
use dynkv_proto::BucketChange;
use dynkv_ring::Position;
use tokio::time::sleep;

use crate::{
    checker::Violation,
    data::{
        fields::cart,
        stage::{Stage, expect},
    },
    world::{World, simulate},
};

const BUCKET: &str = "carts";
const KEY: &str = "alice";

const RESET: &str = "a reset removes exactly the increments that it has read";

fn change(client: &Client) -> ChangeMap {
    client.change(BUCKET, KEY).without_id()
}

async fn send(change: ChangeMap) {
    change.await.expect("enough replicas");
}

async fn read(client: &Client) -> MapContext {
    client.get(BUCKET, KEY).await.expect("two replicas").map().expect("a map").context
}

/// The node that coordinates increments.
fn first_home(world: &World, client: &Client) -> usize {
    let view = client.view();
    let partition = Position::of(BUCKET, KEY.as_bytes()).partition(view.ring().partitions());
    let home = view.ring().homes(partition)[0];
    world.hosts.iter().position(|host| host.id == home).expect("a member")
}

/// Two fields are read, counted up and down, and then reset twice with that read.
///
/// # Errors
/// A reset has removed more or less than it has read.
pub fn reset_takes_what_it_has_read(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let client = &stage.clients[0];
        send(change(client).increment("down", 5).increment("up", 5).w(3)).await;
        let seen = read(client).await;
        send(change(client).increment("down", -2).increment("up", 3).w(3)).await;
        for _ in 0..2 {
            send(change(client).remove("down").remove("up").context(&seen).w(3)).await;
            expect(RESET, cart(client, KEY).await, "down=-2 up=3")?;
        }
        Ok(())
    })
}

/// The coordinator loses power and with it an increment that the other replicas have. It counts
/// again before it is repaired. Then a reset arrives that has read only the first increment.
///
/// # Errors
/// An increment is lost, or has survived the reset.
pub fn tally_ends_with_its_process(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 3);
        world.anti_entropy = false;
        world.create_cluster(8, 3, 0).await;
        let client = &world.client(Duration::from_secs(10)).await;
        sleep(Duration::from_secs(10)).await;
        send(change(client).increment("milk", 1).w(3).dw(3)).await;
        let seen = read(client).await;
        send(change(client).increment("milk", 2).w(3).dw(0)).await;
        let node = first_home(&world, client);
        world.crash(node);
        world.start(node);
        sleep(Duration::from_secs(15)).await;
        send(change(client).increment("milk", 4).w(3)).await;
        expect("a unit of a tally is used once", cart(client, KEY).await, "milk=7")?;
        send(change(client).remove("milk").context(&seen)).await;
        expect(RESET, cart(client, KEY).await, "milk=6")
    })
}

/// A field is reset, garbage is collected, and the field is counted again. Then a late copy of the
/// reset arrives. The first time, the coordinator's family has a live value, and the second time
/// it has none.
///
/// # Errors
/// The late reset has removed the new increment.
pub fn tally_ends_with_its_round(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut short_grace = BucketChange::new(BUCKET);
        short_grace.grace_ms = Some(1_000);
        let stage = Stage::new(seed, [short_grace.to_change()]).await;
        let client = &stage.clients[0];
        send(change(client).assign("eggs", "6").increment("milk", 5)).await;
        for (fields, left) in [(&["milk"][..], "eggs=6 milk=3"), (&["eggs", "milk"], "milk=3")] {
            let seen = read(client).await;
            let reset = fields.iter().fold(change(client), |reset, field| reset.remove(*field));
            let reset = reset.context(&seen).w(3);
            send(reset.clone()).await;
            sleep(Duration::from_secs(40)).await;
            send(change(client).increment("milk", 3).w(3)).await;
            send(reset).await;
            expect(RESET, cart(client, KEY).await, left)?;
        }
        let rounds = stage.world.counters().get("gc_decided").copied().unwrap_or_default();
        expect("a dead family is collected", (rounds > 0).to_string(), "true")
    })
}

/// The coordinator is cut off, empties the tally of milk, and uses it for eggs. With a context
/// from there, a client removes milk at the other replicas, which still have that tally for milk.
///
/// # Errors
/// The removal of milk has erased the eggs.
pub fn tally_is_used_for_another_field(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let apart = first_home(&stage.world, &stage.clients[0]);
        let (alone, client) = (&stage.clients[apart], &stage.clients[(apart + 1) % 3]);
        send(change(alone).increment("milk", 5).w(3)).await;
        let seen = read(alone).await;
        stage.isolate(apart).await;
        send(change(alone).remove("milk").increment("eggs", 6).context(&seen).w(1)).await;
        let seen = alone.get(BUCKET, KEY).r(1).await.expect("one replica").map().expect("a map");
        send(client.change(BUCKET, KEY).remove("milk").context(&seen.context)).await;
        stage.heal().await;
        expect(
            "a change affects exactly the fields that it names",
            cart(client, KEY).await,
            "eggs=6",
        )
    })
}
