//! Dead nodes become known, and no live node stays taken for dead.

use std::time::Duration;

use dynkv_gossip::wire::Exchange;
use dynkv_gossip::{Config, Effect, Gossip, GrowSet, Incarnation, Message, Payload};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::world::{Faults, World};
use crate::{SECOND, Shared};

fn start(world: &mut World<Shared>, id: u32, boot: u64) -> usize {
    let process = world.start(Config::default(), id, boot, &[0, 1], Shared::default());
    world.node_mut(process).set_state(vec![boot as u8]).unwrap();
    process
}

/// A cluster in which every node knows all nodes.
fn settled(nodes: u32, seed: u64) -> World<Shared> {
    let mut world = World::new(seed, Faults::NONE);
    for id in 0..nodes {
        start(&mut world, id, 1);
    }
    world.run(10 * SECOND);
    assert!(world.alive().all(|node| node.states().len() == nodes as usize));
    world.reports.clear();
    world
}

/// How many nodes take `id` for dead.
fn mourners(world: &World<Shared>, id: u32) -> usize {
    world.alive().filter(|node| node.is_down(&id)).count()
}

/// The nodes that were taken for dead since the last call.
fn taken_for_dead(world: &mut World<Shared>) -> Vec<u32> {
    let down = |(_, effect)| match effect {
        Effect::Down { id } => Some(id),
        _ => None,
    };
    world.reports.drain(..).filter_map(down).collect()
}

#[test]
fn dead_node_is_down_until_restarted() {
    for nodes in [2, 3, 10, 40] {
        let mut world = settled(nodes, 1);
        world.kill(1);
        world.run(5 * SECOND);
        assert_eq!(mourners(&world, 1), 0, "{nodes} nodes");
        world.run(8 * SECOND);
        assert_eq!(mourners(&world, 1), nodes as usize - 1, "{nodes} nodes");
        assert_eq!(taken_for_dead(&mut world), vec![1; nodes as usize - 1]);
        // A node that joins now learns of it as well.
        let late = start(&mut world, 99, 1);
        world.run(8 * SECOND);
        assert!(world.node(late).is_down(&1));
        start(&mut world, 1, 2);
        world.run(4 * SECOND);
        assert_eq!(mourners(&world, 1), 0, "{nodes} nodes");
        let up = world.reports.iter().filter(|(_, effect)| *effect == Effect::Up { id: 1 });
        assert_eq!(up.count(), nodes as usize);
    }
}

#[test]
fn quick_restart_goes_unnoticed() {
    for seed in 0..10 {
        let mut world = settled(10, seed);
        let mut process = 4;
        for boot in 2..8 {
            world.kill(process);
            // Long enough to be suspected. The suspicion is of the old run only.
            world.run(4 * SECOND);
            process = start(&mut world, 4, boot);
            world.run(3 * SECOND);
        }
        world.run(10 * SECOND);
        assert_eq!(taken_for_dead(&mut world), [0; 0], "seed {seed}");
    }
}

#[test]
fn losses_and_pauses_kill_no_live_node() {
    for (pause, nodes) in [(SECOND / 5, 3), (SECOND, 3), (SECOND / 5, 12), (SECOND, 40)] {
        let mut world = settled(nodes, 7);
        world.faults = Faults {
            latency: (SECOND / 1_000, SECOND / 50),
            loss: 0.05,
            pauses: Some((pause, 10 * SECOND)),
            ..Faults::NONE
        };
        world.run(900 * SECOND);
        assert_eq!(taken_for_dead(&mut world), [0; 0], "{nodes} nodes, {pause:?}");
    }
}

#[test]
fn halves_of_a_split_cluster_reunite() {
    for nodes in [2, 3, 4, 10, 40] {
        let mut world = settled(nodes, 3);
        let half = nodes as usize / 2;
        world.islands[half..].fill(1);
        world.run(300 * SECOND);
        let down: usize = world.alive().map(|node| node.down().count()).sum();
        assert_eq!(down, 2 * half * (nodes as usize - half));
        world.islands.fill(0);
        world.run(4 * SECOND);
        taken_for_dead(&mut world);
        assert!(world.alive().all(|node| node.down().next().is_none()), "{nodes} nodes");
        // The suspicions of one half cause none in the other.
        world.run(60 * SECOND);
        assert_eq!(taken_for_dead(&mut world), [0; 0], "{nodes} nodes");
    }
}

