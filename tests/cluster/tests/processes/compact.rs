//! `dyn compact`: deleted values leave the files of all nodes.

use std::{fs, path::Path};

use crate::{data::run, fleet::Fleet, hosts::until};

/// Whether a file below `path` has the text. The journals of these tests are nearly empty.
fn has(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| has(&entry.path(), text));
    }
    let bytes = fs::read(path).unwrap_or_default();
    bytes[..bytes.len().min(4 << 20)].windows(text.len()).any(|it| it == text.as_bytes())
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn replica_that_has_missed_the_delete_is_erased_too() {
    let mut fleet = Fleet::start();
    let holders = |fleet: &Fleet, text| {
        (1..=3).filter(|node| has(&fleet.path(&format!("data-n{node}")), text)).count()
    };
    run(&fleet, "put users/alice SECRET -w 3 --dw 3").ok();
    run(&fleet, "put users/bob PUBLIC -w 3 --dw 3").ok();
    fleet.kill(2);
    run(&fleet, "delete users/alice --dw 2").ok();
    // Their hint for the third node is usually not written yet.
    (0..2).for_each(|node| fleet.kill(node));
    for node in 0..3 {
        let address = fleet.address(node).to_owned();
        fleet.start_node_with(node, &address, &[]);
    }
    assert_eq!(holders(&fleet, "SECRET"), 3);

    let mut told = String::new();
    // It ends with code 5 until the nodes have found each other.
    until("all nodes are compacted", || {
        let output = run(&fleet, "compact");
        told = String::from_utf8_lossy(output.stdout.as_ref()).into_owned();
        output.code == Some(0)
    });
    assert!(told.contains("1 tombstone of bucket 'users'"), "{told}");
    assert_eq!([holders(&fleet, "SECRET"), holders(&fleet, "PUBLIC")], [0, 3]);

    fleet.kill(2);
    let dead = run(&fleet, "compact n3");
    assert_eq!(dead.code, Some(5), "{dead:?}");
    assert!(dead.stderr.contains("the files of n3 may still hold deleted values"), "{dead:?}");
    let set = run(&fleet, "bucket set users grace_ms=120");
    assert!(set.stderr.contains("the grace period is 120 ms"), "{set:?}");
}
