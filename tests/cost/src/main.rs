//! Gets and puts through a whole cluster, for a profiler that counts instructions.
//!
//! `ops/bench/instructions.sh` runs this under callgrind. The clock, the disks and the network of
//! the three nodes are simulated, so the load of the machine does not matter. Use `dyn bench` to
//! include the storage engine.

mod client;
mod gateway;

use std::{pin::Pin, process::ExitCode, time::Duration};

use dynkv_sim::world::World;
use tokio::runtime::Runtime;

/// Each count is that of one request for each key.
const KEYS: usize = 1600;
const IN_FLIGHT: usize = 16;
const VALUE_BYTES: usize = 1024;

const TIMEOUT: Duration = Duration::from_secs(60);

/// After this time the nodes have built their trees, and puts must update them.
const SETTLED: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("client") => client::run(),
        Some("gateway") => gateway::run(),
        _ => {
            eprintln!("usage: dynkv-cost client|gateway");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// The nodes run until the world is dropped.
async fn cluster() -> World {
    let mut world = World::new(1, 3);
    world.create_cluster(64, 3, 0).await;
    tokio::time::sleep(SETTLED).await;
    world
}

fn key(at: usize) -> String {
    format!("user{at:012}")
}

/// Runs `requests` under the profiler, and prints their name and their number.
fn measure(runtime: &Runtime, name: &str, requests: impl Future<Output = ()>) {
    measured(runtime, std::pin::pin!(requests));
    println!("{name}\t{KEYS}");
}

/// The profiler counts inside this function, and writes one file for each call.
#[inline(never)]
fn measured(runtime: &Runtime, requests: Pin<&mut dyn Future<Output = ()>>) {
    runtime.block_on(requests);
}
