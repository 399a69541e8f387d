//! No kind of message lacks a pin.

use std::collections::{BTreeMap, BTreeSet};

/// The constants of `dynkv_proto::kinds`, which are numbers or sums such as `REPLY | GET`.
fn kinds() -> BTreeMap<&'static str, u16> {
    let source = include_str!("../../../../crates/proto/src/kinds.rs");
    let constants = source.lines().filter_map(|line| line.strip_prefix("pub const "));
    let mut kinds = BTreeMap::new();
    for constant in constants {
        let (name, value) = constant.trim_end_matches(';').split_once(": u16 = ").expect(constant);
        let number = |term: &str| match term.strip_prefix("0x") {
            Some(digits) => u16::from_str_radix(digits, 16).unwrap(),
            None => term.parse().unwrap_or_else(|_| kinds[term]),
        };
        let kind = value.split(" | ").map(number).sum();
        kinds.insert(name, kind);
    }
    kinds.remove("REPLY");
    kinds
}

#[test]
fn every_kind_of_message_is_pinned() {
    // The line of a message is `name = kind header`.
    let lines = include_str!("../../pinned/messages.txt").lines();
    let pinned: BTreeSet<u16> = lines
        .filter_map(|line| line.split_once(" = ")?.1.split_once(' ')?.0.parse().ok())
        .collect();
    let mut kinds = kinds();
    assert!(kinds.len() > 90, "the kinds were not found");
    kinds.retain(|_, kind| !pinned.contains(kind));
    assert!(kinds.is_empty(), "add these to messages.rs, and run `.ci/record`: {kinds:?}");
}
