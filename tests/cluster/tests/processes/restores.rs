//! Restores that must neither harm other hosts nor undo revocations.

use std::fs;

use dynkv_client::{Client, ClusterFile};
use dynkv_tests::{
    process::{command, run},
    wait::eventually,
};

use crate::{
    DYN,
    backup::{check_all, filled},
    fleet::Fleet,
    survival::runtime,
};

fn restore(fleet: &Fleet, backup: &str, node: usize, to: &str, more: &[&str]) {
    let (backup, node) = (fleet.text(&format!("backups/{backup}")), format!("n{}", node + 1));
    let words = ["snapshot", "restore", &backup, "--node", &node, "--data-dir", to];
    fleet.run(&[&words[..], &["--whole-cluster"], more].concat()).ok();
}

fn back_up(fleet: &Fleet, name: &str) {
    fleet.run(&["snapshot", "backup", name, "--to", &fleet.text("backups")]).ok();
}

/// Stops a node, and replaces its data by a backup.
fn restore_in_place(fleet: &mut Fleet, backup: &str, node: usize) {
    fleet.kill(node);
    let data = fleet.text(&format!("data-n{}", node + 1));
    fs::remove_dir_all(&data).unwrap();
    restore(fleet, backup, node, &data, &[]);
}

/// Three stopped nodes with the certificates of `live`, restored from its backup `s`.
fn spare_of(live: &Fleet, more: &[&str]) -> Fleet {
    let spare = Fleet::stopped(3);
    for name in ["ca", "certs", "keys.ndjson"] {
        std::os::unix::fs::symlink(live.path(name), spare.path(name)).unwrap();
    }
    for node in 0..3 {
        restore(live, "s", node, &spare.text(&format!("data-n{}", node + 1)), more);
    }
    spare
}

fn start_all(fleet: &mut Fleet) {
    (0..3).for_each(|node| fleet.start_node(node));
    fleet.write_cluster_file();
    fleet.run(&["node", "removable", "n1", "--wait"]).ok();
}

