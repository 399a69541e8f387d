//! Scenarios that judge a watch while one member is sick, or while the members restart in turn.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_proto::{PutId, WatchStart};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    checker::Violation,
    disk::Sickness,
    watcher::{
        BUCKET, Manner, Watcher, new_watcher, old_client::OldClient, require, watched, watched_in,
    },
    world::{World, machine_of, simulate},
};

/// The time in which a change or an expiry must reach a watcher.
const WITHIN: Duration = Duration::from_secs(2);

pub(super) const SYNCED: &str = "`synced` covers all acknowledged writes";
const IN_TIME: &str = "a watch delivers each change within two seconds";
const NO_REPLAY: &str = "a watch neither stalls nor lists again";

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Replaces the value of a key, or deletes it. Returns the puts that a get must show then.
async fn write(client: &Client, key: &str, is_delete: bool) -> BTreeSet<PutId> {
    let name = || key.to_owned();
    let context = client.get(BUCKET, name()).await.expect("one fault is tolerated").context;
    let stored = match is_delete {
        true => client.delete(BUCKET, name()).context(&context).await,
        false => client.put(BUCKET, name(), "v").context(&context).await,
    };
    let stored = stored.expect("one fault is tolerated");
    BTreeSet::from_iter((!is_delete).then_some(stored.put_id))
}

/// Waits until each watcher has `puts` as the values of `key`, but not beyond `deadline`.
async fn arrives(
    watchers: &[Watcher],
    key: &str,
    puts: &BTreeSet<PutId>,
    deadline: Instant,
) -> Result<(), Violation> {
    while let Some(late) = watchers.iter().position(|watcher| watcher.puts(key) != *puts) {
        let has = watchers[late].puts(key);
        let what = format!("watcher {late} has {has:?} of {key} instead of {puts:?}");
        require(Instant::now() < deadline, IN_TIME, what)?;
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Checks that each watcher has listed only once, and has never stalled.
fn undisturbed(watchers: &[Watcher]) -> Result<(), Violation> {
    watchers.iter().try_for_each(|watcher| {
        let copy = watcher.copy.lock();
        let (resets, stalls, is_listing) = (copy.resets, copy.stalls, copy.is_listing);
        let what = format!("{resets} resets, {stalls} stalls, listing: {is_listing}");
        require((resets, stalls, is_listing) == (1, 0, false), NO_REPLAY, what)
    })
}

/// A node misses puts and deletes. It returns behind, unable to catch up, or with an empty disk,
/// and watches begin at once.
///
/// # Errors
/// A watch is not synced in time, or its copy is wrong then.
pub fn synced_beside_a_returned_node(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client, _) = watched(seed, 0).await?;
        world.stop(2).await;
        let mut expected = BTreeMap::new();
        for number in 0..120 {
            let key = format!("k{number}");
            expected.insert(Bytes::from(key.clone()), write(&client, &key, number < 8).await);
        }
        expected.retain(|_, puts| !puts.is_empty());
        match seed % 3 {
            1 => world.hosts[2].disk.set_sickness(Some(Sickness::NearlyFull)),
            2 => world.hosts[2].disk.wipe(),
            _ => {}
        }
        world.start(2);
        let mut watchers = Vec::new();
        for _ in 0..6 {
            watchers.push(new_watcher(&mut world, seed).await);
            sleep(Duration::from_millis(50)).await;
        }
        sleep(seconds(5)).await;
        watchers.iter().try_for_each(|watcher| {
            let mut synced = watcher.copy.lock().synced.clone().unwrap_or_default();
            synced.retain(|_, puts| !puts.is_empty());
            let what = format!("it has {} keys of {}, or old ones", synced.len(), expected.len());
            require(synced == expected, SYNCED, what)
        })
    })
}

/// A fault of one machine that does not end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sick {
    /// Its disk refuses values.
    NearlyFull,
    /// Its disk completes no write.
    Hanging,
    /// Its disk fails each write.
    Failing,
    /// Its process is killed.
    Killed,
    /// Its process is paused.
    Paused,
    /// It reaches clients, but no other node.
    CutOff,
    /// The same, with two nodes, which can complete a quorum together.
    HostCutOff,
    /// It does not reach one other node.
    CutFromOne,
    /// It receives nothing from other nodes.
    Deaf,
    /// Other nodes receive nothing from it.
    Mute,
    /// It is killed and started every few seconds.
    Restarting,
    /// Its clock is an hour ahead.
    ClockAhead,
}

