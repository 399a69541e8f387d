//! Scenarios that judge a watch while one member is sick, or while the members restart in turn.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use dynkv_client::{Client, WatchEvent};
use dynkv_node::storage::Space;
use dynkv_proto::{PutId, WatchStart};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{
    buckets::Bucket,
    checker::Violation,
    disk::Sickness,
    watcher::{
        BUCKET, Manner, Watcher, new_watcher, one_node::Poller, require, watched, watched_in,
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
        let (client, peer) = (world.client(seconds(5)).await, Poller::new(&mut world, 0).await);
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

/// A watched key is deleted, collected and erased. Then the nodes restart in turn. Two watchers of
/// other prefixes run all the time. A third one has watched that key, and misses its delete.
///
/// # Errors
/// A disk names the key, a running watcher resets, or the third one keeps the key.
pub fn erased_key_stays_off_the_disks(seed: u64) -> Result<(), Violation> {
    const KEY: &str = "user/alice";
    let check_disks = |world: &World| {
        let spaces = [Space::Records, Space::Meta, Space::Hints, Space::Digests];
        let disks = world.hosts.iter().flat_map(|host| spaces.map(|space| (&host.disk, space)));
        let mut entries = disks.flat_map(|(disk, space)| disk.content(space, &[]));
        let names_key = |bytes: &Bytes| bytes.windows(KEY.len()).any(|it| it == KEY.as_bytes());
        let found = entries.find(|(key, value)| names_key(key) || names_key(value));
        require(found.is_none(), "an erased key is on no disk", format!("{found:?}"))
    };
    simulate(async {
        let (mut world, client, mut watchers) = watched(seed, 0).await?;
        // A watch of the whole bucket would replace the other prefixes.
        watchers.0[0].stop();
        for index in 0..3 {
            world.kill(index);
            world.start(index);
        }
        sleep(seconds(10)).await;
        let mut watchers = ["user/b", "k", KEY].map(|prefix| {
            let mut watcher = Watcher::new(&world, [&client; 2], BUCKET, prefix);
            watcher.start(Manner::Steady, seed);
            watcher
        });
        let puts = write(&client, KEY, false).await;
        arrives(&watchers[2..], KEY, &puts, Instant::now() + seconds(10)).await?;
        sleep(seconds(1)).await;
        watchers[2].stop();
        write(&client, KEY, true).await;
        sleep(seconds(20)).await;
        // The node loads a log that names the key, and no record changes afterwards.
        world.stop(0).await;
        world.start(0);
        sleep(seconds(10)).await;
        check_disks(&world)?;
        for host in &world.hosts {
            client.compact(host.id, None, seconds(5)).await.expect("no faults");
        }
        sleep(seconds(1)).await;
        for index in 0..3 {
            world.stop(index).await;
            check_disks(&world)?;
            world.start(index);
            sleep(seconds(3)).await;
        }
        let puts = write(&client, "user/bob", false).await;
        arrives(&watchers[..1], "user/bob", &puts, Instant::now() + WITHIN).await?;
        watchers[2].start(Manner::Steady, seed);
        arrives(&watchers[2..], KEY, &BTreeSet::new(), Instant::now() + seconds(30)).await?;
        undisturbed(&watchers[..2])
    })
}

/// Cuts the first node off, and lets it acknowledge a value alone, which both watchers get.
async fn lone_value(seed: u64, ttl: Duration) -> Result<(World, Vec<Watcher>), Violation> {
    let (mut world, _client, mut watchers) = watched(seed, 0).await?;
    watchers.0.push(new_watcher(&mut world, seed).await);
    let writer = world.client(seconds(10)).await;
    Sick::CutOff.begin(&mut world, 0);
    for other in &world.hosts[1..] {
        world.network.cut(world.latest_client_ip(), other.address.ip());
    }
    sleep(seconds(5)).await;
    let stored = writer.put(BUCKET, "lone", "v").w(1).ttl(ttl).await.expect("one node is enough");
    arrives(&watchers.0, "lone", &[stored.put_id].into(), Instant::now() + WITHIN).await?;
    Ok((world, watchers.0))
}

/// The only node that has a delivered value dies for good. One watcher runs meanwhile, and one
/// resumes from its cursor afterwards.
///
/// # Errors
/// A watcher keeps the value after its expiry, or resets more than once.
pub fn lone_value_ends_with_its_node(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, mut watchers) = lone_value(seed, seconds(20)).await?;
        let expires = Instant::now() + seconds(20);
        watchers[1].stop();
        world.kill(0);
        sleep(seconds(10)).await;
        watchers[1].start(Manner::Steady, seed);
        arrives(&watchers, "lone", &BTreeSet::new(), expires + WITHIN).await?;
        sleep(seconds(30)).await;
        let resets: Vec<_> = watchers.iter().map(|it| it.copy.lock().resets).collect();
        require(resets == [2; 2], "a dead node causes one reset", format!("{resets:?} listings"))
    })
}

