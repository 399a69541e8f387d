//! Restores that must not harm other hosts.

use std::fs;

use dynkv_tests::{process::run, wait::eventually};

use crate::{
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

#[test]
fn host_with_another_backup_spreads_no_delete() {
    let mut fleet = filled();
    back_up(&fleet, "monday");
    fleet.run(&["delete", "b/k1", "-w", "3"]).ok();
    back_up(&fleet, "tuesday");
    for (node, backup) in ["monday", "monday", "tuesday"].into_iter().enumerate() {
        fleet.kill(node);
        let data = fleet.text(&format!("data-n{}", node + 1));
        fs::remove_dir_all(&data).unwrap();
        restore(&fleet, backup, node, &data, &[]);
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
fn rehearsal_runs_beside_the_live_cluster() {
    let (mut live, mut spare) = (filled(), Fleet::stopped(3));
    back_up(&live, "s");
    live.run(&["put", "b/k1", "live"]).ok();
    for name in ["ca", "certs", "keys.ndjson"] {
        std::os::unix::fs::symlink(live.path(name), spare.path(name)).unwrap();
    }
    for node in 0..3 {
        restore(
            &live,
            "s",
            node,
            &spare.text(&format!("data-n{}", node + 1)),
            &["--new-addresses"],
        );
    }
    (0..2).for_each(|node| spare.start_node(node));
    spare.write_cluster_file();
    // The address of n3 is not known yet.
    let words = ["snapshot", "backup", "--to", &spare.text("backups")];
    runtime().block_on(eventually("a backup without n3", async || {
        (spare.run(&words).code == Some(0)).then_some(())
    }));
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
