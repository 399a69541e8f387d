//! Every command gives the right answer while the third node stays sick.
//!
//! These are the rows of the simulator's table that depend on real sockets and disks. Those for
//! disks are run by `disks.rs`. With `--nocapture`, the duration of each command is printed.

use std::time::Instant;

use dynkv_tests::limits::keep_real_limits;
use dynkv_tests::process::{CommandOutput, Process, command};

use crate::{
    DYN,
    fleet::Fleet,
    namespaces::{self, Isolation},
};

fn start_watch(fleet: &Fleet, bucket: &str) -> Process {
    let mut watch = command(DYN, fleet.dir.path());
    Process::start(
        watch.env("DYN_CLUSTER", fleet.cluster_file()).args(["watch", "--bucket", bucket]),
    )
}

/// A watch that has listed its bucket.
pub(crate) fn watch(fleet: &Fleet, bucket: &str) -> Process {
    let mut watch = start_watch(fleet, bucket);
    watch.wait_for("synced");
    watch
}

/// Uses the bucket `fault`, which `earlier` has watched since before the fault.
pub(crate) fn check_commands(fleet: &Fleet, fault: &str, mut earlier: Process) {
    let run = |line: &str| -> CommandOutput {
        let (line, begun) = (line.replace('@', fault), Instant::now());
        let output = fleet.run(&line.split(' ').collect::<Vec<_>>());
        println!("{:>6} ms  dyn {line}", begun.elapsed().as_millis());
        output
    };
    let prints = |line: &str, right: &str| assert_eq!(run(line).ok().trim(), right, "dyn {line}");
    // Each node is the first replica of some of these keys.
    for key in ["a", "b", "c", "d", "e", "f"] {
        run(&format!("put @/{key} first --if-absent")).ok();
        assert_eq!(run(&format!("put @/{key} second --if-absent")).code, Some(8));
        prints(&format!("counter add @-views/{key} 2"), "2");
        earlier.wait_for(&format!("put\t{key}\tfirst"));
    }
    run("put @/a new").ok();
    prints("get @/a", "new");
    run("delete @/b").ok();
    assert_eq!(run("get @/b").code, Some(1));
    earlier.wait_for("gone\tb");
    run("put @/c long --ttl 1h").ok();
    run("touch @/c --ttl 2h").ok();
    run("put @/d short --ttl 1s").ok();
    earlier.wait_for("gone\td");
    run("map assign @/e2 milk 3").ok();
    prints("map get @/e2", "milk\t3");

    let sorted = |text: String| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let keys = ["a", "c", "e", "e2", "f"];
    assert_eq!(sorted(run("ls --bucket @").ok()), keys);
    let listed = start_watch(fleet, fault).lines_until("synced");
    for key in keys {
        assert!(listed.iter().any(|line| line.starts_with(&format!("put\t{key}\t"))), "{listed:?}");
    }

    assert!(run("bucket list").ok().contains(fault));
    let file = fleet.text(&format!("{fault}.ndjson"));
    std::fs::write(&file, run("export @").ok()).unwrap();
    run(&format!("import {file} --bucket @-copy --verify")).ok();
    assert_eq!(sorted(run("ls --bucket @-copy").ok()), keys);

    run("bucket set @-sessions ttl=1h").ok();
    run("put @-sessions/k v").ok();
    assert!(run("get @-sessions/k --json").ok().contains("expires_ms"));
    run(&format!(
        "cert client @ --role reader --ca {} --out {file}.toml --seed {}",
        fleet.text("ca"),
        fleet.address(0)
    ))
    .ok();
    run(&format!("get @/a --cluster {file}.toml")).ok();
    run("cert revoke @").ok();
    assert_ne!(run(&format!("get @/a --cluster {file}.toml")).code, Some(0));
}

/// Commands that need the silent third node refuse, and name it.
fn check_refusals(fleet: &Fleet, fault: &str) {
    let file = fleet.text("counters.ndjson");
    std::fs::write(&file, fleet.run(&["export", &format!("{fault}-views")]).ok()).unwrap();
    for words in [&["node", "removable", "n1"][..], &["import", &file, "--bucket", "counted"]] {
        let begun = Instant::now();
        let refused = fleet.run(words);
        println!("{:>6} ms  dyn {}", begun.elapsed().as_millis(), words.join(" "));
        let said = format!("{refused:?}");
        assert!(refused.code != Some(0) && said.contains("n3"), "{said}");
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn commands_work_beside_a_paused_or_killed_node() {
    keep_real_limits();
    let mut fleet = Fleet::start();
    let [paused, killed] = ["paused", "killed"].map(|fault| watch(&fleet, fault));
    fleet.process(2).signal("STOP");
    check_commands(&fleet, "paused", paused);
    fleet.kill(2);
    check_commands(&fleet, "killed", killed);
    check_refusals(&fleet, "killed");
    let joined = fleet.add_node(&["--join"]);
    fleet.process(joined).wait_for("serving");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn commands_work_beside_a_node_that_is_cut_off() {
    keep_real_limits();
    let test = "sick::commands_work_beside_a_node_that_is_cut_off";
    if !namespaces::run_isolated(test, Isolation::Networks) {
        return;
    }
    let fleet = Fleet::start_in(namespaces::create(3));
    let [mute, unplugged] = ["mute", "unplugged"].map(|fault| watch(&fleet, fault));
    // Clients still reach the node, and it hears the other nodes.
    fleet.namespace(2).lose_to(fleet.namespace(0));
    fleet.namespace(2).lose_to(fleet.namespace(1));
    check_commands(&fleet, "mute", mute);
    fleet.namespace(2).unplug();
    check_commands(&fleet, "unplugged", unplugged);
}
