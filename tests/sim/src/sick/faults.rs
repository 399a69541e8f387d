//! The faults that never end, and the members that they hit.

use std::{net::IpAddr, time::Duration};

use clap::ValueEnum;
use tokio::time::sleep;

use crate::{
    disk::{Sickness, Speed},
    regions::EAST,
    run::REPLICAS,
    world::World,
};

const HOUR_MS: i64 = 3_600_000;

/// A restarting node is down for the first time, and then runs for the second.
pub(super) const RESTARTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3));

/// A starved node is stopped for the first time, and then runs for the second.
const STARVES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(2));

/// The duration of a slow read.
const SLOW_READ: Duration = Duration::from_millis(200);

/// The sickness of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// Its process is killed.
    Killed,
    /// Its process is stopped.
    Paused,
    /// No node and no client reaches it.
    CutOff,
    /// Clients reach it, and other nodes do not.
    CutFromNodes,
    /// Only its link to one peer is cut.
    CutFromOne,
    /// It sends datagrams, and receives none.
    Deaf,
    /// It receives datagrams, and its own are lost.
    Mute,
    /// Its disk is nearly full.
    DiskFull,
    /// Its disk completes no write.
    DiskHangs,
    /// Its disk is ten times slower.
    DiskSlow,
    /// Half of the reads of all disks take 200 ms.
    ReadsSlow,
    /// Its clock is an hour ahead.
    ClockAhead,
    /// Its clock is an hour behind.
    ClockBehind,
    /// It has just returned, and has missed many writes.
    FarBehind,
    /// It has restarted with an empty disk.
    EmptyDisk,
    /// It is killed and started every few seconds.
    Restarting,
    /// Its process runs for 2 ms in every 52.
    Starved,
}

/// Where the sick member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layout {
    /// It is one of three nodes, and so a home replica of all keys.
    Home,
    /// It is one of five nodes, and no replica of the keys that requests name.
    Unrelated,
    /// It is one of five nodes that all have each key.
    Five,
    /// It is one of three hosts with two nodes each.
    Host,
    /// It is one of three nodes in the clients' region. A second region is 80 ms away.
    Near,
    /// It is one of the three nodes of that second region.
    Far,
    /// It is the whole second region, which is cut off. With `restarting`, the nodes of the
    /// clients' region also restart in turn.
    Region,
    /// It is one of twelve hosts, so that each partition has only nine keepers.
    Large,
}

impl Layout {
    /// The number of members, and that of their hosts.
    pub(super) fn size(self) -> (usize, usize) {
        match self {
            Layout::Home => (3, 3),
            Layout::Unrelated | Layout::Five => (5, 5),
            Layout::Host => (6, 3),
            Layout::Near | Layout::Far | Layout::Region => (6, 6),
            Layout::Large => (12, 12),
        }
    }

    pub(super) fn replicas(self) -> u8 {
        match self {
            Layout::Five => 5,
            Layout::Near | Layout::Far | Layout::Region => 6,
            _ => REPLICAS,
        }
    }

    pub(super) fn has_regions(self) -> bool {
        matches!(self, Layout::Near | Layout::Far | Layout::Region)
    }

    /// Whether the table has a row for this fault.
    pub(super) fn has(self, fault: Fault) -> bool {
        match self {
            Layout::Region => matches!(fault, Fault::CutOff | Fault::Restarting),
            Layout::Large => matches!(fault, Fault::Killed | Fault::Paused | Fault::EmptyDisk),
            Layout::Near | Layout::Far => fault != Fault::Starved,
            _ => true,
        }
    }
}

/// The parties of a fault.
pub(super) struct Parties {
    /// The indexes of the sick nodes, and those of all other nodes.
    pub(super) sick: Vec<usize>,
    pub(super) well: Vec<usize>,
    pub(super) clients: Vec<IpAddr>,
}

impl Fault {
    /// Runs before the writes that a node misses if it is far behind.
    pub(super) fn prepare(self, world: &mut World, parties: &Parties) {
        if self == Fault::FarBehind {
            parties.sick.iter().for_each(|node| world.kill(*node));
        }
    }

    /// Begins the fault, and keeps it going. Never returns.
    pub(super) async fn last(self, world: &mut World, parties: &Parties) {
        parties.sick.iter().for_each(|node| self.begin(world, *node, parties));
        if self == Fault::Starved {
            for (time, is_paused) in [(STARVES.0, false), (STARVES.1, true)].into_iter().cycle() {
                sleep(time).await;
                parties.sick.iter().for_each(|node| world.set_paused(*node, is_paused));
            }
        }
        if self != Fault::Restarting {
            return std::future::pending().await;
        }
        loop {
            sleep(RESTARTS.0).await;
            parties.sick.iter().for_each(|node| world.start(*node));
            sleep(RESTARTS.1).await;
            parties.sick.iter().for_each(|node| world.kill(*node));
        }
    }

    /// Like [`last`](Fault::last), for [`Layout::Region`].
    pub(super) async fn last_in_region(self, world: &mut World, parties: &Parties) {
        parties.sick.iter().for_each(|node| Fault::CutOff.begin(world, *node, parties));
        if self != Fault::Restarting {
            return std::future::pending().await;
        }
        // A retried put asks the far replicas, too, until the cut is noticed.
        sleep(RESTARTS.0 + RESTARTS.1).await;
        // Each quorum needs the node that has restarted last.
        for node in EAST.into_iter().cycle() {
            world.kill(node);
            sleep(RESTARTS.0).await;
            world.start(node);
            sleep(RESTARTS.1).await;
        }
    }

    fn begin(self, world: &mut World, node: usize, parties: &Parties) {
        let (disk, network) = (world.hosts[node].disk.clone(), world.network.clone());
        let own = world.hosts[node].address.ip();
        let peers: Vec<IpAddr> =
            parties.well.iter().map(|peer| world.hosts[*peer].address.ip()).collect();
        let all = [&peers[..], &parties.clients].concat();
        let cut = |others: &[IpAddr], inward: bool, outward: bool| {
            others.iter().filter(|_| inward).for_each(|other| network.cut(*other, own));
            others.iter().filter(|_| outward).for_each(|other| network.cut(own, *other));
        };
        match self {
            Fault::Killed | Fault::Restarting => world.kill(node),
            Fault::Paused | Fault::Starved => world.set_paused(node, true),
            Fault::CutOff => cut(&all, true, true),
            Fault::CutFromNodes => cut(&peers, true, true),
            Fault::CutFromOne => cut(&peers[..1], true, true),
            Fault::Deaf => cut(&all, true, false),
            Fault::Mute => cut(&all, false, true),
            Fault::DiskFull => disk.set_sickness(Some(Sickness::NearlyFull)),
            Fault::DiskHangs => disk.set_sickness(Some(Sickness::Hanging)),
            Fault::DiskSlow => {
                let Speed { commit, sync } = Speed::USUAL;
                disk.set_speed(Speed { commit: commit * 10, sync: sync * 10 });
            }
            Fault::ReadsSlow => world.hosts.iter().for_each(|it| it.disk.set_reads_wait(SLOW_READ)),
            Fault::ClockAhead => world.set_skew(node, HOUR_MS),
            Fault::ClockBehind => world.set_skew(node, -HOUR_MS),
            Fault::FarBehind => world.start(node),
            Fault::EmptyDisk => {
                world.kill(node);
                disk.wipe();
                world.start(node);
            }
        }
    }
}
