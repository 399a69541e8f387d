//! Mistakes of operators and orchestrators. Each seed draws the nodes, their order and the pauses.
//!
//! These runs take away more disks than a [`Plan`](crate::plan::Plan) may. Still every acknowledged
//! put and delete must hold in the end, and each key is written once, so the check is a comparison.

use std::{collections::BTreeMap, time::Duration};

use dynkv_client::{Client, Fetched};
use dynkv_node::{NotServing, storage::Space};
use dynkv_proto::{Marks, Round};
use futures_util::future::join_all;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use tokio::time::{Instant, sleep};

use crate::{
    buckets::Bucket,
    checker::Violation,
    disk::{Disk, Snapshot},
    founding::Scenario,
    world::{World, simulate},
};

const BUCKET: &str = "plain";
const TIMEOUT: Duration = Duration::from_secs(1);
const SETTLED_WITHIN: Duration = Duration::from_secs(120);

/// All scenarios, with their names.
pub const SCENARIOS: [(&str, Scenario); 7] = [
    ("volumes are missing", volumes_are_missing),
    ("a loss is accepted", loss_is_accepted),
    ("a restore is partial", restore_is_partial),
    ("restored stores have missed a round", restored_stores_have_missed_a_round),
    ("disks are replaced in turn", disks_are_replaced_in_turn),
    ("members are down in turn", members_are_down_in_turn),
    ("the only other copy is absent", only_other_copy_is_absent),
];

/// Gives up the disks for which partitions wait.
pub(crate) async fn accept_losses(world: &World, operator: &Client) {
    let waiting = world.gauges("partitions_waiting").into_iter().find(|(_, count)| *count > 0);
    if let Some((node, _)) = waiting
        && let Ok(reply) = operator.redundancy(node, TIMEOUT).await
    {
        // The caller tries again while partitions wait.
        drop(operator.accept_loss(reply.awaited).await);
    }
}

fn ensure(holds: bool, promise: &'static str, what: String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { promise, key: None, what }) }
}

/// A cluster, its operator, and an application.
struct Site {
    world: World,
    client: Client,
    random: StdRng,
    /// All hosts, in random order.
    order: Vec<usize>,
    /// Whether each key must exist. Keys with unknown outcomes are left out.
    expected: BTreeMap<String, bool>,
    keys: usize,
}

impl Site {
    async fn new(seed: u64, nodes: u8, zones: usize) -> Site {
        Site::of(World::new(seed, nodes), seed, zones).await
    }

    async fn of(mut world: World, seed: u64, zones: usize) -> Site {
        // It would hide missing copies.
        world.anti_entropy = seed.is_multiple_of(4);
        world.zones = zones;
        world.create_cluster(16, 3, 0).await;
        let client = world.client(TIMEOUT).await;
        let change = Bucket::Plain.change(true, Some(0)).to_change();
        client.propose(change, Vec::new()).await.expect("no faults yet");
        sleep(Duration::from_secs(6)).await;
        let mut random = StdRng::seed_from_u64(seed);
        let mut order: Vec<usize> = (0..world.hosts.len()).collect();
        order.shuffle(&mut random);
        Site { world, client, random, order, expected: BTreeMap::new(), keys: 0 }
    }

    /// Writes new keys, and deletes every third again. Returns the keys that must exist.
    async fn write(&mut self, count: usize, pw: u8) -> Vec<String> {
        let client = &self.client;
        let write = async |number: usize| {
            let key = format!("k{number}");
            let put = client.put(BUCKET, key.clone(), "v").pw(pw).await.ok()?;
            let stays = !number.is_multiple_of(3);
            if !stays {
                client.delete(BUCKET, key.clone()).context(&put.context).await.ok()?;
            }
            Some((key, stays))
        };
        let done = join_all((self.keys..self.keys + count).map(write)).await;
        self.keys += count;
        self.expected.extend(done.iter().flatten().cloned());
        done.into_iter().flatten().filter_map(|(key, stays)| stays.then_some(key)).collect()
    }

    /// Writes for a random time within these milliseconds.
    async fn work(&mut self, ms: std::ops::Range<u64>) {
        let until = Instant::now() + Duration::from_millis(self.random.random_range(ms));
        while Instant::now() < until {
            self.write(2, 0).await;
            sleep(Duration::from_millis(300)).await;
            self.world.restart_old_disks(self.order.len());
        }
    }

    /// Kills a node and empties its disk. Returns the former content.
    fn unmount(&mut self, node: usize) -> Snapshot {
        self.world.kill(node);
        let content = self.world.hosts[node].disk.snapshot();
        self.world.hosts[node].disk.wipe();
        content
    }

