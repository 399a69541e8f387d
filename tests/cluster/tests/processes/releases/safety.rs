//! Format 9, which a data directory gets with the feature `safety`.

use std::fs;

use dynkv_client::Context;
use dynkv_proto::{ContextToken, Lives, MapLife, PutMark};
use dynkv_tests::wait::eventually;

use super::{compare, file, report, settle, start, unpack};
use crate::{fleet::Fleet, survival::runtime};

/// The hosts of a fixture, in the order of their start.
const HOSTS: [usize; 5] = [2, 0, 1, 3, 4];

/// The data directories of their nodes.
const FOLDERS: [&str; 7] = ["n1", "n1/n1-2", "n2", "n3", "n4", "n5/n5", "n5/n5-2"];

fn format_in(fleet: &Fleet, folder: &str) -> u64 {
    file(fleet, &format!("{folder}/node.json"))["format"].as_u64().unwrap()
}

fn formats(fleet: &Fleet) -> [u64; 7] {
    FOLDERS.map(|folder| format_in(fleet, &format!("data-{folder}")))
}

/// Takes a snapshot, restores that of n3, and returns the format of the new directory.
fn restored_format(fleet: &Fleet, name: &str) -> u64 {
    fleet.run(&["snapshot", "create", name]).ok();
    let snapshot = fleet.text(&format!("data-n3/snapshots/{name}.n3.snapshot"));
    fleet.run(&["snapshot", "restore", &snapshot, "--data-dir", &fleet.text(name)]).ok();
    format_in(fleet, name)
}

/// Checks the mark, the optional lives and the property that a fixture of format 9 has. A member
/// must be down, because garbage collection would remove the mark.
pub(super) fn check_fixture(fleet: &Fleet) {
    let context = |key| {
        let read = report(fleet, &["get", key]);
        let token: Context = read["context"].as_str().unwrap().parse().unwrap();
        ContextToken::decode(token.as_bytes()).unwrap().context
    };
    assert!(context("plain/repeated").actors().any(|actor| PutMark::of(actor).is_some()));
    for key in ["redis-4/string", "redis-4/ended"] {
        assert!(Lives::of(&context(key)).is_optional, "{key}");
    }
    assert!(MapLife::of(&context("redis-4/hash")).is_open());
    assert_eq!(report(fleet, &["bucket", "show", "regional"])["local_decisions"], true);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn format_rises_only_with_safety() {
    let (_turn, mut fleet) = unpack("0.1.8");
    let keys = file(&fleet, "keys.json");
    start(&mut fleet, &HOSTS);
    settle(&fleet);
    compare(&fleet, &keys, 3);
    assert_eq!(restored_format(&fleet, "before"), 8);
    assert_eq!(formats(&fleet), [8; 7]);

    runtime().block_on(eventually("all members know safety", async || {
        (fleet.run(&["cluster", "enable", "safety"]).code == Some(0)).then_some(())
    }));
    runtime().block_on(eventually("all nodes raise their format", async || {
        (formats(&fleet) == [9; 7]).then_some(())
    }));
    assert_eq!(restored_format(&fleet, "after"), 9);

    // n3 is left as after a crash between the writes of the history and of the format.
    HOSTS.into_iter().for_each(|host| fleet.kill(host));
    let mut identity = file(&fleet, "data-n3/node.json");
    identity["format"] = 8.into();
    fs::write(fleet.path("data-n3/node.json"), identity.to_string()).unwrap();
    start(&mut fleet, &HOSTS);
    assert_eq!(formats(&fleet), [9; 7]);
    compare(&fleet, &keys, 3);
}
