//! After any faults, all nodes become equal, and then exchange only digests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynkv_gossip::wire::Exchange;
use dynkv_gossip::{Config, Effect, Gossip, GrowSet, Incarnation, Latest, Message};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::world::{Faults, World};
use crate::{SECOND, Shared, Wire};

const NODES: usize = 7;

#[derive(Debug, Clone)]
enum Step {
    State(usize, Vec<u8>),
    History(usize, Vec<u8>),
    /// The partition and its epoch.
    Configuration(usize, u16, u64),
    Round(usize, u64),
    /// Splits the nodes into two islands. Each bit is the island of a node.
    Cut(u8),
    Restart(usize),
    Run(Duration),
}

fn step() -> impl Strategy<Value = Step> {
    let node = || 0..NODES;
    prop_oneof![
        3 => (node(), vec(any::<u8>(), 0..20)).prop_map(|(node, bytes)| Step::State(node, bytes)),
        3 => (node(), vec(any::<u8>(), 0..40)).prop_map(|(node, entry)| Step::History(node, entry)),
        3 => (node(), 0..20u16, 0..9u64)
            .prop_map(|(node, partition, epoch)| Step::Configuration(node, partition, epoch)),
        3 => (node(), any::<u64>()).prop_map(|(node, round)| Step::Round(node, round)),
        2 => any::<u8>().prop_map(Step::Cut),
        1 => node().prop_map(Step::Restart),
        8 => (0..3_000u64).prop_map(|ms| Step::Run(Duration::from_millis(ms))),
    ]
}

fn faults() -> impl Strategy<Value = Faults> {
    (0..3_000u64, 0.0..0.5f64, 0.0..0.5f64, any::<bool>()).prop_map(
        |(latency_ms, loss, duplication, pauses)| Faults {
            latency: (Duration::ZERO, Duration::from_millis(latency_ms)),
            loss,
            duplication,
            pauses: pauses.then_some((3 * SECOND, 10 * SECOND)),
        },
    )
}

/// The data that all nodes should have in the end.
#[derive(Default)]
struct Expected {
    states: BTreeMap<u32, Vec<u8>>,
    history: BTreeSet<Vec<u8>>,
    epochs: BTreeMap<u16, u64>,
    rounds: BTreeSet<u64>,
}

impl Expected {
    fn check(&self, world: &World<Shared>) {
        for node in world.alive() {
            let states = node.states().iter().map(|(id, state)| (*id, state.bytes.clone()));
            assert_eq!(states.collect::<BTreeMap<_, _>>(), self.states, "states at {}", node.id());
            let (history, configurations, rounds) = node.payload();
            assert_eq!(history.iter().cloned().collect::<BTreeSet<_>>(), self.history);
            let epochs =
                configurations.iter().map(|(partition, latest)| (*partition, latest.version));
            assert_eq!(epochs.collect::<BTreeMap<_, _>>(), self.epochs);
            assert_eq!(rounds.iter().copied().collect::<BTreeSet<_>>(), self.rounds);
        }
    }
}