    async fn why_unready(&self, node: usize) -> Option<String> {
        self.client.why_unready(self.world.hosts[node].id, TIMEOUT).await
    }

    /// Destroys one more disk, as an orchestrator may once a node is ready, and checks all keys.
    async fn lose_next_disk(&mut self, node: usize) -> Result<(), Violation> {
        self.unmount(node);
        for node in 0..self.order.len() {
            if !self.world.is_up(node) {
                self.world.start(node);
            }
        }
        self.settle(&[]).await?;
        self.compare().await
    }

    fn start_on(&mut self, node: usize, content: &Snapshot) {
        self.world.kill(node);
        self.world.hosts[node].disk.restore(content);
        self.world.start(node);
    }

    /// Reads that ask for `pr` home replicas may fail, but must not miss these keys.
    async fn never_absent(&self, keys: &[String], pr: u8) -> Result<(), Violation> {
        let gets = keys.iter().map(async |key| self.client.get(BUCKET, key.clone()).pr(pr).await);
        let absent = join_all(gets).await.into_iter().flatten().filter(Fetched::is_absent).count();
        ensure(absent == 0, "a read fails rather than miss a key", format!("{absent} not found"))
    }

    /// Waits until a node may be taken away. Meanwhile strict reads must not miss `keys`.
    async fn settle(&mut self, keys: &[String]) -> Result<(), Violation> {
        let until = Instant::now() + SETTLED_WITHIN;
        loop {
            sleep(Duration::from_millis(500)).await;
            self.world.restart_old_disks(self.order.len());
            self.never_absent(keys, 2).await?;
            let reasons = self.client.removal_obstacles(&[self.world.hosts[0].id], TIMEOUT).await;
            if reasons.is_empty() {
                return Ok(());
            }
            ensure(Instant::now() < until, "all copies are made again", reasons.join("; "))?;
        }
    }

    async fn compare(&self) -> Result<(), Violation> {
        ensure(self.expected.len() > 10, "writes succeed", format!("{}", self.expected.len()))?;
        for (key, exists) in &self.expected {
            let got = self.client.get(BUCKET, key.clone()).r(3).pr(3).timeout(10 * TIMEOUT).await;
            let found = got.map(|got| !got.is_absent());
            let what = format!("{key} should exist: {exists}; found: {found:?}");
            ensure(found.ok() == Some(*exists), "only an operator gives up data", what)?;
        }
        Ok(())
    }

    /// For each host, the latest round that its disk has noted as decided.
    fn decided_rounds(&self) -> Vec<Round> {
        let of_disk = |disk: &Disk| {
            let stored = disk.content(Space::Meta, b"marks/");
            let marks = stored.iter().filter_map(|(_, marks)| Marks::from_bytes(marks));
            marks.map(|marks| marks.decided).max().unwrap_or_default()
        };
        self.world.hosts.iter().map(|host| of_disk(&host.disk)).collect()
    }

    /// The number of expected keys that a get finds.
    async fn count_found(&self) -> usize {
        let keys = self.expected.iter().filter(|(_, exists)| **exists);
        let gets = keys.map(async |(key, _)| self.client.get(BUCKET, key.clone()).await);
        join_all(gets).await.into_iter().flatten().filter(|got| !got.is_absent()).count()
    }

    /// Writes keys that the last node lacks, then starts all others but `spared` without their
    /// volumes. Returns the keys and the volumes.
    async fn lose_volumes(&mut self, spared: usize) -> (Vec<String>, Vec<(usize, Snapshot)>) {
        let last = self.order[self.order.len() - 1];
        self.world.kill(last);
        let keys = self.write(24, 2).await;
        let victims = self.order[..self.order.len() - spared].to_vec();
        let volumes = victims.iter().map(|node| (*node, self.unmount(*node))).collect();
        self.world.start(last);
        for node in victims {
            self.work(0..3_000).await;
            self.world.start(node);
        }
        self.work(12_000..18_000).await;
        (keys, volumes)
    }
}

/// Most nodes start once without their volumes. Then the volumes return, at times all but one.
///
/// # Errors
/// The broken promise.
pub fn volumes_are_missing(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (nodes, spared) = [(3, 1), (5, 2), (4, 2)][seed as usize % 3];
        let mut site = Site::new(seed, nodes, 0).await;
        let (keys, mut volumes) = site.lose_volumes(spared).await;
        site.never_absent(&keys, 0).await?;
        volumes.shuffle(&mut site.random);
        volumes.truncate(volumes.len() - site.random.random_range(0..2));
        volumes.iter().for_each(|(node, _)| site.world.kill(*node));
        for (node, volume) in &volumes {
            site.start_on(*node, volume);
            site.work(0..8_000).await;
        }
        site.settle(&keys).await?;
        site.compare().await
    })
}