/// A value that one node had alone reaches the others. Then that node dies.
///
/// # Errors
/// A watcher resets.
pub fn spread_value_needs_no_reset(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, watchers) = lone_value(seed, seconds(600)).await?;
        world.network.clear();
        sleep(seconds(10)).await;
        let reader = world.client(seconds(10)).await;
        reader.get(BUCKET, "lone").r(3).await.expect("the cut has ended");
        sleep(seconds(5)).await;
        world.kill(0);
        sleep(seconds(30)).await;
        undisturbed(&watchers)
    })
}

/// A watch skips the existing keys, and its consumer is busy while one of them expires.
///
/// # Errors
/// The expiry never arrives.
pub fn busy_consumer_gets_an_expiry(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (_world, client, _) = watched(seed, 0).await?;
        client.put("unwatched", "short", "v").ttl(seconds(6)).w(3).await.expect("no faults");
        let mut watch = client.watch("unwatched").skip_existing();
        assert_eq!(watch.next().await.expect("no faults"), WatchEvent::Synced);
        sleep(seconds(22)).await;
        let gone = timeout(WITHIN, async {
            loop {
                if let WatchEvent::Change { fetched, .. } = watch.next().await.expect("no faults") {
                    break fetched.is_absent();
                }
            }
        });
        require(gone.await == Ok(true), IN_TIME, "the expiry is missing")
    })
}

/// A member is dead, and the two others report the same changes.
///
/// # Errors
/// The watch reads them.
pub fn dead_member_costs_no_gets(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client, watchers) = watched(seed, 0).await?;
        world.kill(0);
        sleep(seconds(15)).await;
        let before = world.counters()["requests"];
        for key in (0..20).map(|number| format!("new{number}")) {
            let stored = client.put(BUCKET, key.clone(), "v").await.expect("two nodes are up");
            arrives(&watchers.0, &key, &[stored.put_id].into(), Instant::now() + WITHIN).await?;
        }
        let requests = world.counters()["requests"] - before;
        require(requests == 20, "equal reports need no get", format!("{requests} requests"))
    })
}

/// A watch of a bucket with `w = 1` begins while a member is dead.
///
/// # Errors
/// It does not say why `synced` is missing.
pub fn stall_names_its_cause(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client, _) = watched(seed, 0).await?;
        let change = Bucket::One.change(false, None).to_change();
        client.propose(change, Vec::new()).await.expect("no faults yet");
        sleep(seconds(3)).await;
        world.kill(2);
        let mut watch = client.watch(Bucket::One.name());
        let stalled = timeout(seconds(30), async {
            loop {
                if let WatchEvent::Stalled { reason } = watch.next().await.expect("two are up") {
                    break reason;
                }
            }
        });
        let reason = stalled.await.unwrap_or_default();
        let is_named = reason.contains(world.hosts[2].id.as_str()) && reason.contains("w=1");
        require(is_named, "a watch says why it stalls", reason)
    })
}
