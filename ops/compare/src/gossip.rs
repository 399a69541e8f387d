//! `dynkv-gossip` and `foca` spread a change and detect a crash on a simulated network.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use dynkv_gossip::{Config, Effect, Gossip, GrowSet, Incarnation, Message};
use foca::{BroadcastHandler, Foca, Member, Notification, PostcardCodec, Runtime, Timer};
use rand::{RngExt, SeedableRng};

use crate::{Random, header, median, row};

const NODES: u16 = 100;
const RUNS: u64 = 31;
const CHANGE: &str = "a change with a size of 32 bytes";
const PHASE: Duration = Duration::from_secs(30);

pub fn compare() {
    header("100 nodes", &["dynkv-gossip", "foca", "foca, eager"]);
    let crates = [run::<Ours>, run::<Theirs<false>>, run::<Theirs<true>>];
    let runs = crates.map(|run| Vec::from_iter((0..RUNS).map(run)));
    let figures = [
        ("idle traffic of a node, B/s", 0),
        ("change known to all, s", 2),
        ("traffic of a node for the change, B", 0),
        ("crash known to all, s", 1),
    ];
    for (at, (title, decimals)) in figures.into_iter().enumerate() {
        let medians = runs.iter().map(|runs| median(runs.iter().map(|run| run[at])));
        row(title, medians.map(|median| format!("{median:.decimals$}")));
    }
    let misses =
        runs.map(|runs| runs.iter().filter(|[_, spread, ..]| spread.is_infinite()).count());
    assert_eq!(misses[0], 0, "dynkv-gossip promises that every change arrives");
    row(&format!("runs of {RUNS} in which a node misses the change"), misses);
}

/// The figures of one cluster, in the order of the table.
fn run<N: Node>(seed: u64) -> [f64; 4] {
    let random = Random::seed_from_u64(seed);
    let mut net =
        Network { random, now: Duration::ZERO, node: 0, events: BTreeMap::new(), bytes: 0 };
    let mut nodes: Vec<N> = (0..NODES).map(|node| N::new(node, net.random.random())).collect();
    for node in 0..NODES {
        let delay = Duration::from_micros(net.random.random_range(0..1_000_000));
        net.schedule(delay, node, Event::Start);
    }
    let knows_all = |nodes: &[N]| nodes.iter().all(|it| it.live_peers().count() == nodes.len() - 1);
    net.phase(&mut nodes, |_| true);
    assert!(knows_all(&nodes));
    let (_, idle) = net.phase(&mut nodes, |_| true);
    net.schedule(Duration::ZERO, 0, Event::Change);
    let (spread, busy) = net.phase(&mut nodes, N::has_change);
    nodes.pop();
    let crashed = address(NODES - 1);
    let (detected, _) = net.phase(&mut nodes, |node| node.live_peers().all(|it| it != crashed));
    // A node of foca that misses the news learns of the crash only when it probes that peer.
    while !knows_all(&nodes) {
        assert!(net.now < 12 * PHASE, "the nodes disagree on the live members");
        net.phase(&mut nodes, |_| true);
    }
    [idle / PHASE.as_secs_f64(), spread, busy - idle, detected]
}

/// The id of a node. No socket is opened.
fn address(node: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], node))
}

enum Event {
    Start,
    Change,
    Message(SocketAddr, Vec<u8>),
    OurTimer,
    TheirTimer(Timer<SocketAddr>),
}

trait Node {
    fn new(node: u16, seed: u64) -> Self;
    fn handle(&mut self, event: Event, net: &mut Network);
    fn has_change(&self) -> bool;
    fn live_peers(&self) -> impl Iterator<Item = SocketAddr>;
}

struct Network {
    random: Random,
    now: Duration,
    /// The node that is handling an event.
    node: u16,
    /// Events with their nodes, by time. A random number breaks ties.
    events: BTreeMap<(Duration, u64), (u16, Event)>,
    bytes: usize,
}

impl Network {
    fn schedule(&mut self, delay: Duration, node: u16, event: Event) {
        self.events.insert((self.now + delay, self.random.random()), (node, event));
    }

    /// Runs for [`PHASE`]. Returns the seconds until all nodes met `goal`, and the bytes per node.
    /// The time is infinite if a node never met the goal.
    fn phase<N: Node>(&mut self, nodes: &mut [N], goal: impl Fn(&N) -> bool) -> (f64, f64) {
        let (start, mut met) = (self.now, vec![None; nodes.len()]);
        self.bytes = 0;
        while self.now < start + PHASE {
            let event;
            ((self.now, _), (self.node, event)) = self.events.pop_first().unwrap();
            let at = usize::from(self.node);
            let Some(node) = nodes.get_mut(at) else { continue };
            node.handle(event, self);
            met[at] = met[at].or_else(|| goal(node).then_some(self.now - start));
        }
        let times = met.into_iter().map(|time| time.map_or(f64::INFINITY, |it| it.as_secs_f64()));
        (times.fold(0.0, f64::max), self.bytes as f64 / nodes.len() as f64)
    }
}

