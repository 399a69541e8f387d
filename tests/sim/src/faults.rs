//! Begins and ends the faults of a plan.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use dynkv_client::{Client, Error};
use dynkv_node::storage::Space;
use dynkv_proto::FailureCode;
use dynkv_ring::Change;
use tokio::{task::JoinHandle, time::Instant};

use crate::{
    disk::{Snapshot, Speed},
    network::Weather,
    plan::{Fault, FaultKind, MemberChange, Place, Plan, PlannedFault, Release},
    regions,
    report::Coverage,
    world::World,
};

/// Time for which an operator repeats a change that is refused.
const REFUSED_FOR: Duration = Duration::from_secs(30);

/// Longer than the faults of any plan. A change that fails for so long ends the run.
const FAILS_FOR: Duration = Duration::from_secs(1_800);

/// What to do at a certain time. The number is the index of the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    End(usize),
    Copy(usize),
    Begin(usize),
}

/// Begins and ends the faults of a plan.
pub(crate) struct Nemesis<'a> {
    faults: &'a [PlannedFault],
    nodes: usize,
    /// Addresses of the clients, by number.
    clients: BTreeMap<usize, IpAddr>,
    /// The client that changes the members, its address, and its running changes. Each change has
    /// the index of the node that was killed for it.
    operator: Client,
    operator_at: IpAddr,
    changes: Vec<(Option<usize>, JoinHandle<bool>)>,
    /// Snapshots, duplicate hosts and cut links, by the index of the fault.
    copies: BTreeMap<usize, Snapshot>,
    duplicates: BTreeMap<usize, usize>,
    cuts: BTreeMap<usize, Vec<(IpAddr, IpAddr)>>,
    pub(crate) coverage: Coverage,
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(
        plan: &'a Plan,
        clients: BTreeMap<usize, IpAddr>,
        (operator, operator_at): (Client, IpAddr),
    ) -> Nemesis<'a> {
        Nemesis {
            faults: &plan.faults,
            nodes: plan.nodes,
            clients,
            operator,
            operator_at,
            changes: Vec::new(),
            copies: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            cuts: BTreeMap::new(),
            coverage: Coverage::new(),
        }
    }

    /// Works from `begin` until `until`. [`heal`](Nemesis::heal) ends the remaining faults.
    pub(crate) async fn work(&mut self, world: &mut World, begin: Instant, until: Instant) {
        let mut events: Vec<(u64, Event)> = Vec::new();
        for (index, planned) in self.faults.iter().enumerate() {
            if let Fault::Restore(_, age_ms) | Fault::Snapshot(_, age_ms) = planned.fault {
                events.push((planned.at_ms.saturating_sub(age_ms), Event::Copy(index)));
            }
            events.push((planned.at_ms, Event::Begin(index)));
            events.push((planned.at_ms.saturating_add(planned.lasts_ms), Event::End(index)));
        }
        events.sort();
        for (at_ms, event) in events {
            let at = begin + Duration::from_millis(at_ms);
            if at >= until {
                break;
            }
            supervise(world, self.nodes, at).await;
            if world.lacks_feature() {
                self.count("refusals without a feature");
            }
            match event {
                Event::Copy(index) => self.copy(world, index),
                Event::Begin(index) => self.begin(world, index),
                Event::End(index) => self.end(world, index),
            }
        }
        supervise(world, self.nodes, until).await;
    }

    fn count(&mut self, what: &str) {
        *self.coverage.entry(what.to_owned()).or_default() += 1;
    }

    fn copy(&mut self, world: &World, index: usize) {
        if let Fault::Restore(node, _) | Fault::Snapshot(node, _) = self.faults[index].fault {
            self.copies.insert(index, world.hosts[node].disk.snapshot());
        }
    }

    fn begin(&mut self, world: &mut World, index: usize) {
        let planned = &self.faults[index];
        let kind = planned.fault.kind();
        let needs_process = matches!(
            kind,
            FaultKind::Kill | FaultKind::PowerLoss | FaultKind::Pause | FaultKind::DiskErrors
        );
        match &planned.fault {
            Fault::Kill(node)
            | Fault::PowerLoss(node)
            | Fault::Pause(node)
            | Fault::DiskErrors(node, _)
                if needs_process && !world.is_up(*node) =>
            {
                return;
            }
            Fault::Kill(node) => world.kill(*node),
            Fault::PowerLoss(node) => world.crash(*node),
            Fault::Blackout => {
                for node in 0..self.nodes {
                    if world.is_up(node) {
                        world.crash(node);
                    }
                }
            }
            Fault::Pause(node) => world.set_paused(*node, true),
            Fault::Cut(from, to) => {
                let ends = (self.address(world, *from), self.address(world, *to));
                self.cut(world, index, vec![ends]);
            }
            Fault::Split(side) => {
                let (side, others): (Vec<_>, Vec<_>) =
                    (0..self.nodes).map(Place::Node).partition(|place| is_in(place, side, &[]));
                self.separate(world, index, &side, &others);
            }
            Fault::Island(nodes, sessions) => {
                let clients = self.clients.keys().map(|number| Place::Session(*number));
                let (side, others): (Vec<_>, Vec<_>) = (0..self.nodes)
                    .map(Place::Node)
                    .chain(clients)
                    .partition(|place| is_in(place, nodes, sessions));
                self.separate(world, index, &side, &others);
            }
            Fault::Storm(weather) => world.network.set_weather(*weather),
            Fault::SlowNode(node, by_ms) => {
                let host = &world.hosts[*node];
                world.network.slow_down(host.address.ip(), Duration::from_millis(*by_ms));
                host.disk.set_speed(slowed(100));
            }
            Fault::SlowDisk(node, factor) => world.hosts[*node].disk.set_speed(slowed(*factor)),
            Fault::SlowReads(node, wait_ms) => {
                world.hosts[*node].disk.set_reads_wait(Duration::from_millis(*wait_ms));
            }
            Fault::DiskErrors(node, errors) => world.hosts[*node].disk.set_errors(Some(*errors)),
            Fault::FullDisk(node) => world.hosts[*node].disk.set_full(true),
            Fault::Clock(node, skew_ms) => world.set_skew(*node, *skew_ms),
            Fault::Move(node) => world.relocate(*node),
            Fault::Wipe(node) => {
                world.kill(*node);
                world.hosts[*node].disk.wipe();
            }
            Fault::Restore(node, _) | Fault::Snapshot(node, _) => {
                if let Some(mut copy) = self.copies.remove(&index) {
                    world.kill(*node);
                    if kind == FaultKind::Snapshot {
                        copy = world.hosts[*node].disk.as_new_disk(copy);
                    }
                    world.hosts[*node].disk.restore(&copy);
                    world.hosts[*node].known = None;
                }
            }
            Fault::Clone(node) | Fault::Twin(node) => {
                let double = world.duplicate(*node, kind == FaultKind::Clone);
                world.start(double);
                self.duplicates.insert(index, double);
            }
            Fault::Rot(node, one_in) => {
                let damaged = world.hosts[*node].disk.flip_bits(Space::Records, *one_in);
                world.log.note(format!("a bit flips in {damaged} records"));
            }
            Fault::Restart(node, release) => {
                if world.is_up(*node) {
                    world.kill(*node);
                }
                world.hosts[*node].level = release.level();
            }
            Fault::EnableFeature => {
                let change = Release::new_feature().to_change();
                self.changes.push((None, tokio::spawn(propose(self.operator.clone(), change))));
            }
            Fault::Change(change) => {
                if let Some(victim) = change.victim() {
                    world.kill(victim);
                    world.retired.insert(victim);
                }
                let (victim, change) = (change.victim(), change_of(world, *change));
                self.changes.push((victim, tokio::spawn(propose(self.operator.clone(), change))));
            }
            Fault::Drift(node, one_in) => {
                let disk = &world.hosts[*node].disk;
                let damaged = disk.flip_bits(Space::Digests, *one_in)
                    + disk.drop_entries(Space::Digests, *one_in);
                world.log.note(format!("{damaged} entries of the index are damaged"));
            }
        }
        world.log.note(format!("({})", planned.fault));
        self.count(kind.plural());
    }

    /// Cuts all links between the two sides, in both directions.
    fn separate(&mut self, world: &World, index: usize, side: &[Place], others: &[Place]) {
        let address = |place: &Place| self.address(world, *place);
        let pairs = others
            .iter()
            .flat_map(|other| side.iter().map(move |place| (address(place), address(other))))
            .flat_map(|(a, b)| [(a, b), (b, a)])
            .collect();
        self.cut(world, index, pairs);
    }

    fn end(&mut self, world: &mut World, index: usize) {
        let planned = &self.faults[index];
        match &planned.fault {
            Fault::Kill(node)
            | Fault::PowerLoss(node)
            | Fault::Move(node)
            | Fault::Wipe(node)
            | Fault::Restore(node, _)
            | Fault::Snapshot(node, _)
            | Fault::Restart(node, _) => self.restart(world, *node),
            Fault::Blackout => (0..self.nodes).for_each(|node| self.restart(world, node)),
            Fault::Pause(node) => world.set_paused(*node, false),
            Fault::Cut(..) | Fault::Split(_) | Fault::Island(..) => {
                for (from, to) in self.cuts.remove(&index).unwrap_or_default() {
                    world.network.mend(from, to);
                }
            }
            Fault::Storm(_) => world.network.set_weather(Weather::FAIR),
            Fault::SlowNode(node, _) => {
                let host = &world.hosts[*node];
                world.network.slow_down(host.address.ip(), Duration::ZERO);
                host.disk.set_speed(Speed::USUAL);
            }
            Fault::SlowDisk(node, _) => world.hosts[*node].disk.set_speed(Speed::USUAL),
            Fault::SlowReads(node, _) => world.hosts[*node].disk.set_reads_wait(Duration::ZERO),
            Fault::DiskErrors(node, _) => world.hosts[*node].disk.set_errors(None),
            Fault::FullDisk(node) => world.hosts[*node].disk.set_full(false),
            Fault::Clock(node, _) => world.set_skew(*node, 0),
            // The nodes themselves repair damage. Changes are permanent.
            Fault::Rot(..) | Fault::Drift(..) | Fault::Change(_) | Fault::EnableFeature => {}
            Fault::Clone(_) | Fault::Twin(_) => {
                if let Some(double) = self.duplicates.remove(&index) {
                    world.kill(double);
                }
            }
        }
        world.log.note(format!("(over: {})", planned.fault));
    }

    fn address(&self, world: &World, place: Place) -> IpAddr {
        match place {
            Place::Node(node) => world.hosts[node].address.ip(),
            // Reduction may have left out the client; then this address is unused.
            Place::Session(number) => {
                self.clients.get(&number).copied().unwrap_or(IpAddr::from([0, 0, 0, 0]))
            }
            Place::Operator => self.operator_at,
        }
    }

    fn cut(&mut self, world: &World, index: usize, pairs: Vec<(IpAddr, IpAddr)>) {
        pairs.iter().for_each(|(from, to)| world.network.cut(*from, *to));
        self.cuts.insert(index, pairs);
    }

    fn restart(&mut self, world: &mut World, node: usize) {
        if !world.is_up(node) && !world.retired.contains(&node) {
            world.start(node);
            self.count("restarts");
        }
    }

    /// Waits for the end of all changes. If a removal was refused, its node restarts.
    pub(crate) async fn finish_changes(&mut self, world: &mut World) {
        for (victim, change) in std::mem::take(&mut self.changes) {
            if change.await.expect("an operator does not panic") {
                continue;
            }
            self.count("changes refused");
            // The change may have succeeded although its answer was lost.
            if let Some(victim) = victim
                && world.membership().departure(&world.hosts[victim].id).is_none()
                && world.retired.remove(&victim)
            {
                self.restart(world, victim);
            }
        }
    }

    /// Ends all faults. With `restart`, all processes restart; otherwise only stopped ones do.
    pub(crate) fn heal(&mut self, world: &mut World, restart: bool) {
        world.log.note("all faults end");
        world.network.clear();
        for double in std::mem::take(&mut self.duplicates).into_values() {
            world.kill(double);
        }
        for node in (0..self.nodes).filter(|node| !world.retired.contains(node)).collect::<Vec<_>>()
        {
            let disk = &world.hosts[node].disk;
            disk.set_speed(Speed::USUAL);
            disk.set_reads_wait(Duration::ZERO);
            disk.set_full(false);
            disk.set_errors(None);
            world.set_paused(node, false);
            if restart && world.is_up(node) {
                world.kill(node);
            }
            if !world.is_up(node) {
                world.start(node);
            }
        }
        // If all nodes have moved between two refreshes, only seeds lead to them.
        self.operator.set_seeds(&world.addresses());
    }
}

