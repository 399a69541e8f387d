//! Decoding and handling gossip does not panic. Every message that is accepted or sent survives
//! encoding and decoding.
#![no_main]

use std::time::Duration;

use dynkv_gossip::{
    Codec, Config, Effect, Gossip, GrowSet, Incarnation, Latest, Message, VersionedMap,
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    // The types of a node.
    if let Some(bytes) = dynkv_node::reencode_gossip(data) {
        assert_eq!(dynkv_node::reencode_gossip(&bytes), Some(bytes));
    }

    // A conversation, with types for which a fuzzer easily finds valid values.
    let payload = (GrowSet::<u8>::new(), VersionedMap::<u8, Latest<u8>>::new());
    let incarnation = Incarnation { boot: 1, nonce: 1 };
    let mut node = Gossip::new(Config::default(), 0_u8, incarnation, [1, 2], payload);
    let (mut rest, mut now) = (data, Duration::ZERO);
    while let Some((from, message)) = Codec::decode(&mut rest) {
        now += Duration::from_secs(1);
        for effect in node.handle(from, message, now).into_iter().chain(node.tick(now)) {
            if let Effect::Send { message, .. } = effect {
                assert_eq!(Message::from_bytes(&message.to_bytes()), Ok(message));
            }
        }
    }
});
