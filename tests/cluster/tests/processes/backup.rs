//! Exports and snapshots, made and restored with the commands of an operator.

use std::fs;

use dynkv_tests::wait::eventually;
use serde_json::Value;

use crate::{fleet::Fleet, survival::runtime};

const KEYS: usize = 300;

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn counts(told: &Value, names: [&str; 3]) -> [u64; 3] {
    names.map(|name| told[name].as_u64().unwrap_or_else(|| panic!("no {name} in {told}")))
}

/// A cluster of three nodes with some keys.
pub(crate) fn filled() -> Fleet {
    let fleet = Fleet::start();
    let line = |key| format!("{{\"key\": \"k{key}\", \"value\": \"{key}\"}}\n");
    fs::write(fleet.path("keys.ndjson"), (0..KEYS).map(line).collect::<String>()).unwrap();
    fleet.run(&["import", &fleet.text("keys.ndjson"), "--bucket", "b"]).ok();
    fleet
}

/// The import has waited for only two replicas of each key.
pub(crate) fn wait_until_n1_has_all_keys(fleet: &Fleet) {
    runtime().block_on(eventually("n1 has all keys", async || {
        let is_equal = |other| fleet.run(&["merkle", "diff", "n1", other]).code == Some(0);
        (is_equal("n2") && is_equal("n3")).then_some(())
    }));
}

