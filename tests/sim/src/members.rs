//! A large cluster of real nodes in which some members are always down: its traffic, its failed
//! requests, and the wait for garbage collection.

use std::{fmt, time::Duration};

use clap::Args;
use dynkv_client::Client;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::{
    buckets::Bucket,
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

/// Each step writes, reads and deletes so many new keys.
const KEYS_PER_STEP: u64 = 5;
const STEP: Duration = Duration::from_millis(100);

const COLLECTED_WITHIN: Duration = Duration::from_secs(180);

/// Limit for the errors that are printed.
const SHOWN_MAX: usize = 10;

/// Run a large cluster in which some members are always down, and print what it costs.
#[derive(Args, Clone, Copy, Debug)]
pub struct Members {
    /// Number of members.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(4..=1_000))]
    pub nodes: u16,
    /// Number of members that are down at any time; at most a quarter of all.
    #[arg(long, default_value_t = 3)]
    pub down: u16,
    /// Number of turns of 10 s. In each turn other members are down.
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
    /// Time from the return of the last member until no tombstone is left, if that happened.
    pub collected_after: Option<Duration>,
    /// Batches of garbage collection in that time. Each costs every member three or four messages.
    pub batches: u64,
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
        let Figures { deleted, collected_meanwhile, batches, .. } = self;
        write!(
            f,
            "tombstones of {deleted} keys: {collected_meanwhile} copies removed during the turns, "
        )?;
        match self.collected_after {
            Some(wait) => write!(
                f,
                "all {} s after the last member's return, in {batches} batches",
                wait.as_secs()
            ),
            None => write!(f, "NOT all within {} s after them", COLLECTED_WITHIN.as_secs()),
        }
    }
}

impl Members {
    /// Runs the cluster.
    pub fn run(self) -> Figures {
        simulate(async {
            let mut world = World::large(1, self.nodes);
            // The turns begin with the last members, so the seeds stay up.
            let seeds = world.addresses()[..3].to_vec();
            world.hosts.iter_mut().for_each(|host| host.seeds = Some(seeds.clone()));
            world.create_cluster((u32::from(self.nodes) * 4).next_power_of_two(), 3, 0).await;
            let client = world.client_of(seeds, TIMEOUT).await;
            let change = Bucket::Plain.change(true, Some(1_000)).to_change();
            client.propose(change, Vec::new()).await.expect("no faults yet");
            sleep(SETTLED).await;

            let mut figures = Figures::default();
            let traffic = Traffic::begin(&world);
            sleep(IDLE).await;
            figures.idle_per_s = traffic.per_node_and_s(&world);

            let traffic = Traffic::begin(&world);
            self.take_turns(&mut world, &client, &mut figures).await;
            figures.busy_per_s = traffic.per_node_and_s(&world);

            let batches = world.counters()["gc_batches"];
            figures.collected_after = wait_for_collection(&world).await;
            figures.batches = world.counters()["gc_batches"] - batches;
            figures
        })
    }

    /// Kills the next members before the previous ones start again, so that never all are up.
    async fn take_turns(self, world: &mut World, client: &Client, figures: &mut Figures) {
        let nodes = world.hosts.len();
        let count = usize::from(self.down).min(nodes / 4);
        let (mut order, mut down) = ((0..nodes).rev().cycle(), Vec::new());
        let mut next_key = 0;
        for _ in 0..self.turns {
            let next: Vec<usize> = order.by_ref().take(count).collect();
            next.iter().for_each(|node| world.kill(*node));
            std::mem::replace(&mut down, next).into_iter().for_each(|node| world.start(node));
            let until = Instant::now() + TURN;
            while Instant::now() < until {
                let keys = (next_key..next_key + KEYS_PER_STEP).map(|key| use_key(client, key));
                next_key += KEYS_PER_STEP;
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
        down.into_iter().for_each(|node| world.start(node));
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

/// Waits until no record has a tombstone.
async fn wait_for_collection(world: &World) -> Option<Duration> {
    let has_tombstone =
        |replica: &Replica| replica.state.siblings().values().any(|version| version.tombstone);
    let begun = Instant::now();
    while replicas::all(world, world.hosts.len()).values().flatten().any(has_tombstone) {
        if begun.elapsed() >= COLLECTED_WITHIN {
            return None;
        }
        sleep(Duration::from_secs(1)).await;
    }
    Some(begun.elapsed())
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
