//! Decoding saved Merkle trees and their messages does not panic. Any request has an answer within
//! the limits, and a comparison processes or refuses any reply.
#![no_main]

use std::collections::BTreeMap;

use dynkv_merkle::{
    Comparison, Entry, Reply, Request, Roots, RootsReply, RootsRequest, Span, Tree,
};
use libfuzzer_sys::fuzz_target;

/// A store with some hundred entries, most of them in few leaves, and its tree.
fn side(count: u128, depth: u8) -> (BTreeMap<u128, u128>, Tree) {
    let store: BTreeMap<u128, u128> = (0..count).map(|i| ((i * i) << 108, i)).collect();
    let entries = store.iter().map(|(&position, &digest)| Entry { position, digest });
    let tree = Tree::from_entries(Span::ALL, depth, entries).expect("all positions");
    (store, tree)
}

fuzz_target!(|data: &[u8]| {
    let Some((target, data)) = data.split_first() else { return };
    let (store, tree) = side(400, 6);
    match target % 5 {
        0 => {
            if let Ok(tree) = Tree::from_bytes(data) {
                assert_eq!(Tree::from_bytes(&tree.to_bytes()), Ok(tree));
            }
        }
        1 => {
            let Ok(request) = Request::from_bytes(data) else { return };
            assert_eq!(Request::from_bytes(&request.to_bytes()).as_ref(), Ok(&request));
            if let Ok(reply) = tree.answer(&request, &store) {
                let bytes = reply.to_bytes();
                assert!(bytes.len() <= Reply::BYTES_MAX);
                assert_eq!(Reply::from_bytes(&bytes), Ok(reply));
            }
        }
        2 => {
            // A comparison whose replies are damaged with the input.
            let (other_store, other) = side(450, 7);
            let mut comparison = Comparison::new(&tree).peer_depth(7);
            for damage in data.chunks(64) {
                let Some(request) = comparison.next_request(&tree).unwrap() else { break };
                let correct = other.answer(&request, &other_store).expect("the same span");
                let mut bytes = correct.to_bytes();
                for (byte, mask) in bytes.iter_mut().skip(3).zip(damage) {
                    *byte ^= mask;
                }
                let mut found = Vec::new();
                let accepted = Reply::from_bytes(&bytes).is_ok_and(|reply| {
                    comparison.handle(&tree, &store, &reply, &mut found).is_ok()
                });
                assert!(found.iter().all(|found| found.here != found.there));
                if !accepted {
                    assert!(found.is_empty());
                    comparison
                        .handle(&tree, &store, &correct, &mut found)
                        .expect("the correct reply");
                }
            }
        }
        3 => {
            if let Ok(reply) = Reply::from_bytes(data) {
                assert_eq!(Reply::from_bytes(&reply.to_bytes()), Ok(reply));
            }
        }
        _ => {
            let roots = Roots::new(0, [&tree]).expect("one tree");
            if let Ok(request) = RootsRequest::from_bytes(data) {
                let _ = roots.answer(&request);
            }
            if let Ok(reply) = RootsReply::from_bytes(data) {
                let _ = roots.compare(&roots.request(1), &reply);
            }
        }
    }
});
