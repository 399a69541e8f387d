//! A large cluster of real nodes in which some members are always down: its traffic, its failed
//! requests, and the wait for garbage collection.

use std::{fmt, time::Duration};

use clap::Args;
use dynkv_client::Client;
use dynkv_proto::are_keepers_limited;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::{
    buckets::Bucket,
    keepers,
    replicas::{self, Replica},
    world::{World, simulate},
};

const BUCKET: &str = "plain";
const TIMEOUT: Duration = Duration::from_secs(2);

/// After this time the connections stand, and the first comparisons are over.
const SETTLED: Duration = Duration::from_secs(10);
const IDLE: Duration = Duration::from_secs(20);

/// How long the same members stay down.
const TURN: Duration = Duration::from_secs(10);

/// Each step writes, reads and deletes one new key for each member.
const STEP: Duration = Duration::from_millis(500);

const COLLECTED_WITHIN: Duration = Duration::from_secs(180);

/// Limit for the errors that are printed.
const SHOWN_MAX: usize = 10;

/// Run a large cluster in which some members are always down, and print what it costs.
#[derive(Args, Clone, Copy, Debug)]
pub struct Members {
    /// Number of members.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(4..=1_000))]
    pub nodes: u16,
    /// Number of members on each host.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub per_host: u16,
    /// Number of hosts that are down at any time; at most a quarter of all.
    #[arg(long, default_value_t = 3)]
    pub down: u16,
    /// Number of turns of 10 s. In each turn other hosts are down.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub turns: u16,
}

/// The results of a run. Times are simulated.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// Datagrams of one node in a second, without clients and faults.
    pub idle_per_s: f64,
    /// The same during the turns, including those of the client.
    pub busy_per_s: f64,
    /// Requests during the turns.
    pub requests: u64,
    /// The errors of those that have failed, or have not found the written key.
    pub failures: Vec<String>,
    /// The duration of the slowest one.
    pub slowest: Duration,
    /// Keys that were deleted during the turns.
    pub deleted: u64,
    /// Copies of tombstones that were removed during the turns.
    pub collected_meanwhile: u64,
    /// Time from the last delete until all tombstones were gone whose keepers are up, if they did.
    pub unrelated_after: Option<Duration>,
    /// Time from then until no tombstone is left, if that happened. The turns go on if the keepers
    /// are limited. Otherwise all hosts are up.
    pub collected_after: Option<Duration>,
    /// Batches of garbage collection in that time.
    pub batches: u64,
    /// The marks that an average node has written.
    pub marks: u64,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Figures { idle_per_s, busy_per_s, requests, failures, .. } = self;
        writeln!(
            f,
            "datagrams of a node in a second: {idle_per_s:.0} idle, {busy_per_s:.0} during the turns"
        )?;
        let (failed, slowest_ms) = (failures.len(), self.slowest.as_millis());
        writeln!(f, "requests: {failed} of {requests} failed, the slowest took {slowest_ms} ms")?;
        failures.iter().take(SHOWN_MAX).try_for_each(|error| writeln!(f, "  {error}"))?;
        let Figures { deleted, collected_meanwhile, batches, marks, .. } = self;
        let [unrelated, all] = [self.unrelated_after, self.collected_after].map(|wait| {
            wait.map_or("NOT in time".into(), |wait| format!("{} s later", wait.as_secs()))
        });
        writeln!(
            f,
            "tombstones of {deleted} keys: {collected_meanwhile} copies removed meanwhile"
        )?;
        writeln!(f, "  those whose keepers are up: {unrelated}")?;
        writeln!(f, "  the rest: {all}, in {batches} batches")?;
        write!(f, "marks written by a node: {marks}")
    }
}

/// The hosts that are down in turn, beginning with the last ones.
struct Turns {
    count: usize,
    done: usize,
    down: Vec<usize>,
}

impl Turns {
    /// Kills the next hosts before the previous ones start again, so that never all are up.
    fn next(&mut self, world: &mut World) {
        let hosts = world.machines;
        let chosen: Vec<usize> =
            (0..hosts).rev().cycle().skip(self.done).take(self.count).collect();
        self.done += self.count;
        let next =
            Vec::from_iter((0..world.hosts.len()).filter(|it| chosen.contains(&(it % hosts))));
        next.iter().for_each(|node| world.kill(*node));
        std::mem::replace(&mut self.down, next).into_iter().for_each(|node| world.start(node));
    }
}

