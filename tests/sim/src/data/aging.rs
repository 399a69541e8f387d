//! Stores whose keys come and go: the work is counted, and must follow the live keys.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_node::storage::Space;
use dynkv_proto::{BucketChange, BucketTtl, PackedHistory};
use dynkv_ring::Change;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use crate::{
    data::stage::Stage,
    disk::Speed,
    regions::{ROUND_TRIP, WEST},
    world::{World, simulate},
};

const SECOND: Duration = Duration::from_secs(1);
const NO_FAULTS: &str = "no faults";

fn grace(ms: u64) -> Change {
    let mut change = BucketChange::new("b");
    change.grace_ms = Some(ms);
    change.to_change()
}

fn key(number: usize) -> String {
    format!("k{number:06}")
}

/// Runs a request for each key, 256 at a time.
async fn for_each(numbers: Range<usize>, request: impl AsyncFn(String)) {
    stream::iter(numbers).for_each_concurrent(256, |number| request(key(number))).await;
}

/// Leaves a tombstone.
async fn put_and_delete(client: &Client, key: String) {
    let stored = client.put("b", key.clone(), "v").await.expect(NO_FAULTS);
    client.delete("b", key).context(&stored.context).await.expect(NO_FAULTS);
}

fn records(world: &World, node: usize) -> usize {
    world.hosts[node].disk.count(Space::Records)
}

/// The cause and the seconds of the most overdue garbage, by the metrics.
fn overdue(world: &World) -> (String, u64) {
    let of_node = |metrics: String| {
        let line = metrics.lines().find(|line| line.starts_with("dynkv_gc_overdue_seconds{"))?;
        let cause = line.split_once("cause=\"")?.1.split_once('"')?.0;
        Some((cause.to_owned(), line.rsplit_once(' ')?.1.parse().ok()?))
    };
    let all = world.running().filter_map(|(_, node)| of_node(node.metrics()));
    all.max_by_key(|(_, seconds)| *seconds).expect("every node has the metric")
}

/// The keys a second that six nodes in two regions collect, while a client writes now and then.
pub fn rate_across_regions(seed: u64) -> f64 {
    const KEYS: usize = 6_000;
    simulate(async {
        let mut world = World::new(seed, 6);
        for node in WEST {
            world.network.move_far(world.hosts[node].address.ip(), ROUND_TRIP);
        }
        world.create_cluster(256, 3, 0).await;
        let client = world.client(20 * SECOND).await;
        sleep(10 * SECOND).await;
        for_each(0..KEYS, async |key| put_and_delete(&client, key).await).await;
        sleep(2 * SECOND).await;
        client.propose(grace(0), Vec::new()).await.expect(NO_FAULTS);
        let writes = async {
            for number in 0..usize::MAX {
                client.put("other", key(number), "v").w(3).await.expect(NO_FAULTS);
            }
        };
        let collected = async {
            let count = |name: &str| world.counters().get(name).copied().unwrap_or(0) as usize;
            while count("gc_batches") == 0 {
                sleep(SECOND / 20).await;
            }
            let begun = Instant::now();
            while count("tombstones_dropped") < 3 * KEYS * 9 / 10 && begun.elapsed() < 60 * SECOND {
                sleep(SECOND / 20).await;
            }
            count("tombstones_dropped") as f64 / 3.0 / begun.elapsed().as_secs_f64()
        };
        tokio::select! {
            biased;
            rate = collected => rate,
            () = writes => unreachable!("the client writes for ever"),
        }
    })
}

/// Three nodes collect tombstones beside a client, while a new bucket is set up every second.
/// Returns the rounds that have begun, and those that were decided.
pub fn rounds_beside_new_buckets(seed: u64) -> (u64, u64) {
    simulate(async {
        let stage = slow_collection(seed).await;
        let client = &stage.clients[0];
        let mut tenants = 0..120;
        while records_of_b(&stage.world) > 0 {
            let tenant = tenants.next().expect("the tombstones go within two minutes");
            let change = BucketTtl { bucket: format!("tenant-{tenant}"), ttl_ms: Some(60_000) };
            client.propose(change.to_change(), Vec::new()).await.expect(NO_FAULTS);
            write_for(client, SECOND).await;
        }
        let counters = stage.world.counters();
        (counters["gc_rounds"], counters["gc_decided"])
    })
}

