//! Conditional writes while their leader has a fault that does not end.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use dynkv_client::{Client, Fetched};
use dynkv_proto::{Digest, FailureCode, Outcome};
use dynkv_ring::{NodeId, Position};
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    buckets::Bucket,
    checker::Violation,
    disk::Sickness,
    world::{World, simulate},
};

/// A younger node cannot tell a retry that it has not applied the put.
const CERTAIN_AFTER: Duration = Duration::from_secs(62);

/// The longest time from a client's call to its answer.
const WAIT_MAX: Duration = Duration::from_millis(300);

/// Longer than a client avoids a node that has failed.
const FAULT_LASTS: Duration = Duration::from_secs(10);

/// Around the beginning of the fault, clients write without a pause.
const RUSH: Duration = Duration::from_millis(30);
const PAUSE: Duration = Duration::from_millis(150);

const BUCKETS: [Bucket; 3] = [Bucket::Strict, Bucket::Plain, Bucket::Lww];

/// A fault of the node that leads the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderFault {
    /// It is killed.
    Killed,
    /// It is paused.
    Paused,
    /// It is paused for half of each second.
    PausedOften,
    /// It is cut off from all nodes, but not from the clients.
    CutFromAll,
    /// It is cut off from one other home replica.
    CutFromOne,
    /// It receives nothing from other nodes.
    Deaf,
    /// Other nodes receive nothing from it.
    Mute,
    /// It restarts every two seconds.
    Restarting,
    /// It restarts with an empty disk.
    Wiped,
    /// Its disk is sick.
    Sick(Sickness),
    /// All its writes fail.
    DiskFailed,
}

/// The writes of one key, each of which adds one to the number that it has read.
#[derive(Default)]
struct Count {
    /// The number of acknowledged writes, by the tag that they have expected.
    winners: BTreeMap<Digest, usize>,
    unknown: usize,
    refused: Vec<String>,
    longest: Duration,
}

/// A cluster of four nodes with the [`BUCKETS`], old enough to answer retries with certainty.
pub(super) async fn old_cluster(seed: u64) -> (World, Client) {
    let mut world = World::new(seed, 4);
    world.create_cluster(8, 3, 0).await;
    let client = world.client(Duration::from_secs(5)).await;
    for bucket in BUCKETS {
        let change = bucket.change(false, None).to_change();
        client.propose(change, Vec::new()).await.expect("no faults");
    }
    sleep(CERTAIN_AFTER).await;
    (world, client)
}

/// The hosts of the home replicas of a key, in their order.
pub(super) fn homes(world: &World, bucket: Bucket, key: &str) -> Vec<usize> {
    let membership = world.membership();
    let partition = Position::of(bucket.name(), key.as_bytes()).partition(membership.partitions());
    let host = |id: &NodeId| world.hosts.iter().position(|host| host.id == *id);
    membership.ring().homes(partition).iter().filter_map(host).collect()
}

/// A key that begins with `name`, and whose first home replica is on host `leader`.
pub(super) fn key_of(world: &World, leader: usize, bucket: Bucket, name: &str) -> String {
    let mut keys = (0..1000).map(|number| format!("{name}{number}"));
    keys.find(|key| homes(world, bucket, key)[0] == leader).expect("each node leads a partition")
}

fn number(read: &Fetched) -> usize {
    let numbers =
        read.siblings.iter().filter_map(|it| str::from_utf8(&it.value).ok()?.parse().ok());
    numbers.max().unwrap_or(0)
}

async fn count(client: &Client, bucket: Bucket, key: &str, at: Instant, count: &RefCell<Count>) {
    while Instant::now() < at + FAULT_LASTS {
        let read = client.get(bucket.name(), key.to_owned()).await.expect("one node is sick");
        let put = client.put(bucket.name(), key.to_owned(), (number(&read) + 1).to_string());
        let began_at = Instant::now();
        let stored = put.if_unchanged(&read).await;
        {
            let mut count = count.borrow_mut();
            count.longest = count.longest.max(began_at.elapsed());
            match stored {
                Ok(_) => *count.winners.entry(read.tag()).or_default() += 1,
                Err(error) if error.outcome() == Outcome::Unknown => count.unknown += 1,
                Err(error) if error.code() == Some(FailureCode::Condition) => {}
                Err(error) => count.refused.push(error.to_string()),
            }
        }
        match Instant::now() {
            now if now < at - RUSH => sleep_until(at - RUSH).await,
            now if now > at + RUSH => sleep(PAUSE).await,
            _ => {}
        }
    }
}

