fn main() -> Result<(), impl std::fmt::Debug> {
use std::time::Duration;
use dynkv_gossip::{Config, Effect, Gossip, GrowSet, Incarnation};

// Four nodes that carry a set of strings. All they know of the others is node 0.
let mut nodes: Vec<Gossip<usize, GrowSet<String>>> = (0..4)
    .map(|id| {
        let run = Incarnation { boot: 1, nonce: 0xd1ce + id as u64 }; // a stored counter, a random number
        Gossip::new(Config::default(), id, run, [0], GrowSet::new())
    })
    .collect();
for (id, node) in nodes.iter_mut().enumerate() {
    node.set_state(format!("10.0.0.{id}:4433").into_bytes())?;
}
nodes[3].payload_mut().insert("node 3 has joined".to_owned())?;

// Time, chance and the network are the caller's: here a counter, a generator, and a loop.
let mut seed = 7u64;
let mut random = || { seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407); seed };
for second in 0..30 {
    let now = Duration::from_secs(2 * second);
    let mut effects: Vec<(usize, _)> = Vec::new();
    for id in 0..4 {
        effects.extend(nodes[id].tick(now).into_iter().map(|effect| (id, effect)));
    }
    while let Some((from, effect)) = effects.pop() {
        match effect {
            Effect::Send { to, message } => {
                let more = nodes[to].handle(from, message, now);
                effects.extend(more.into_iter().map(|effect| (to, effect)));
            }
            Effect::Conflict { id, rejected, by } => panic!("{id} runs twice: {by} and {rejected}"),
            _ => {} // StateChanged, PayloadChanged
        }
    }
}
for node in &nodes {
    assert_eq!(node.states().len(), 4);
    assert!(node.payload().contains(&"node 3 has joined".to_owned()));
    assert!(!node.is_suspect(&(3 - node.me()), Duration::from_secs(60)));
}
Ok::<(), Box<dyn std::error::Error>>(())
}