/// The grace period grows during a pass. Returns the tombstones just after that, and much later.
pub fn tombstones_after_a_longer_grace(seed: u64) -> [usize; 2] {
    simulate(async {
        let stage = slow_collection(seed).await;
        let client = &stage.clients[0];
        while stage.world.counters().get("gc_decided").is_none_or(|rounds| *rounds == 0) {
            write_for(client, SECOND / 10).await;
        }
        client.propose(grace(3_600_000), Vec::new()).await.expect(NO_FAULTS);
        // Rounds that were decided before the change still end.
        write_for(client, SECOND / 2).await;
        let before = records_of_b(&stage.world);
        sleep(30 * SECOND).await;
        [before, records_of_b(&stage.world)]
    })
}

/// Tombstones have just become due, and slow disks make a pass take some seconds.
async fn slow_collection(seed: u64) -> Stage {
    let stage = Stage::new(seed, []).await;
    let client = &stage.clients[0];
    for_each(0..4_000, async |key| put_and_delete(client, key).await).await;
    sleep(5 * SECOND).await;
    let slow = Speed { sync: SECOND / 20, ..Speed::USUAL };
    stage.world.hosts.iter().for_each(|host| host.disk.set_speed(slow));
    write_for(client, SECOND).await;
    client.propose(grace(0), Vec::new()).await.expect(NO_FAULTS);
    stage
}

/// Keeps the nodes busy, so that their batches are small.
async fn write_for(client: &Client, time: Duration) {
    let until = Instant::now() + time;
    while Instant::now() < until {
        client.put("other", "k", "v").w(3).replacing().await.expect(NO_FAULTS);
        sleep(SECOND / 100).await;
    }
}

/// The records of the bucket `b` on the first node.
fn records_of_b(world: &World) -> usize {
    let stored = world.hosts[0].disk.content(Space::Records, &[]);
    stored.iter().filter(|(key, _)| key[2..].starts_with(b"\x01b")).count()
}

/// Clients delete several times as many keys as one small batch after the other removes. Returns
/// the records of a node after each third of that time.
pub fn garbage_under_full_load(seed: u64) -> [usize; 3] {
    const KEYS: usize = 12_000;
    simulate(async {
        let stage = Stage::new(seed, [grace(0)]).await;
        let slow = Speed { sync: SECOND / 10, ..Speed::USUAL };
        stage.world.hosts.iter().for_each(|host| host.disk.set_speed(slow));
        let client = &stage.clients[0];
        let mut found = [0; 3];
        for (third, found) in found.iter_mut().enumerate() {
            let keys = stream::iter(third * KEYS..(third + 1) * KEYS);
            keys.for_each_concurrent(700, |number| put_and_delete(client, key(number))).await;
            *found = records(&stage.world, 0);
        }
        found
    })
}

/// Keys turn over for a long time: half of them expire, in a bucket without a ttl, and half are
/// deleted. Returns the most records of a node and the batches, in the 5th and the 50th turnover.
pub fn costs_of_turnovers(seed: u64) -> [(usize, u64); 2] {
    const TURNOVER_S: usize = 30;
    simulate(async {
        let stage = Stage::new(seed, [grace(2_000)]).await;
        let client = &stage.clients[0];
        let batches = || stage.world.counters().get("gc_batches").copied().unwrap_or(0);
        let mut costs = Vec::new();
        for turnover in 0..50 {
            let (mut most, before) = (0, batches());
            for number in turnover * TURNOVER_S..(turnover + 1) * TURNOVER_S {
                let put = client.put("cache", key(number), "v").ttl(TURNOVER_S as u32 * SECOND);
                put.await.expect(NO_FAULTS);
                put_and_delete(client, key(number)).await;
                sleep(SECOND).await;
                most = most.max(records(&stage.world, 0));
            }
            costs.push((most, batches() - before));
        }
        [costs[4], costs[49]]
    })
}