pub(crate) fn check_all(fleet: &Fleet) {
    let import = ["import", &fleet.text("keys.ndjson"), "--bucket", "b", "--verify", "--json"];
    let told = json(&fleet.run(&import).ok());
    assert_eq!(counts(&told, ["unchanged", "verified", "different"]), [300, 300, 0], "{told}");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn export_is_restored_without_loss_of_newer_data() {
    let fleet = filled();
    fleet.run(&["bucket", "set", "times", "conflict=lww"]).ok();
    fleet.run(&["put", "times/now", "5", "--meta", "by=me"]).ok();
    // Two siblings, and a key that is not UTF-8.
    fleet.run(&["put", "carts/alice", "apples", "--blind"]).ok();
    fleet.run(&["put", "carts/alice", "pears", "--blind"]).ok();
    fleet.run(&["put", "carts/ff00", "x", "--key-hex"]).ok();

    let buckets = json(&fleet.run(&["bucket", "list", "--json"]).ok());
    let names: Vec<_> = buckets.as_array().unwrap().iter().map(|b| b["bucket"].as_str()).collect();
    assert_eq!(names, [Some("b"), Some("carts"), Some("times")]);

    let export = fleet.run(&["export"]).ok();
    let last = json(export.lines().last().unwrap());
    assert_eq!((&last["complete"], &last["keys"]), (&true.into(), &(KEYS + 3).into()));
    let file = fleet.text("export.ndjson");
    fs::write(&file, &export).unwrap();

    // Nothing has changed, so nothing is written.
    let told = json(&fleet.run(&["import", &file, "--json"]).ok());
    assert_eq!(counts(&told, ["stored", "unchanged", "newer"]), [0, KEYS as u64 + 3, 0], "{told}");

    // Keys that were changed or deleted since stay, unless the operator decides otherwise.
    fleet.run(&["put", "b/k1", "newer"]).ok();
    fleet.run(&["delete", "b/k2"]).ok();
    fleet.run(&["delete", "carts/alice"]).ok();
    let told = json(&fleet.run(&["import", &file, "--json"]).ok());
    assert_eq!(counts(&told, ["stored", "unchanged", "newer"]), [0, KEYS as u64, 3], "{told}");
    let told = json(&fleet.run(&["import", &file, "--replace-newer", "--json"]).ok());
    assert_eq!(counts(&told, ["stored", "unchanged", "newer"]), [3, KEYS as u64, 0], "{told}");
    check_all(&fleet);
    let alice = fleet.run(&["get", "carts/alice", "--json"]);
    let siblings = json(&String::from_utf8_lossy(&alice.stdout));
    assert_eq!(siblings["siblings"].as_array().map(Vec::len), Some(2), "{alice:?}");

    // A file that was cut off is imported, but not called complete.
    let cut: String = export.lines().take(10).map(|line| format!("{line}\n")).collect();
    fs::write(&file, cut).unwrap();
    let told = fleet.run(&["import", &file]);
    assert_eq!(told.code, Some(5), "{told:?}");
    assert!(told.stderr.contains("not complete"), "{told:?}");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn sole_survivor_is_exported() {
    let mut fleet = filled();
    fleet.run(&["bucket", "set", "b", "pr=2"]).ok();
    wait_until_n1_has_all_keys(&fleet);
    fleet.kill(2);
    assert_eq!(fleet.run(&["export"]).ok().lines().count(), KEYS + 2);
    fleet.kill(1);
    fleet.restart(0);
    fleet.process(0).wait_for("serving");
    let saved = fleet.run(&["export", "-r", "1"]);
    assert_eq!(saved.code, Some(5), "{saved:?}");
    assert!(!saved.stderr.contains("then repeat"), "{saved:?}");
    let saved = String::from_utf8(saved.stdout).unwrap();
    let last = json(saved.lines().last().unwrap());
    assert_eq!((&last["complete"], &last["keys"]), (&false.into(), &KEYS.into()));

    let other = Fleet::start();
    fs::write(other.path("saved"), saved).unwrap();
    assert_eq!(other.run(&["import", &other.text("saved")]).code, Some(5));
    assert_eq!(other.run(&["ls", "b"]).ok().lines().count(), KEYS);
}

/// Stops a node and gives it a data directory made from the snapshot `s`.
pub(crate) fn restore(fleet: &mut Fleet, node: usize, more: &[&str]) {
    let (data, old) = (format!("data-n{}", node + 1), format!("old-n{}", node + 1));
    if fleet.nodes[node].is_some() {
        fleet.kill(node);
    }
    fs::rename(fleet.path(&data), fleet.path(&old)).unwrap();
    let file = fleet.text(&format!("{old}/snapshots/s.n{}.snapshot", node + 1));
    let data = fleet.text(&data);
    fleet.run(&[&["snapshot", "restore", &file, "--data-dir", &data], more].concat()).ok();
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn cluster_is_restored_from_snapshots() {
    let mut fleet = filled();
    let told = json(&fleet.run(&["snapshot", "create", "s", "--json"]).ok());
    assert_eq!((&told["complete"], &told["one_moment"]), (&true.into(), &true.into()), "{told}");
    fleet.run(&["put", "b/later", "x"]).ok();

    // One node gets what it lacks from the others.
    restore(&mut fleet, 1, &[]);
    fleet.start_node(1);
    fleet.write_cluster_file();
    runtime().block_on(eventually("the restored node has all data", async || {
        let equal = |other| fleet.run(&["merkle", "diff", "n2", other]).code == Some(0);
        let moved = fleet.run(&["transfers"]).ok().starts_with("nothing moves");
        (moved && equal("n1") && equal("n3")).then_some(())
    }));
    assert_eq!(fleet.run(&["get", "b/later"]).ok(), "x");
    check_all(&fleet);

    // All nodes return to the moment of the snapshot.
    fleet.kill(1);
    fs::rename(fleet.path("old-n2/snapshots"), fleet.path("data-n2/snapshots")).unwrap();
    fs::remove_dir_all(fleet.path("old-n2")).unwrap();
    (0..3).filter(|node| *node != 1).for_each(|node| fleet.kill(node));
    (0..3).for_each(|node| restore(&mut fleet, node, &["--whole-cluster"]));
    (0..3).for_each(|node| fleet.start_node(node));
    fleet.write_cluster_file();
    runtime().block_on(eventually("the cluster serves", async || {
        (fleet.run(&["ls", "b"]).code == Some(0)).then_some(())
    }));
    assert_eq!(fleet.run(&["get", "b/later"]).code, Some(1));
    check_all(&fleet);
}

#[test]
fn cluster_is_backed_up_destroyed_and_restored() {
    let mut fleet = filled();
    let to = fleet.text("backups");
    let told = json(&fleet.run(&["snapshot", "backup", "--to", &to, "--keep", "7", "--json"]).ok());
    let (name, folder) = (told["name"].as_str().unwrap(), told["folder"].as_str().unwrap());
    let listed = |fleet: &Fleet| json(&fleet.run(&["snapshot", "list", "--json"]).ok());
    assert_eq!(listed(&fleet)["snapshots"], json("[]"));
    fleet.run(&["snapshot", "delete", name]).fails(1, "no node has");
    fleet.run(&["put", "b/later", "x"]).ok();
    fleet.run(&["snapshot", "backup", "other", "--to", &to]).ok();

    fleet.process(0).terminate();
    let (_, log) = fleet.process(0).wait_for_exit();
    for request in ["TakeSnapshot", "BeginFetch", "NoteBackup", "DeleteSnapshot"] {
        let is_audited = |line: &str| line.contains(request) && line.contains("ops");
        assert!(log.lines().any(is_audited), "{request}: {log}");
    }
    fleet.nodes[0] = None;
    (1..3).for_each(|node| fleet.kill(node));
    (1..=3).for_each(|node| fs::remove_dir_all(fleet.path(&format!("data-n{node}"))).unwrap());

    // No host is restored while the file of another host is damaged or missing.
    let restore = |node: &str| {
        let data = fleet.text(&format!("data-{node}"));
        fleet.run(&[
            "snapshot",
            "restore",
            folder,
            "--node",
            node,
            "--data-dir",
            &data,
            "--whole-cluster",
        ])
    };
    let file = format!("{folder}/{name}.n3.snapshot");
    let intact = fs::read(&file).unwrap();
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    fs::write(&file, damaged).unwrap();
    restore("n1").fails(3, "n3.snapshot: has a wrong checksum");
    fleet.run(&["snapshot", "verify", &file]).fails(3, "is damaged");
    // Files that are named one by one are checked together, too.
    let (first, host) = (format!("{folder}/{name}.n1.snapshot"), fleet.text("host"));
    let mixed = format!("{to}/other/other.n3.snapshot");
    for (second, why) in [(&file, "is damaged"), (&mixed, "come from different snapshots")] {
        let files = ["snapshot", "restore", &first, second, "--data-dir", &host, "--whole-cluster"];
        fleet.run(&files).fails(3, why);
        assert!(!fleet.path("host").exists());
    }
    for (wrong, why) in [(&to, "contains backups"), (&format!("{to}/typo"), "there is no")] {
        fleet
            .run(&["snapshot", "restore", wrong, "--node", "n1", "--data-dir", &host])
            .fails(2, why);
    }
    fs::remove_file(&file).unwrap();
    restore("n1").fails(3, "n3.snapshot: is missing");
    fleet.run(&["snapshot", "verify", folder]).fails(3, "is missing");
    assert!(!fleet.path("data-n1").exists());
    fs::write(&file, intact).unwrap();
    assert!(fleet.run(&["snapshot", "verify", folder]).ok().contains("the whole cluster as of"));
    restore("n4").fails(2, "has the files of n1, n2, n3");

    for node in ["n1", "n2", "n3"] {
        restore(node).ok();
    }
    (0..3).for_each(|node| fleet.start_node(node));
    fleet.write_cluster_file();
    runtime().block_on(eventually("the cluster serves", async || {
        (fleet.run(&["ls", "b"]).code == Some(0)).then_some(())
    }));
    assert_eq!(fleet.run(&["get", "b/later"]).code, Some(1));
    check_all(&fleet);
    assert_eq!(listed(&fleet)["last_backup_ms"], told["time_ms"]);
}
