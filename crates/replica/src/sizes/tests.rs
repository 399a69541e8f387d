//! Tests that counts match the records, and that estimates stay close.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynkv_proto::BucketSize;
use dynkv_ring::PartitionId;
use proptest::prelude::*;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Page, Sizes, Weight,
    count::Count,
    weight::{NEVER, Part},
};
use crate::record::record_key;

fn value(expires_ms: u64, bytes: u64) -> Weight {
    Weight { last: Some(Part { expires_ms, bytes }), ..Weight::default() }
}

fn weight() -> impl Strategy<Value = Weight> {
    let sibling =
        |(ms, bytes)| Weight { earlier: vec![Part { expires_ms: ms, bytes }], ..value(9, 1) };
    prop_oneof![
        Just(Weight::default()),
        Just(Weight { is_tombstone: true, ..Weight::default() }),
        (0..50u64).prop_map(|bytes| value(NEVER, bytes)),
        (0..9u64, 0..50u64).prop_map(|(ms, bytes)| value(ms, bytes)),
        (0..9u64, 0..50u64).prop_map(sibling),
    ]
}

fn key(number: u8) -> Bytes {
    record_key(PartitionId(0), ["a", "b", "quota"][usize::from(number % 3)], &[number])
}

proptest! {
    /// Writes happen before a page is begun, before it is read, and before it is taken.
    #[test]
    fn counting_matches_concurrent_writes(
        writes in prop::collection::vec((0..12u8, weight(), 0..8u8), 0..120),
        counts_max in 0..4usize,
    ) {
        let (sizes, mut stored) = (Sizes::with_limit(counts_max), BTreeMap::<Bytes, Weight>::new());
        sizes.set_quotas(&[("quota", 0, 1)], &BTreeSet::new(), 0);
        let mut writes = writes.into_iter();
        let mut write = |stored: &mut BTreeMap<Bytes, Weight>| {
            let Some((number, new, luck)) = writes.next() else { return false };
            let old = stored.insert(key(number), new.clone()).unwrap_or_default();
            sizes.change(&key(number), (luck > 0).then_some(&old), &new);
            true
        };
        while write(&mut stored) || sizes.counted().is_empty() {
            if sizes.counted().is_empty() {
                let from = sizes.begin_page(0);
                write(&mut stored);
                let mut found = stored.range(from..).map(|(key, it)| (key.clone(), it.clone()));
                let records = found.by_ref().take(3).collect();
                let next = found.next().map(|(key, _)| key);
                write(&mut stored);
                let _ = sizes.take_page(Page { records, next });
            }
        }
        let bytes_of = |prefix: &[u8]| -> u64 {
            let within = stored.iter().filter(|(key, _)| key[3..].starts_with(prefix));
            within.map(|(_, weight)| weight.live_bytes(1, 4)).sum()
        };
        let (_, named, rest) = sizes.sum(&|_| true, &BTreeSet::new(), 4);
        let mut all = rest.unwrap_or_default();
        prop_assert!(named.len() <= counts_max + 1);
        for (bucket, size) in &named {
            prop_assert_eq!(size.bytes, bytes_of(bucket.as_bytes()));
            all.add(size);
        }
        let tombstones = stored.values().filter(|weight| weight.is_tombstone).count() as u64;
        prop_assert_eq!((all.bytes, all.tombstones), (bytes_of(b""), tombstones));
        let (_, chosen, _) = sizes.sum(&|_| true, &[&b"quota"[..]].into(), 4);
        let expected: Vec<_> = named.iter().filter(|(name, _)| name == "quota").cloned().collect();
        prop_assert_eq!(chosen, expected);
        sizes.set_quotas(&[("quota", 7, 1)], &[0].into(), 4);
        prop_assert_eq!(sizes.quotas()[0].1, 7 + bytes_of(b"quota"));
    }
}

/// One partition alone, with an eighth of the usual slots. The errors of many partitions cancel.
#[test]
fn estimates_lie_within_five_percent() {
    const DAY_MS: u64 = 86_400_000;
    let random = |number: u64| xxh3_64(&number.to_be_bytes());
    let steady = |number: u64| (number * DAY_MS / 20_000, 100_u64);
    let bursts = |number: u64| (number / 5000 * DAY_MS / 4 + random(number) % 60_000, 100_u64);
    let skewed =
        |number: u64| (random(number) % DAY_MS, if number % 2000 == 7 { 16 << 20 } else { 10_u64 });
    for shape in [&steady as &dyn Fn(u64) -> (u64, u64), &bursts, &skewed] {
        let (all, mut count) = ((0..20_000).map(shape).collect::<Vec<_>>(), Count::default());
        for (ms, bytes) in &all {
            count.replace((&Weight::default(), &value(*ms, *bytes)), 0, 64).unwrap();
        }
        assert!(count.slots() <= 64);
        for now_ms in (0..90).map(|percent| percent * DAY_MS / 100 + 30_000) {
            let mut size = BucketSize::default();
            count.add_to(&mut size, now_ms);
            let live = || all.iter().filter(|(ms, _)| *ms > now_ms);
            let exact = [live().count() as u64, live().map(|(_, bytes)| bytes).sum()];
            for (found, exact) in [size.keys, size.bytes].into_iter().zip(exact) {
                assert!(found.abs_diff(exact) * 20 <= exact, "{found}, not {exact} at {now_ms}");
                assert!(size.is_estimate || found == exact);
            }
        }
        for (ms, bytes) in &all {
            count.replace((&value(*ms, *bytes), &Weight::default()), 0, 64).unwrap();
        }
        assert!(count.is_empty());
    }
}

#[test]
fn only_the_next_run_loads_saved_counts() {
    let sizes = Sizes::new();
    sizes.begin_page(0);
    let page = Page { records: [(key(0), value(5, 7))].into(), next: None };
    assert_eq!(sizes.take_page(page), Some(false));
    let saved = sizes.to_bytes((1, 5)).unwrap();
    for (run, is_loaded) in [((1, 6), true), ((1, 7), false), ((2, 6), false)] {
        let next = Sizes::new();
        next.load(&saved, run);
        let [before, after] = [&sizes, &next].map(|it| it.sum(&|_| true, &BTreeSet::new(), 0));
        assert_eq!(before == after, is_loaded);
    }
}