fn start(world: &mut World<Shared>, config: Config, id: u32, boot: u64) -> usize {
    let process = world.start(config, id, boot, &[0, 1], Shared::default());
    world.node_mut(process).set_state(vec![boot as u8]).unwrap();
    process
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn nodes_become_equal_after_faults(
        seed: u64,
        faults in faults(),
        steps in vec(step(), 1..60),
        message_bytes_max in 1..400usize,
        steps_max in 2..20u16,
    ) {
        let mut config = Config::default();
        config.message_bytes_max = message_bytes_max;
        config.steps_max = steps_max;
        let mut world = World::new(seed, faults);
        let mut expected = Expected::default();
        // A node's process and boot counter.
        let mut nodes: Vec<(usize, u64)> =
            (0..NODES).map(|id| (start(&mut world, config, id as u32, 1), 1)).collect();
        expected.states.extend((0..NODES as u32).map(|id| (id, vec![1])));
        for step in steps {
            match step {
                Step::State(node, bytes) => {
                    world.node_mut(nodes[node].0).set_state(bytes.clone()).unwrap();
                    expected.states.insert(node as u32, bytes);
                }
                Step::History(node, entry) => {
                    world.node_mut(nodes[node].0).payload_mut().0.insert(entry.clone()).unwrap();
                    expected.history.insert(entry);
                }
                Step::Configuration(node, partition, epoch) => {
                    let latest = Latest { version: epoch, value: 10 * epoch };
                    let payload = world.node_mut(nodes[node].0).payload_mut();
                    payload.1.insert(partition, latest).unwrap();
                    let known = expected.epochs.entry(partition).or_default();
                    *known = epoch.max(*known);
                }
                Step::Round(node, round) => {
                    world.node_mut(nodes[node].0).payload_mut().2.insert(round).unwrap();
                    expected.rounds.insert(round);
                }
                Step::Cut(islands) => {
                    for (node, (process, _)) in nodes.iter().enumerate() {
                        world.islands[*process] = islands >> node & 1;
                    }
                }
                Step::Restart(node) => {
                    let (process, boot) = nodes[node];
                    // The caller would store the payload durably.
                    let payload = world.node(process).payload().clone();
                    let island = world.islands[process];
                    world.kill(process);
                    let process = world.start(config, node as u32, boot + 1, &[0, 1], payload);
                    world.node_mut(process).set_state(vec![boot as u8 + 1]).unwrap();
                    world.islands[process] = island;
                    expected.states.insert(node as u32, vec![boot as u8 + 1]);
                    nodes[node] = (process, boot + 1);
                }
                Step::Run(time) => world.run(time),
            }
        }

        world.faults = Faults::NONE;
        world.islands.fill(0);
        world.run(120 * SECOND);
        expected.check(&world);
        let is_conflict = |report: &Effect<_, _>| matches!(report, Effect::Conflict { .. });
        prop_assert!(!world.reports.iter().any(|(_, report)| is_conflict(report)));

        // Idle exchanges have only digests.
        world.log = Some(Vec::new());
        world.run(20 * SECOND);
        let log = world.log.take().unwrap();
        prop_assert!(log.len() >= 18 * NODES);
        for message in log {
            let Message::Exchange(Exchange { step, states, payload }) = message else {
                return Err(TestCaseError::fail("a node was silent"));
            };
            match step {
                0 => {
                    let states = states.unwrap();
                    prop_assert_eq!((states.branches.len(), states.leaves.len()), (1, 0));
                    prop_assert!(states.values.is_empty() && states.wanted.is_empty());
                    let (history, configurations, rounds) = payload.unwrap();
                    prop_assert!(history.unwrap().values.is_empty());
                    prop_assert!(configurations.unwrap().values.is_empty());
                    prop_assert!(rounds.unwrap().values.is_empty());
                }
                1 => prop_assert!(states.is_none() && payload.is_none()),
                step => prop_assert!(false, "step {} of an idle exchange", step),
            }
        }
        for node in world.alive() {
            prop_assert_eq!(node.down().count(), 0);
            prop_assert!(node.states().iter().all(|(_, state)| !state.stamp.suspected));
        }
    }
}

/// A cluster in which every node knows all nodes.
fn settled(nodes: u32, config: Config) -> World<Shared> {
    let mut world = World::new(1, Faults::NONE);
    for id in 0..nodes {
        start(&mut world, config, id, 1);
    }
    world.run(40 * SECOND);
    assert!(world.alive().all(|node| node.states().len() == nodes as usize));
    world
}

#[test]
fn idle_node_sends_at_most_100_bytes_per_second() {
    for nodes in [2, 10, 60] {
        let mut world = settled(nodes, Config::default());
        let before = world.traffic.bytes;
        world.run(50 * SECOND);
        let bytes = (world.traffic.bytes - before) / u64::from(nodes) / 50;
        assert!(bytes <= 100, "{nodes} nodes: {bytes} B/s");
    }
}

#[test]
fn separated_islands_merge_through_a_seed() {
    let mut world = World::new(3, Faults::NONE);
    for id in 0..10 {
        // Seed 0 is on the first island. The nodes of the second find each other through node 5,
        // and know only the id of node 0.
        let seeds: &[u32] = if id < 5 { &[0] } else { &[5, 0] };
        let process = world.start(Config::default(), id, 1, seeds, Shared::default());
        world.node_mut(process).set_state(vec![1]).unwrap();
        world.islands[process] = u8::from(id >= 5);
    }
    world.run(300 * SECOND);
    assert!(world.alive().all(|node| node.states().len() == 5));
    world.islands.fill(0);
    world.run(60 * SECOND);
    assert!(world.alive().all(|node| node.states().len() == 10));
}

#[test]
fn large_set_is_sent_in_bounded_messages() {
    let config = Config::default();
    let mut world = settled(3, config);
    for number in 0..20_000u32 {
        let entry = [&number.to_be_bytes()[..], &[7; 60]].concat();
        world.node_mut(0).payload_mut().0.insert(entry).unwrap();
    }
    world.run(20 * SECOND);
    let joiner = start(&mut world, config, 9, 1);
    world.run(20 * SECOND);
    assert_eq!(world.node(joiner).payload().0.len(), 20_000);
    // A message has three parts, each with its own limit. Entries count as 40 bytes here.
    assert!(world.traffic.largest < 3 * 64 * 1024, "{}", world.traffic.largest);
}