async fn suffer(world: &mut World, leader: usize, peer: usize, fault: LeaderFault) {
    let ip = |host: usize| world.hosts[host].address.ip();
    let others = (0..world.hosts.len()).filter(|other| *other != leader);
    let until = Instant::now() + FAULT_LASTS;
    match fault {
        LeaderFault::Killed => world.kill(leader),
        LeaderFault::Paused => world.set_paused(leader, true),
        LeaderFault::CutFromAll
        | LeaderFault::CutFromOne
        | LeaderFault::Deaf
        | LeaderFault::Mute => {
            for other in others.filter(|other| fault != LeaderFault::CutFromOne || *other == peer) {
                if fault != LeaderFault::Deaf {
                    world.network.cut(ip(leader), ip(other));
                }
                if fault != LeaderFault::Mute {
                    world.network.cut(ip(other), ip(leader));
                }
            }
        }
        LeaderFault::PausedOften => {
            while Instant::now() < until {
                for is_paused in [true, false] {
                    world.set_paused(leader, is_paused);
                    sleep(Duration::from_millis(500)).await;
                }
            }
        }
        LeaderFault::Restarting => {
            while Instant::now() < until {
                world.kill(leader);
                sleep(Duration::from_millis(300)).await;
                world.start(leader);
                sleep(Duration::from_millis(1700)).await;
            }
        }
        LeaderFault::Wiped => {
            world.kill(leader);
            world.hosts[leader].disk.wipe();
            world.start(leader);
        }
        LeaderFault::Sick(sickness) => world.hosts[leader].disk.set_sickness(Some(sickness)),
        LeaderFault::DiskFailed => world.hosts[leader].disk.set_full(true),
    }
}

/// Two clients count on keys of their own and on shared keys, while the leader of all of them
/// suffers `fault`. Returns the longest wait for a conditional write, and the number of unknown
/// outcomes.
///
/// # Errors
/// A write has failed or waited for too long, two have won, or an increment is lost or doubled.
pub fn leader_fails(seed: u64, fault: LeaderFault) -> Result<(Duration, usize), Violation> {
    simulate(async {
        let (mut world, first) = old_cluster(seed).await;
        let clients = [first, world.client(Duration::from_secs(5)).await];
        let leader = seed as usize % 4;
        let mut keys = Vec::new();
        for bucket in BUCKETS {
            for (name, writers) in [("first", 0..1), ("second", 1..2), ("shared", 0..2)] {
                keys.push((
                    bucket,
                    key_of(&world, leader, bucket, name),
                    writers,
                    RefCell::default(),
                ));
            }
        }
        let peer = homes(&world, keys[0].0, &keys[0].1)[1];
        let at = Instant::now() + Duration::from_millis(500 + seed % 7);
        let sessions = keys.iter().flat_map(|(bucket, key, writers, counted)| {
            clients[writers.clone()].iter().map(move |it| count(it, *bucket, key, at, counted))
        });
        join(join_all(sessions), async {
            sleep_until(at).await;
            suffer(&mut world, leader, peer, fault).await;
        })
        .await;
        let mut all = (Duration::ZERO, 0);
        for (bucket, key, writers, counted) in keys {
            let Count { winners, unknown, refused, longest } = counted.into_inner();
            let last = clients[0].get(bucket.name(), key.clone()).pr(2).await;
            let (last, done) = (number(&last.expect("one node is sick")), winners.len());
            all = (all.0.max(longest), all.1 + unknown);
            let promise = match () {
                () if winners.values().any(|winners| *winners > 1) => "one racing writer wins",
                () if !(done..=done + unknown).contains(&last) => "an update counts once",
                () if longest > WAIT_MAX => "no conditional write waits for a sick leader",
                () if !refused.is_empty() || writers.len() == 1 && unknown > 0 => {
                    "a conditional write without a rival succeeds"
                }
                () => continue,
            };
            let what = format!(
                "{fault:?}, {bucket}/{key}: {last} after {done} done and {unknown} unknown writes, at most {longest:?}, refused: {:?}",
                refused.first()
            );
            return Err(Violation { promise, key: None, what });
        }
        Ok(all)
    })
}

/// [`leader_fails`] with a nearly full disk.
///
/// # Errors
/// The same.
pub fn leader_is_nearly_full(seed: u64) -> Result<(), Violation> {
    leader_fails(seed, LeaderFault::Sick(Sickness::NearlyFull)).map(drop)
}

/// The disk of the first home replica has just begun to hang, so it still gives promises. Pairs of
/// clients race for new keys at the two other replicas.
///
/// # Errors
/// A race has not exactly one winner, or a client has waited for the hanging disk.
pub fn rivals_race_beside_a_hanging_disk(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, first) = old_cluster(seed).await;
        let second = world.client(Duration::from_secs(5)).await;
        let claim = async |client: &Client, bucket: Bucket, key: &str, delay_ms: u64| {
            sleep(Duration::from_millis(delay_ms)).await;
            let began_at = Instant::now();
            let stored = client.put(bucket.name(), key.to_owned(), "v").if_absent().await;
            (stored.is_ok(), began_at.elapsed())
        };
        world.hosts[0].disk.set_sickness(Some(Sickness::Hanging));
        // From this write on, the node leaves first attempts to the other replicas.
        claim(&first, Bucket::Plain, &key_of(&world, 0, Bucket::Plain, "jam"), 0).await;
        let race = async |number: u64| {
            let bucket = BUCKETS[number as usize % BUCKETS.len()];
            let key = key_of(&world, 0, bucket, &format!("race {number} "));
            let (begin_ms, lag_ms) = (5 * number, number % 4);
            let (one, other) = join(
                claim(&first, bucket, &key, begin_ms),
                claim(&second, bucket, &key, begin_ms + lag_ms),
            )
            .await;
            let longest = one.1.max(other.1);
            if one.0 != other.0 && longest <= WAIT_MAX {
                return Ok(());
            }
            let what = format!("{key}: done and waited: {one:?}, {other:?}");
            Err(Violation { promise: "a hanging disk delays no race", key: None, what })
        };
        join_all((0..120).map(race)).await.into_iter().collect()
    })
}