impl Runtime<SocketAddr> for Network {
    fn notify(&mut self, _: Notification<'_, SocketAddr>) {}

    fn send_to(&mut self, to: SocketAddr, data: &[u8]) {
        self.bytes += data.len() + 28; // with the headers of IPv4 and UDP
        let latency = Duration::from_micros(self.random.random_range(1_000..20_000));
        self.schedule(latency, to.port(), Event::Message(address(self.node), data.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<SocketAddr>, delay: Duration) {
        self.schedule(delay, self.node, Event::TheirTimer(timer));
    }
}

struct Ours {
    gossip: Gossip<SocketAddr, GrowSet<String>>,
    timer: Duration,
}

impl Node for Ours {
    fn new(node: u16, nonce: u64) -> Self {
        let (run, seeds) = (Incarnation { boot: 1, nonce }, [address(0)]);
        let gossip = Gossip::new(Config::default(), address(node), run, seeds, GrowSet::new());
        Ours { gossip, timer: Duration::MAX }
    }

    fn handle(&mut self, event: Event, net: &mut Network) {
        if let Event::Change = event {
            self.gossip.payload_mut().insert(CHANGE.to_owned()).unwrap();
        }
        let effects = match event {
            Event::Message(from, data) => {
                self.gossip.handle(from, Message::from_bytes(&data).unwrap(), net.now)
            }
            // A later call has moved the timer.
            Event::OurTimer if net.now != self.timer => return,
            _ => self.gossip.tick(net.now),
        };
        for effect in effects {
            if let Effect::Send { to, message } = effect {
                net.send_to(to, &message.to_bytes());
            }
        }
        self.timer = self.gossip.next_tick().max(net.now);
        net.schedule(self.timer - net.now, net.node, Event::OurTimer);
    }

    fn has_change(&self) -> bool {
        self.gossip.payload().contains(CHANGE)
    }

    fn live_peers(&self) -> impl Iterator<Item = SocketAddr> {
        self.gossip.peers().copied().filter(|peer| !self.gossip.is_down(peer))
    }
}

/// An eager node passes a new change on at once, without waiting for its timer.
struct Theirs<const IS_EAGER: bool> {
    foca: Foca<SocketAddr, PostcardCodec, Random, Seen>,
    seen: Seen,
}

/// Whether the change has arrived.
#[derive(Clone, Default)]
struct Seen(Rc<Cell<bool>>);

impl<T> BroadcastHandler<T> for Seen {
    type Key = &'static [u8];
    type Error = Infallible;

    fn receive_item(
        &mut self,
        data: &[u8],
        _: Option<&T>,
    ) -> Result<Option<Self::Key>, Infallible> {
        assert_eq!(data, CHANGE.as_bytes());
        Ok((!self.0.replace(true)).then_some(CHANGE.as_bytes()))
    }
}

impl<const IS_EAGER: bool> Node for Theirs<IS_EAGER> {
    fn new(node: u16, seed: u64) -> Self {
        let config = foca::Config::new_lan(u32::from(NODES).try_into().unwrap());
        let (id, random, seen) = (address(node), Random::seed_from_u64(seed), Seen::default());
        let foca = Foca::with_custom_broadcast(id, config, random, PostcardCodec, seen.clone());
        Theirs { foca, seen }
    }

    fn handle(&mut self, event: Event, net: &mut Network) {
        let (had_change, members) = (self.has_change(), (0..NODES).map(address).map(Member::alive));
        match event {
            Event::Start => self.foca.apply_many(members, false, &mut *net).unwrap(),
            Event::Change => _ = self.foca.add_broadcast(CHANGE.as_bytes()).unwrap(),
            Event::Message(_, data) => self.foca.handle_data(&data, &mut *net).unwrap(),
            Event::TheirTimer(timer) => self.foca.handle_timer(timer, &mut *net).unwrap(),
            Event::OurTimer => unreachable!(),
        }
        if IS_EAGER && !had_change && self.has_change() {
            self.foca.gossip(net).unwrap();
        }
    }

    fn has_change(&self) -> bool {
        self.seen.0.get()
    }

    fn live_peers(&self) -> impl Iterator<Item = SocketAddr> {
        self.foca.iter_members().map(|member| *member.id())
    }
}
