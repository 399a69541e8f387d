//! Messages as bytes: they round-trip, limits hold, and no bytes do harm.

use std::fmt::Debug;
use std::net::SocketAddr;

use dynkv_gossip::wire::{Branch, Exchange, Leaf, MapMessage, Prefix};
use dynkv_gossip::{Codec, Config, Digest, Incarnation, Latest, Message, NodeState, Stamp};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::world::{Faults, World};
use crate::{SECOND, Shared, Wire};

fn encoded(value: &impl Codec) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes
}

fn check<T: Codec + PartialEq + Debug>(value: &T) {
    let bytes = encoded(value);
    let mut rest = &bytes[..];
    assert_eq!(T::decode(&mut rest).as_ref(), Some(value));
    assert!(rest.is_empty());
    // No beginning of a value is one.
    for end in 0..bytes.len() {
        assert_eq!(T::decode(&mut &bytes[..end]), None, "{value:?} at {end}");
    }
}

/// The messages of a cluster with losses, clones and rejections.
fn messages() -> Vec<Wire> {
    let mut world = World::<Shared>::new(1, Faults { loss: 0.3, ..Faults::NONE });
    world.log = Some(Vec::new());
    for id in 0..30 {
        let process = world.start(Config::default(), id % 29, 1, &[0, 1], Shared::default());
        world.node_mut(process).set_state(vec![7; 30]).unwrap();
        let payload = world.node_mut(process).payload_mut();
        payload.0.insert(vec![id as u8; 9]).unwrap();
        payload.1.insert(id as u16, Latest { version: 3, value: 1 << id }).unwrap();
    }
    for _ in 0..15 {
        world.run(SECOND);
        for node in world.nodes.iter_mut().flatten() {
            node.supersede(true);
        }
    }
    world.log.unwrap()
}

#[test]
fn messages_round_trip() {
    let log = messages();
    let has = |wanted: fn(&Wire) -> bool| log.iter().any(wanted);
    assert!(has(|message| matches!(message, Message::Exchange(Exchange { step: 4.., .. }))));
    assert!(has(|message| matches!(message, Message::Alive { .. })));
    for message in log {
        assert_eq!(Message::from_bytes(&message.to_bytes()), Ok(message));
    }
}

#[test]
fn values_round_trip() {
    check(&(u8::MAX, u16::MAX, u32::MAX, u64::MAX));
    check(&(u128::MAX, 127u64, 128u64, ()));
    check(&("n1".to_owned(), vec![0u8, 255], Box::<str>::from(""), Box::<[u8]>::from([1])));
    check(&(Some([1u8; 3]), None::<u32>, usize::MAX));
    check(&"10.0.0.1:7000".parse::<SocketAddr>().unwrap());
    check(&"[2001:db8::1]:65535".parse::<SocketAddr>().unwrap());
    let incarnation = Incarnation { boot: 2, nonce: u64::MAX };
    for (rejects, suspected) in [(None, true), (Some(incarnation), false)] {
        let stamp = Stamp { incarnation, version: 4, rejects, suspected };
        check(&NodeState { stamp, bytes: vec![0, 255] });
    }
    for nibbles in 0..=16 {
        check(&Prefix::new(0xfedc_ba98_7654_3210, nibbles));
    }
}

#[test]
fn equal_nodes_exchange_less_than_60_bytes() {
    fn map<K, V, R>() -> MapMessage<K, V, R> {
        let branch = Branch { prefix: Prefix::new(0, 0), digest: Digest::of("all") };
        MapMessage { branches: vec![branch], leaves: vec![], wanted: vec![], values: vec![] }
    }
    let opening: Message<u32, MapMessage<u16, Latest<u64>, u64>> =
        Message::Exchange(Exchange { step: 0, states: Some(map()), payload: Some(map()) });
    let answer: Wire = Message::Exchange(Exchange { step: 1, states: None, payload: None });
    assert_eq!((opening.to_bytes().len(), answer.to_bytes().len()), (46, 4));
}

#[test]
fn values_beyond_limits_are_refused() {
    type States = MapMessage<u8, NodeState, Stamp>;
    let branch = Branch { prefix: Prefix::new(0, 0), digest: Digest::EMPTY };
    let message = |branches, entries| {
        let leaf = Leaf { prefix: Prefix::new(0, 0), entries: vec![(1, 2); entries] };
        MapMessage {
            branches: vec![branch; branches],
            leaves: vec![leaf],
            wanted: vec![],
            values: vec![(1, Latest { version: 2, value: 3 })],
        }
    };
    let reads = |message: MapMessage<u8, Latest<u8>, u64>| {
        MapMessage::<u8, Latest<u8>, u64>::decode(&mut &encoded(&message)[..]).is_some()
    };
    assert!(reads(message(States::PARTS_MAX, States::LEAF_ENTRIES_MAX)));
    assert!(!reads(message(States::PARTS_MAX + 1, 1)));
    assert!(!reads(message(1, States::LEAF_ENTRIES_MAX + 1)));
    // Numbers that do not fit, and lengths without content.
    assert_eq!(u16::decode(&mut &encoded(&0x1_0000u32)[..]), None);
    assert_eq!(u128::decode(&mut &[0xff; 20][..]), None);
    assert_eq!(Vec::<u8>::decode(&mut &encoded(&u64::MAX)[..]), None);
    let mut long = encoded(&messages()[0]);
    long.push(0);
    assert!(Wire::from_bytes(&long).unwrap_err().to_string().contains("no gossip message"));
}

proptest! {
    #[test]
    fn decoder_survives_any_bytes(bytes in vec(any::<u8>(), 0..200)) {
        if let Ok(message) = Wire::from_bytes(&bytes) {
            prop_assert_eq!(Wire::from_bytes(&message.to_bytes()), Ok(message));
        }
    }

    #[test]
    fn decoder_survives_damaged_messages(
        which: prop::sample::Index,
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        static MESSAGES: std::sync::LazyLock<Vec<Vec<u8>>> =
            std::sync::LazyLock::new(|| messages().iter().map(Message::to_bytes).collect());
        let mut bytes = which.get(&MESSAGES).clone();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Ok(message) = Wire::from_bytes(&bytes) {
            prop_assert_eq!(Wire::from_bytes(&message.to_bytes()), Ok(message));
        }
    }
}
