//! Clients that keep a copy of a bucket by watching it. In the end it must equal the replicas.

pub mod one_node;
pub mod sick_member;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_client::{Client, Cursor, Error, Watch, WatchEvent};
use dynkv_proto::{PutId, Version};
use dynkv_ring::Position;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    buckets::Bucket,
    checker::Violation,
    founding::Scenario,
    log::Log,
    plan::Plan,
    replicas,
    report::Coverage,
    world::{World, simulate},
};

/// Time limit for a copy to become equal. A watcher may be away for a third of it.
const EQUAL_WITHIN: Duration = Duration::from_secs(30);

/// What a consumer keeps, also while it does not run.
#[derive(Default)]
struct Copy {
    values: BTreeMap<Bytes, BTreeSet<PutId>>,
    unlisted: BTreeSet<Bytes>,
    is_listing: bool,
    /// The saved cursor, which may be behind the values.
    cursor: Option<Cursor>,
    resets: u64,
    resumptions: u64,
    changes: u64,
    stalls: u64,
    /// The values at the first `Synced`.
    synced: Option<BTreeMap<Bytes, BTreeSet<PutId>>>,
}

impl Copy {
    fn apply(&mut self, event: WatchEvent) {
        match event {
            WatchEvent::Reset => {
                self.unlisted = self.values.keys().cloned().collect();
                (self.is_listing, self.resets) = (true, self.resets + 1);
            }
            WatchEvent::Change { key, fetched } => {
                self.changes += 1;
                self.unlisted.remove(&key);
                self.values.insert(key, fetched.siblings.iter().map(|one| one.put_id).collect());
            }
            WatchEvent::Synced => {
                self.values.retain(|key, _| !self.unlisted.contains(key));
                self.is_listing = false;
                self.synced.get_or_insert_with(|| self.values.clone());
            }
            WatchEvent::Stalled { .. } => self.stalls += 1,
            _ => {}
        }
    }
}

/// How a consumer behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Manner {
    /// It handles each event at once.
    Steady,
    /// It is slow at times, saves only some cursors, and often stops and resumes.
    Fitful,
}

/// A consumer of a watch.
struct Watcher {
    /// It turns to the other client after each error.
    clients: [Client; 2],
    bucket: &'static str,
    prefix: &'static str,
    log: Log,
    copy: Arc<Mutex<Copy>>,
    task: Option<JoinHandle<()>>,
}

impl Watcher {
    fn new(
        world: &World,
        clients: [&Client; 2],
        bucket: &'static str,
        prefix: &'static str,
    ) -> Watcher {
        let (clients, log) = (clients.map(Client::clone), world.log.clone());
        Watcher { clients, bucket, prefix, log, copy: Arc::default(), task: None }
    }

    /// Starts from the saved cursor, if there is one.
    fn start(&mut self, manner: Manner, seed: u64) {
        let Watcher { bucket, prefix, .. } = *self;
        let (mut clients, copy, log) = (self.clients.clone(), self.copy.clone(), self.log.clone());
        let name = format!("the {manner:?} watcher of {bucket}/{prefix}");
        let mut random = StdRng::seed_from_u64(seed);
        self.task = Some(tokio::spawn(async move {
            loop {
                let mut watch = clients[0].watch(bucket).prefix(prefix);
                if let Some(cursor) = copy.lock().cursor.clone() {
                    watch = watch.cursor(cursor);
                }
                let note = |what| log.note(format!("{name}: {what}"));
                if consume(watch, &copy, manner, &mut random, note).await.is_err() {
                    clients.reverse();
                }
                sleep(Duration::from_millis(random.random_range(100..8_000))).await;
            }
        }));
    }

    /// The puts whose values the copy has for `key`.
    fn puts(&self, key: &str) -> BTreeSet<PutId> {
        self.copy.lock().values.get(key.as_bytes()).cloned().unwrap_or_default()
    }

