//! Compares the reader and the writer with ciborium.

use std::collections::BTreeMap;

use proptest::{collection, option, prelude::*, sample::Index};

use super::*;
use crate::{Actor, Blob, PutId, array};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
enum Lifetime {
    OfBucket,
    Unlimited,
    ForMs(u64),
}

array! {
    /// Contains each kind of item that the reader and the writer know.
    Usual {
        actor: Actor,
        numbers: (u8, u16, u32, i8, i64),
        flag: Option<bool>,
        id: PutId,
        blobs: Vec<Blob>,
        meta: BTreeMap<String, String>,
        lifetime: Lifetime = Lifetime::OfBucket,
    }
}

/// Numbers of all lengths, often at the border between two lengths.
fn number() -> impl Strategy<Value = u64> {
    let border = (0..64u32, 0..2u64).prop_map(|(bits, less)| (1 << bits) - less);
    prop_oneof![0..30u64, border, any::<u64>()]
}

prop_compose! {
    fn usual()(
        (one, two, three) in (number(), number(), number()),
        (flag, id) in any::<(Option<bool>, u128)>(),
        blobs in collection::vec(collection::vec(any::<u8>(), 0..300), 0..3),
        meta in collection::btree_map(".{0,30}", ".{0,30}", 0..3),
        ttl_ms in option::of(number()),
    ) -> Usual {
        let signed = if id % 2 == 0 { three } else { !three } as i64;
        Usual {
            actor: Actor(one, two),
            numbers: (one as u8, two as u16, three as u32, one as i8, signed),
            flag,
            id: PutId(id),
            blobs: blobs.into_iter().map(Blob::from).collect(),
            meta,
            lifetime: ttl_ms.map_or(Lifetime::Unlimited, Lifetime::ForMs),
        }
    }
}

fn by_ciborium(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).unwrap();
    bytes
}

proptest! {
    #[test]
    fn usual_values_have_the_bytes_of_ciborium(value in usual()) {
        let mut bytes = Vec::new();
        prop_assert_eq!(value.serialize(&mut Writer(&mut bytes)), Ok(()));
        prop_assert_eq!(&bytes, &by_ciborium(&value));
        prop_assert_eq!(Reader::read_all(&bytes), Ok(value));
    }

    #[test]
    fn damaged_bytes_are_read_as_by_ciborium(value in usual(), byte: u8, cut: Index) {
        let bytes = to_cbor(&value);
        let replace = |at: usize| [&bytes[..at], &[byte], &bytes[at + 1..]].concat();
        let replaced = (0..bytes.len()).map(replace);
        let (start, end) = bytes.split_at(cut.index(bytes.len()));
        for damaged in replaced.chain([start.to_vec(), [start, &[byte], end].concat()]) {
            prop_assert_eq!(from_cbor::<Usual>(&damaged), from_any_cbor(&damaged));
        }
    }
}

#[test]
fn unusual_values_are_left_to_ciborium() {
    let value = (7u8, 1.5f64, u128::MAX, ());
    let mut bytes = vec![9];
    append_cbor(&value, &mut bytes);
    assert_eq!(bytes, [vec![9], by_ciborium(&value)].concat());
    assert_eq!(from_cbor(&bytes[1..]), Ok(value));
    // An array of unknown length with a tagged number.
    assert_eq!(from_cbor(&[0x9f, 0xc1, 0x05, 0xff]), Ok(vec![5u8]));
}

#[test]
fn deep_nesting_is_refused() {
    #[derive(Debug, serde::Deserialize)]
    struct Nested(#[expect(dead_code, reason = "only decoded")] Vec<Nested>);
    assert!(from_cbor::<Nested>(&vec![ARRAY | 1; 1 << 20]).is_err());
}
