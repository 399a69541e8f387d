//! Disks that are full, or that hang: the node says so, the others help, and it recovers by itself.

use std::{path::Path, process::Command, time::Duration};

use dynkv_tests::{limits::keep_real_limits, process::run, wait::eventually};
use serde_json::Value;

use crate::{
    fleet::Fleet,
    membership::fill_up,
    namespaces::{self, Isolation},
    sick,
    survival::runtime,
};

/// A cluster whose third node has its data on a file system of its own.
pub(crate) fn with_mount(mount: impl FnOnce(&Path)) -> Fleet {
    let mut fleet = Fleet::start();
    fleet.process(2).terminate();
    fleet.process(2).wait_for_exit();
    let (data, copy) = (fleet.path("data-n3"), fleet.path("copy"));
    std::fs::rename(&data, &copy).unwrap();
    std::fs::create_dir(&data).unwrap();
    mount(&data);
    run(Command::new("cp").arg("-a").arg(copy.join(".")).arg(&data)).ok();
    fleet.start_node(2);
    fleet.process(2).wait_for("serving");
    fleet
}

fn disk_problem(fleet: &Fleet) -> String {
    let status: Value = serde_json::from_str(&fleet.run(&["status", "--json"]).ok()).unwrap();
    let nodes = status["nodes"].as_array().unwrap();
    let third = nodes.iter().find(|node| node["node"] == "n3").unwrap();
    third["disk_problem"].as_str().unwrap_or("no answer").to_owned()
}

fn wait_for_problem(fleet: &Fleet, expected: fn(&str) -> bool) {
    let found = async || expected(&disk_problem(fleet)).then_some(());
    runtime().block_on(eventually("the status shows the state of the disk", found));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn full_disk_accepts_deletes_and_recovers() {
    let test = "disks::full_disk_accepts_deletes_and_recovers";
    if !namespaces::run_isolated(test, Isolation::FileSystems) {
        return;
    }
    let fleet = with_mount(|data| {
        run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"]).arg(data)).ok();
    });
    // With `pw=3`, a write succeeds only if the third node accepts it.
    fleet.run(&["bucket", "set", "strict", "w=3", "pw=3"]).ok();
    fleet.run(&["put", "strict/old", "value"]).ok();
    // Its tombstone keeps the ids of these changes, and has more than 1 KiB.
    for _ in 0..60 {
        fleet.run(&["map", "assign", "strict/busy", "field", "value"]).ok();
    }
    let watch = sick::watch(&fleet, "full");
    let ballast = fleet.path("data-n3/ballast");
    fill_up(&ballast, 1024 * 1024);
    wait_for_problem(&fleet, |problem| problem.contains("nearly full"));
    for key in 0..10 {
        fleet.run(&["put", &format!("k{key}"), "value", "--timeout", "2s"]).ok();
    }
    let refused = fleet.run(&["put", "strict/new", "value", "--timeout", "2s"]);
    assert!(refused.stderr.contains("nearly full"), "{}", refused.stderr);
    fleet.run(&["delete", "strict/old"]).ok();
    fleet.run(&["delete", "strict/busy"]).ok();
    let snapshot = fleet.run(&["snapshot", "create", "s"]);
    assert!(snapshot.code == Some(3) && snapshot.stderr.contains("n3 "), "{snapshot:?}");
    assert!(String::from_utf8_lossy(&snapshot.stdout).contains("nearly full"), "{snapshot:?}");
    sick::check_commands(&fleet, "full", watch);

    std::fs::remove_file(ballast).unwrap();
    wait_for_problem(&fleet, str::is_empty);
    fleet.run(&["put", "strict/k", "value"]).ok();
}

/// A frozen file system. It thaws also if the test fails, or its node could not be killed.
struct Frozen(std::path::PathBuf);

impl Frozen {
    fn new(path: std::path::PathBuf) -> Frozen {
        run(Command::new("fsfreeze").arg("--freeze").arg(&path)).ok();
        Frozen(path)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.0)).ok();
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn hanging_disk_is_reported_and_avoided() {
    keep_real_limits();
    let test = "disks::hanging_disk_is_reported_and_avoided";
    if !namespaces::run_isolated(test, Isolation::FileSystems) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    // Only the real root user may mount a file as a disk, and freeze it.
    let probe = format!(
        "truncate -s 300M {image} && mkfs.ext4 -q {image} && mkdir {image}.mount && mount -o loop {image} {image}.mount && umount {image}.mount && fsfreeze --version",
        image = image.display()
    );
    let probe = Command::new("sh").args(["-c", &probe]).output().unwrap();
    if !probe.status.success() {
        let reason = String::from_utf8_lossy(&probe.stderr).trim().replace('\n', "; ");
        dynkv_tests::skip(&format!("it needs a disk of its own: {reason}"));
        return;
    }
    let fleet = with_mount(|data| {
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(data)).ok();
    });
    let watch = sick::watch(&fleet, "hanging");
    let frozen = Frozen::new(fleet.path("data-n3"));
    fleet.run(&["put", "a", "1"]).ok();
    wait_for_problem(&fleet, |problem| problem.contains("has not completed a write"));
    for key in 0..10 {
        let put = fleet.run(&["put", &format!("k{key}"), "value", "--timeout", "2s"]);
        assert!(!put.ok().contains("twice"));
    }
    sick::check_commands(&fleet, "hanging", watch);
    drop(frozen);
    wait_for_problem(&fleet, str::is_empty);
    std::thread::sleep(Duration::from_millis(100));
    fleet.run(&["get", "k1", "-r", "3", "--pr", "3"]).ok();
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn journals_beyond_their_limit_are_reported() {
    let fleet = Fleet::start();
    let metric = |name: &str| -> u64 {
        let all: Value = serde_json::from_str(&fleet.run(&["metrics", "--json"]).ok()).unwrap();
        let mut lines = all["n3"].as_str().unwrap().lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap()
    };
    let wait_for_nodes = |expected: &[&str]| {
        runtime().block_on(eventually(
            "dyn diag names the nodes with large journals",
            async || {
                let diag: Value =
                    serde_json::from_slice(&fleet.run(&["diag", "--json"]).stdout).ok()?;
                let problems = diag["problems"].as_array()?.iter();
                let nodes = problems.filter(|it| it["code"] == "journals").map(|it| &it["node"]);
                nodes.eq(expected).then_some(())
            },
        ));
    };
    assert_eq!(metric("dynkv_journal_bytes_max"), 128 << 20);
    // The running engine does not know this journal, so it never deletes it.
    let journal = fleet.path("data-n3/store/1000.jnl");
    let mut noise = vec![0; 129 << 20];
    rand::fill(&mut noise[..]);
    std::fs::write(&journal, noise).unwrap();
    wait_for_nodes(&["n3"]);
    assert!(metric("dynkv_journal_bytes") > 128 << 20);
    fleet.run(&["put", "k", "v", "-w", "3"]).ok();
    std::fs::remove_file(journal).unwrap();
    wait_for_nodes(&[]);
}
