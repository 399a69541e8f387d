//! The sizes of buckets match a recount of the disks, and quotas refuse only growth.

use std::{collections::BTreeMap, time::Duration};

use dynkv_client::{Client, Error, Stored, metric_samples};
use dynkv_node::storage::Space;
use dynkv_proto::{BucketQuota, FailureCode, Outcome, Version};
use dynkv_ring::Position;
use tokio::time::sleep;

use crate::{
    checker::Violation,
    data::stage::{Stage, expect},
    replicas,
    world::{World, simulate},
};

const SETTLE: Duration = Duration::from_secs(12);

/// The keys, bytes, tombstones and expired bytes of each bucket.
type Sizes = BTreeMap<String, [u64; 4]>;

/// The bytes of a version as `docs/operations.md` defines them.
fn bytes_of(version: &Version) -> usize {
    let meta = version.meta.iter().filter(|(name, _)| !name.starts_with('\0'));
    let value = if version.is_increment() { 8 } else { version.value.len() };
    value
        + version.content_type.len()
        + version.field().map_or(0, String::len)
        + meta.map(|(name, text)| name.len() + text.len()).sum::<usize>()
}

/// Compares the counts of each node with the records on its disk. With `now_ms`, also which values
/// have expired. Returns the number of nodes that have counted all their partitions.
pub(crate) fn match_disks(
    world: &World,
    nodes: usize,
    now_ms: Option<u64>,
) -> Result<u64, Violation> {
    let (records, membership) = (replicas::all(world, nodes), world.membership());
    let (ring, mut compared) = (membership.ring(), 0);
    for (id, node) in world.running() {
        let text = node.metrics();
        let is_counted = metric_samples(&text, "dynkv_partitions_uncounted").all(|it| it.1 == 0.0);
        if !is_counted || node.not_serving().is_some() || node.misplaced().is_some() {
            continue;
        }
        let (mut counted, mut stored) = (Sizes::new(), Sizes::new());
        for (at, name) in ["keys", "bytes", "tombstones", "expired_bytes"].into_iter().enumerate() {
            for (label, value) in metric_samples(&text, &format!("dynkv_bucket_{name}")) {
                let bucket = label.split('"').nth(1).unwrap_or_default();
                counted.entry(bucket.into()).or_default()[at] = value as u64;
            }
        }
        for ((bucket, key), replicas) in &records {
            let partition = Position::of(bucket, key.as_bytes()).partition(ring.partitions());
            let held =
                replicas.iter().find(|it| it.node == id && ring.homes(partition).contains(&id));
            let Some(held) = held else { continue };
            let [keys, bytes, tombstones, expired] = stored.entry(bucket.clone()).or_default();
            let values = held.state.siblings().values().filter(|version| !version.tombstone);
            let (old, live): (Vec<_>, Vec<_>) =
                values.partition(|version| version.is_expired(now_ms.unwrap_or(0)));
            *expired += old.iter().copied().map(bytes_of).sum::<usize>() as u64;
            *bytes += live.iter().copied().map(bytes_of).sum::<usize>() as u64;
            match (live.is_empty(), old.is_empty()) {
                (false, _) => (*keys, *bytes) = (*keys + 1, *bytes + key.len() as u64),
                (true, false) => *expired += key.len() as u64,
                (true, true) => *tombstones += 1,
            }
        }
        if now_ms.is_none() {
            for size in counted.values_mut().chain(stored.values_mut()) {
                *size = [0, size[1] + size[3], size[2], 0];
            }
        }
        let promise = "the sizes of buckets match the records";
        expect(promise, format!("{id}: {counted:?}"), &format!("{id}: {stored:?}"))?;
        compared += 1;
    }
    Ok(compared)
}

fn all_match(world: &World) -> Result<(), Violation> {
    let now_ms = world.true_clock().ms_at(tokio::time::Instant::now());
    let compared = match_disks(world, 3, Some(now_ms))?;
    expect("each node counts its partitions", compared.to_string(), "3")
}