impl Members {
    /// Runs the cluster.
    pub fn run(self) -> Figures {
        simulate(async {
            let mut world = World::large(1, self.nodes);
            world.machines = self.nodes.div_ceil(self.per_host).into();
            let seeds = world.addresses()[..3].to_vec();
            world.hosts.iter_mut().for_each(|host| host.seeds = Some(seeds.clone()));
            world.create_cluster((u32::from(self.nodes) * 5 / 2).next_power_of_two(), 3, 0).await;
            let client = world.client_of(seeds, TIMEOUT).await;
            let change = Bucket::Plain.change(true, Some(1_000)).to_change();
            client.propose(change, Vec::new()).await.expect("no faults yet");
            sleep(SETTLED).await;

            let mut figures = Figures::default();
            let traffic = Traffic::begin(&world);
            sleep(IDLE).await;
            figures.idle_per_s = traffic.per_node_and_s(&world);

            let traffic = Traffic::begin(&world);
            let count = usize::from(self.down).min(world.machines / 4);
            let mut turns = Turns { count, done: 0, down: Vec::new() };
            self.take_turns(&mut world, &mut turns, &client, &mut figures).await;
            figures.busy_per_s = traffic.per_node_and_s(&world);

            if are_keepers_limited(&world.membership()) {
                figures.unrelated_after = wait_for_collection(&mut world, None).await;
            } else {
                turns.count = 0;
            }
            let batches = world.counters()["gc_batches"];
            figures.collected_after = wait_for_collection(&mut world, Some(turns)).await;
            figures.marks = world.counters()["gc_votes"] / u64::from(self.nodes);
            figures.batches = world.counters()["gc_batches"] - batches;
            figures
        })
    }

    async fn take_turns(
        self,
        world: &mut World,
        turns: &mut Turns,
        client: &Client,
        figures: &mut Figures,
    ) {
        let (mut next_key, per_step) = (0, u64::from(self.nodes));
        for _ in 0..self.turns {
            turns.next(world);
            let until = Instant::now() + TURN;
            while Instant::now() < until {
                let keys = (next_key..next_key + per_step).map(|key| use_key(client, key));
                next_key += per_step;
                for requests in tokio::join!(join_all(keys), sleep(STEP)).0 {
                    figures.deleted += u64::from(matches!(requests[..], [_, _, (None, _)]));
                    for (error, took) in requests {
                        figures.requests += 1;
                        figures.failures.extend(error);
                        figures.slowest = figures.slowest.max(took);
                    }
                }
            }
        }
        figures.collected_meanwhile = world.counters()["tombstones_dropped"];
    }
}

/// Writes, reads and deletes a key, up to the first failure. Returns the error and the duration of
/// each request.
async fn use_key(client: &Client, number: u64) -> Vec<(Option<String>, Duration)> {
    let (key, mut requests) = (format!("k{number}"), Vec::new());
    let mut begun = Instant::now();
    let mut note = |error: Option<String>| {
        let is_done = error.is_none();
        requests.push((error, std::mem::replace(&mut begun, Instant::now()).elapsed()));
        is_done
    };
    if note(client.put(BUCKET, key.clone(), "v").await.err().map(|error| format!("put: {error}"))) {
        match client.get(BUCKET, key.clone()).await {
            Err(error) => note(Some(format!("get: {error}"))),
            Ok(read) if read.is_absent() => note(Some(format!("get: {key} was not found"))),
            Ok(read) => {
                note(None);
                let deleted = client.delete(BUCKET, key).context(&read.context).await;
                note(deleted.err().map(|error| format!("delete: {error}")))
            }
        };
    }
    requests
}

/// Waits until no record has a tombstone. Without further `turns`, keys whose keepers are not
/// all up do not count.
async fn wait_for_collection(world: &mut World, mut turns: Option<Turns>) -> Option<Duration> {
    let has_tombstone =
        |replica: &Replica| replica.state.siblings().values().any(|version| version.tombstone);
    let (membership, up) = (world.membership(), Vec::from_iter(world.running().map(|(id, _)| id)));
    for second in 0..COLLECTED_WITHIN.as_secs() {
        if let Some(turns) = turns.as_mut().filter(|_| second % TURN.as_secs() == 0) {
            turns.next(world);
        }
        let mut left = replicas::all(world, world.hosts.len());
        left.retain(|(bucket, key), _| {
            turns.is_some()
                || keepers::of_key(&membership, bucket, key).iter().all(|it| up.contains(it))
        });
        if !left.values().flatten().any(has_tombstone) {
            return Some(Duration::from_secs(second));
        }
        sleep(Duration::from_secs(1)).await;
    }
    None
}

/// Counts datagrams from a moment on.
struct Traffic(Instant, u64);

impl Traffic {
    fn begin(world: &World) -> Traffic {
        Traffic(Instant::now(), world.network.sent())
    }

    fn per_node_and_s(&self, world: &World) -> f64 {
        let per_node = (world.network.sent() - self.1) as f64 / world.hosts.len() as f64;
        per_node / self.0.elapsed().as_secs_f64()
    }
}
