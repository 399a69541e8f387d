//! Replicas free the bytes of expired values while a fault lasts, and never those of live ones.

use std::{collections::BTreeSet, time::Duration};

use dynkv_client::Client;
use dynkv_node::storage::Space;
use dynkv_ring::Position;
use tokio::time::sleep;

use crate::{
    checker::Violation,
    data::{
        HOUR_MS,
        stage::{Stage, expect},
    },
    disk::Sickness,
    replicas,
    world::{World, simulate},
};

const TTL: Duration = Duration::from_secs(30);
const HALF_HOUR: Duration = Duration::from_secs(1800);
const AHEAD_MS: i64 = HOUR_MS.cast_signed();

/// By then, a value that was written with [`TTL`] is hollow: the margin and a pass are over.
const FREED_AFTER: Duration = Duration::from_secs(110);

/// Nodes have heard a changed clock after this time, and have made a pass.
const PASS: Duration = Duration::from_secs(25);

/// The names of the values whose bytes are in the records or hints of a node.
fn on_disk(world: &World, node: usize, names: &[&str]) -> String {
    let entries = [Space::Records, Space::Hints].map(|it| world.hosts[node].disk.content(it, &[]));
    let is_held = |name: &&str| {
        let value = value(name);
        let mut stored = entries.iter().flatten().map(|(_, stored)| stored);
        stored.any(|stored| stored.windows(value.len()).any(|part| part == value.as_bytes()))
    };
    names.iter().copied().filter(is_held).collect::<Vec<_>>().join(" ")
}

fn value(name: &str) -> String {
    format!("<the bytes of {name}>")
}

/// The values of a key in the bucket `b`, as `r` replicas have them.
async fn read(client: &Client, key: &'static str, r: u8) -> String {
    let fetched = client.get("b", key).r(r).await.expect("enough replicas");
    let values = fetched.siblings.iter().map(|it| String::from_utf8_lossy(&it.value));
    values.collect::<Vec<_>>().join(" ")
}

/// The hints for n3 on the other nodes. A key has two if both have coordinated a write of it.
async fn hinted(world: &World, client: &Client) -> Vec<String> {
    let mut all = Vec::new();
    for node in [0, 1].map(|node| world.hosts[node].id) {
        let listed = client.hints(node).target(world.hosts[2].id).await.expect("the node runs");
        let keys = listed.hints.iter().map(|hint| String::from_utf8_lossy(&hint.key));
        all.extend(keys.map(|key| format!("{node}:{key}")));
    }
    all.sort();
    all
}

