//! Measures in simulated clusters how fast changes and deaths become known, how many bytes gossip
//! sends, and how often a live node is taken for dead.
//!
//! ```text
//! cargo run --release -p dynkv-gossip --example convergence -- 1 3,10,30,100
//! ```
//!
//! The first number is how many hours to look for mistakes in each cluster; the sizes of the
//! clusters follow.

mod world;

use std::time::Duration;

use dynkv_gossip::{Config, Effect, GrowSet};
use world::{Faults, Random, Traffic, World};

type Set = GrowSet<u64>;

const SECOND: Duration = Duration::from_secs(1);
const STATE_BYTES: usize = 100;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let sizes = arguments.get(1).map_or("3,10,30,100", String::as_str).split(',');
    let sizes: Result<Vec<u32>, _> = sizes.map(str::parse).collect();
    let hours = arguments.first().map_or(Ok(1.0), |hours| hours.parse::<f64>());
    let (Ok(hours), Ok(sizes)) = (hours, sizes) else {
        eprintln!("usage: convergence [hours, default 1] [sizes, default 3,10,30,100]");
        std::process::exit(2);
    };
    println!("Latency 1 to 20 ms, states of {STATE_BYTES} bytes, ids of up to 2 bytes.\n");
    changes(&sizes);
    deaths(&sizes);
    mistakes(&sizes, hours);
    splits(&sizes);
}

fn faults(loss: f64, pause: Duration) -> Faults {
    Faults {
        latency: (SECOND / 1_000, SECOND / 50),
        loss,
        pauses: (!pause.is_zero()).then_some((pause, 10 * SECOND)),
        ..Faults::NONE
    }
}

/// A cluster in which all nodes know each other and nothing happens.
fn cluster(nodes: u32, seed: u64) -> World<Set> {
    let mut world = World::new(seed, faults(0.0, Duration::ZERO));
    let mut config = Config::default();
    config.message_bytes_max = 64 * 1024;
    for id in 0..nodes {
        let process = world.start(config, id, 1, &[0, 1, 2], Set::new());
        world.node_mut(process).set_state(vec![0; STATE_BYTES]).expect("short");
    }
    while !world.alive().all(|node| node.states().len() == nodes as usize) {
        world.run(SECOND);
    }
    world.run(30 * SECOND);
    world.traffic = Traffic::default();
    world.reports.clear();
    world
}

fn changes(sizes: &[u32]) {
    println!(
        "Seconds until all nodes know a change, without and with 5 % loss; bytes that a node sends"
    );
    println!(
        "for it, for nothing, and while every node has a new state every 10 s; longest message."
    );
    println!(
        "| nodes | p50 | p99 | loss: p50 | p99 | B a change | idle B/s | busy B/s | longest |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    for &nodes in sizes {
        let changes = (60_000 / nodes).clamp(50, 1_000);
        let mut world = cluster(nodes, u64::from(nodes));
        world.run(60 * SECOND);
        let idle = world.traffic.bytes as f64 / f64::from(nodes) / 60.0;
        let (good, bytes) = spread(&mut world, changes, idle);
        world.faults.loss = 0.05;
        let (lossy, _) = spread(&mut world, changes, idle);
        world.faults.loss = 0.0;
        let busy = busy(&mut world);
        println!(
            "| {nodes} | {:.2} | {:.2} | {:.2} | {:.2} | {bytes:.0} | {idle:.0} | {busy:.0} | {} |",
            percentile(&good, 0.50),
            percentile(&good, 0.99),
            percentile(&lossy, 0.50),
            percentile(&lossy, 0.99),
            world.traffic.largest,
        );
    }
}

/// The seconds that each change takes, and the bytes that a node sends for it.
fn spread(world: &mut World<Set>, changes: u32, idle_per_s: f64) -> (Vec<f64>, f64) {
    let nodes = world.nodes.len() as f64;
    let (mut seconds, mut bytes) = (Vec::new(), 0.0);
    for _ in 0..changes {
        let wait = world.random.below(1_000_000);
        world.run(3 * SECOND + Duration::from_micros(wait));
        let element = world.random.next();
        let at = world.random.below(world.nodes.len() as u64) as usize;
        world.node_mut(at).payload_mut().insert(element).expect("room");
        let (start, before) = (world.now, world.traffic.bytes);
        while !world.alive().all(|node| node.payload().contains(&element)) {
            world.run(SECOND / 100);
        }
        seconds.push((world.now - start).as_secs_f64());
        world.run(SECOND);
        let all = (world.traffic.bytes - before) as f64 / nodes;
        bytes += all - idle_per_s * (world.now - start).as_secs_f64();
    }
    seconds.sort_by(f64::total_cmp);
    (seconds, bytes / f64::from(changes))
}

/// The bytes per node and second while every node has a new state every ten seconds.
fn busy(world: &mut World<Set>) -> f64 {
    const TENTHS: usize = 100;
    let nodes = world.nodes.len();
    let before = world.traffic.bytes;
    for tenth in 0..TENTHS {
        for process in (0..nodes).filter(|process| process % 100 == tenth % 100) {
            world.node_mut(process).set_state(vec![tenth as u8; STATE_BYTES]).expect("short");
        }
        world.run(SECOND / 10);
    }
    (world.traffic.bytes - before) as f64 / nodes as f64 / (TENTHS / 10) as f64
}

