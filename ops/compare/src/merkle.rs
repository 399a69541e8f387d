//! `dynkv-merkle` and `negentropy` find the items that one of two replicas lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use dynkv_merkle::{Comparison, Entry, Reply, Request, Span, Tree};
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use rand::{RngExt, SeedableRng};

use crate::{Random, cpu_seconds, header, row};

const ITEMS: usize = 1_000_000;

/// The same items in the structures of both crates.
struct Replica {
    tree: Tree,
    store: BTreeMap<u128, u128>,
    vector: NegentropyStorageVector,
}

#[derive(Default)]
struct Outcome {
    bytes: usize,
    round_trips: usize,
    /// The positions of the items that the initiator lacks.
    found: BTreeSet<u128>,
}

pub fn compare() {
    let mut random = Random::seed_from_u64(1);
    let ids: Vec<[u8; 32]> = (0..ITEMS).map(|_| random.random()).collect();
    let peer = replica(&ids, &BTreeSet::new());
    header("missing of 10^6 items", &["bytes", "round trips", "CPU ms"]);
    for (title, missing) in [
        ("none", BTreeSet::new()),
        ("1", BTreeSet::from([ITEMS / 3])),
        ("1,000, of all ages", (0..ITEMS).step_by(ITEMS / 1_000).collect()),
        ("the newest 1,000", (ITEMS - 1_000..ITEMS).collect()),
    ] {
        let local = replica(&ids, &missing);
        let (our, their) = (ours(&local, &peer), theirs(&local, &peer));
        let expected = missing.iter().map(|&at| entry(&ids[at]).position).collect();
        assert!(our.found == expected && their.found == expected, "{title}: wrong differences");
        let times = cpu_seconds([&|| _ = ours(&local, &peer), &|| _ = theirs(&local, &peer)]);
        let cells = [
            format!("{} / {}", our.bytes, their.bytes),
            format!("{} / {}", our.round_trips, their.round_trips),
            format!("{:.2} / {:.2}", times[0] * 1e3, times[1] * 1e3),
        ];
        row(title, cells);
    }
}

/// Splits an id into a position and a digest, so that both crates find all of its 32 bytes.
fn entry(id: &[u8; 32]) -> Entry {
    let half = |bytes: &[u8]| u128::from_be_bytes(bytes.try_into().unwrap());
    Entry { position: half(&id[..16]), digest: half(&id[16..]) }
}

/// The index of an id is its timestamp.
fn replica(ids: &[[u8; 32]], missing: &BTreeSet<usize>) -> Replica {
    let items = || ids.iter().enumerate().filter(|(at, _)| !missing.contains(at));
    let mut vector = NegentropyStorageVector::new();
    items().for_each(|(at, id)| vector.insert(at as u64, Id::from_byte_array(*id)).unwrap());
    vector.seal().unwrap();
    let entries = || items().map(|(_, id)| entry(id));
    let tree = Tree::from_entries(Span::ALL, Tree::depth_for(ITEMS), entries()).unwrap();
    Replica { tree, store: entries().map(|it| (it.position, it.digest)).collect(), vector }
}

fn ours(local: &Replica, peer: &Replica) -> Outcome {
    let (mut outcome, mut differences) = (Outcome::default(), Vec::new());
    let mut comparison = Comparison::new(&local.tree).salt(1);
    while !comparison.is_done() {
        outcome.round_trips += 1;
        let requests: Vec<_> =
            iter::from_fn(|| comparison.next_request(&local.tree).ok()?).collect();
        for request in requests.iter().map(Request::to_bytes) {
            let reply = peer.tree.answer(&Request::from_bytes(&request).unwrap(), &peer.store);
            let reply = reply.unwrap().to_bytes();
            outcome.bytes += request.len() + reply.len();
            let reply = Reply::from_bytes(&reply).unwrap();
            comparison.handle(&local.tree, &local.store, &reply, &mut differences).unwrap();
        }
    }
    assert!(differences.iter().all(|it| it.here.is_none()));
    Outcome { found: differences.iter().map(|it| it.position).collect(), ..outcome }
}

fn theirs(local: &Replica, peer: &Replica) -> Outcome {
    let (mut outcome, mut surplus, mut lacking) = (Outcome::default(), Vec::new(), Vec::new());
    // 0 sets no limit on the size of a message.
    let mut initiator = Negentropy::borrowed(&local.vector, 0).unwrap();
    let mut responder = Negentropy::borrowed(&peer.vector, 0).unwrap();
    let mut next = Some(initiator.initiate().unwrap());
    while let Some(request) = next {
        outcome.round_trips += 1;
        let reply = responder.reconcile(&request).unwrap();
        outcome.bytes += request.len() + reply.len();
        next = initiator.reconcile_with_ids(&reply, &mut surplus, &mut lacking).unwrap();
    }
    assert!(surplus.is_empty());
    Outcome { found: lacking.iter().map(|id| entry(id).position).collect(), ..outcome }
}
