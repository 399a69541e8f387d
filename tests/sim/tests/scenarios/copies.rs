//! Puts that are stored twice, because their first node is sick for a moment.

use std::time::Duration;

use dynkv_client::{Client, Context, Stored};
use dynkv_proto::{BucketChange, BucketDeleteWins, BucketTtl, ContextToken, Level, PutId};
use dynkv_sim::{
    disk::Sickness,
    world::{World, simulate},
};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::first_seeds;

const SECOND: Duration = Duration::from_secs(1);

const BUCKETS: [&str; 4] = ["plain", "timed", "latest", "sessions"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Only the client reaches the host.
    Cut,
    Pause,
    HangingDisk,
}

const FAULTS: [Fault; 3] = [Fault::Cut, Fault::Pause, Fault::HangingDisk];

async fn start(seed: u64, nodes: u8, level: Level) -> (World, Client) {
    let mut world = World::new(seed, nodes);
    world.hosts.iter_mut().for_each(|host| host.level = level);
    world.create_cluster(16, 3, 0).await;
    let client = world.client(5 * SECOND).await;
    let mut latest = BucketChange::new("latest");
    latest.set("conflict", "lww").unwrap();
    let timed = BucketTtl { bucket: "timed".into(), ttl_ms: Some(3_600_000) };
    let sessions = BucketDeleteWins::new("sessions", true);
    for change in [latest.to_change(), timed.to_change(), sessions.to_change()] {
        client.propose(change, Vec::new()).await.unwrap();
    }
    // After this time, the nodes know of each put whether they have applied it.
    sleep(70 * SECOND).await;
    (world, client)
}

fn set_fault(world: &World, host: usize, fault: Fault, is_on: bool) {
    let address = |host: usize| world.hosts[host].address.ip();
    match fault {
        Fault::Cut if is_on => {
            for other in (0..world.hosts.len()).filter(|other| *other != host) {
                world.network.cut(address(host), address(other));
                world.network.cut(address(other), address(host));
            }
        }
        Fault::Cut => world.network.clear(),
        Fault::Pause => world.set_paused(host, is_on),
        Fault::HangingDisk => {
            world.hosts[host].disk.set_sickness(is_on.then_some(Sickness::Hanging));
        }
    }
}

/// The values of a key on all its replicas.
async fn values(client: &Client, bucket: &str, key: &str) -> Vec<String> {
    let read = client.get(bucket, key.to_owned()).r(3).pr(3).await.unwrap();
    let texts = read.siblings.iter().map(|it| String::from_utf8_lossy(&it.value).into_owned());
    let mut texts: Vec<String> = texts.collect();
    texts.sort();
    texts
}

/// Deletes or replaces the value of `stored` in one of six ways. Returns the values that are left.
async fn remove(
    client: &Client,
    bucket: &str,
    key: &str,
    stored: &Stored,
    way: usize,
) -> Vec<String> {
    let put = client.put(bucket, key.to_owned(), "second");
    let delete = client.delete(bucket, key.to_owned());
    match way {
        0 => drop(delete.context(&stored.context).await.unwrap()),
        1 => drop(delete.await.unwrap()),
        2 => drop(delete.if_tag(stored.tag()).await.unwrap()),
        3 => drop(put.context(&stored.context).await.unwrap()),
        4 => drop(put.replacing().await.unwrap()),
        _ => drop(put.if_tag(stored.tag()).await.unwrap()),
    }
    Vec::from_iter((way >= 3).then(|| "second".to_owned()))
}

/// Puts and removes values while a host is sick. Returns the keys whose first value is back.
async fn returned_values(seed: u64, nodes: u8, level: Level, fault: Fault) -> Vec<String> {
    let (world, client) = start(seed, nodes, level).await;
    let mut returned = Vec::new();
    let mut duplicates = 0;
    for host in 0..3 {
        set_fault(&world, host, fault, true);
        let write = async |number: usize| {
            let bucket = BUCKETS[number % BUCKETS.len()];
            let key = format!("{host}-{number}");
            let stored = client.put(bucket, key.clone(), "first").await.unwrap();
            let left = remove(&client, bucket, &key, &stored, number / BUCKETS.len() % 6).await;
            (bucket, key, left, stored.possible_duplicate)
        };
        let written = join_all((0..96).map(write)).await;
        set_fault(&world, host, fault, false);
        sleep(20 * SECOND).await;
        for (bucket, key, left, is_duplicate) in written {
            duplicates += usize::from(is_duplicate);
            if values(&client, bucket, &key).await != left {
                returned.push(format!("{bucket}/{key}"));
            }
        }
    }
    // A node usually answers without its own disk.
    let is_harmless = matches!(fault, Fault::HangingDisk);
    assert!(duplicates > 0 || is_harmless, "{fault:?} has made the client repeat no put");
    returned
}

#[test]
fn removed_put_does_not_return() {
    for seed in first_seeds(4) {
        for fault in FAULTS {
            for nodes in [3, 5] {
                let returned = simulate(returned_values(seed, nodes, Level::LATEST, fault));
                assert_eq!(returned, [""; 0], "seed {seed}, {fault:?}, {nodes} nodes");
            }
        }
    }
}

/// Nodes of the last release would not understand a mark.
#[test]
fn copies_return_until_the_level_is_enabled() {
    assert!(!simulate(returned_values(1, 3, Level::FLOOR, Fault::Cut)).is_empty());
}