/// Values, siblings, maps and tombstones are stored. Then values expire and are freed, and nodes
/// stop, lose power and get damaged records.
///
/// # Errors
/// The counts of a node differ from its disk, or a clean stop has lost them.
pub fn sizes_outlast_faults(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let Stage { mut world, clients, .. } = Stage::new(seed, []).await;
        let (client, ttl) = (&clients[0], Duration::from_secs(30));
        for number in 0..12 {
            let (bucket, key) = (["a", "b"][number % 2], format!("k{number}"));
            let put =
                client.put(bucket, key.clone(), vec![7; 1 << number]).await.expect("no faults");
            match number % 3 {
                0 => client.delete(bucket, key).context(&put.context).await,
                1 => client.put(bucket, key, "sibling").ttl(ttl).await,
                _ => client.put(bucket, key, "last").context(&put.context).ttl(ttl).await,
            }
            .expect("no faults");
        }
        client.change("a", "map").assign("f", "v").increment("n", 2).await.expect("no faults");
        client.touch("a", "k2", 100 * ttl).await.expect("no faults");
        // Before the expiry, after it, and when the bytes are freed or collected.
        for pause in [SETTLE, ttl, 4 * ttl] {
            sleep(pause).await;
            all_match(&world)?;
        }
        world.stop(0).await;
        world.start(0);
        let text = world.node(0).expect("just started").metrics();
        let saved = metric_samples(&text, "dynkv_partitions_uncounted").map(|(_, it)| it);
        expect("a clean stop saves the counts", saved.sum::<f64>().to_string(), "0")?;
        sleep(SETTLE).await;
        client.put("c", "new", "v").w(3).await.expect("no faults");
        world.crash(0);
        world.start(0);
        world.hosts[1].disk.flip_bits(Space::Records, 2);
        world.hosts[2].disk.drop_entries(Space::Digests, 4);
        sleep(20 * SETTLE).await;
        all_match(&world)
    })
}

fn outcome(written: Result<Stored, Error>) -> String {
    match written {
        Ok(_) => "done".into(),
        Err(error) => match (error.code(), error.outcome()) {
            (Some(FailureCode::Quota), Outcome::NotDone) => "refused".into(),
            _ => error.to_string(),
        },
    }
}

/// Puts a value of so many bytes in place of what the key has, and waits until all nodes know.
async fn put(client: &Client, key: &'static str, bytes: usize) -> String {
    let read = client.get("q", key).await.expect("two replicas");
    let written = client.put("q", key, vec![7; bytes]).context(&read.context).await;
    sleep(Duration::from_secs(4)).await;
    outcome(written)
}

/// One large value fills most of a quota in a cluster of five nodes, of which one is down. The
/// seed chooses that node.
///
/// # Errors
/// A write that fits or adds nothing is refused, or one that does not fit is accepted.
pub fn quota_refuses_only_growth(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 5);
        world.create_cluster(16, 3, 0).await;
        let client = world.client(Duration::from_secs(20)).await;
        let set = |bytes| client.propose(BucketQuota::new("q", bytes).to_change(), Vec::new());
        set(Some(10_000)).await.expect("no faults");
        sleep(SETTLE).await;
        world.kill(seed as usize % 5);
        sleep(SETTLE).await;
        let promise = "a quota counts each key once, on whichever nodes it is";
        expect(promise, put(&client, "large", 9000).await, "done")?;
        for key in ["a", "b", "c", "d", "e", "f"] {
            expect(promise, put(&client, key, 1000).await, "refused")?;
            expect(promise, put(&client, key, 10).await, "done")?;
        }
        let count = || client.change("q", "map").increment("n", 1);
        expect(promise, outcome(count().await), "done")?;
        let ttl = Duration::from_secs(60);
        let first = client.put("q", "brief", vec![7; 800]).ttl(ttl).await.expect("it fits");
        set(Some(9500)).await.expect("four members");
        sleep(SETTLE).await;

        let promise = "beyond its quota, a bucket refuses only what adds data";
        expect(promise, put(&client, "a", 11).await, "refused")?;
        expect(promise, outcome(client.change("q", "map").assign("f", "v").await), "refused")?;
        expect(promise, outcome(client.put("q", "g", "v").if_absent().await), "refused")?;
        expect(promise, put(&client, "a", 10).await, "done")?;
        expect(promise, outcome(count().await), "done")?;
        expect(promise, outcome(client.put("other", "k", "v").await), "done")?;
        let again = client.put("q", "brief", vec![7; 800]).ttl(ttl).retry_of(first.put_id);
        expect("a stored put is not refused when it is retried", outcome(again.await), "done")?;
        let read = client.get("q", "b").await.expect("two replicas");
        expect(promise, outcome(client.delete("q", "b").context(&read.context).await), "done")?;
        sleep(ttl).await;
        expect("expired bytes do not count", put(&client, "g", 300).await, "done")?;

        set(Some(1)).await.expect("four members");
        world.start(seed as usize % 5);
        sleep(4 * SETTLE).await;
        let copies = replicas::all(&world, 5).remove(&("q".into(), "large".into()));
        expect("hints and repairs go on", copies.unwrap_or_default().len().to_string(), "3")?;
        set(None).await.expect("no faults");
        sleep(SETTLE).await;
        expect("a quota can be removed", put(&client, "h", 20_000).await, "done")
    })
}