    fn stop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }

    /// Describes a difference between the copy and the first home replica of a key.
    fn difference(&self, world: &World, records: &replicas::Records) -> Option<String> {
        let (copy, membership) = (self.copy.lock(), world.membership());
        if copy.is_listing || copy.resets == 0 {
            return Some("it has not finished its listing".into());
        }
        let stored = records.keys().filter(|(bucket, _)| bucket == self.bucket);
        let stored = stored.map(|(_, key)| key.clone()).filter(|key| key.starts_with(self.prefix));
        let copied = copy.values.keys().map(|key| String::from_utf8_lossy(key).into_owned());
        stored.chain(copied).find_map(|key| {
            let ring = membership.ring();
            let partition = Position::of(self.bucket, key.as_bytes()).partition(ring.partitions());
            let replicas = records.get(&(self.bucket.into(), key.clone()));
            let mut replicas = replicas.into_iter().flatten();
            let home = replicas.find(|replica| ring.homes(partition).contains(&replica.node));
            let versions = home.into_iter().flat_map(|home| home.state.visible());
            let versions: Vec<&Version> = versions.map(|(_, version)| version).collect();
            let seen = copy.values.get(key.as_bytes()).cloned().unwrap_or_default();
            // An expired value is in the copy until it is collected, unless a read has hidden it.
            let is_known =
                |one: &&Version| one.expires_ms().is_some() || seen.contains(&one.put_id);
            let is_stored = |id: &PutId| versions.iter().any(|version| version.put_id == *id);
            let is_equal = key.starts_with(self.prefix)
                && versions.iter().all(is_known)
                && seen.iter().all(is_stored);
            let home = home.map_or("no record".into(), ToString::to_string);
            (!is_equal).then(|| format!("it has the puts {seen:?} of {key}, and there is {home}"))
        })
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Handles events until the watch fails, or the consumer feels like stopping.
async fn consume(
    mut watch: Watch,
    copy: &Mutex<Copy>,
    manner: Manner,
    random: &mut StdRng,
    note: impl Fn(String),
) -> Result<(), Error> {
    let is_fitful = manner == Manner::Fitful;
    let lasts_ms = if is_fitful { random.random_range(1_000..10_000) } else { u32::MAX };
    let until = Instant::now() + Duration::from_millis(lasts_ms.into());
    let mut is_first = true;
    while let Ok(event) = timeout_at(until, watch.next()).await {
        let event = event?;
        if !matches!(event, WatchEvent::Change { .. } | WatchEvent::Progress) {
            note(format!("{event:?} {watch:?}"));
        }
        {
            let mut copy = copy.lock();
            copy.resumptions += u64::from(is_first && event == WatchEvent::Progress);
            if !is_fitful || !matches!(event, WatchEvent::Change { .. }) || random.random() {
                copy.cursor = watch.position().cloned();
            }
            copy.apply(event);
        }
        is_first = false;
        if is_fitful && random.random_bool(0.02) {
            sleep(Duration::from_millis(random.random_range(0..1_000))).await;
        }
    }
    Ok(())
}

/// All watchers of a run.
pub(crate) struct Watchers(Vec<Watcher>);

impl Watchers {
    /// Starts two watchers for each bucket, if the plan has watchers. They use the clients of the
    /// sessions, whose links may be cut, and a spare one when these are closed.
    pub(crate) async fn start(world: &mut World, plan: &Plan, clients: Vec<Client>) -> Watchers {
        if !plan.watchers {
            return Watchers(Vec::new());
        }
        let spare = world.client(Duration::from_secs(5)).await;
        let buckets = plan.buckets().into_iter().map(Bucket::name);
        let kinds = buckets.flat_map(|bucket| [(bucket, Manner::Steady), (bucket, Manner::Fitful)]);
        let start = |(((bucket, manner), client), number): ((_, &Client), u64)| {
            let prefix = if number % 3 == 2 { "k" } else { "" };
            let mut watcher = Watcher::new(world, [client, &spare], bucket, prefix);
            watcher.start(manner, plan.seed ^ (number << 40));
            watcher
        };
        Watchers(kinds.zip(clients.iter().cycle()).zip(0..).map(start).collect())
    }

    /// Tells the clients where the nodes are, as host names would. If all nodes have moved between
    /// two refreshes of a client, it knows no other way to them.
    pub(crate) fn update_seeds(&self, world: &World) {
        let clients = self.0.iter().flat_map(|watcher| &watcher.clients);
        clients.for_each(|client| client.set_seeds(&world.addresses()));
    }

    /// Waits until each copy equals the replicas, which must not change any more.
    pub(crate) async fn check(&self, world: &World, nodes: usize) -> Result<(), Violation> {
        let begun = Instant::now();
        while !self.0.is_empty() {
            let records = replicas::all(world, nodes);
            let difference = |watcher: &Watcher| {
                let what = watcher.difference(world, &records)?;
                Some(format!("a watcher of {}/{}: {what}", watcher.bucket, watcher.prefix))
            };
            let Some(what) = self.0.iter().find_map(difference) else { break };
            if begun.elapsed() >= EQUAL_WITHIN {
                let promise = "a watch delivers the latest state of each key";
                return Err(Violation { promise, key: None, what });
            }
            sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    }

    pub(crate) fn count(&self, coverage: &mut Coverage) {
        for copy in self.0.iter().map(|watcher| watcher.copy.lock()) {
            *coverage.entry("watches reset".into()).or_default() += copy.resets.saturating_sub(1);
            *coverage.entry("watches resumed".into()).or_default() += copy.resumptions;
        }
    }
}

/// The scenarios of watches by name.
pub const SCENARIOS: [(&str, Scenario); 4] = [
    ("nodes restart while the watcher is away", nodes_restart_while_away),
    ("partitions move away from the followed nodes", partitions_move_away),
    ("a value is lost with its only disk", value_is_lost_with_its_disk),
    ("two of three nodes are down", majority_is_down),
];

const BUCKET: &str = "plain";

/// Stops a node gracefully, starts it, and waits until all nodes and clients reach it.
async fn restart(world: &mut World, index: usize) {
    world.stop(index).await;
    world.start(index);
    sleep(Duration::from_secs(3)).await;
}

/// A violation of `promise`, unless it `holds`.
fn require(holds: bool, promise: &'static str, what: impl Display) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { promise, key: None, what: what.to_string() }) }
}

/// Starts a steady watcher of [`BUCKET`] with a client of its own.
async fn new_watcher(world: &mut World, seed: u64) -> Watcher {
    let client = world.client(Duration::from_secs(5)).await;
    let mut watcher = Watcher::new(world, [&client; 2], BUCKET, "");
    watcher.start(Manner::Steady, seed);
    watcher
}

/// A cluster of three members, with a watcher that has listed its 16 keys.
async fn watched(seed: u64, spares: u8) -> Result<(World, Client, Watchers), Violation> {
    watched_in(World::new(seed, 3 + spares), seed, spares).await
}

/// The same with all hosts of `world` but the last `spares`.
async fn watched_in(
    mut world: World,
    seed: u64,
    spares: u8,
) -> Result<(World, Client, Watchers), Violation> {
    world.create_cluster(8, 3, spares.into()).await;
    let client = world.client(Duration::from_secs(10)).await;
    let change = Bucket::Plain.change(false, Some(0)).to_change();
    client.propose(change, Vec::new()).await.expect("no faults yet");
    sleep(Duration::from_secs(3)).await;
    for number in 0..16 {
        client.put(BUCKET, format!("k{number}"), "v").w(3).await.expect("no faults yet");
    }
    let watchers = Watchers(vec![new_watcher(&mut world, seed).await]);
    watchers.check(&world, world.hosts.len()).await?;
    Ok((world, client, watchers))
}

/// All logs are saved, a key changes, and the logs are lost, while a watcher has only its cursor.
///
/// # Errors
/// The watcher misses the change.
pub fn nodes_restart_while_away(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client, mut watchers) = watched(seed, 0).await?;
        watchers.0[0].stop();
        for index in 0..3 {
            restart(&mut world, index).await;
        }
        client.put(BUCKET, "new", "v").w(3).await.expect("no faults yet");
        for index in 0..3 {
            world.kill(index);
            world.start(index);
        }
        sleep(Duration::from_secs(5)).await;
        watchers.0[0].start(Manner::Steady, seed);
        watchers.check(&world, 3).await
    })
}