/// Disks are lost for good. The alarm survives restarts, until an operator accepts the loss.
///
/// # Errors
/// The broken promise.
pub fn loss_is_accepted(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut site = Site::new(seed, 4, 0).await;
        site.lose_volumes(1 + seed as usize % 2).await;
        for node in 0..4 {
            site.world.kill(node);
            site.world.start(node);
        }
        site.expected.clear();
        site.work(10_000..12_000).await;
        let waiting = site.world.gauges("partitions_waiting");
        let all_know = waiting.iter().all(|(_, count)| *count > 0);
        ensure(all_know, "a loss is reported until it is accepted", format!("{waiting:?}"))?;
        accept_losses(&site.world, &site.client).await;
        site.settle(&[]).await?;
        site.write(24, 2).await;
        site.compare().await
    })
}

/// All nodes but one are restored, or only one is. The single node gives way, and keeps its disk.
///
/// # Errors
/// The broken promise.
pub fn restore_is_partial(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut site = Site::new(seed, 3 + (seed % 3) as u8, 0).await;
        site.write(24, 2).await;
        sleep(TIMEOUT).await;
        let mut copies: Vec<Snapshot> =
            site.world.hosts.iter().map(|host| host.disk.snapshot()).collect();
        let saved = site.expected.clone();
        let later = Bucket::Lww.change(true, None).to_change();
        site.client.propose(later, Vec::new()).await.expect("no faults yet");
        site.work(4_000..8_000).await;
        let (stray, most_are_restored) = (site.order[0], site.random.random_bool(0.7));
        if most_are_restored {
            site.expected.iter_mut().for_each(|(key, exists)| *exists &= saved.contains_key(key));
        }
        site.order.iter().for_each(|node| site.world.kill(*node));
        for node in site.order.clone().into_iter().rev() {
            if node == stray {
                site.work(0..6_000).await;
            }
            if (node != stray) == most_are_restored {
                copies[node].begin_generation(site.world.hosts[node].id.as_ref());
                site.world.hosts[node].disk.restore(&copies[node]);
            }
            site.world.start(node);
        }
        site.work(8_000..12_000).await;
        let promise = "a node with another past gives way";
        for (id, node) in site.world.running() {
            let reason = node.not_serving();
            let gives_way = matches!(reason, Some(NotServing::NotFounded(_)));
            ensure(
                gives_way == (id == site.world.hosts[stray].id),
                promise,
                format!("{id}: {reason:?}"),
            )?;
        }
        ensure(site.world.set_aside().is_empty(), promise, "a disk was set aside".into())?;
        site.unmount(stray);
        site.world.start(stray);
        site.settle(&[]).await?;
        let knows_later = site.client.view().buckets().iter().count() == 2;
        ensure(knows_later != most_are_restored, "clients follow a restore", String::new())?;
        site.compare().await
    })
}

/// A host fails just after it alone has noted a round as decided. Three others are restored from
/// earlier snapshots, and admitted. Then the first host returns, and shows that they are old.
///
/// # Errors
/// A store for which partitions wait was set aside.
pub fn restored_stores_have_missed_a_round(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut site = Site::new(seed, 6, 0).await;
        let keys = Vec::from_iter((0..48).map(|number| format!("saved{number}")));
        for key in keys {
            site.client.put(BUCKET, key.clone(), "v").w(3).await.expect("no faults yet");
            site.expected.insert(key, true);
        }
        sleep(TIMEOUT).await;
        let disks = site.world.hosts.iter().map(|host| &host.disk);
        let copies = Vec::from_iter(disks.map(|disk| disk.as_new_disk(disk.snapshot())));
        let before = site.decided_rounds();
        // Its tombstone begins a round.
        site.write(1, 2).await;
        let until = Instant::now() + SETTLED_WITHIN;
        while site.decided_rounds() == before {
            ensure(Instant::now() < until, "garbage is collected", String::new())?;
            sleep(Duration::from_millis(1)).await;
        }
        site.order.iter().for_each(|node| site.world.kill(*node));
        let after = site.decided_rounds();
        let mut others = site.order.clone();
        let deciders = Vec::from_iter(others.extract_if(.., |node| after[*node] != before[*node]));
        let [first] = deciders[..] else { panic!("{deciders:?} have decided at once") };
        let restored = others.split_off(2);
        others.iter().for_each(|node| site.world.start(*node));
        restored.iter().for_each(|node| site.start_on(*node, &copies[*node]));
        sleep(20 * TIMEOUT).await;
        let reply = site.client.redundancy(site.world.hosts[others[0]].id, TIMEOUT).await;
        let awaited = reply.expect("the node is up").awaited;
        let found = site.count_found().await;

        site.world.start(first);
        sleep(20 * TIMEOUT).await;
        let promise = "only an operator gives up data";
        let set_aside = site.world.set_aside();
        let is_kept = awaited.len() > 1 && awaited.iter().all(|it| !set_aside.contains(&it.node));
        ensure(is_kept, promise, format!("{set_aside:?} were set aside; awaited: {awaited:?}"))?;
        let left = site.count_found().await;
        ensure(left >= found, promise, format!("gets find {left} keys instead of {found}"))
    })
}