/// Starts n3 of `spare` with the seeds of `live`, and expects that it gives way.
fn stray_is_refused(live: &Fleet, spare: &mut Fleet) {
    let seeds = ["--seed", live.address(0), "--seed", live.address(1)];
    spare.start_node_with(2, "127.0.0.1:0", &seeds);
    spare.process(2).wait_for("refusing");
    spare.kill(2);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn host_with_another_backup_spreads_no_delete() {
    let mut fleet = filled();
    back_up(&fleet, "monday");
    fleet.run(&["delete", "b/k1", "-w", "3"]).ok();
    back_up(&fleet, "tuesday");
    for (node, backup) in ["monday", "monday", "tuesday"].into_iter().enumerate() {
        restore_in_place(&mut fleet, backup, node);
    }
    (0..3).for_each(|node| fleet.start_node(node));
    fleet.process(2).wait_for("refusing");
    fleet.write_cluster_file();
    assert_eq!(fleet.run(&["get", "b/k1"]).ok(), "1");
    fleet.kill(2);
    fs::remove_dir_all(fleet.path("data-n3")).unwrap();
    fleet.start_node(2);
    fleet.run(&["node", "removable", "n1", "--wait"]).ok();
    check_all(&fleet);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn rehearsal_runs_beside_the_live_cluster() {
    let mut live = filled();
    back_up(&live, "s");
    live.run(&["put", "b/k1", "live"]).ok();
    let mut spare = spare_of(&live, &[]);
    (0..2).for_each(|node| spare.start_node(node));
    spare.write_cluster_file();
    let status = String::from_utf8(spare.run(&["status", "--json"]).stdout).unwrap();
    assert!(status.contains(spare.address(0)) && !status.contains(live.address(2)), "{status}");
    // The address of n3 is not known yet.
    let words = ["snapshot", "backup", "--to", &spare.text("backups")];
    runtime().block_on(eventually("a backup without n3", async || {
        (spare.run(&words).code == Some(0)).then_some(())
    }));
    spare.start_node_with(2, "127.0.0.1:0", &["--advertise", live.address(2)]);
    runtime().block_on(eventually("clients refuse the live n3", async || {
        let status = String::from_utf8(spare.run(&["status", "--json"]).stdout).unwrap();
        status.contains("does not come from the same restore").then_some(())
    }));
    check_all(&spare);
    spare.kill(2);
    spare.start_node(2);
    spare.write_cluster_file();
    spare.run(&["node", "removable", "n1", "--wait"]).ok();
    check_all(&spare);
    spare.run(&["put", "b/k1", "spare", "-w", "3"]).ok();
    assert_eq!(live.run(&["get", "b/k1", "-r", "3"]).ok(), "live");

    // A restore into the old directory supersedes that directory, until it is moved away.
    live.kill(0);
    restore(&live, "s", 0, &live.text("data-n1/restored"), &[]);
    let mut start = live.node_command("n1", &live.path("data-n1"), "127.0.0.1:0");
    run(&mut start).fails(3, "set data_dir to");
    fs::rename(live.path("data-n1/restored"), live.path("elsewhere")).unwrap();
    live.start_node(0);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn spare_of_an_absent_host_joins_only_the_rehearsal() {
    let mut live = filled();
    live.kill(2);
    back_up(&live, "s");
    let mut spare = spare_of(&live, &["--new-addresses"]);
    let history = live.run(&["cluster", "history"]).ok();
    stray_is_refused(&live, &mut spare);
    assert_eq!(live.run(&["cluster", "history"]).ok(), history);
    start_all(&mut spare);
    check_all(&spare);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn two_restores_of_one_backup_stay_apart() {
    let rotate = |fleet: &Fleet, to: &str| {
        fleet.run(&["snapshot", "backup", "--to", to, "--keep", "1"]).ok();
        fs::read_dir(to).unwrap().flatten().filter(|entry| entry.path().is_dir()).count()
    };
    let mut live = filled();
    let shared = live.text("shared");
    back_up(&live, "s");
    assert_eq!(rotate(&live, &shared), 1);
    (0..3).for_each(|node| restore_in_place(&mut live, "s", node));
    start_all(&mut live);
    stray_is_refused(&live, &mut spare_of(&live, &[]));
    check_all(&live);

    // Each past keeps one backup.
    let mut spare = spare_of(&live, &["--new-addresses"]);
    start_all(&mut spare);
    assert_eq!([&live, &spare, &live, &spare].map(|fleet| rotate(fleet, &shared)), [2, 3, 3, 3]);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn running_client_follows_a_second_restore() {
    let restore_all = |fleet: &mut Fleet, started| {
        (0..3).for_each(|node| restore_in_place(fleet, "s", node));
        for node in 0..started {
            let address = fleet.address(node).to_owned();
            fleet.start_node_with(node, &address, &[]);
        }
    };
    let mut fleet = Fleet::start();
    back_up(&fleet, "s");
    restore_all(&mut fleet, 3);
    fleet.run(&["node", "removable", "n1", "--wait"]).ok();
    fleet.run(&["bucket", "set", "b", "w=3"]).ok();
    let runtime = runtime();
    let mut file = ClusterFile::load(fleet.cluster_file()).unwrap();
    file.seeds = vec![fleet.address(2).to_owned()];
    let client = runtime.block_on(Client::connect(&file)).unwrap();
    for key in 0..30 {
        runtime.block_on(client.put("b", key.to_string(), "v").into_future()).unwrap();
    }
    assert_eq!(client.view().buckets().get("b").w, 3);

    // The client's only seed stays down.
    restore_all(&mut fleet, 2);
    runtime.block_on(eventually("the client forgets the property", async || {
        (client.refresh().await.ok()?.buckets().get("b").w == 2).then_some(())
    }));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn no_backup_serves_without_most_hosts() {
    let mut fleet = Fleet::waiting();
    (0..2).for_each(|_| _ = fleet.add_node(&[]));
    fleet.write_cluster_file();
    fleet.create().ok();
    back_up(&fleet, "monday");
    back_up(&fleet, "tuesday");
    for (node, backup) in ["monday", "monday", "tuesday", "tuesday", "monday"].iter().enumerate() {
        restore_in_place(&mut fleet, backup, node);
    }
    (0..4).for_each(|node| fleet.start_node(node));
    (0..4).for_each(|node| _ = fleet.process(node).wait_for("waiting"));
    fleet.write_cluster_file();
    fleet.run(&["put", "b/k", "x", "--blind", "-w", "1", "--dw", "1"]).fails(3, "same backup");

    fleet.start_node(4);
    for node in [0, 1, 4] {
        fleet.process(node).wait_for("\"serving\"");
    }
    // The wait has ended for good.
    (0..5).for_each(|node| fleet.kill(node));
    fleet.start_node(0);
    fleet.process(0).wait_for("\"serving\"");
}

/// Writes the cluster file `NAME.toml` of a reader, with the present addresses.
fn issue(fleet: &Fleet, name: &str) -> String {
    let ca = fleet.text("ca");
    let file = fleet.text(&format!("{name}.toml"));
    let words = ["cert", "client", name, "--role", "reader", "--force", "--ca", &ca];
    fleet.run(&[&words[..], &["--out", &file, "--seed", fleet.address(0)]].concat()).ok();
    file
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn revoked_credentials_stay_revoked() {
    let mut fleet = filled();
    let by_name = fleet.text("old-till.toml");
    fs::rename(issue(&fleet, "till"), &by_name).unwrap();
    let by_file = issue(&fleet, "thief");
    back_up(&fleet, "s");
    fleet.run(&["cert", "revoke", "till"]).ok();
    fleet.run(&["cert", "revoke", "--file", &by_file]).ok();
    let renewed = issue(&fleet, "till");

    (0..3).for_each(|node| restore_in_place(&mut fleet, "s", node));
    for node in 0..3 {
        let address = fleet.address(node).to_owned();
        fleet.start_node_with(node, &address, &[]);
        // Also at the first node, before it has heard from any other.
        for file in [&by_name, &by_file] {
            fleet.run(&["get", "b/k1", "--cluster", file]).fails(6, "revoked");
        }
    }
    fleet.run(&["node", "removable", "n1", "--wait"]).ok();
    assert_eq!(fleet.run(&["get", "b/k1", "--cluster", &renewed]).ok(), "1");
    assert_eq!(fleet.run(&["cluster", "history"]).ok().matches("revoked: ").count(), 2);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn restore_on_another_machine_needs_the_record() {
    let mut fleet = filled();
    let stolen = issue(&fleet, "till");
    back_up(&fleet, "s");
    // A container has no folder for the record.
    let mut revoke = command(DYN, &fleet.path("admin.toml"));
    let told = run(revoke.args([
        "cert",
        "revoke",
        "till",
        "--force",
        "--cluster",
        &fleet.text("admin.toml"),
    ]));
    let line = told.stderr.lines().find(|line| line.starts_with('{')).unwrap().to_owned();
    told.ok();
    let record = fleet.text("record.json");
    fs::write(&record, line).unwrap();
    let foreign = fleet.text("foreign.json");
    fs::write(&foreign, r#"{"cluster":"fleet","founding":"0000000000000001","revoked":[]}"#)
        .unwrap();

    (0..3).for_each(|node| fleet.kill(node));
    let data = fleet.path("data-n1");
    fs::remove_dir_all(&data).unwrap();
    let restore = |more: &[&str]| {
        let mut restore = command(DYN, &fleet.path("host"));
        restore.args(["snapshot", "restore", &fleet.text("backups/s"), "--node=n1"]);
        run(restore.arg("--whole-cluster").arg("--data-dir").arg(&data).args(more))
    };
    restore(&[]).fails(3, "--revoked FILE");
    restore(&["--revoked", &foreign]).fails(2, "another cluster");
    restore(&["--revoked", &stolen]).fails(2, "no record of revocations");
    assert!(!data.exists());
    restore(&["--revoked", &record]).ok();
    let address = fleet.address(0).to_owned();
    fleet.start_node_with(0, &address, &[]);
    fleet.run(&["get", "b/k1", "--cluster", &stolen]).fails(6, "revoked");
}
