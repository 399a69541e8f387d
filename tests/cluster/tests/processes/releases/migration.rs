//! Migrations that are interrupted, late, or meet features that were off.

use std::fs;

use dynkv_datadir::snapshot::MergedSnapshots;
use dynkv_tests::{files::copy_folder, wait::eventually};
use serde_json::Value;

use super::{
    HINTED, check_start_is_refused, compare, data_dir, file, migrate, report, settle, start,
    unpack, upgrade, use_counters, use_data, use_lives,
};
use crate::{fleet::Fleet, survival::runtime};

/// The empty disk computes other first replicas than 0.1.0 did, so it has to learn the real ones.
#[test]
#[ignore = "`.ci/run clusters`"]
fn disk_lost_during_migration_is_refilled() {
    let (_turn, mut fleet) = unpack("0.1.0");
    fs::remove_dir_all(fleet.path("data-n2")).unwrap();
    upgrade(&mut fleet, &[0, 2, 3, 4]);
    start(&mut fleet, &[HINTED]);
    compare(&fleet, &file(&fleet, "keys.json"), 1);
    settle(&fleet);
    compare(&fleet, &file(&fleet, "keys.json"), 3);
}

/// A migration only appends to the journal, so a kill leaves some beginning of that.
#[test]
#[ignore = "`.ci/run clusters`"]
fn migration_survives_a_kill_at_any_point() {
    let (_turn, mut fleet) = unpack("0.1.0");
    for node in 0..5 {
        let (data, before) = (fleet.path(&format!("data-n{}", node + 1)), fleet.path("before"));
        copy_folder(&data, &before);
        assert!(migrate(&fleet, node));
        let journal = fs::read(data.join("store/0.jnl")).unwrap();
        let find = |from: usize, text: &[u8]| {
            from + journal[from..].windows(text.len()).position(|at| at == text).unwrap()
        };
        let first = find(0, b"configurations/");
        // The history is the last entry of the batch, and the engine ends batches with its name.
        let history = find(first, b"history");
        let end = find(history, b"FJL\x03") + 4;
        let cut = [first - 100, first.midpoint(history), history + 40, end - 1, end][node];
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&before, &data).unwrap();
        fs::write(data.join("store/0.jnl"), &journal[..cut]).unwrap();
    }
    upgrade(&mut fleet, &[0, 1, 2, 3, 4]);
    // Once more while the partitions move.
    (0..5).for_each(|node| fleet.kill(node));
    start(&mut fleet, &[0, 1, 2, 3, 4]);
    settle(&fleet);
    compare(&fleet, &file(&fleet, "keys.json"), 3);
}

/// The cluster writes, deletes and changes its history before the last host is upgraded.
#[test]
#[ignore = "`.ci/run clusters`"]
fn features_that_are_off_are_completed() {
    for off in ["moving", "keepers", "resilience"] {
        let (_turn, mut fleet) = unpack(&format!("0.1.8-no-{off}"));
        let keys = file(&fleet, "keys.json");
        check_start_is_refused(&fleet, 0);
        let others = Vec::from_iter((0..fleet.nodes.len()).filter(|node| *node != HINTED));
        upgrade(&mut fleet, &others);
        compare(&fleet, &keys, 2);
        let features = report(&fleet, &["cluster", "features"])["features"].clone();
        let not_on = features.as_array().unwrap().iter().filter(|it| it["state"] != "on");
        assert_eq!(Vec::from_iter(not_on.map(|it| &it["feature"])), ["safety"], "{features}");
        fleet.run(&["bucket", "set", "later", "quota=1MiB"]).ok();
        fleet.run(&["put", "later/stays", "v"]).ok();
        fleet.run(&["delete", "carts/first"]).ok();
        let migrated = || fleet.run(&["cluster", "history"]).ok().matches("is enabled").count();
        assert_eq!(migrated(), 11);

        upgrade(&mut fleet, &[HINTED]);
        settle(&fleet);
        let is_deleted = |key: &&Value| key["bucket"] == "carts" && key["key"] == "first";
        let left = keys.as_array().unwrap().iter().filter(|key| !is_deleted(key));
        compare(&fleet, &left.cloned().collect(), 3);
        fleet.run(&["get", "carts/first", "-r", "3", "--pr", "3"]).fails(1, "does not exist");
        assert_eq!(fleet.run(&["get", "later/stays", "-r", "3", "--pr", "3"]).ok(), "v");
        assert_eq!(fleet.run(&["cluster", "history"]).ok().matches("is enabled").count(), 11);
        use_data(&fleet);
        use_counters(&fleet, "hinted");
        use_lives(&fleet, "hinted");
    }
}

/// Without `resilience`, the two nodes of n5 have acknowledged some writes by themselves.
#[test]
#[ignore = "`.ci/run clusters`"]
fn backup_needs_a_host_that_has_written_alone() {
    const ALONE: usize = 4;
    let (_turn, mut fleet) = unpack("0.1.8-no-resilience");
    let back_up = |fleet: &Fleet, name| {
        fleet.run(&["snapshot", "backup", name, "--to", &fleet.text("later")])
    };
    upgrade(&mut fleet, &[0, 1, 2, 3]);
    // The other members have then vouched for each other, as far as they can.
    runtime().block_on(eventually("only n5 is missed", async || {
        (report(&fleet, &["hints", "list"])["hints"] == 0).then_some(())
    }));
    fleet.run(&["get", "plain/alone0"]).fails(1, "does not exist");
    for early in [back_up(&fleet, "early"), fleet.run(&["export", "plain"])] {
        assert_eq!(early.code, Some(5), "{early:?}");
        assert!(early.stderr.contains("n5, n5-2 may have acknowledged a write"), "{early:?}");
    }
    // The files tell it, too, because the manifest of an earlier release may call them complete.
    let mut files = MergedSnapshots::default();
    for node in file(&fleet, "later/early/manifest.json")["nodes"].as_array().unwrap() {
        let name = node["files"][0]["path"].as_str().unwrap();
        files.add(&fleet.path("later/early").join(name)).unwrap();
    }
    assert!(files.gap_of_absent().unwrap().contains("n5, n5-2 may have acknowledged a write"));

    upgrade(&mut fleet, &[ALONE]);
    settle(&fleet);
    fleet.run(&["node", "removable", "n5", "--wait"]).ok();
    fleet.kill(ALONE);
    // What the members have seen outlasts their restart.
    (0..ALONE).for_each(|node| fleet.kill(node));
    start(&mut fleet, &[0, 1, 2, 3]);
    back_up(&fleet, "late").ok();
    let export = fleet.run(&["export", "--from", &fleet.text("later/late")]).ok();
    for key in file(&fleet, "alone.json")["keys"].as_array().unwrap() {
        assert!(export.contains(&format!(r#""key":{}"#, key["key"])), "{key}");
    }
}

#[test]
fn node_without_a_store_does_not_stop_the_migration_of_its_host() {
    let (_turn, fleet) = unpack("0.1.8-no-resilience");
    fs::remove_dir_all(fleet.path("data-n5/n5/store")).unwrap();
    assert!(migrate(&fleet, 4));
    fleet.run(&["node", "migrate", "--data-dir", &fleet.text("certs")]).fails(3, "of no node");
}

#[test]
fn first_format_is_exported_without_a_cluster() {
    let (_turn, fleet) = unpack("0.1.0");
    let export = fleet.run(&["export", "--from", &data_dir(&fleet, 0)]).stdout;
    let export = String::from_utf8(export).unwrap();
    let properties = export.lines().next().unwrap();
    assert!(properties.contains("lww") && export.contains(r#""bucket":"carts""#), "{export}");
}