/// While it is alone, a node suspects all others. They must be able to deny that afterwards.
#[test]
fn isolated_node_returns_without_harm() {
    let mut world = settled(20, 5);
    world.islands[7] = 1;
    world.run(300 * SECOND);
    assert_eq!(world.node(7).down().count(), 19);
    let down = taken_for_dead(&mut world);
    assert_eq!(down.iter().filter(|id| **id == 7).count(), 19);
    world.islands[7] = 0;
    world.run(60 * SECOND);
    assert_eq!(taken_for_dead(&mut world), [0; 0]);
    assert!(world.alive().all(|node| node.down().next().is_none()));
}

#[test]
fn broken_link_between_two_nodes_is_no_death() {
    let mut world = settled(5, 5);
    world.cut.push([0, 1]);
    world.run(600 * SECOND);
    assert_eq!(taken_for_dead(&mut world), [0; 0]);
    // The others have answered for them.
    assert!(world.alive().all(|node| node.counters().suspicions == 0));
}

#[test]
fn paused_node_takes_no_other_for_dead() {
    let mut world = settled(5, 1);
    // A node is suspended for ten minutes while it waits for answers and denials.
    world.islands[2] = 1;
    world.run(3 * SECOND);
    assert!(world.node(2).counters().suspicions > 0);
    let mut node = world.nodes[2].take().unwrap();
    let wake = world.now + 600 * SECOND;
    let effects = node.tick(wake);
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Down { .. })));
    // It waits as long as if the suspicions were new.
    node.tick(wake + 4 * SECOND);
    assert_eq!(node.down().count(), 0);
    for second in 5..20 {
        node.tick(wake + second * SECOND);
    }
    assert_eq!(node.down().count(), 4);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Nodes restart meanwhile, some with an empty disk.
    #[test]
    fn no_live_node_is_taken_for_dead(
        seed: u64,
        nodes in 2..16u32,
        latency_ms in 1..200u64,
        loss in 0.0..0.1f64,
        pause_ms in 1..1_500u64,
        restarts in vec((0..16u32, any::<bool>()), 0..4),
    ) {
        let mut world = settled(nodes, seed);
        world.faults = Faults {
            latency: (Duration::ZERO, Duration::from_millis(latency_ms)),
            loss,
            duplication: 0.1,
            pauses: Some((Duration::from_millis(pause_ms), 10 * SECOND)),
        };
        let mut processes: Vec<usize> = (0..nodes as usize).collect();
        for (node, is_wiped) in restarts {
            let id = node % nodes;
            let process = &mut processes[id as usize];
            let boot = world.node(*process).incarnation().boot;
            world.kill(*process);
            *process = start(&mut world, id, if is_wiped { 1 } else { boot + 1 });
            for _ in 0..20 {
                world.run(SECOND);
                world.nodes.iter_mut().flatten().for_each(|node| {
                    node.supersede(false);
                });
            }
        }
        world.run(120 * SECOND);
        prop_assert_eq!(taken_for_dead(&mut world), []);
    }
}

type Node = Gossip<u32, GrowSet<u64>>;

fn run_of(id: u32, boot: u64) -> Node {
    let run = Incarnation { boot, nonce: u64::from(id) + 1 };
    Gossip::new(Config::default(), id, run, [0, 1, 2], GrowSet::new())
}

type SetMessage = <GrowSet<u64> as Payload>::Message;

fn messages(effects: Vec<Effect<u32, SetMessage>>) -> Vec<Message<u32, SetMessage>> {
    let message = |effect| match effect {
        Effect::Send { message, .. } => Some(message),
        _ => None,
    };
    effects.into_iter().filter_map(message).collect()
}

/// Lets `node` run for some seconds without any answer.
fn alone(node: &mut Node, from: Duration, seconds: u32) {
    for tenth in 0..10 * seconds {
        node.tick(from + tenth * SECOND / 10);
    }
}

/// Delivers the messages of an exchange that `a` opens. Returns the effects at `a`.
fn exchange(a: &mut Node, b: &mut Node, now: Duration) -> Vec<Effect<u32, SetMessage>> {
    let (mut message, mut effects) = (Some(a.open()), Vec::new());
    while let Some(question) = message {
        let answer = messages(b.handle(*a.id(), question, now)).pop();
        let after = answer.map_or_else(Vec::new, |answer| a.handle(*b.id(), answer, now));
        effects.extend(after.iter().cloned());
        message = messages(after).pop();
    }
    effects
}

