//! Tests with forged messages, which this crate never sends: each has one wrong part.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use crate::content::Content;
use crate::leaves::Leaves;
use crate::message::{
    Answer, ENTRIES_MAX, LeavesQuery, NodesAnswer, NodesQuery, Query, Reply, Request,
};
use crate::sketch::{CELLS_MAX, Cell, Density, Sketch};
use crate::{Comparison, DecodeError, Entry, HandleError, ReplyError, Span, Tree};

const LEAF: u128 = 1 << 124;
const SALT: u64 = 7;

type Store = BTreeMap<u128, u128>;

fn entry(position: u128, digest: u128) -> Entry {
    Entry { position, digest }
}

fn tree(store: &Store) -> Tree {
    let entries = store.iter().map(|(&position, &digest)| entry(position, digest));
    Tree::from_entries(Span::ALL, 4, entries).unwrap()
}

/// Entries 10, 20, ..., 50 in leaves 1, 2, and 5 of 16.
fn store() -> Store {
    [1, 2, 5].into_iter().flat_map(|leaf| (1..=5).map(move |i| (leaf * LEAF + 10 * i, i))).collect()
}

/// Passes a reply to a comparison that has sent the 16 sums of its leaves. The reply is refused, or
/// reports differences at these positions. Returns the comparison.
fn check(answer: Answer, expected: Result<&[u128], ReplyError>) -> Comparison {
    let (store, tree) = (store(), tree(&store()));
    let mut comparison = Comparison::new(&tree).salt(SALT);
    let request = comparison.next_request(&tree).unwrap().unwrap();
    assert!(matches!(&request.query, Query::Nodes(query) if query.sums.len() == 16));
    let reply = Reply { id: 0, answer };
    assert_eq!(Reply::from_bytes(&reply.to_bytes()), Ok(reply.clone()));
    let mut found = Vec::new();
    let outcome = comparison.handle(&tree, &store, &reply, &mut found);
    assert_eq!(outcome, expected.map(|_| ()).map_err(HandleError::Reply), "{reply:?}");
    assert_eq!(comparison.in_flight(), usize::from(expected.is_err()));
    let positions: Vec<u128> = found.iter().map(|found| found.position).collect();
    assert_eq!(positions, expected.unwrap_or_default(), "{reply:?}");
    comparison
}

fn list(differing: &[u32], entries: &[(u128, u128)]) -> Answer {
    let entries = entries.iter().map(|&(position, digest)| entry(position, digest)).collect();
    Answer::Leaves(differing.to_vec(), Content::List(entries))
}

#[test]
fn lists_are_checked() {
    let same = [10, 20, 30, 40, 50].map(|at| (LEAF + at, at / 10));
    check(list(&[1], &same), Ok(&[]));
    check(list(&[1], &same[1..]), Ok(&[LEAF + 10]));
    check(list(&[1, 3], &[&same[..], &[(3 * LEAF, 7)]].concat()), Ok(&[3 * LEAF]));
    // In another leaf, out of order, twice.
    check(list(&[1], &[(2 * LEAF, 7)]), Err(ReplyError::Position));
    check(list(&[1], &[(LEAF + 1, 7), (LEAF, 7)]), Err(ReplyError::Position));
    check(list(&[1], &[(LEAF, 7), (LEAF, 8)]), Err(ReplyError::Position));
    // A sum that the request does not have.
    check(list(&[1, 16], &same), Err(ReplyError::Index));
    // A full list may have been cut, so the rest of the leaf is requested, and then the next one.
    let full: Vec<_> = (0..ENTRIES_MAX as u128).map(|at| (LEAF + 100 + at, 7)).collect();
    let own = (1..=5).map(|at| LEAF + 10 * at);
    let positions: Vec<u128> = own.chain(full.iter().map(|(position, _)| *position)).collect();
    let mut comparison = check(list(&[1, 2], &full), Ok(&positions));
    let mut next = || match comparison.next_request(&tree(&store())) {
        Ok(Some(Request { query: Query::Leaves(query), .. })) => {
            Some((query.leaves.from, query.leaves.list))
        }
        _ => None,
    };
    assert_eq!(next(), Some((Some(positions[positions.len() - 1] + 1), vec![1])));
    assert_eq!(next(), Some((None, vec![2])));
    assert_eq!(next(), None);
}