/// The seconds for which expired keys stay, in a bucket without a ttl.
pub fn stay_of_expired_keys(seed: u64) -> u64 {
    simulate(async {
        let stage = Stage::new(seed, []).await;
        let put = async |key| drop(stage.clients[0].put("b", key, "v").ttl(10 * SECOND).await);
        for_each(0..50, put).await;
        assert_eq!(records(&stage.world, 0), 50);
        sleep(10 * SECOND).await;
        let expired_at = Instant::now();
        while records(&stage.world, 0) > 0 && expired_at.elapsed() < 900 * SECOND {
            sleep(SECOND).await;
        }
        expired_at.elapsed().as_secs()
    })
}

/// What the metric says after five minutes of a fault, and two minutes after its end. The fault is
/// a node that is down, or else one whose clock is behind.
pub fn overdue_during_a_fault(seed: u64, is_down: bool) -> [(String, u64); 2] {
    simulate(async {
        let mut stage = Stage::new(seed, []).await;
        if is_down {
            stage.world.crash(2);
        } else {
            stage.world.set_skew(2, -3_600_000);
        }
        sleep(10 * SECOND).await;
        let client = stage.clients[0].clone();
        for_each(0..50, async |key| drop(client.put("b", key, "v").ttl(SECOND).await)).await;
        sleep(300 * SECOND).await;
        let during = overdue(&stage.world);
        if is_down {
            stage.world.start(2);
        } else {
            stage.world.set_skew(2, 0);
        }
        sleep(120 * SECOND).await;
        [during, overdue(&stage.world)]
    })
}

/// A replica misses 50 expiring values that replace its own, and 50 new keys. Returns the keys of
/// each kind that hints name after the expiry, and the old values that it has after its return.
pub fn replica_misses_expired_values(seed: u64, nodes: u8) -> ([usize; 2], usize) {
    simulate(async {
        let mut world = World::new(seed, nodes);
        world.create_cluster(8, 3, 0).await;
        let client = world.client(20 * SECOND).await;
        sleep(10 * SECOND).await;
        for_each(0..50, async |key| drop(client.put("b", key, "old").w(3).await)).await;
        world.stop(2).await;
        sleep(10 * SECOND).await;
        let replace = async |key| {
            client.put("b", key, "new").ttl(SECOND).replacing().await.expect("a quorum is up");
        };
        for_each(0..50, replace).await;
        for_each(100..150, replace).await;
        sleep(100 * SECOND).await;
        let hints = world.hosts.iter().flat_map(|host| host.disk.content(Space::Hints, b"h"));
        let hints =
            Vec::from_iter(hints.map(|(key, _)| String::from_utf8_lossy(&key).into_owned()));
        let hints =
            ["k0000", "k0001"].map(|kind| hints.iter().filter(|it| it.contains(kind)).count());
        world.start(2);
        sleep(60 * SECOND).await;
        let stored = world.hosts[2].disk.content(Space::Records, &[]);
        (hints, stored.iter().filter(|(_, record)| record.ends_with(b"old")).count())
    })
}

/// The clock of the only coordinator is an hour behind. Returns the tombstones that are left just
/// before and a while after a grace period of two minutes.
pub fn tombstones_of_a_slow_clock(seed: u64) -> [usize; 2] {
    simulate(async {
        let stage = Stage::new(seed, [grace(120_000)]).await;
        stage.world.set_skew(0, -3_600_000);
        stage.separate(0, 2).await;
        for_each(0..20, async |key| put_and_delete(&stage.clients[0], key).await).await;
        let deleted_at = Instant::now();
        stage.heal().await;
        sleep(115 * SECOND - deleted_at.elapsed()).await;
        let before = records(&stage.world, 1);
        sleep(60 * SECOND).await;
        [before, records(&stage.world, 1)]
    })
}