/// An orchestrator destroys one disk after the other, and waits only until the node is ready. Some
/// writes are on two nodes only, and a cut link delays their hints.
///
/// # Errors
/// The broken promise.
pub fn disks_are_replaced_in_turn(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (nodes, zones) = [(5, 0), (4, 3), (4, 0)][seed as usize % 3];
        let mut site = Site::new(seed, nodes, zones).await;
        // Only between nodes without a common partition does a cut stop nothing but hints.
        let order = if zones > 0 { vec![1, 3, 0, 2] } else { site.order.clone() };
        order[2..].iter().for_each(|node| site.world.kill(*node));
        site.work(3_000..4_000).await;
        site.write(48, 0).await;
        site.world.kill(order[0]);
        let [one, other] = [1, 2].map(|at| site.world.hosts[order[at]].address.ip());
        site.world.network.cut(one, other);
        let mended_at = Instant::now() + Duration::from_secs(site.random.random_range(0..40));
        order[2..].iter().for_each(|node| site.world.start(*node));
        for node in order {
            site.unmount(node);
            site.world.start(node);
            let until = Instant::now() + SETTLED_WITHIN;
            while let Some(reason) = site.why_unready(node).await {
                ensure(Instant::now() < until, "a refill ends", reason)?;
                site.work(1..2).await;
                if Instant::now() >= mended_at {
                    site.world.network.clear();
                }
            }
        }
        site.world.network.clear();
        site.settle(&[]).await?;
        site.compare().await?;
        // After a stop of all nodes, the first one must be ready alone.
        site.order.iter().for_each(|node| site.world.kill(*node));
        site.world.start(0);
        sleep(30 * TIMEOUT).await;
        let reason = site.why_unready(0).await;
        ensure(reason.is_none(), "an intact node is ready alone", format!("{reason:?}"))
    })
}

/// A disk is refilled while one of the other members is down at every moment. Steady writes leave
/// hints for that member all the time.
///
/// # Errors
/// The broken promise.
pub fn members_are_down_in_turn(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut site = Site::new(seed, 5, 0).await;
        let (refilled, others) = (site.order[0], site.order[1..].to_vec());
        site.world.kill(others[0]);
        site.write(48, 0).await;
        site.unmount(refilled);
        site.world.start(refilled);
        let until = Instant::now() + 2 * SETTLED_WITHIN;
        let mut turn = 0;
        while let Some(reason) = site.why_unready(refilled).await {
            ensure(Instant::now() < until, "a refill ends", reason)?;
            match seed.is_multiple_of(2) {
                true => site.work(6_000..9_000).await,
                false => sleep(8 * TIMEOUT).await,
            }
            site.world.kill(others[(turn + 1) % others.len()]);
            site.world.start(others[turn % others.len()]);
            turn += 1;
        }
        site.lose_next_disk(others[turn % others.len()]).await
    })
}

/// Writes are on two nodes without a common partition. One loses its disk while the other is down,
/// so the refill copies its partitions, and must still wait.
///
/// # Errors
/// The broken promise.
pub fn only_other_copy_is_absent(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut site = Site::new(seed, 4, 3).await;
        let (refilled, absent) = (0, 3);
        [1, 2].into_iter().for_each(|node| site.world.kill(node));
        site.work(3_000..4_000).await;
        site.write(48, 0).await;
        site.world.kill(absent);
        site.unmount(refilled);
        (0..absent).for_each(|node| site.world.start(node));
        sleep(30 * TIMEOUT).await;
        if let Some(reason) = site.why_unready(refilled).await {
            let is_named = reason.contains("waits for n4 (it cannot be reached)");
            ensure(is_named, "a refill names the member that it waits for", reason)?;
            site.world.start(absent);
            let until = Instant::now() + SETTLED_WITHIN;
            while let Some(reason) = site.why_unready(refilled).await {
                ensure(Instant::now() < until, "a refill ends", reason)?;
                sleep(TIMEOUT).await;
            }
        }
        site.lose_next_disk(absent).await
    })
}
