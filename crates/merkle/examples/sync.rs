//! Two replicas of a key-value store become equal again. The messages are the only contact.
//!
//! `cargo run -p dynkv-merkle --example sync`

use std::collections::BTreeMap;
use std::error::Error;

use dynkv_merkle::{Comparison, Entry, Reply, Request, Span, Tree};

/// A store of values with versions. Beside it are the digest of each key, ordered by position, and
/// the tree over them.
#[derive(Clone)]
struct Replica {
    values: BTreeMap<u128, (String, u64, String)>,
    digests: BTreeMap<u128, u128>,
    tree: Tree,
}

impl Replica {
    fn new() -> Self {
        Self {
            values: BTreeMap::new(),
            digests: BTreeMap::new(),
            tree: Tree::with_depth(Span::ALL, Tree::depth_for(10_000)),
        }
    }

    /// Stores a value, unless there is a later version. Every write goes through here, so the tree
    /// always matches the store.
    fn put(&mut self, key: &str, version: u64, value: &str) {
        let Entry { position, digest } = Entry::of(key, format!("{version} {value}"));
        if self.values.get(&position).is_some_and(|(_, stored, _)| *stored >= version) {
            return;
        }
        self.values.insert(position, (key.into(), version, value.into()));
        let old = self.digests.insert(position, digest);
        self.tree.update(position, old, Some(digest)).expect("the tree covers all positions");
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut here = Replica::new();
    for key in 0..10_000 {
        here.put(&format!("key {key}"), 1, "old");
    }
    // Each replica misses some writes of the other.
    let mut there = here.clone();
    for key in 0..20 {
        here.put(&format!("key {key}"), 2, "new here");
        there.put(&format!("key {}", 9_990 + key), 3, "new there");
    }

    // The salt should be random; see its documentation.
    let mut comparison = Comparison::new(&here.tree).salt(0x5a17);
    let (mut differences, mut bytes) = (Vec::new(), 0);
    while let Some(request) = comparison.next_request(&here.tree)? {
        let request = request.to_bytes();
        let reply = there.tree.answer(&Request::from_bytes(&request)?, &there.digests)?.to_bytes();
        bytes += request.len() + reply.len();
        let reply = Reply::from_bytes(&reply)?;
        comparison.handle(&here.tree, &here.digests, &reply, &mut differences)?;
    }
    println!("{} of 10,010 keys differ; finding them took {bytes} bytes", differences.len());

    // Each replica takes over the other's value if it is newer.
    for difference in differences {
        let values = [&here, &there].map(|side| side.values.get(&difference.position).cloned());
        for (key, version, value) in values.into_iter().flatten() {
            here.put(&key, version, &value);
            there.put(&key, version, &value);
        }
    }
    assert_eq!(here.tree.root(), there.tree.root());
    println!("now the replicas are equal");
    Ok(())
}