#[test]
fn late_messages_of_an_old_run_do_not_speak_for_the_new_one() {
    let (mut one, mut old, mut new) = (run_of(1, 1), run_of(2, 1), run_of(2, 2));
    exchange(&mut one, &mut old, Duration::ZERO);
    alone(&mut one, Duration::ZERO, 3);
    assert!(one.state(&2).unwrap().stamp.suspected);
    // The old run learns of it, and denies it. The message is delayed.
    exchange(&mut one.clone(), &mut old, Duration::ZERO);
    let denial = old.open();
    assert_eq!(old.counters().denials, 1);
    // The new run is known, and dies as well.
    exchange(&mut one, &mut new, 3 * SECOND);
    assert!(!one.state(&2).unwrap().stamp.suspected);
    alone(&mut one, 3 * SECOND, 3);
    assert!(one.state(&2).unwrap().stamp.suspected);
    one.handle(2, denial, 6 * SECOND);
    assert!(one.state(&2).unwrap().stamp.suspected);
    alone(&mut one, 6 * SECOND, 6);
    assert!(one.is_down(&2));
    // Nor does a suspicion of the old run concern a new one.
    let mut third = run_of(3, 1);
    exchange(&mut third, &mut run_of(2, 3), Duration::ZERO);
    exchange(&mut third, &mut one, Duration::ZERO);
    assert!(!third.state(&2).unwrap().stamp.suspected);
}

#[test]
fn suspected_node_denies_it_in_its_answer() {
    let (mut one, mut two) = (run_of(1, 1), run_of(2, 1));
    exchange(&mut one, &mut two, Duration::ZERO);
    alone(&mut one, Duration::ZERO, 9);
    assert!(one.is_down(&2));
    let effects = exchange(&mut one, &mut two, 9 * SECOND);
    assert!(effects.contains(&Effect::Up { id: 2 }) && !one.is_down(&2));
    // The content is the same.
    assert!(!effects.contains(&Effect::StateChanged { id: 2 }));
}

#[test]
fn failed_calls_make_a_node_suspect_but_not_down() {
    let (mut one, mut two) = (run_of(1, 1), run_of(2, 1));
    one.handle(2, two.open(), Duration::ZERO);
    for tenth in 0..4 {
        assert!(!one.is_suspect(&2, SECOND));
        one.call_failed(&2, tenth * SECOND / 10);
    }
    assert!(one.is_suspect(&2, SECOND) && !one.is_down(&2));
    one.call_succeeded(&2, SECOND);
    assert_eq!(one.phi(&2, SECOND), Some(0.0));
    // Silence alone means nothing: the other nodes would notice a death.
    assert_eq!(one.phi(&2, 9_999 * SECOND), Some(0.0));
    assert_eq!((one.last_alive(&2), one.phi(&9, SECOND)), (Some(SECOND), None));
}

#[test]
fn ticks_up_to_a_millisecond_early_count() {
    let mut node = run_of(1, 1);
    node.tick(Duration::ZERO);
    for _ in 0..100 {
        let next = node.next_tick();
        assert!(node.tick(next.saturating_sub(2 * SECOND / 1_000)).is_empty());
        assert_eq!(node.next_tick(), next);
        // A caller whose clock counts milliseconds rounds down.
        let early = Duration::from_millis(next.as_millis() as u64);
        node.tick(early);
        assert!(node.next_tick() > next);
    }
}

#[test]
fn changes_are_passed_on_by_the_next_tick() {
    let (mut one, mut two) = (run_of(1, 1), run_of(2, 1));
    one.tick(Duration::ZERO);
    one.handle(2, two.open(), Duration::ZERO);
    // It passes on the state of the other node, and asks for a silent seed.
    for tenth in [1, 3, 5] {
        one.tick(tenth * SECOND / 10);
    }
    let now = 3 * SECOND / 4;
    assert!(one.next_tick() > now);
    one.payload_mut().insert(7).unwrap();
    assert!(one.next_tick() <= now);
    let effects = one.tick(now);
    let [Effect::Send { to: 2, message: Message::Exchange(Exchange { payload, .. }) }, ..] =
        &effects[..]
    else {
        panic!("{effects:?}");
    };
    assert_eq!(payload.as_ref().unwrap().values.len(), 1);
}