/// Nodes join, and the old ones delete the partitions that they hand over.
///
/// # Errors
/// The watcher takes these keys for deleted.
pub fn partitions_move_away(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (world, _client, watchers) = watched(seed, 2).await?;
        for index in 3..5 {
            let node = world.node(index).expect("all nodes run");
            node.join(world.member(index)).await.expect("no faults");
        }
        sleep(Duration::from_secs(40)).await;
        watchers.check(&world, 5).await
    })
}

/// A node that is cut off acknowledges a put alone, and then loses its disk.
///
/// # Errors
/// The watcher does not get the value, or keeps it.
pub fn value_is_lost_with_its_disk(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, _client, watchers) = watched(seed, 0).await?;
        let writer = world.client(Duration::from_secs(10)).await;
        let [lone, others @ ..] = [0, 1, 2].map(|index| world.hosts[index].address.ip());
        for other in others {
            world.network.cut(lone, other);
            world.network.cut(world.latest_client_ip(), other);
        }
        sleep(Duration::from_secs(5)).await;
        writer.put(BUCKET, "lone", "v").w(1).await.expect("one node is enough");
        sleep(Duration::from_secs(2)).await;
        let promise = "a watch delivers the writes of a replica that is cut off";
        require(watchers.0[0].puts("lone").len() == 1, promise, "the put is missing")?;
        world.kill(0);
        world.hosts[0].disk.wipe();
        world.network.clear();
        world.start(0);
        watchers.check(&world, 3).await
    })
}

/// Watches begin before and while only one node runs, which has missed writes.
///
/// # Errors
/// A watch does not say that it stalls, calls its listing complete, or misses a write.
pub fn majority_is_down(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client, mut watchers) = watched(seed, 0).await?;
        world.kill(0);
        let read = client.get(BUCKET, "k0").await.expect("two nodes are up");
        client.delete(BUCKET, "k0").context(&read.context).await.expect("two nodes are up");
        [1, 2].into_iter().for_each(|index| world.kill(index));
        world.start(0);
        sleep(Duration::from_secs(5)).await;
        watchers.0.push(new_watcher(&mut world, seed).await);
        sleep(Duration::from_secs(15)).await;
        client.put(BUCKET, "new", "v").w(1).await.expect("one node is enough");
        sleep(Duration::from_secs(2)).await;
        for watcher in &watchers.0 {
            let promise = "a watch continues with the last replica";
            require(watcher.puts("new").len() == 1, promise, "the put is missing")?;
            let stalls = watcher.copy.lock().stalls;
            require(stalls > 0, "a watch says that it stalls", "it is silent")?;
        }
        [1, 2].into_iter().for_each(|index| world.start(index));
        watchers.check(&world, 3).await?;
        let synced = watchers.0[1].copy.lock().synced.clone().unwrap_or_default();
        let is_deleted = synced.get(&b"k0"[..]).is_none_or(BTreeSet::is_empty);
        require(is_deleted, sick_member::SYNCED, "it has a deleted key")
    })
}
