//! The views of a cluster in a terminal: of a slow node, and of many hosts.
#![cfg(target_os = "linux")]

mod pages;

use std::fs;
use std::path::Path;

use dynkv_tests::limits::keep_real_limits;
use dynkv_tests::process::{Process, command, run};

use crate::DYN;
use crate::dev::{Home, stop};
use crate::hosts::{Shop, until, wait_for};

const VIEWS: [&str; 6] = ["ring show", "status", "diag", "hints list", "merkle diff", "transfers"];

/// What `dyn` shows in a terminal of 100 by 30.
pub(crate) fn terminal(home: &Path, cluster_file: Option<&str>, words: &str) -> String {
    let mut script = command("script", home);
    script.current_dir(home).envs(cluster_file.map(|file| ("DYN_CLUSTER", file)));
    script.args(["-qc", &format!("stty cols 100 rows 30; '{DYN}' {words}"), "/dev/null"]);
    let shown = String::from_utf8(run(script.env("SHELL", "/bin/sh")).stdout).unwrap();
    shown.replace('\r', "")
}

/// The same, and it must fit.
fn screen(home: &Path, cluster_file: Option<&str>, words: &str) -> String {
    let shown = terminal(home, cluster_file, words);
    let rows: usize = shown.lines().map(|line| line.chars().count().div_ceil(100).max(1)).sum();
    assert!((1..30).contains(&rows), "dyn {words}:\n{shown}");
    shown
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn node_that_its_peers_reach_is_slow_and_not_down() {
    keep_real_limits();
    let home = Home::new();
    let dev = home.dev();
    home.run(&["dev", "slow", "n3", "--by", "1s"]).ok();
    for view in VIEWS {
        // The peers may suspect it at first, until they are used to its delay.
        until(view, || {
            let shown = screen(&home.path(""), None, view);
            shown.contains("slow") && !shown.contains("down") && !shown.contains("--replace")
        });
    }
    let member = &home.json(&["ring", "show"])["members"][2];
    assert_eq!([&member["state"], &member["condition"]], ["up", "slow"]);
    stop(dev);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn answers_without_a_node_are_incomplete() {
    let home = Home::new();
    let _dev = home.dev();
    assert!(home.run(&["hints"]).ok().starts_with("no hints: "));
    let shows = |args: &[&str], code, text: &str| {
        let ran = home.run(args);
        ran.code == Some(code) && String::from_utf8_lossy(&ran.stdout).contains(text)
    };
    until("the trees are built", || shows(&["merkle", "diff"], 0, "are equal"));
    home.run(&["dev", "stop", "n3"]).ok();
    assert!(shows(&["hints", "list"], 5, "n3 did not answer"));
    assert!(shows(&["hints", "--json"], 5, r#""complete":false"#));
    assert!(shows(&["merkle", "diff"], 5, "the available replicas of 256 partitions are equal"));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn hosts_that_have_just_died_are_down() {
    keep_real_limits();
    let shop = Shop::new();
    let steps = shop.init(&[1, 2, 3], "--cores 4").ok();
    let mut hosts = [1, 2, 3].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 2));
    shop.create(&steps);
    hosts[1..].iter_mut().for_each(Process::kill);
    let members = &shop.json("ring show --json")["members"];
    assert!((2..6).all(|at| members[at]["condition"] == "down"), "{members}");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn each_view_of_many_hosts_fits_a_screen() {
    let count = if std::env::var_os("DYNKV_FULL").is_some() { 12 } else { 7 };
    let shop = Shop::new();
    let view = |words: &str| screen(shop.dir.path(), Some("shop/ops.toml"), words);
    let shows = |words: &str, text: &str| until(text, || view(words).contains(text));
    let steps = shop.init(&Vec::from_iter(1..=count), "--cores 4").ok();
    let mut hosts = Vec::from_iter((1..=count).map(|number| shop.start(number, "")));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 2));
    let create = steps.rsplit_once("dyn ").unwrap().1;
    shop.run(create).ok();
    let import = |bucket: &str| {
        let rows = String::from_iter((0..200).map(|key| format!("{key},{}\n", "x".repeat(9000))));
        fs::write(shop.dir.path().join("rows.csv"), format!("k,v\n{rows}")).unwrap();
        shop.run(&format!("import rows.csv --bucket {bucket} --key k --value v")).ok();
    };
    import("before");
    shows("status", "all nodes see each other");
    VIEWS.iter().for_each(|words| drop(view(words)));

    // The name of a host covers its second node, or the command says that it does not.
    shows("merkle diff db1 db3", "db1-2 and db3-2 share");
    assert!(view("merkle diff db1 db3 --json").contains("without db3-2"));
    hosts[2].kill();
    shows("status", "down for all nodes that answer: db3, db3-2");
    import("during");
    assert!(view("hints show db3 --limit 20").contains("  db3-2\n"));
    assert!(view("diag").contains("host db3: is down"));
    VIEWS.iter().for_each(|words| drop(view(words)));
    hosts[2] = shop.start(3, "");
    shows("hints list", "no node keeps a write for another");

    // The new host gets its limit before it joins, so that the move outlasts the test.
    shop.init(&[20], "--cores 4").ok();
    let configuration = shop.dir.path().join("shop/db20/node.toml");
    let text = fs::read_to_string(&configuration).unwrap();
    fs::write(&configuration, text.replace("join = true", "")).unwrap();
    let _new = shop.start(20, "");
    for node in ["db20", "db20-2"] {
        until(node, || shop.run(&format!("transfers limit 1KiB --node {node}")).code == Some(0));
    }
    let plan = shop.run("cluster plan --join db20").ok();
    shop.run(plan.rsplit_once("dyn ").unwrap().1).ok();
    VIEWS.iter().for_each(|words| shows(words, "on the move (joining: db20, db20-2)"));
    shows("merkle diff", "no difference was found, except that new replicas");
}