#[test]
fn sketches_are_checked() {
    let sketch = |leaves, entries: &[(u128, u128)]| {
        let entries: Vec<_> = entries.iter().map(|&(at, digest)| entry(at, digest)).collect();
        let sketch = Sketch::new(30, &entries, SALT);
        Answer::Leaves(vec![1, 3], Content::Sketch { leaves, sketch })
    };
    let same = [10, 20, 30, 40, 50].map(|at| (LEAF + at, at / 10));
    check(sketch(1, &same), Ok(&[]));
    check(sketch(2, &same[1..]), Ok(&[LEAF + 10]));
    check(sketch(3, &same), Err(ReplyError::Index));
    // A position twice, an entry in another leaf, and an entry twice that this side has, too: the
    // leaves are compared again.
    for wrong in
        [&[(3 * LEAF, 7), (3 * LEAF, 8)][..], &[(2 * LEAF, 7), (3 * LEAF, 7)], &[(LEAF + 10, 1)]]
    {
        let mut comparison = check(sketch(2, &[&same[..], wrong].concat()), Ok(&[]));
        let request = comparison.next_request(&tree(&store())).unwrap().unwrap();
        assert!(matches!(request.query, Query::Leaves(query) if query.leaves.list == [1, 3]));
    }
}

/// A peer whose sketches are never readable is asked for lists after a few attempts.
#[test]
fn unreadable_sketches_are_not_requested_for_ever() {
    let (store, tree) = (store(), tree(&store()));
    for count in [3, 30, CELLS_MAX] {
        let mut comparison = Comparison::new(&tree);
        let (mut requests, mut found) = (0, Vec::new());
        while let Some(Request { id, query, .. }) = comparison.next_request(&tree).unwrap() {
            let cell = Cell { position: 1, digest: 2, check: 3, count: 1 };
            let sketch = Sketch { cells: vec![cell; count] };
            let content = Content::Sketch { leaves: 1, sketch };
            let answer = match query {
                Query::Nodes(_) => Answer::Leaves((0..16).collect(), content),
                Query::Leaves(LeavesQuery { density: Density::LIST, .. }) => {
                    Answer::Entries(Content::List(Vec::new()))
                }
                Query::Leaves(_) => Answer::Entries(content),
            };
            comparison.handle(&tree, &store, &Reply { id, answer }, &mut found).unwrap();
            requests += 1;
            assert!(requests < 16 * 16);
        }
        assert_eq!(found.len(), store.len());
    }
}

#[test]
fn replies_with_nodes_are_checked() {
    let nodes = |step: u8, differing: Vec<u32>| {
        let sums = if step == 0 { vec![] } else { vec![0; differing.len() << step] };
        Answer::Nodes(NodesAnswer { step, differing, sums })
    };
    check(nodes(0, vec![0, 15]), Ok(&[]));
    check(nodes(1, vec![0]), Err(ReplyError::TooDeep));
    check(nodes(0, vec![16]), Err(ReplyError::Index));
    check(Answer::Shallow(3), Ok(&[]));
    check(Answer::Shallow(4), Err(ReplyError::TooDeep));
    check(Answer::Entries(Content::List(vec![])), Err(ReplyError::Kind));
}

/// Encodes and decodes a request. The decoder may refuse a field.
fn decode(query: Query) -> Result<Request, DecodeError> {
    let request = Request { id: 0, span: Span::ALL, salt: 1, query };
    let read = Request::from_bytes(&request.to_bytes())?;
    assert_eq!(read, request);
    Ok(read)
}

fn refused(query: Query, field: &'static str) {
    assert_eq!(decode(query), Err(DecodeError::InvalidField { field }));
}

#[test]
fn requests_with_nodes_are_checked() {
    let query = |depth, step, deepest, parents: Vec<u32>| {
        let sums = vec![7; parents.len() << step];
        Query::Nodes(NodesQuery { depth, step, deepest, parents, sums })
    };
    assert!(decode(query(4, 2, 6, vec![0, 15])).is_ok());
    refused(query(4, 2, 6, vec![16]), "parents");
    refused(query(4, 2, 5, vec![]), "deepest");
    refused(query(27, 0, 27, vec![]), "depth");
    refused(query(20, 7, 27, vec![]), "step");
    refused(query(0, 13, 26, vec![]), "step");
    refused(query(20, 0, 27, vec![]), "deepest");
    refused(query(13, 2, 26, (0..1025).collect()), "parents");
}

#[test]
fn requests_with_leaves_are_checked() {
    let query = |depth, from, list: Vec<u32>| {
        let leaves = Leaves { depth, from, list };
        Query::Leaves(LeavesQuery { leaves, density: Density(9) })
    };
    assert!(decode(query(4, Some(LEAF), vec![1, 2])).is_ok());
    assert!(decode(query(4, Some(2 * LEAF - 1), vec![1])).is_ok());
    refused(query(4, None, vec![16]), "leaves");
    refused(query(4, None, vec![]), "leaves");
    refused(query(8, None, (0..129).collect()), "leaves");
    refused(query(27, None, vec![0]), "depth");
    refused(query(4, Some(2 * LEAF), vec![1, 2]), "from");
    refused(query(4, Some(LEAF - 1), vec![1, 2]), "from");
    let leaves = Leaves { depth: 4, from: None, list: vec![1] };
    let density = Density(Density::MAX + 1);
    refused(Query::Leaves(LeavesQuery { leaves, density }), "density");
}