/// n3 is down, nearly full, or an hour ahead or behind, and stays so. The seed chooses the fault.
/// Clients write a value, a sibling and a map with short lifetimes, and one with a long one.
///
/// # Errors
/// A running node keeps expired bytes, or has freed others. Or replicas differ in the end.
pub fn expired_bytes_go_while_a_member_is_sick(seed: u64) -> Result<(), Violation> {
    const NAMES: [&str; 5] = ["short", "sibling", "field", "lasting", "long"];
    simulate(async {
        let Stage { mut world, clients, .. } = Stage::new(seed, []).await;
        let client = &clients[0];
        let fault = seed % 5;
        match fault {
            0 | 1 => world.kill(2),
            2 => world.set_skew(2, -AHEAD_MS),
            3 => world.set_skew(2, AHEAD_MS),
            // The disk fills up after the writes. A slow clock keeps rounds from removing them.
            _ => world.set_skew(1, -AHEAD_MS),
        }
        sleep(Duration::from_secs(10)).await;
        client.put("b", "short", value("short")).ttl(TTL).await.expect("two replicas");
        client.put("b", "both", value("sibling")).ttl(TTL).await.expect("two replicas");
        client.put("b", "both", value("lasting")).await.expect("two replicas");
        client.put("b", "long", value("long")).ttl(HALF_HOUR).await.expect("two replicas");
        let change = client.change("b", "map").assign("f", value("field")).increment("n", 2);
        change.ttl(TTL).await.expect("two replicas");
        let gone = client.put("b", "gone", "v").await.expect("two replicas");
        client.delete("b", "gone").context(&gone.context).await.expect("two replicas");
        sleep(Duration::from_secs(5)).await;
        let hinted_before = hinted(&world, client).await.join(" ");
        if fault == 1 {
            // The notes about expiries are lost, and so is the clock of n3.
            for node in [0, 1] {
                world.kill(node);
                world.start(node);
            }
        } else if fault == 4 {
            world.hosts[2].disk.set_sickness(Some(Sickness::NearlyFull));
        }
        sleep(FREED_AFTER).await;
        let promise = "each replica frees the bytes of expired values, and no others";
        for node in (0..3).filter(|node| world.is_up(*node)) {
            expect(promise, on_disk(&world, node, &NAMES), "lasting long")?;
        }
        if !world.is_up(2) {
            let keys = ["both", "gone", "long", "map", "short"];
            let lacking = Vec::from_iter(keys.into_iter().filter(|it| !hinted_before.contains(it)));
            expect("each key that a home replica misses has a hint", lacking.join(" "), "")?;
            let mut hints = 0;
            for (node, _) in world.running() {
                let kept = client.disk_use(node, TTL).await.expect("the node runs");
                let found = format!("{:?}", (kept.absent, kept.tombstones, kept.hollow_versions));
                let expected = format!("{:?}", ([world.hosts[2].id], 1, 3));
                expect("a node tells what waits for a member", found, &expected)?;
                hints += kept.hints;
            }
            let left = hinted(&world, client).await;
            expect("a hollow hint stays until it is delivered", left.join(" "), &hinted_before)?;
            expect("a node counts its hints", hints.to_string(), &left.len().to_string())?;
            world.start(2);
            sleep(PASS).await;
            expect(promise, on_disk(&world, 2, &NAMES), "lasting long")?;
        }
        for (key, expected) in [("short", ""), ("map", ""), ("both", &value("lasting")[..])] {
            expect("a hollow version reads as expired", read(client, key, 3).await, expected)?;
        }
        for ((_, key), replicas) in replicas::all(&world, 3) {
            let digests: BTreeSet<_> = replicas.iter().map(replicas::Replica::digest).collect();
            let found = format!("{key}: {} in {}", digests.len(), replicas.len());
            expect("freeing changes no digest", found, &format!("{key}: 1 in 3"))?;
        }
        let counters = world.counters();
        let alarms = ["records_damaged", "records_healed", "dots_clashed", "tree_drifts"];
        let alarms = alarms.into_iter().filter(|name| counters[*name] > 0);
        expect("a hollow version is no damage", alarms.collect::<Vec<_>>().join(" "), "")?;
        world.hosts[2].disk.set_sickness(None);
        let claim = client.put("b", "short", "again").if_absent().await;
        expect("a hollow version has no tag", format!("{:?}", claim.err()), "None")
    })
}

/// Two home replicas miss the first lifetime of a map. The map expires, and the third home replica
/// loses its disk. So only the hints of the fallbacks know of that lifetime.
///
/// # Errors
/// The map is back when the two replicas have returned.
pub fn expired_map_outlasts_a_lost_disk(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 5);
        world.create_cluster(8, 3, 0).await;
        let client = world.client(Duration::from_secs(20)).await;
        sleep(Duration::from_secs(5)).await;
        client.change("b", "map").assign("old", value("old")).w(3).dw(3).await.expect("no faults");
        let homes = client.view().ring().replicas(Position::of("b", b"map")).to_vec();
        let homes = Vec::from_iter((0..5).filter(|node| homes.contains(&world.hosts[*node].id)));
        homes[1..].iter().for_each(|node| world.kill(*node));
        sleep(Duration::from_secs(10)).await;
        let change = client.change("b", "map").assign("new", value("new")).ttl(TTL);
        change.w(3).dw(3).await.expect("a home replica and two fallbacks");
        sleep(FREED_AFTER).await;
        world.kill(homes[0]);
        world.hosts[homes[0]].disk.wipe();
        homes.iter().for_each(|node| world.start(*node));
        sleep(2 * PASS).await;
        expect("an expired map stays expired", read(&client, "map", 3).await, "")
    })
}

