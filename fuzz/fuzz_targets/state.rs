//! Decoding states, context tokens, and changes of buckets and features does not panic. An accepted
//! state survives encoding, and merging with itself.
#![no_main]

use bytes::Bytes;
use dynkv_proto::{BucketChange, Conflict, ContextToken, Feature, State};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let bytes = Bytes::copy_from_slice(data);
    let _ = State::digest(&bytes);
    let _ = ContextToken::decode(data);
    let _ = BucketChange::from_payload(data);
    let _ = Feature::from_payload(data);
    if let Ok(state) = State::decode(bytes) {
        let again = State::decode(state.encode()).expect("an encoded state is valid");
        assert_eq!(again, state);
        let mut merged = state.clone();
        merged.merge(again, Conflict::Siblings);
        assert_eq!(merged, state);
    }
});
