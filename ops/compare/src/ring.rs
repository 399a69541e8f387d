//! `dynkv-ring` and `hashring` place keys on nodes, and then one more node joins.

use std::hint::black_box;

use dynkv_ring::{PartitionCount, Ring};
use hashring::HashRing;

use crate::{cpu_seconds, header, row};

const NODES: usize = 32;

pub fn compare() {
    let keys: Vec<String> = (0..1_000_000).map(|key| format!("user-{key}")).collect();
    header("32 nodes", &["dynkv-ring", "hashring, 32 points a node", "hashring, 1,000 points"]);

    let our_owners = |nodes| {
        let ring = ours(nodes);
        keys.iter().map(|key| ring.replicas(key)[0].as_str().parse().unwrap()).collect()
    };
    let their_owners = |nodes, points| {
        let ring = theirs(nodes, points);
        keys.iter().map(|key| ring.get(key).unwrap().0).collect()
    };
    let joins = [
        join(our_owners),
        join(|nodes| their_owners(nodes, 32)),
        join(|nodes| their_owners(nodes, 1_000)),
    ];
    row("keys that a 33rd node takes, % (ideal: 3.03)", joins.map(|it| format!("{:.2}", it.moved)));
    row("fullest node after that, % above the mean", joins.map(|it| format!("{:.1}", it.excess)));

    let (ring, small, large) = (ours(NODES), theirs(NODES, 32), theirs(NODES, 1_000));
    let keys = &keys[..100_000];
    let lookups = cpu_seconds([
        &|| keys.iter().for_each(|key| _ = black_box(ring.replicas(key))),
        &|| keys.iter().for_each(|key| _ = black_box(small.get(key))),
        &|| keys.iter().for_each(|key| _ = black_box(large.get(key))),
    ]);
    row("lookup, ns", lookups.map(|time| format!("{:.0}", time * 1e9 / keys.len() as f64)));
    let builds = cpu_seconds([
        &|| _ = black_box(ours(NODES)),
        &|| _ = black_box(theirs(NODES, 32)),
        &|| _ = black_box(theirs(NODES, 1_000)),
    ]);
    row("building the ring, ms", builds.map(|time| format!("{:.2}", time * 1e3)));
}

fn ours(nodes: usize) -> Ring {
    let mut ring = Ring::empty(PartitionCount::new(1_024).unwrap(), 1);
    (0..nodes).for_each(|node| ring.join(node.to_string().as_str()).unwrap());
    ring
}

/// A ring with `points` virtual nodes for each node.
fn theirs(nodes: usize, points: usize) -> HashRing<(usize, usize)> {
    let mut ring = HashRing::new();
    ring.batch_add((0..nodes * points).map(|at| (at / points, at % points)).collect());
    ring
}

/// The result of a join, in percent.
#[derive(Clone, Copy)]
struct Join {
    moved: f64,
    excess: f64,
}

/// `owners` returns the node of each key in a ring of the given size.
fn join(owners: impl Fn(usize) -> Vec<usize>) -> Join {
    let mut loads = [0u32; NODES + 1];
    for (before, after) in owners(NODES).into_iter().zip(owners(NODES + 1)) {
        assert!(after == before || after == NODES, "a key has moved between old nodes");
        loads[after] += 1;
    }
    let percent = |load| 100.0 * f64::from(load) / f64::from(loads.iter().sum::<u32>());
    let fullest = percent(*loads.iter().max().unwrap());
    Join { moved: percent(loads[NODES]), excess: fullest * loads.len() as f64 - 100.0 }
}