#[test]
fn removed_node_does_not_return() {
    let mut world = settled(5, Config::default());
    world.kill(4);
    for process in 0..4 {
        world.node_mut(process).remove(4);
        world.run(3 * SECOND); // one by one: the other nodes keep offering its state
    }
    world.run(20 * SECOND);
    for node in world.alive() {
        assert!(node.state(&4).is_none() && !node.is_down(&4));
        assert_eq!(node.states().len(), 4);
    }
    // Not even if it sends messages itself.
    let back = world.start(Config::default(), 4, 2, &[0], Shared::default());
    world.node_mut(back).set_state(vec![1]).unwrap();
    world.run(20 * SECOND);
    assert!((0..4).all(|process| world.node(process).state(&4).is_none()));
    assert!((0..4).any(|process| world.node(process).counters().messages_ignored > 0));
}

#[test]
fn exchange_with_refused_states_ends() {
    let mut config = Config::default();
    config.message_bytes_max = 1; // one state in a message
    let mut world = settled(22, config);
    for removed in 2..22 {
        world.kill(removed);
        world.node_mut(0).remove(removed as u32);
    }
    world.log = Some(Vec::new());
    world.run(20 * SECOND);
    let step = |message: &Wire| match message {
        Message::Exchange(exchange) => exchange.step,
        _ => 0,
    };
    let steps = world.log.take().unwrap().iter().map(step).max().unwrap();
    assert!((2..10).contains(&steps), "{steps}");
    assert!(world.node(0).counters().states_refused > 0);
}

#[test]
fn equal_seeds_give_equal_runs() {
    let run = || {
        let faults = Faults { loss: 0.1, duplication: 0.1, ..Faults::NONE };
        let mut world = World::new(5, faults);
        for id in 0..10 {
            start(&mut world, Config::default(), id, 1);
        }
        world.log = Some(Vec::new());
        world.run(30 * SECOND);
        (world.log, world.reports)
    };
    assert_eq!(run(), run());
}

#[test]
fn change_reaches_100_nodes_in_a_second() {
    let mut world = settled(100, Config::default());
    let mut late = 0;
    for change in 0..20 {
        world.node_mut(change).payload_mut().2.insert(change as u64).unwrap();
        world.run(SECOND);
        let informed =
            world.alive().filter(|node| node.payload().2.contains(&(change as u64))).count();
        assert!(informed >= 98, "change {change}: {informed}");
        late += 100 - informed;
    }
    assert!(late <= 2, "{late}");
}

#[test]
fn large_value_reaches_30_nodes_in_two_seconds() {
    let mut world = settled(30, Config::default());
    world.node_mut(3).payload_mut().0.insert(vec![7; 100_000]).unwrap();
    world.run(2 * SECOND);
    assert!(world.alive().all(|node| node.payload().0.len() == 1));
    let copies = world.traffic.bytes / 100_000;
    assert!((29..90).contains(&copies), "{copies}");
}

/// Two nodes with the longest ids of a ring disagree about 3,000 nodes and 3,000 elements.
#[test]
fn default_messages_fit_into_datagrams() {
    const DATAGRAM_BYTES_MAX: usize = 65_507;
    let id = |number: usize| format!("{number:064}");
    let mut nodes = [0, 1].map(|side| {
        let run = Incarnation { boot: 1, nonce: 1 };
        let mut node = Gossip::new(Config::default(), id(side), run, [], GrowSet::new());
        for number in 2..3_002 {
            let boot = ((number + side) % 2) as u64;
            node.introduce(id(number), boot, Vec::new(), Duration::ZERO);
            let width = if number % 10 == 0 { 1_000 } else { 30 };
            node.payload_mut().insert(format!("{side} {number:width$}")).unwrap();
        }
        node
    });
    for _ in 0..10 {
        let mut next = Some(nodes[0].open());
        let mut from = 0;
        while let Some(message) = next {
            let bytes = message.to_bytes().len();
            assert!(bytes <= DATAGRAM_BYTES_MAX, "{bytes}");
            let effects = nodes[1 - from].handle(id(from), message, Duration::ZERO);
            next = effects.into_iter().find_map(|effect| match effect {
                Effect::Send { message, .. } => Some(message),
                _ => None,
            });
            from = 1 - from;
        }
    }
    assert_eq!(nodes[0].states().digest(), nodes[1].states().digest());
    assert_eq!(nodes.map(|node| node.payload().len()), [6_000, 6_000]);
}
