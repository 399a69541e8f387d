//! The size of one map over a long life of changes, without faults.

use std::{collections::BTreeMap, fmt, time::Duration};

use clap::Args;
use dynkv_client::Client;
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
const ITEMS: u32 = 20;

/// Change one cart again and again, and print its largest size and all refusals.
#[derive(Args, Debug)]
pub struct Cart {
    /// Number of changes: increments, assignments and removals of 20 items.
    #[arg(long, default_value_t = 100_000)]
    pub changes: u64,
    /// Changes in a simulated second.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rate: u32,
    /// Seed for the changes and the network.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// What became of the cart.
#[derive(Debug, Default)]
pub struct Life {
    /// The largest record on any disk, in bytes.
    pub bytes_max: usize,
    /// The number of failed changes by their code, with the first message.
    pub failures: BTreeMap<String, (u64, String)>,
    /// Whether the cart has the quantities that follow from the acknowledged changes.
    pub is_right: bool,
    /// The rounds of garbage collection that were begun, and those that were decided.
    pub rounds: (u64, u64),
}

impl Life {
    /// Whether every change was accepted and counted.
    pub fn is_good(&self) -> bool {
        self.is_right && self.failures.is_empty()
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
        for _ in 0..self.changes {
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
                (Err(error), _) => {
                    let code = error.code().map_or("no code".into(), |code| format!("{code:?}"));
                    life.failures.entry(code).or_insert((0, error.to_string())).0 += 1;
                }
            }
            let records =
                world.hosts.iter().flat_map(|host| host.disk.content(Space::Records, &[]));
            life.bytes_max =
                records.map(|(_, record)| record.len()).fold(life.bytes_max, usize::max);
        }
        life.is_right = quantities(&client).await == Some(expected);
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
