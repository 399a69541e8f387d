fn main() -> Result<(), impl std::fmt::Debug> {
use std::collections::BTreeMap;
use dynkv_merkle::{Comparison, Difference, Entry, Reply, Request, Span, Tree};

// Two replicas: where each key is, and a digest of what is there.
let mut store: BTreeMap<u128, u128> = (0..100_000).map(|i| (i << 111, i)).collect();
let entries = |store: &BTreeMap<u128, u128>| {
    store.clone().into_iter().map(|(position, digest)| Entry { position, digest })
};
let mut tree = Tree::from_entries(Span::ALL, Tree::depth_for(100_000), entries(&store))?;
let (peer_store, peer_tree) = (store.clone(), tree.clone());

// A write, and a removal, that the peer has not got.
tree.update(7 << 111, store.insert(7 << 111, 4711), Some(4711))?;
tree.update(9 << 111, store.remove(&(9 << 111)), None)?;
assert_ne!(tree.root(), peer_tree.root());

// One side asks, the other answers. The salt should be random.
let mut comparison = Comparison::new(&tree).peer_depth(peer_tree.depth()).salt(0x5a17);
let (mut differences, mut bytes) = (Vec::new(), 0);
while let Some(request) = comparison.next_request(&tree) {
    let request = request.to_bytes();
    // -- over the network --
    let reply = peer_tree.answer(&Request::from_bytes(&request)?, &peer_store)?.to_bytes();
    // -- and back --
    comparison.handle(&tree, &store, &Reply::from_bytes(&reply)?, &mut differences)?;
    bytes += request.len() + reply.len();
}
differences.sort();
assert_eq!(differences, [
    Difference { position: 7 << 111, here: Some(4711), there: Some(7) },
    Difference { position: 9 << 111, here: None, there: Some(9) },
]);
assert!(bytes < 3_000);
Ok::<(), Box<dyn std::error::Error>>(())
}
