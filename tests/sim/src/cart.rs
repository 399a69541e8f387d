//! The size of a cart and of a counter over a long life of changes.

use std::{collections::BTreeMap, fmt, time::Duration};

use clap::Args;
use dynkv_client::{Client, Error};
use dynkv_node::storage::Space;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::{
    plan::WARM_UP_MS_MIN,
    run::REPLICAS,
    world::{World, simulate},
};

const BUCKET: &str = "carts";
const KEY: &str = "alice";
const COUNTER: &str = "views";
const ITEMS: u32 = 20;

/// The pause after a node has stopped or restarted. A change without an id would otherwise meet the
/// dead connection, and have an unknown outcome.
const SETTLE: Duration = Duration::from_secs(15);

/// Change a cart and a counter again and again, and print the largest record and all refusals.
#[derive(Args, Debug)]
pub struct Cart {
    /// Number of changes of each. The cart gets increments, assignments and removals of 20 items.
    #[arg(long, default_value_t = 100_000)]
    pub changes: u64,
    /// Changes in a simulated second.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rate: u32,
    /// Seed for the changes and the network.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Keep one of the three members down, so that no garbage is collected.
    #[arg(long)]
    pub down: bool,
    /// Restart the running members in turn, this many times in all.
    #[arg(long, default_value_t = 0)]
    pub restarts: u16,
}

/// What became of the cart and the counter.
#[derive(Debug, Default)]
pub struct Life {
    /// The largest record on any disk, in bytes.
    pub bytes_max: usize,
    /// The number of failed changes by their code, with the first message.
    pub failures: BTreeMap<String, (u64, String)>,
    /// Whether both have the quantities that follow from the acknowledged changes.
    pub is_right: bool,
    /// The rounds of garbage collection that were begun, and those that were decided.
    pub rounds: (u64, u64),
}

impl Life {
    /// Whether every change was accepted and counted.
    pub fn is_good(&self) -> bool {
        self.is_right && self.failures.is_empty()
    }

    fn note(&mut self, error: &Error) {
        let code = error.code().map_or("no code".into(), |code| format!("{code:?}"));
        let kind = format!("{code} ({:?})", error.outcome());
        self.failures.entry(kind).or_insert((0, error.to_string())).0 += 1;
    }
}

impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "largest record: {} bytes", self.bytes_max)?;
        writeln!(f, "rounds: {} begun, {} decided", self.rounds.0, self.rounds.1)?;
        let failed: u64 = self.failures.values().map(|(count, _)| count).sum();
        writeln!(f, "failed changes: {failed}")?;
        for (code, (count, message)) in &self.failures {
            writeln!(f, "  {count} with {code}: {message}")?;
        }
        write!(f, "the quantities at the end are {}", if self.is_right { "right" } else { "wrong" })
    }
}

impl Cart {
    /// Makes the changes in a cluster of three nodes with default settings.
    pub fn run(&self) -> Life {
        simulate(self.live())
    }

    async fn live(&self) -> Life {
        let mut world = World::new(self.seed, REPLICAS);
        world.create_cluster(8, REPLICAS, 0).await;
        sleep(Duration::from_millis(WARM_UP_MS_MIN)).await;
        let client = world.client(Duration::from_secs(5)).await;
        let mut random = StdRng::seed_from_u64(self.seed);
        let (mut life, mut expected) = (Life::default(), BTreeMap::new());
        let mut ticks = interval(Duration::from_secs(1) / self.rate);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (running, mut views) = (usize::from(REPLICAS) - usize::from(self.down), 0);
        if self.down {
            world.kill(running);
            sleep(SETTLE).await;
        }
        let (restarts, mut restarted) = (u64::from(self.restarts), 0);
        for number in 0..self.changes {
            while restarted < restarts && number >= self.changes / (restarts + 1) * (restarted + 1)
            {
                world.kill(restarted as usize % running);
                world.start(restarted as usize % running);
                restarted += 1;
                sleep(SETTLE).await;
            }
            ticks.tick().await;
            let item = format!("item{}", random.random_range(0..ITEMS));
            let (change, amount) = (client.change(BUCKET, KEY), random.random_range(1..5_i64));
            let before = expected.get(&item).copied().unwrap_or(0);
            let (change, after) = match random.random_range(0..4) {
                0 => (change.remove(&item), None),
                1 => (change.assign(&item, amount.to_string()), Some(amount)),
                _ => (change.increment(&item, amount), Some(before + amount)),
            };
            match (change.await, after) {
                (Ok(_), Some(quantity)) => drop(expected.insert(item, quantity)),
                (Ok(_), None) => drop(expected.remove(&item)),
                (Err(error), _) => life.note(&error),
            }
            match client.count(BUCKET, COUNTER, 1).await {
                Ok(_) => views += 1,
                Err(error) => life.note(&error),
            }
            let records =
                world.hosts.iter().flat_map(|host| host.disk.content(Space::Records, &[]));
            life.bytes_max =
                records.map(|(_, record)| record.len()).fold(life.bytes_max, usize::max);
        }
        let counted = client.get(BUCKET, COUNTER).await.and_then(|read| read.map());
        life.is_right = quantities(&client).await == Some(expected)
            && counted.is_ok_and(|counter| counter.count() == Some(views));
        let counters = world.counters();
        let count = |name: &str| counters.get(name).copied().unwrap_or_default();
        life.rounds = (count("gc_rounds"), count("gc_decided"));
        life
    }
}

async fn quantities(client: &Client) -> Option<BTreeMap<String, i64>> {
    let fields = client.get(BUCKET, KEY).await.ok()?.map().ok()?.fields;
    fields.into_iter().map(|(item, field)| Some((item, field.quantity()?))).collect()
}
