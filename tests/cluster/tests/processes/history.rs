//! A long history: its room for members and disks, and how it is stored.

use std::fs;

use bytes::Bytes;
use dynkv_node::storage::{FjallOptions, FjallStorage, Space, Storage, write_durably};
use dynkv_proto::{HISTORY_FILL_OF_BUCKETS, history_fill};
use dynkv_ring::{Change, Entry, History};
use dynkv_tests::wait::eventually;
use serde_json::Value;

use crate::{
    data::{report, run},
    fleet::Fleet,
    survival::runtime,
};

fn store_of_n1(fleet: &Fleet) -> FjallStorage {
    FjallStorage::open(&fleet.path("data-n1/store"), &FjallOptions::default()).unwrap()
}

/// The stored base of the history of n1, which must not run.
fn base(fleet: &Fleet) -> Bytes {
    store_of_n1(fleet).get(Space::Meta, b"history").unwrap().unwrap()
}

/// Stops n1, and gives it a history with this fill. A few long entries without a meaning stand for
/// the short ones of former buckets, which would take minutes to propose.
fn pad(fleet: &mut Fleet, fill: f64) {
    fleet.kill(0);
    let mut history = History::from_bytes(&base(fleet)).unwrap();
    while history_fill(&history) < fill {
        let change = Change::Other { kind: 300, payload: vec![0; Change::MAX_OTHER_LEN] };
        let time = history.latest_time().unwrap() + 1;
        history.insert(Entry::new(time, "n1".parse().unwrap(), change).unwrap()).unwrap();
    }
    let writes = vec![(Space::Meta, "history".into(), Some(history.to_bytes().into()))];
    runtime().block_on(write_durably(&store_of_n1(fleet), writes)).unwrap();
}

fn start(fleet: &mut Fleet, node: usize) {
    let address = fleet.address(node).to_owned();
    fleet.start_node_with(node, &address, &[]);
    fleet.process(node).wait_for("serving");
}

/// Waits until all three nodes report the same fill, and at least this one.
fn wait_for_fill(fleet: &Fleet, fill: f64) {
    let of = |node| {
        let text = String::from_utf8(fleet.run(&["metrics", node]).stdout).unwrap();
        let line = text.lines().find(|line| line.starts_with("dynkv_history_fill"))?;
        line.rsplit(' ').next()?.parse::<f64>().ok()
    };
    runtime().block_on(eventually("the history has spread", async || {
        let fills = ["n1", "n2", "n3"].map(of);
        fills.iter().all(|it| *it >= Some(fill) && *it == fills[0]).then_some(())
    }));
}

fn is_warned(fleet: &Fleet) -> bool {
    report(fleet, "diag")["problems"].as_array().unwrap().iter().any(|it| it["code"] == "history")
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn buckets_leave_room_for_members_and_disks() {
    let mut fleet = Fleet::start();
    assert!(!is_warned(&fleet));
    pad(&mut fleet, 0.4);
    start(&mut fleet, 0);
    wait_for_fill(&fleet, 0.4);
    assert!(is_warned(&fleet));
    run(&fleet, "bucket set b r=1").ok();

    pad(&mut fleet, HISTORY_FILL_OF_BUCKETS);
    start(&mut fleet, 0);
    wait_for_fill(&fleet, HISTORY_FILL_OF_BUCKETS);
    for property in ["r=3", "ttl=1h", "delete_wins=true", "quota=1GiB"] {
        run(&fleet, &format!("bucket set b {property}")).fails(2, "kept for members and disks");
    }
    fleet.kill(1);
    fs::remove_dir_all(fleet.path("data-n2")).unwrap();
    start(&mut fleet, 1);
    let fourth = fleet.add_node(&["--join"]);
    fleet.process(fourth).wait_for("serving");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn changes_are_stored_beside_the_base() {
    let mut fleet = Fleet::start();
    fleet.kill(0);
    let before = base(&fleet);
    // The second run of n1 must not overwrite the parts of the first.
    for bucket in ["a", "b"] {
        start(&mut fleet, 0);
        run(&fleet, &format!("bucket set {bucket} siblings_max=7")).ok();
        wait_for_fill(&fleet, 0.0);
        fleet.kill(0);
    }
    assert_eq!(base(&fleet), before);
    let identity = fs::read(fleet.path("data-n1/node.json")).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&identity).unwrap()["format"], 9);

    // Without the other nodes, n1 has only its own store to learn from.
    (1..3).for_each(|node| fleet.kill(node));
    start(&mut fleet, 0);
    let shown = run(&fleet, "cluster history").ok();
    assert_eq!(shown.matches("siblings_max").count(), 2, "{shown}");
}
