//! The bytes that messages carry. Each value must encode as released, and decode again.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Bytes, BytesMut};
use dynkv_gossip::{
    Config, Digest, Effect, Gossip, GrowSet, Incarnation, Latest, Limits, Message, NodeState,
    Payload, Stamp, VersionedMap,
};
use dynkv_merkle::{
    Comparison, Entry, Reply, Request, Roots, RootsReply, RootsRequest, Span, Tree,
};
use dynkv_proto::{Actor, Conflict, ContextToken, Frame, PutId, State, Version, value_hash};
use dynkv_ring::{History, Position};
use dynkv_vclock::{CausalContext, Dot, HybridTime};

use crate::{
    pins::Pins,
    placement::{entries, id},
};

/// Pins `to_bytes`, and checks `from_bytes`.
macro_rules! pin {
    ($pins:ident, $name:expr, $type:ident, $value:expr) => {
        let bytes = $value.to_bytes();
        assert_eq!($type::from_bytes(&bytes).as_ref(), Ok(&$value));
        $pins.bytes($name, &bytes);
    };
}

#[test]
fn history_keeps_its_bytes() {
    use dynkv_ring::Entry;
    let (mut pins, mut history) = (Pins::default(), History::new());
    for entry in entries(64, 3, "xyz") {
        pin!(pins, format!("entry {}", entry.time()), Entry, entry);
        history.insert(entry).unwrap();
    }
    pin!(pins, "history", History, history);
    pins.bytes("digest", &history.digest());
    pins.check("history");
}

type Carried = (GrowSet<u64>, VersionedMap<u32, Latest<String>>);

/// A whole exchange between two nodes, and one message of each other kind.
pub(crate) fn gossip_messages() -> Vec<Message<u32, <Carried as Payload>::Message>> {
    // The limits of a node.
    let mut limits = Limits::default();
    limits.message_bytes_max = 64 * 1024;
    let mut nodes = [0, 1].map(|id: u32| {
        let mut carried: Carried =
            (GrowSet::with_limits(limits), VersionedMap::with_limits(limits));
        for element in 0..20 {
            carried.0.insert(element + u64::from(id)).unwrap();
        }
        carried.1.insert(7, Latest { version: 300 + u64::from(id), value: "v".into() }).unwrap();
        // Uses up the recent changes, so that the nodes must compare branches and leaves.
        carried.open();
        carried.open();
        let mut node = Gossip::new(Config::default(), id, (2, 99).into(), [], carried);
        node.set_state("address").unwrap();
        node
    });
    let mut messages = vec![nodes[0].open()];
    for step in 0..16 {
        let Some(message) = messages.get(step).cloned() else { break };
        for effect in nodes[1 - step % 2].handle(step as u32 % 2, message, Duration::ZERO) {
            if let Effect::Send { message, .. } = effect {
                messages.push(message);
            }
        }
    }
    assert_eq!(nodes[0].payload(), nodes[1].payload());
    messages.extend([
        Message::Try { target: 1 },
        Message::Ping { asker: 2 },
        Message::Pong { asker: 3 },
        Message::Alive { target: 400 },
    ]);
    messages
}

#[test]
fn gossip_keeps_its_bytes_and_digests() {
    let mut pins = Pins::default();
    for (at, message) in gossip_messages().into_iter().enumerate() {
        pin!(pins, format!("message {at}"), Message, message);
    }
    for flags in 0..4 {
        let stamp = Stamp {
            incarnation: Incarnation { boot: 3, nonce: u64::MAX - 1 },
            version: 500,
            rejects: (flags & 1 != 0).then_some(Incarnation { boot: 2, nonce: 9 }),
            suspected: flags & 2 != 0,
        };
        let mut bytes = Vec::new();
        dynkv_gossip::Codec::encode(&NodeState { stamp, bytes: vec![7] }, &mut bytes);
        pins.bytes(format!("state {flags}"), &bytes);
        pins.text(format!("digest of stamp {flags}"), Digest::of(&stamp));
    }
    pins.check("gossip");
}

