//! Backups while members are down or disks are full.

use std::fs;
use std::path::Path;
use std::process::Command;

use dynkv_tests::{process::run, wait::eventually};
use serde_json::Value;

use crate::backup::{check_all, filled};
use crate::namespaces::{self, Isolation};
use crate::{disks::with_mount, fleet::Fleet, survival::runtime};

/// Makes a backup that ends with `code`, and returns its report.
fn back_up(fleet: &Fleet, code: i32, more: &[&str]) -> Value {
    let words = ["snapshot", "backup", "--to", &fleet.text("backups"), "--keep", "1", "--json"];
    let told = fleet.run(&[&words, more].concat());
    assert_eq!(told.code, Some(code), "{told:?}");
    serde_json::from_slice(&told.stdout).unwrap()
}

fn folder(report: &Value) -> &str {
    report["folder"].as_str().unwrap()
}

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    runtime().block_on(eventually(what, async || holds().then_some(())));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn absent_host_is_restored_empty_and_refilled() {
    let mut fleet = filled();
    fleet.run(&["put", "c/deleted", "x", "-w", "3"]).ok();
    fleet.kill(2);
    fleet.run(&["delete", "c/deleted"]).ok();
    let told = back_up(&fleet, 0, &[]);
    assert!(told["whole_cluster"] == true && told["absent"][0]["node"] == "n3", "{told}");
    fleet.run(&["snapshot", "verify", folder(&told)]).ok();

    (0..2).for_each(|node| fleet.kill(node));
    for node in ["n1", "n2", "n3"] {
        let data = fleet.text(&format!("data-{node}"));
        let words = ["snapshot", "restore", folder(&told), "--whole-cluster", "--node", node];
        let restore = || fleet.run(&[&words[..], &["--data-dir", &data]].concat());
        assert_ne!(restore().code, Some(0), "the old data of {node} is in the way");
        fs::remove_dir_all(&data).unwrap();
        restore().ok();
    }
    (0..3).for_each(|node| fleet.start_node(node));
    fleet.write_cluster_file();
    wait_until("n3 is refilled", || fleet.run(&["node", "removable", "n1"]).code == Some(0));
    fleet.run(&["merkle", "diff", "n1", "n3"]).ok();
    check_all(&fleet);
    assert_eq!(fleet.run(&["get", "c/deleted"]).code, Some(1));

    // Without this field, the files must not pass as a whole cluster.
    let path = format!("{}/manifest.json", folder(&told));
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("\"absent\"", "\"x\"")).unwrap();
    assert_eq!(fleet.run(&["snapshot", "verify", folder(&told)]).code, Some(5));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn incomplete_backups_displace_only_each_other() {
    let mut fleet = filled();
    let complete = back_up(&fleet, 0, &[]);
    fleet.run(&["bucket", "set", "fast", "w=1", "dw=1"]).ok();
    fleet.kill(2);
    let first = back_up(&fleet, 5, &[]);
    fleet.run(&["bucket", "set", "fast", "w=2"]).ok();
    fleet.kill(1);
    let second = back_up(&fleet, 5, &[]);
    let third = back_up(&fleet, 7, &["--scheduled"]);
    assert!(third["complete"] == false && third["finished"] == true, "{third}");
    let kept = [&complete, &first, &second, &third].map(|it| Path::new(folder(it)).exists());
    assert_eq!(kept, [true, false, true, true]);

    let listed = fleet.run(&["snapshot", "list", "--node", "n1", "--json"]).ok();
    let listed: Value = serde_json::from_str(&listed).unwrap();
    assert!(listed["last_backup_ms"] == complete["time_ms"] && listed["snapshots"][0].is_null());
    assert_eq!(fleet.run(&["snapshot", "verify", folder(&third)]).code, Some(5));
    let data = fleet.text("new");
    let restore = ["snapshot", "restore", folder(&third), "--whole-cluster", "--data-dir", &data];
    fleet.run(&restore).fails(3, "it lacks n2, n3");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn snapshot_of_a_backup_gives_way_to_writes() {
    let test = "backup_faults::snapshot_of_a_backup_gives_way_to_writes";
    if !namespaces::run_isolated(test, Isolation::FileSystems) {
        return;
    }
    let mount = |size: &str, at: &Path| {
        run(Command::new("mount").args(["-t", "tmpfs", "-o", size, "tmpfs"]).arg(at)).ok();
    };
    let fleet = with_mount(|data| mount("size=64m", data));
    fleet.write_cluster_file();
    let put = |key| fleet.run(&["put", key, &"x".repeat(100_000), "-w", "3", "--pw", "3"]);
    wait_until("all nodes store a value", || put("b/first").code == Some(0));
    fleet.run(&["snapshot", "create", "backup-by-hand", "--node", "n3"]).ok();
    fs::create_dir(fleet.path("small")).unwrap();
    mount("size=32k", &fleet.path("small"));
    assert_eq!(
        fleet.run(&["snapshot", "backup", "left", "--to", &fleet.text("small")]).code,
        Some(5)
    );
    let has = |name| fleet.path(&format!("data-n3/snapshots/{name}.n3.snapshot")).exists();
    assert!(has("left"));

    // Less than the margin is free, but more than the reserve.
    let free = run(Command::new("df").args(["-B1", "--output=avail", &fleet.text("data-n3")])).ok();
    let free: usize = free.split_whitespace().last().unwrap().parse().unwrap();
    fs::write(fleet.path("data-n3/ballast"), vec![0; free - 11 * 1024 * 1024]).unwrap();
    wait_until("n3 deletes the snapshot", || !has("left"));
    let told = back_up(&fleet, 0, &[]);
    assert!(told["absent"][0]["reason"].as_str().unwrap().contains("no room"), "{told}");
    put("b/second").ok();
    assert!(has("backup-by-hand"));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn backup_ends_at_its_deadline() {
    let mut fleet = Fleet::start();
    // The wait for this node takes longer than the deadline on any machine.
    fleet.kill(2);
    let words = ["snapshot", "backup", "--to", &fleet.text("backups"), "--deadline", "1ms"];
    fleet.run(&words).fails(5, "--deadline");
    back_up(&fleet, 0, &[]);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn diag_names_snapshots_and_overdue_backups() {
    let fleet = Fleet::start();
    let says =
        |text| String::from_utf8_lossy(&fleet.run(&["diag", "--json"]).stdout).contains(text);
    assert!(!says("backup_overdue"));
    fleet.run(&["snapshot", "create", "mine", "--node", "n1"]).ok();
    fs::write(fleet.path("data-n1/last-backup"), "1000").unwrap();
    assert!(says("dyn snapshot delete mine") && says("backup_overdue"));
    for code in ["snapshot_kept", "backup_overdue"] {
        crate::shell::sh(&fleet, &crate::advice::proposed(&fleet, code)[0]);
    }
    assert!(!says("snapshot_kept") && !says("backup_overdue"));
}