impl Sick {
    /// All faults.
    pub const ALL: [Sick; 12] = [
        Sick::NearlyFull,
        Sick::Hanging,
        Sick::Failing,
        Sick::Killed,
        Sick::Paused,
        Sick::CutOff,
        Sick::HostCutOff,
        Sick::CutFromOne,
        Sick::Deaf,
        Sick::Mute,
        Sick::Restarting,
        Sick::ClockAhead,
    ];

    fn begin(self, world: &mut World, index: usize) {
        let (own, machine) = (world.hosts[index].address.ip(), machine_of(index, 3));
        let others = world.hosts.iter().enumerate().filter(|(at, _)| machine_of(*at, 3) != machine);
        let others = others.take(if self == Sick::CutFromOne { 1 } else { usize::MAX });
        match self {
            Sick::NearlyFull => world.hosts[index].disk.set_sickness(Some(Sickness::NearlyFull)),
            Sick::Hanging => world.hosts[index].disk.set_sickness(Some(Sickness::Hanging)),
            Sick::Failing => world.hosts[index].disk.set_full(true),
            Sick::Killed | Sick::Restarting => world.kill(index),
            Sick::Paused => world.set_paused(index, true),
            Sick::ClockAhead => world.set_skew(index, 3_600_000),
            Sick::CutOff | Sick::HostCutOff | Sick::CutFromOne | Sick::Deaf | Sick::Mute => {
                for other in others.map(|(_, host)| host.address.ip()) {
                    if self != Sick::Deaf {
                        world.network.cut(own, other);
                    }
                    if self != Sick::Mute {
                        world.network.cut(other, own);
                    }
                }
            }
        }
    }
}

/// Watches begin before and during a fault, and a client puts and deletes for half a minute.
///
/// # Errors
/// A change is late, or a watch stalls or resets.
pub fn changes_pass(sick: Sick, seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, if sick == Sick::HostCutOff { 6 } else { 3 });
        world.machines = 3;
        let (mut world, client, mut watchers) = watched_in(world, seed, 0).await?;
        let victim = seed as usize % 3;
        (victim..world.hosts.len()).step_by(3).for_each(|index| sick.begin(&mut world, index));
        for number in 0..60 {
            if number == 1 || number == 20 {
                watchers.0.push(new_watcher(&mut world, seed).await);
            }
            match number % 8 {
                2 if sick == Sick::Restarting => world.start(victim),
                7 if sick == Sick::Restarting => world.kill(victim),
                _ => {}
            }
            // Each key is written once, so that both sides of a cut know its earlier value.
            let is_delete = number % 4 == 0;
            let key = if is_delete { format!("k{}", number / 4) } else { format!("new{number}") };
            let puts = write(&client, &key, is_delete).await;
            arrives(&watchers.0, &key, &puts, Instant::now() + WITHIN).await?;
            sleep(Duration::from_millis(500)).await;
        }
        undisturbed(&watchers.0)
    })
}

/// [`changes_pass`] with a disk that is nearly full.
///
/// # Errors
/// A change is late.
pub fn changes_pass_a_full_disk(seed: u64) -> Result<(), Violation> {
    changes_pass(Sick::NearlyFull, seed)
}