/// Lists the live keys behind tombstones, of which one replica has missed some. Each page begins a
/// new listing where the last one has ended. Returns the keys and the number of pages.
pub fn pages_behind_tombstones(seed: u64, dead: usize) -> (Vec<String>, usize) {
    simulate(async {
        let mut stage = Stage::new(seed, []).await;
        let client = stage.clients[0].clone();
        for_each(20..dead, async |key| put_and_delete(&client, key).await).await;
        for_each(0..20, async |key| drop(client.put("b", key, "v").w(3).await)).await;
        stage.world.crash(2);
        for_each(0..20, async |key| drop(client.delete("b", key).replacing().await)).await;
        for_each(dead..dead + 3, async |key| drop(client.put("b", key, "v").await)).await;
        // The listing must read the replica that has missed these writes.
        stage.world.crash(1);
        stage.world.start(2);
        sleep(SECOND / 2).await;
        let (mut keys, mut pages, mut after) = (Vec::new(), 0, Some(Bytes::new()));
        while let Some(last) = after {
            let mut list = client.list("b").ordered().after(last).page_keys(100);
            let page = list.next().await.expect("a page").expect("a quorum is up");
            assert!(page.complete);
            keys.extend(page.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()));
            after = page.through;
            pages += 1;
        }
        (keys, pages)
    })
}

/// The bytes that a new client fetches for each bucket that had a ttl and has lost it again.
pub fn bytes_of_former_buckets(seed: u64) -> usize {
    const BUCKETS: usize = 100;
    simulate(async {
        let mut stage = Stage::new(seed, []).await;
        let operator = stage.clients[0].clone();
        let before = operator.refresh().await.expect(NO_FAULTS).history().to_bytes().len();
        for (number, ttl_ms) in (0..BUCKETS).flat_map(|it| [(it, Some(60_000)), (it, None)]) {
            let change = BucketTtl { bucket: format!("tenant-{number}"), ttl_ms };
            operator.propose(change.to_change(), Vec::new()).await.expect(NO_FAULTS);
        }
        sleep(5 * SECOND).await;
        let known = operator.refresh().await.expect(NO_FAULTS);
        let new = stage.world.client(SECOND).await;
        assert_eq!(new.view().digest(), known.digest());
        (PackedHistory::new(&known.history().to_bytes()).0.len() - before) / BUCKETS
    })
}

/// The times of a diagnosis by a client that is far from three of six nodes: with one live key,
/// and with tombstones beside it.
pub fn diagnoses_across_regions(seed: u64) -> [Duration; 2] {
    simulate(async {
        let mut world = World::new(seed, 6);
        world.create_cluster(8, 6, 0).await;
        let client = world.client(20 * SECOND).await;
        sleep(10 * SECOND).await;
        for node in WEST {
            world.network.move_far(world.hosts[node].address.ip(), ROUND_TRIP);
        }
        client.put("live", "k", "v").w(6).await.expect(NO_FAULTS);
        let diagnose = async || {
            sleep(10 * SECOND).await;
            let begun = Instant::now();
            let problems = dynkv_admin::problems::report(&client).await.problems;
            assert!(problems.is_empty(), "{problems:?}");
            begun.elapsed()
        };
        let before = diagnose().await;
        for_each(0..2_000, async |key| put_and_delete(&client, key).await).await;
        [before, diagnose().await]
    })
}

/// A node has finished an interrupted copy by a comparison, so its disk still notes the last copied
/// key. That key is deleted and collected. Returns the number of such notes before and after.
pub fn notes_of_a_copy_that_name_a_deleted_key(seed: u64) -> [usize; 2] {
    simulate(async {
        let mut stage = Stage::new(seed, [grace(0)]).await;
        let client = stage.clients[0].clone();
        let stored = client.put("b", "alice", "v").w(3).await.expect(NO_FAULTS);
        stage.world.stop(0).await;
        let disk = stage.world.hosts[0].disk.clone();
        let (record, _) = disk.content(Space::Records, &[]).remove(0);
        let (partition, name) = record.split_at(2);
        disk.insert(Space::Meta, [b"copied/", partition].concat().into(), name.to_vec().into());
        stage.world.start(0);
        sleep(10 * SECOND).await;
        let before = disk.content(Space::Meta, b"copied/").len();
        client.delete("b", "alice").context(&stored.context).await.expect(NO_FAULTS);
        sleep(20 * SECOND).await;
        [before, disk.content(Space::Meta, b"copied/").len()]
    })
}