/// The longest wait of ten puts that begin with the pause of a host, for each of the hosts. So many
/// `counters` are changed beside them.
async fn longest_wait_in_a_pause(level: Level, counters: usize) -> Duration {
    let (world, client) = start(1, 3, level).await;
    // A request leaves a quiet node only for a connected one. Counters go to all leaders.
    for number in 0..20 {
        client.count("views", number.to_string(), 1).await.unwrap();
    }
    let mut longest = Duration::ZERO;
    for host in 0..3 {
        let put = |number| client.put("plain", format!("{host}-{number}"), "first").into_future();
        put(0).await.unwrap();
        set_fault(&world, host, Fault::Pause, true);
        let begun = Instant::now();
        let puts = async {
            assert!(join_all((1..=10).map(put)).await.iter().all(Result::is_ok));
            longest = longest.max(begun.elapsed());
        };
        let count = |number: usize| client.count("views", number.to_string(), 1).into_future();
        tokio::join!(puts, join_all((0..counters).map(count)));
        set_fault(&world, host, Fault::Pause, false);
        sleep(20 * SECOND).await;
    }
    longest
}

#[test]
fn put_leaves_a_quiet_node_only_with_marks() {
    let with_marks = simulate(longest_wait_in_a_pause(Level::LATEST, 20));
    let without = simulate(longest_wait_in_a_pause(Level::FLOOR, 20));
    assert!(with_marks <= Duration::from_millis(70), "{with_marks:?}");
    assert!(without >= Duration::from_millis(75), "{without:?}");
}

#[test]
fn put_leaves_a_quiet_node_of_an_idle_cluster() {
    let with_marks = simulate(longest_wait_in_a_pause(Level::LATEST, 0));
    let without = simulate(longest_wait_in_a_pause(Level::FLOOR, 0));
    // The client waits for 50 ms. An idle coordinator then needs 30 ms to find the host quiet.
    let limit = Duration::from_millis(50 + 30 + 10);
    assert!(with_marks <= limit && without > limit, "{with_marks:?} {without:?}");
}

#[test]
fn concurrent_put_outlasts_a_repeated_one() {
    simulate(async {
        let (world, client) = start(1, 3, Level::LATEST).await;
        set_fault(&world, 0, Fault::Cut, true);
        let write = async |key: String| {
            let put = |value: &'static str| client.put("plain", key.clone(), value).into_future();
            let (own, other) = tokio::join!(put("first"), put("other"));
            other.unwrap();
            remove(&client, "plain", &key, &own.unwrap(), 3).await;
            key
        };
        let keys = join_all((0..48).map(|number| write(number.to_string()))).await;
        set_fault(&world, 0, Fault::Cut, false);
        sleep(20 * SECOND).await;
        for key in keys {
            assert_eq!(values(&client, "plain", &key).await, ["other", "second"], "{key}");
        }
    });
}

fn entries(context: &Context) -> usize {
    ContextToken::decode(context.as_bytes()).unwrap().context.len()
}

#[test]
fn key_is_rewritten_through_a_hundred_failovers() {
    simulate(async {
        let (world, client) = start(1, 3, Level::LATEST).await;
        let mut stored = client.put("plain", "key", "first").await.unwrap();
        let mut duplicates = 0;
        for number in 0..100 {
            let token = ContextToken::decode(stored.context.as_bytes()).unwrap();
            let host = world.running().position(|(id, _)| Some(id) == token.fastest).unwrap();
            let fault = FAULTS[number % FAULTS.len()];
            set_fault(&world, host, fault, true);
            let put = client.put("plain", "key", number.to_string());
            stored = put.context(&stored.context).await.unwrap();
            duplicates += usize::from(stored.possible_duplicate);
            set_fault(&world, host, fault, false);
            sleep(3 * SECOND).await;
            assert_eq!(values(&client, "plain", "key").await, [number.to_string()]);
            let read = client.get("plain", "key").await.unwrap();
            // Three writers with eight single dots each, and the marks.
            assert!(entries(&stored.context).max(entries(&read.context)) <= 36);
        }
        assert!(duplicates >= 30, "only {duplicates} puts were repeated");
    });
}

#[test]
fn marks_of_a_busy_key_are_collected() {
    simulate(async {
        let (world, client) = start(1, 3, Level::LATEST).await;
        let mut context = client.put("plain", "key", "first").await.unwrap().context;
        for number in 0..40 {
            let put = client.put("plain", "key", "v").retry_of(PutId(number));
            context = put.context(&context).await.unwrap().context;
        }
        let node = world.running().next().unwrap().0;
        // Many marks get a round of their own. The last ones wait for the next pass.
        for (writes, pause, entries_max) in
            [(0, SECOND, 83), (1_600, SECOND / 20, 12), (700, SECOND, 3)]
        {
            for _ in 0..writes {
                context = client.put("plain", "key", "v").context(&context).await.unwrap().context;
                sleep(pause).await;
            }
            let stored = client.inspect_key(node, "plain", "key").await.unwrap().states.remove(0);
            assert!(stored.context.len() <= entries_max, "{}", stored.context);
            assert!(stored.context.len() > 80 || writes > 0, "the repetitions have left no marks");
        }
        assert!(entries(&context) <= 3);
    });
}

#[test]
fn first_answer_does_not_end_a_repeated_put() {
    first_seeds(4).try_for_each(dynkv_sim::data::first_attempt_is_answered_late).unwrap();
}
