//! Many hosts with several nodes each: the cost of the founding and of an outage.

use std::{fmt, time::Duration};

use clap::Args;
use tokio::time::{Instant, sleep};

use crate::{
    scale::cpu_time,
    world::{World, simulate},
};

const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);

/// Found a cluster of hosts with several nodes, let one host fail, and print what that costs.
#[derive(Args, Clone, Copy, Debug)]
pub struct Hosts {
    /// Number of hosts.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(3..=300))]
    pub hosts: u16,
    /// Number of nodes on each host.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    pub each: u16,
}

impl Hosts {
    /// A world with three seeds, in which no node runs yet.
    pub fn world(self, seed: u64) -> World {
        let mut world = World::large(seed, self.hosts * self.each);
        world.machines = self.hosts.into();
        let seeds = world.addresses()[..3].to_vec();
        world.hosts.iter_mut().for_each(|host| host.seeds = Some(seeds.clone()));
        world
    }

    /// The indexes of the nodes of a host.
    pub fn nodes_of(self, host: u16) -> impl Iterator<Item = usize> {
        (0..self.each).map(move |node| usize::from(host + node * self.hosts))
    }

    /// Prints a line for each phase.
    pub fn run(self) {
        simulate(async {
            let world = &mut self.world(1);
            let wait =
                |seconds| async move |_: &mut World| sleep(Duration::from_secs(seconds)).await;
            println!("founding: {}", measure(world, found).await);
            println!("settling: {}", measure(world, wait(10)).await);
            println!("idle: {}", measure(world, wait(10)).await);
            self.nodes_of(self.hosts - 1).for_each(|node| world.kill(node));
            println!("a host fails: {}", measure(world, wait(20)).await);
            println!("it stays down: {}", measure(world, wait(10)).await);
            self.nodes_of(self.hosts - 1).for_each(|node| world.start(node));
            println!("it returns: {}", measure(world, async |it| until_connected(it).await).await);
        });
    }
}

/// Founds a cluster with at least three partitions for each node, and waits for its connections.
pub async fn found(world: &mut World) {
    world.create_cluster((world.hosts.len() as u32 * 3).next_power_of_two(), 3, 0).await;
    until_connected(world).await;
}

/// Waits until each running node counts as many peers as up as there are.
pub async fn until_connected(world: &World) {
    let (begun, peers) = (Instant::now(), world.running().count() as u64 - 1);
    while let Some((node, up)) = world.gauges("peers_up").into_iter().find(|it| it.1 != peers) {
        assert!(begun.elapsed() < WAIT_MAX, "{node} takes {up} peers for up, not {peers}");
        sleep(POLL).await;
    }
}

/// The cost of a phase.
#[derive(Clone, Copy, Debug)]
pub struct Phase {
    /// Simulated time.
    pub took: Duration,
    /// Handshakes that were begun.
    pub handshakes: usize,
    datagrams: u64,
    cpu: Duration,
}

/// Runs a phase.
pub async fn measure(world: &mut World, phase: impl AsyncFnOnce(&mut World)) -> Phase {
    let (begun, cpu) = (Instant::now(), cpu_time());
    let (handshakes, datagrams) = (world.network.handshakes(), world.network.sent());
    phase(world).await;
    Phase {
        took: begun.elapsed(),
        handshakes: world.network.handshakes() - handshakes,
        datagrams: world.network.sent() - datagrams,
        cpu: cpu_time() - cpu,
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Phase { took, handshakes, datagrams, cpu } = self;
        write!(f, "{took:.1?}, {handshakes} handshakes, {datagrams} datagrams, {cpu:.1?} of CPU")
    }
}