fn replica(keys: u32, depth: u8) -> (Tree, BTreeMap<u128, u128>) {
    let entries = (0..keys).map(|key| Entry::of(key.to_be_bytes(), "value"));
    let store = entries.clone().map(|entry| (entry.position, entry.digest)).collect();
    (Tree::from_entries(Span::ALL, depth, entries).unwrap(), store)
}

#[test]
fn merkle_trees_keep_their_bytes_and_hashes() {
    let mut pins = Pins::default();
    pin!(pins, "saved tree", Tree, replica(10, 2).0);
    for (name, (tree, store), (peer, peer_store)) in [
        ("equal", replica(5, 1), replica(5, 1)),
        ("list", replica(1, 0), replica(2, 0)),
        ("sketch", replica(200, 2), replica(201, 2)),
        ("deep", replica(200, 8), replica(201, 8)),
        ("shallow peer", replica(3, 3), replica(4, 1)),
    ] {
        pins.bytes(format!("{name}: root"), &tree.root().to_be_bytes());
        let request = Roots::new(0, [&tree]).unwrap().request(7);
        let reply = Roots::new(0, [&peer]).unwrap().answer(&request).unwrap();
        pin!(pins, format!("{name}: roots request"), RootsRequest, request);
        pin!(pins, format!("{name}: roots reply"), RootsReply, reply);

        let (mut comparison, mut found) = (Comparison::new(&tree).salt(7), Vec::new());
        for step in 0..16 {
            let Some(request) = comparison.next_request(&tree).unwrap() else { break };
            let reply = peer.answer(&request, &peer_store).unwrap();
            pin!(pins, format!("{name}: request {step}"), Request, request);
            pin!(pins, format!("{name}: reply {step}"), Reply, reply);
            comparison.handle(&tree, &store, &reply, &mut found).unwrap();
        }
        assert_eq!(found.len(), peer_store.len() - store.len());
    }
    pins.check("merkle");
}

/// A context with a gap.
pub(crate) fn context() -> CausalContext<Actor> {
    let mut context = CausalContext::new();
    for counter in [1, 2, 5] {
        context.insert(Dot::new(Actor(0xabcd, 1), counter));
    }
    context
}

#[test]
fn frames_states_and_tokens_keep_their_bytes() {
    let mut pins = Pins::default();
    let frame = Frame { kind: 0x8001, header: "header".into(), body: "body".into() };
    let mut bytes = BytesMut::new();
    frame.write(0x0102_0304_0506_0708, &mut bytes);
    pins.bytes("frame", &bytes);
    assert_eq!(Frame::read(&mut bytes, 100), Ok(Some((0x0102_0304_0506_0708, frame))));

    let mut state = State::default();
    pins.bytes("empty state", &state.encode());
    let time = HybridTime::from_u64(0x0190_0000_0000_0001);
    for (at, (name, value)) in
        (1..).zip([("value", "milk"), ("sibling", "eggs"), ("tombstone", "")])
    {
        let version = Version {
            time,
            put_id: PutId(u128::from(at)),
            tombstone: value.is_empty(),
            content_type: "text/plain".into(),
            meta: [("by".into(), "alice".into())].into(),
            value: Bytes::from(value),
            hash: value_hash(value.as_bytes()),
        };
        state.put(Actor(at, 9), &context(), version, Conflict::Siblings).unwrap();
        let bytes = state.encode();
        pins.bytes(format!("state with {name}"), &bytes);
        pins.text(format!("digest with {name}"), State::digest(&bytes).unwrap());
        assert_eq!(State::decode(bytes).as_ref(), Ok(&state));
    }

    let position = Position::of("carts", b"alice");
    let read = ContextToken::new(position, state.context().clone(), time, Some(id("n1")));
    for (name, token) in [("token", read), ("blind token", ContextToken::blind(position))] {
        pins.bytes(name, &token.encode());
        assert_eq!(ContextToken::decode_for(&token.encode(), position), Ok(token));
    }

    dynkv_proto::put_copied(&mut bytes, b"name", b"state");
    pins.bytes("copied record", &bytes);
    pins.check("states");
}