/// Two of five machines restart an hour ahead, and hear only each other.
///
/// # Errors
/// They have freed a value that has half an hour to live.
pub fn minority_of_clocks_frees_nothing(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 5);
        world.create_cluster(8, 5, 0).await;
        let client = world.client(Duration::from_secs(20)).await;
        sleep(Duration::from_secs(5)).await;
        client.put("b", "k", value("k")).ttl(HALF_HOUR).w(5).await.expect("no faults");
        (0..5).for_each(|node| world.kill(node));
        for node in [0, 1] {
            world.set_skew(node, AHEAD_MS);
            world.start(node);
        }
        sleep(2 * PASS).await;
        let held = [0, 1].map(|node| on_disk(&world, node, &["k"])).join(" ");
        expect("only a majority of the clocks frees a value", held, "k k")
    })
}

/// n3 alone has a touch, and the others free the value at its old expiry. The seed chooses whether
/// a read or anti-entropy then brings the replicas together.
///
/// # Errors
/// The touched value is missing from an answer, or from a replica.
pub fn touched_copy_fills_hollow_ones(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let Stage { mut world, clients, .. } = touch_on_one_node(seed).await?;
        let is_read = seed.is_multiple_of(2);
        world.anti_entropy = !is_read;
        world.network.clear();
        for node in 0..3 {
            world.kill(node);
            // Without the hints of the touch, only the chosen repair can spread it.
            world.hosts[node].disk.drop_entries(Space::Hints, 1);
            world.start(node);
        }
        sleep(PASS).await;
        let promise = "a touched copy wins against a hollow one, and brings its bytes";
        if is_read {
            expect(promise, read(&clients[0], "k", 3).await, &value("k"))?;
        }
        sleep(2 * PASS).await;
        expect(promise, [0, 1, 2].map(|node| on_disk(&world, node, &["k"])).join(" "), "k k k")
    })
}

/// n1 and n2 have freed a value that n3 has prolonged. They restart, and n2 is an hour behind. So
/// the value has not expired by their time when a client touches it there.
///
/// # Errors
/// The touch has prolonged the hollow copies, which then hide the live one.
pub fn touch_leaves_hollow_copies_alone(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut stage = touch_on_one_node(seed).await?;
        stage.world.set_skew(1, -AHEAD_MS);
        for node in [0, 1] {
            stage.world.kill(node);
            stage.world.start(node);
        }
        sleep(PASS).await;
        let client = &stage.clients[0];
        let touched = client.touch("b", "k", 4 * HALF_HOUR).await.expect("two replicas");
        let promise = "a hollow version has expired, whatever the clock says";
        expect(promise, touched.siblings.len().to_string(), "0")?;
        stage.heal().await;
        let promise = "a touch prolongs no hollow version";
        expect(promise, read(client, "k", 3).await, &value("k"))?;
        sleep(PASS).await;
        let held = [0, 1, 2].map(|node| on_disk(&stage.world, node, &["k"]));
        expect(promise, held.join(" "), "k k k")
    })
}

/// n3 is cut off and touches `b/k`. Returns when n1 and n2 have freed the value.
async fn touch_on_one_node(seed: u64) -> Result<Stage, Violation> {
    let stage = Stage::new(seed, []).await;
    stage.clients[0].put("b", "k", value("k")).ttl(TTL).w(3).await.expect("no faults");
    stage.isolate(2).await;
    stage.clients[2].touch("b", "k", HALF_HOUR).r(1).w(1).await.expect("one replica");
    sleep(FREED_AFTER).await;
    let held = [0, 1, 2].map(|node| on_disk(&stage.world, node, &["k"])).join(",");
    expect("only the touched copy keeps its bytes", held, ",,k")?;
    Ok(stage)
}