fn deaths(sizes: &[u32]) {
    println!("\nSeconds until another node takes a dead node for dead, and until all others do.");
    println!("| nodes | p50 | p99 | all: p50 | p99 |");
    println!("|---|---|---|---|---|");
    for &nodes in sizes {
        let (mut each, mut all) = (Vec::new(), Vec::new());
        for seed in 0..(300 / u64::from(nodes)).clamp(1, 50) {
            let mut world = cluster(nodes, seed);
            let mut random = Random(seed);
            // Two thirds of the nodes stay alive.
            for dead in (0..nodes).step_by(3).take(30) {
                world.run(random.between(SECOND, 2 * SECOND));
                world.kill(dead as usize);
                let seconds = detection(&mut world, dead);
                all.extend(seconds.iter().copied().max_by(f64::total_cmp));
                each.extend(seconds);
            }
        }
        each.sort_by(f64::total_cmp);
        all.sort_by(f64::total_cmp);
        println!(
            "| {nodes} | {:.1} | {:.1} | {:.1} | {:.1} |",
            percentile(&each, 0.50),
            percentile(&each, 0.99),
            percentile(&all, 0.50),
            percentile(&all, 0.99),
        );
    }
}

/// The seconds until each other node takes `dead` for dead.
fn detection(world: &mut World<Set>, dead: u32) -> Vec<f64> {
    let died = world.now;
    let others = world.alive().count();
    let mut seconds = Vec::new();
    while seconds.len() < others {
        world.reports.clear();
        world.run(SECOND / 20);
        let is_down = |effect: &Effect<u32, _>| *effect == Effect::Down { id: dead };
        let count = world.reports.iter().filter(|(_, effect)| is_down(effect)).count();
        seconds.extend(std::iter::repeat_n((world.now - died).as_secs_f64(), count));
    }
    seconds
}

fn mistakes(sizes: &[u32], hours: f64) {
    println!(
        "\nWith 5 % loss, and a pause of every node about every 10 s, in {hours} h: suspicions of"
    );
    println!("live nodes, and how often one was taken for dead by another.");
    println!("| nodes | pauses, ms | suspicions | taken for dead |");
    println!("|---|---|---|---|");
    for pause_ms in [0, 200, 1_000] {
        for &nodes in sizes {
            let mut world = cluster(nodes, 7);
            world.faults = faults(0.05, Duration::from_millis(pause_ms));
            let mut mistakes = 0;
            for _ in 0..(hours * 360.0) as u64 {
                world.run(10 * SECOND);
                let reports = world.reports.drain(..);
                let down = reports.filter(|(_, effect)| matches!(effect, Effect::Down { .. }));
                mistakes += down.count();
            }
            let suspicions: u64 = world.alive().map(|node| node.counters().suspicions).sum();
            println!("| {nodes} | {pause_ms} | {suspicions} | {mistakes} |");
        }
    }
}

fn splits(sizes: &[u32]) {
    println!("\nSeconds after a split into two halves for five minutes until no node is taken for");
    println!("dead, and until all nodes know what has changed on both sides.");
    println!("| nodes | all alive: p50 | max | changes known: p50 | max |");
    println!("|---|---|---|---|---|");
    for &nodes in sizes {
        let (mut alive, mut known) = (Vec::new(), Vec::new());
        for seed in 0..if nodes < 300 { 20 } else { 1 } {
            let mut world = cluster(nodes, seed);
            world.islands[nodes as usize / 2..].fill(1);
            world.run(150 * SECOND);
            for (process, element) in [(0, 1), (nodes as usize - 1, 2)] {
                world.node_mut(process).payload_mut().insert(element).expect("room");
            }
            world.run(150 * SECOND);
            assert!(world.alive().all(|node| node.down().count() >= nodes as usize / 2));
            world.islands.fill(0);
            let (healed, mut last) = (world.now, [Duration::ZERO; 2]);
            // Longer than a new suspicion takes, in case the reunion causes one.
            for _ in 0..200 {
                world.run(SECOND / 10);
                let now = world.now - healed;
                if world.alive().any(|node| node.down().next().is_some()) {
                    last[0] = now;
                }
                if world.alive().any(|node| node.payload().len() < 2) {
                    last[1] = now;
                }
            }
            alive.push(last[0].as_secs_f64());
            known.push(last[1].as_secs_f64());
        }
        alive.sort_by(f64::total_cmp);
        known.sort_by(f64::total_cmp);
        println!(
            "| {nodes} | {:.1} | {:.1} | {:.1} | {:.1} |",
            percentile(&alive, 0.5),
            percentile(&alive, 1.0),
            percentile(&known, 0.5),
            percentile(&known, 1.0),
        );
    }
}

fn percentile(sorted: &[f64], share: f64) -> f64 {
    let at = (sorted.len() as f64 * share).ceil() as usize;
    sorted.get(at.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}