/// Values expire while a member is down, full or has a wrong clock. One watcher has seen them
/// written, one has listed them, and one has resumed from a cursor.
///
/// # Errors
/// A watcher hears of an expiry too early or too late.
pub fn expiries_are_reported(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client, _) = watched(seed, 0).await?;
        // These values are older than the logs.
        let begun = Instant::now();
        let put = |key, ttl| client.put(BUCKET, key, "v").ttl(seconds(ttl));
        put("listed", 30).await.expect("no faults");
        put("touched", 30).await.expect("no faults");
        put("while away", 22).await.expect("no faults");
        for index in 0..3 {
            world.kill(index);
            world.start(index);
        }
        sleep(seconds(5)).await;
        let mut watchers = vec![new_watcher(&mut world, seed).await];
        [Sick::ClockAhead, Sick::Killed, Sick::NearlyFull][seed as usize % 3].begin(&mut world, 0);
        sleep_until(begun + seconds(10)).await;
        put("siblings", 20).await.expect("two nodes are well");
        put("siblings", 30).await.expect("two nodes are well");
        let change = client.change(BUCKET, "map").assign("field", "v").ttl(seconds(25));
        change.await.expect("two nodes are well");
        client.touch(BUCKET, "touched", seconds(35)).await.expect("two nodes are well");
        watchers.extend([new_watcher(&mut world, seed).await, new_watcher(&mut world, seed).await]);
        sleep_until(begun + seconds(20)).await;
        watchers[2].stop();
        sleep_until(begun + seconds(25)).await;
        watchers[2].start(Manner::Steady, seed);
        let ends = [
            (25, "while away", 0),
            (30, "listed", 0),
            (30, "siblings", 1),
            (35, "map", 0),
            (40, "siblings", 0),
            (45, "touched", 0),
        ];
        for now in 27..48 {
            sleep_until(begun + seconds(now)).await;
            for (end, key, left) in ends {
                let has: Vec<_> = watchers.iter().map(|watcher| watcher.puts(key).len()).collect();
                let is_early = now < end && has.iter().any(|has| *has <= left);
                let is_late = now >= end + WITHIN.as_secs() && has.iter().any(|has| *has > left);
                let what = format!("after {now} s, the watchers have {has:?} values of {key}");
                require(!is_early && !is_late, "a watch reports an expiry in time", what)?;
            }
        }
        undisturbed(&watchers)
    })
}

/// So many buckets are watched that a node cannot remember all expiries of one.
///
/// # Errors
/// The watcher hears of an expiry too late.
pub fn expiries_exceed_the_memory(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 1);
        world.create_cluster(8, 1, 0).await;
        let (client, peer) = (world.client(seconds(5)).await, OldClient::new(&mut world, 0).await);
        for number in 0..500 {
            peer.ask(&WatchStart { bucket: format!("b{number}") }).await.expect("no faults");
        }
        let watchers = [new_watcher(&mut world, seed).await];
        let mut ends = Vec::new();
        for number in 0..200 {
            let (key, ttl) = (format!("{number:0800}"), seconds(20 + number / 10));
            client.put(BUCKET, key.clone(), "v").ttl(ttl).await.expect("no faults");
            ends.push((key, Instant::now() + ttl));
            sleep(Duration::from_millis(50)).await;
        }
        assert!(ends.iter().all(|(key, _)| watchers[0].puts(key).len() == 1));
        for (key, end) in ends {
            arrives(&watchers, &key, &BTreeSet::new(), end + WITHIN).await?;
        }
        assert!(world.counters()["watch_expiry_rescans"] > 0, "all expiries were remembered");
        undisturbed(&watchers)
    })
}

/// All nodes restart gracefully in turn, twice. One watcher polls meanwhile, and one resumes from
/// its cursor afterwards.
///
/// # Errors
/// A watcher gets more or less than the changes of that time.
pub fn rolling_restart_replays_nothing(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client, mut watchers) = watched(seed, 0).await?;
        client.put(BUCKET, "short", "v").ttl(seconds(40)).w(3).await.expect("no faults");
        let expires = Instant::now() + seconds(40);
        watchers.0.push(new_watcher(&mut world, seed).await);
        sleep(seconds(1)).await;
        watchers.0[1].stop();
        for number in 0..6 {
            world.stop(number % 3).await;
            let key = format!("k{number}");
            let puts = write(&client, &key, false).await;
            arrives(&watchers.0[..1], &key, &puts, Instant::now() + WITHIN).await?;
            world.start(number % 3);
            sleep(seconds(3)).await;
        }
        watchers.0[1].start(Manner::Steady, seed);
        arrives(&watchers.0, "short", &BTreeSet::new(), expires + WITHIN).await?;
        watchers.check(&world, 3).await?;
        // 17 listed keys, 6 puts and one expiry.
        let changes: Vec<_> = watchers.0.iter().map(|it| it.copy.lock().changes).collect();
        require(changes == [24; 2], NO_REPLAY, format!("the watchers got {changes:?} changes"))?;
        undisturbed(&watchers.0)
    })
}
