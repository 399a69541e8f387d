//! Messages that no correct peer sends.

use dynkv_merkle::{Comparison, Entries, Entry, HandleError, Reply, ReplyError, Request, Span};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::{Side, keys};

const SPAN: Span = Span::ALL;
/// The most differences that one reply may report.
const REPORTED_MAX: usize = 3072;

fn sides() -> (Side, Side) {
    let (mut here, there) =
        (Side::new(SPAN, 7, keys(SPAN, 2_000)), Side::new(SPAN, 8, keys(SPAN, 2_200)));
    here.put(7, Some(7));
    (here, there)
}

/// All messages of a correct comparison.
fn correct_messages() -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let (here, there) = sides();
    let mut comparison = Comparison::new(&here.tree).peer_depth(8);
    let (mut requests, mut replies) = (Vec::new(), Vec::new());
    while let Some(request) = comparison.next_request(&here.tree).unwrap() {
        let reply = there.tree.answer(&request, &there.store).unwrap();
        comparison.handle(&here.tree, &here.store, &reply, &mut Vec::new()).unwrap();
        requests.push(request.to_bytes());
        replies.push(reply.to_bytes());
    }
    (requests, replies)
}

type Flips = Vec<(prop::sample::Index, u8)>;

/// Bytes to overwrite.
fn flips() -> impl Strategy<Value = Flips> {
    vec((any::<prop::sample::Index>(), any::<u8>()), 0..6)
}

/// Overwrites bytes: anywhere, or `near` the beginning, where the structure is.
fn flip(bytes: &mut [u8], flips: &Flips, near: bool) {
    for (at, byte) in flips {
        let len = if near { bytes.len().min(24) } else { bytes.len() };
        if len > 0 {
            bytes[at.index(len)] = *byte;
        }
    }
}

/// A store that counts the entries read from it.
struct Counting<'a>(&'a Side, std::cell::Cell<usize>);

impl Entries for Counting<'_> {
    type Error = std::convert::Infallible;

    fn entries(
        &self,
        first: u128,
        last: u128,
        max: usize,
        page: &mut Vec<Entry>,
    ) -> Result<(), Self::Error> {
        let before = page.len();
        self.0.store.entries(first, last, max, page)?;
        self.1.set(self.1.get() + page.len() - before);
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn any_request_has_a_bounded_answer(
        noise in vec(any::<u8>(), 0..80),
        which in any::<prop::sample::Index>(),
        flips in flips(),
        near in any::<bool>(),
    ) {
        let (_, there) = sides();
        let (requests, _) = correct_messages();
        let mut bytes = requests[which.index(requests.len())].clone();
        flip(&mut bytes, &flips, near);
        let head = [vec![1, 1 + noise.first().map_or(0, |byte| byte & 1)], noise].concat();
        for bytes in [bytes, head] {
            let Ok(request) = Request::from_bytes(&bytes) else { continue };
            prop_assert_eq!(Request::from_bytes(&request.to_bytes()), Ok(request.clone()));
            let store = Counting(&there, 0.into());
            let Ok(reply) = there.tree.answer(&request, &store) else {
                prop_assert_ne!(request.span(), SPAN);
                continue;
            };
            prop_assert!(store.1.get() <= 1024);
            let bytes = reply.to_bytes();
            prop_assert!(bytes.len() <= Reply::BYTES_MAX);
            prop_assert_eq!(Reply::from_bytes(&bytes), Ok(reply));
        }
    }

    /// A comparison with a peer whose replies are damaged, of another kind, or random.
    #[test]
    fn any_reply_is_processed_or_refused(
        damage in vec(
            (any::<prop::sample::Index>(), flips(), any::<bool>(), 0..4u8),
            1..30,
        ),
    ) {
        let (here, there) = sides();
        let (_, replies) = correct_messages();
        let mut comparison = Comparison::new(&here.tree).peer_depth(8);
        for (which, flips, near, kind) in damage {
            let request = comparison.next_request(&here.tree).unwrap();
            let Some(request) = request else { break };
            let answer = there.tree.answer(&request, &there.store).unwrap();
            let mut bytes = match kind {
                0 | 1 => answer.to_bytes(),
                _ => replies[which.index(replies.len())].clone(),
            };
            // With the right id, so that the rest is checked.
            if let Some(id) = bytes.get_mut(2) {
                *id = request.to_bytes()[2];
            }
            flip(&mut bytes[3..], &flips, near);
            let mut found = Vec::new();
            if let Ok(reply) = Reply::from_bytes(&bytes) {
                prop_assert_eq!(Reply::from_bytes(&reply.to_bytes()), Ok(reply.clone()));
                let under_way = comparison.in_flight();
                let outcome = comparison.handle(&here.tree, &here.store, &reply, &mut found);
                prop_assert!(found.len() <= REPORTED_MAX);
                prop_assert!(found.iter().all(|found| found.here != found.there));
                prop_assert_eq!(comparison.in_flight(), under_way - usize::from(outcome.is_ok()));
                prop_assert!(outcome.is_ok() || found.is_empty());
                if outcome.is_ok() {
                    continue;
                }
            }
            // The correct reply is still accepted.
            let outcome = comparison.handle(&here.tree, &here.store, &answer, &mut found);
            prop_assert_eq!(outcome, Ok(()));
        }
    }
}

