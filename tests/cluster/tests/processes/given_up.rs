//! An operator removes a region that is not lost. The regions run in turns, as if they were cut.

use std::ops::Range;

use serde_json::Value;

use crate::fleet::Fleet;
use crate::hosts::until;
use crate::regions::run;

const EU: Range<usize> = 0..3;
const US: Range<usize> = 3..6;

fn start(fleet: &mut Fleet, nodes: Range<usize>) {
    for node in nodes {
        let address = fleet.address(node).to_owned();
        fleet.start_node_with(node, &address, &[]);
    }
}

/// Runs a command until it succeeds.
fn insist(fleet: &Fleet, line: &str) {
    until(line, || run(fleet, line).code == Some(0));
}

fn apply(fleet: &Fleet, changes: &str, consent: &str) {
    until(changes, || {
        let plan = run(fleet, &format!("cluster plan {changes} --json")).stdout;
        let Ok(plan) = serde_json::from_slice::<Value>(&plan) else { return false };
        let id = plan["plan"].as_str().unwrap();
        run(fleet, &format!("cluster apply --plan {id} {changes} {consent}")).code == Some(0)
    });
}

fn give_up(fleet: &Fleet, nodes: Range<usize>) {
    let options = |name| String::from_iter(nodes.clone().map(|it| format!(" {name} n{}", it + 1)));
    apply(fleet, &format!("--replicas 3 {}", options("--remove")), &options("--yes-remove"));
    insist(fleet, "put b/next v --quorum majority");
}

fn has_problem(fleet: &Fleet, options: &str, code: &str) -> bool {
    let told = run(fleet, &format!("diag --json {options}")).stdout;
    String::from_utf8_lossy(&told).contains(&format!(r#""code":"{code}""#))
}

/// eu has removed us, and has deleted `b/old`. Only us runs, and has written `b/stranded`.
fn us_outlives_its_removal() -> Fleet {
    let mut fleet = Fleet::stopped(6);
    run(&fleet, "cert ca --cluster fleet --dir ~ca").ok();
    let mut create = String::from("cluster create --partitions 32 --replicas 6");
    // An address of its own, so that no other test takes the ports of the stopped nodes.
    let listen = format!("127.{}.{}.9:0", rand::random_range(1..255), rand::random::<u8>());
    for (node, n) in (0..6).zip(1..) {
        run(&fleet, &format!("cert node n{n} --ca ~ca --out ~certs")).ok();
        fleet.start_node_with(node, &listen, &[]);
        create += &format!(" --member n{n}={},zone=z{n}", fleet.address(node));
    }
    fleet.write_cluster_file();
    run(&fleet, &create).ok();
    apply(&fleet, "--region eu=z1,z2,z3 --region us=z4,z5,z6", "");
    insist(&fleet, "bucket set b quorum=local");
    run(&fleet, "put b/old v -w 6 --dw 6").ok();
    for (side, node) in [("eu", 0), ("us", 3)] {
        let options = format!("--out ~{side} --region {side} --seed {}", fleet.address(node));
        run(&fleet, &format!("cert client {side} --role admin --ca ~ca {options}")).ok();
    }
    US.for_each(|node| fleet.kill(node));
    give_up(&fleet, US);
    run(&fleet, "delete b/old --cluster ~eu -w 3 --dw 3").ok();
    EU.for_each(|node| fleet.kill(node));
    start(&mut fleet, US);
    insist(&fleet, "put b/stranded v --cluster ~us -w 3");
    fleet
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn stranded_writes_are_named_and_saved() {
    let mut fleet = us_outlives_its_removal();
    start(&mut fleet, EU);
    for node in US {
        let (status, last) = fleet.process(node).wait_for_exit();
        assert!(status.code() == Some(3) && last.contains("dyn export BUCKET --from"), "{last}");
    }
    assert!(has_problem(&fleet, "", "stranded"));
    std::fs::write(fleet.path("saved"), run(&fleet, "export b --from ~data-n4").stdout).unwrap();
    assert_eq!(run(&fleet, "import ~saved --bucket saved").code, Some(5));
    assert_eq!(run(&fleet, "get saved/stranded").ok(), "v");
    assert_eq!(run(&fleet, "get b/old").code, Some(1));
    let accept = crate::advice::proposed(&fleet, "stranded").pop().unwrap();
    assert_eq!(accept, "dyn cluster accept-loss n4 n5 n6");
    crate::shell::sh(&fleet, &accept);
    assert!(!has_problem(&fleet, "", "stranded"));
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn regions_that_removed_each_other_both_serve() {
    let mut fleet = us_outlives_its_removal();
    give_up(&fleet, EU);
    start(&mut fleet, EU);
    for side in ["--cluster ~eu", "--cluster ~us"] {
        until("the split is reported", || has_problem(&fleet, side, "split"));
        insist(&fleet, &format!("put b/k v -w 3 --pw 3 {side}"));
    }
    assert_eq!(run(&fleet, "get b/stranded --cluster ~eu").code, Some(1));
    assert_eq!(run(&fleet, "get b/old --cluster ~us").ok(), "v");
    US.for_each(|node| fleet.kill(node));
    until("the split ends with one side", || !has_problem(&fleet, "--cluster ~eu", "split"));
}