fn change_of(world: &World, change: MemberChange) -> Change {
    let id = |node: usize| world.hosts[node].id;
    match change {
        MemberChange::Join(node) => Change::Join(world.member(node)),
        MemberChange::Leave(node) => Change::Leave(id(node)),
        MemberChange::Remove(node) | MemberChange::Exclude(node) => Change::Remove(id(node)),
        MemberChange::Replace(old, new) => Change::Replace { old: id(old), new: world.member(new) },
        MemberChange::Weight(node, weight) => Change::Weight { node: id(node), weight },
        MemberChange::Replicas(n) => regions::set_n(n),
    }
}

/// Proposes a change until it is accepted. Gives up if it is still refused as invalid after a
/// while: at first a node may not know of an earlier change yet. Returns whether it was accepted.
async fn propose(operator: Client, change: Change) -> bool {
    let begun = Instant::now();
    loop {
        match operator.propose(change.clone(), Vec::new()).await {
            Ok(_) => return true,
            Err(Error::NotDone { code: FailureCode::Invalid, .. })
                if begun.elapsed() >= REFUSED_FOR =>
            {
                return false;
            }
            Err(error) if begun.elapsed() >= FAILS_FOR => panic!("{change:?} still fails: {error}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(500)).await,
        }
    }
}

/// Waits until `at`. Meanwhile restarts and stops processes that ask for it.
async fn supervise(world: &mut World, nodes: usize, at: Instant) {
    while Instant::now() < at {
        tokio::time::sleep_until(at.min(Instant::now() + Duration::from_millis(500))).await;
        world.restart_old_disks(nodes);
        world.stop_departed();
    }
}

fn slowed(factor: u32) -> Speed {
    Speed { commit: Speed::USUAL.commit * factor, sync: Speed::USUAL.sync * factor }
}

fn is_in(place: &Place, nodes: &[usize], sessions: &[usize]) -> bool {
    match place {
        Place::Node(index) => nodes.contains(index),
        Place::Session(number) => sessions.contains(number),
        Place::Operator => false,
    }
}