/// The peer always reports that everything differs, or that its tree is shallower than before; and
/// then that nothing differs.
#[test]
fn false_replies_end_after_bounded_requests() {
    const NODES: u8 = 1;
    let here = Side::new(SPAN, 10, keys(SPAN, 20_000));
    for everything in [true, false] {
        let mut comparison = Comparison::new(&here.tree).peer_depth(10);
        let (mut requests, mut found, mut shallow) = (0, Vec::new(), 11);
        while let Some(request) = comparison.next_request(&here.tree).unwrap() {
            requests += 1;
            assert!(requests < 2_000);
            // Version, kind, the id in one or two bytes, two bytes of span, eight of salt, depth.
            let bytes = request.to_bytes();
            let id = if bytes[2] < 128 { &bytes[2..3] } else { &bytes[2..4] };
            let (kind, depth, step) = (bytes[1], bytes[12 + id.len()], bytes[13 + id.len()]);
            let content = if kind != NODES {
                // An empty list.
                vec![4, 0, 0]
            } else if everything {
                // 8 sums differ. Every request has at least as many.
                [vec![1, 0, 8], vec![0; 8]].concat()
            } else {
                assert!(depth + step < shallow, "requests stay above the reported depth");
                shallow = depth + step;
                vec![2, shallow - 1]
            };
            let reply = [&[1, content[0]], id, &content[1..]].concat();
            comparison
                .handle(&here.tree, &here.store, &Reply::from_bytes(&reply).unwrap(), &mut found)
                .unwrap();
        }
        assert!(comparison.is_done());
        assert!(found.iter().all(|found| found.there.is_none()));
    }
}

#[test]
fn replies_without_a_request_are_refused() {
    let (here, there) = sides();
    let mut comparison = Comparison::new(&here.tree).peer_depth(8);
    let request = comparison.next_request(&here.tree).unwrap().unwrap();
    let reply = there.tree.answer(&request, &there.store).unwrap();
    let mut found = Vec::new();
    comparison.handle(&here.tree, &here.store, &reply, &mut found).unwrap();
    assert_eq!(
        comparison.handle(&here.tree, &here.store, &reply, &mut found),
        Err(HandleError::Reply(ReplyError::UnknownId { id: 0 }))
    );
}

#[test]
fn request_for_another_span_is_refused() {
    let (here, _) = sides();
    let other = Side::new(Span::new(1, 0).unwrap(), 3, Default::default());
    let mut comparison = Comparison::new(&here.tree).peer_depth(8);
    let request = comparison.next_request(&here.tree).unwrap().unwrap();
    assert!(other.tree.answer(&request, &other.store).is_err());
}
