//! `dyn status`, `dyn ring show`, `dyn diag` and the console show one state of the cluster.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use dynkv_tests::limits::keep_real_limits;
use dynkv_tests::process::run;
use serde_json::{Value, json};

use crate::console::Console;
use crate::membership::fill_up;
use crate::namespaces::{self, Isolation};
use crate::views::terminal;

const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// A state of the cluster, in which the nodes `sick` have a condition, and the others are up.
struct State<'a> {
    sick: &'a [&'a str],
    /// As in JSON.
    condition: &'a str,
    /// The problem that `dyn diag` has for these nodes.
    code: &'a str,
    /// What all four views say.
    words: &'a str,
}

impl State<'_> {
    /// The lines about missing copies, computed from the ring alone.
    fn shortages(&self, ring: &Value) -> Vec<String> {
        let is_out = |node: &Value| {
            ["down", "cut_off"].contains(&self.condition) && self.sick.iter().any(|it| node == it)
        };
        let mut counts = BTreeMap::new();
        for homes in ring["home_replicas"].as_array().unwrap() {
            let copies = homes.as_array().unwrap().iter().filter(|node| !is_out(node)).count();
            *counts.entry(copies).or_insert(0) += 1;
        }
        counts.remove(&3);
        let line =
            |(copies, count)| format!("{count} partitions with {copies} of 3 copies in reach");
        counts.into_iter().map(line).collect()
    }

    fn condition_of(&self, node: &str) -> &str {
        if self.sick.contains(&node) { self.condition } else { "up" }
    }

    fn has_badge(&self, console: &Console, node: &str) -> bool {
        let script = format!("return document.querySelector('tr[data-key={node}] td')?.innerText");
        // The playground tells why a node is down.
        let words = self.condition_of(node).replace("down", "stopped").replace('_', " ");
        console.browser.run(&script).to_string().contains(&words)
    }

    /// The first view that shows something else.
    fn difference(&self, console: &Console) -> Option<String> {
        let json = |words: &[&str]| -> Value {
            serde_json::from_slice(&console.dyn_(&[words, &["--json"]].concat()).stdout).unwrap()
        };
        let status = json(&["status"]);
        let ring = json(&["ring", "show"]);
        let diag = json(&["diag"]);
        for (at, node) in NODES.into_iter().enumerate() {
            let conditions = [&status["nodes"][at]["condition"], &ring["members"][at]["condition"]];
            let mut problems = diag["problems"].as_array().unwrap().iter();
            let has_problem = problems.any(|it| it["node"] == node && it["code"] == self.code);
            if conditions.iter().any(|it| *it != self.condition_of(node))
                || has_problem != (self.sick.contains(&node) && !self.code.is_empty())
            {
                return Some(format!("{node}: {conditions:?}, {diag}"));
            }
        }
        let shortages = self.shortages(&ring);
        // That includes the problems below the headline, which are folded.
        let page = console.browser.run("return document.body.textContent").to_string();
        let screens = ["status", "ring show", "diag"].map(|it| terminal(console.home(), None, it));
        screens.into_iter().chain([page]).find(|view| {
            !view.contains(self.words)
                || !shortages.iter().all(|line| view.contains(line))
                || view.matches(" partitions with ").count() != shortages.len()
        })
    }

    fn wait_for(&self, console: &Console) {
        console.browser.until(self.words, |_| {
            NODES.iter().all(|node| self.has_badge(console, node))
                && self.difference(console).inspect(|view| println!("{view}")).is_none()
        });
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn four_views_agree_in_each_state() {
    keep_real_limits();
    let test = "agreement::four_views_agree_in_each_state";
    if !namespaces::run_isolated(test, Isolation::FileSystems) {
        return;
    }
    // A small disk for all nodes, which vanishes with the namespace.
    run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=512m", "tmpfs", "/mnt"])).ok();
    let Some(console) = Console::start_in(tempfile::tempdir_in("/mnt").unwrap()) else { return };
    let dyn_ = |words: &str| console.dyn_(&Vec::from_iter(words.split_whitespace())).ok();
    let cut = |from: &[&str], to: &[&str], one_way: bool| {
        for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (from, to))) {
            console.act(json!({"action": "cut", "from": from, "to": to, "one_way": one_way}));
        }
    };
    dyn_("dev add");
    dyn_("dev add");

    dyn_("dev stop n5");
    State { sick: &["n5"], condition: "down", code: "node_down", words: "down" }.wait_for(&console);
    dyn_("dev start n5");

    dyn_("dev slow n5 --by 400ms");
    State { sick: &["n5"], condition: "slow", code: "node_slow", words: "slow" }.wait_for(&console);
    dyn_("dev heal");

    let (condition, code) = ("cut_off", "no_connection");
    cut(&NODES[..2], &NODES[2..], false);
    State { sick: &NODES[..2], condition, code, words: "cut off from n3, n4, n5" }
        .wait_for(&console);
    dyn_("dev heal");

    cut(&["n5"], &NODES[..4], true);
    State { sick: &["n5"], condition, code, words: "cut off from n1, n2, n3, n4" }
        .wait_for(&console);
    dyn_("dev heal");

    // With this limit, the move outlasts the test.
    let rows = String::from_iter((0..200).map(|key| format!("{key},{}\n", "x".repeat(20_000))));
    fs::write("/mnt/rows.csv", format!("k,v\n{rows}")).unwrap();
    dyn_("import /mnt/rows.csv --bucket b --key k --value v");
    dyn_("transfers limit 1KiB");
    dyn_(dyn_("cluster plan --leave n5").rsplit_once("dyn ").unwrap().1);
    State { sick: &["n5"], condition: "leaving", code: "", words: "leaving" }.wait_for(&console);

    fill_up(&console.home().join("ballast"), 4 << 20);
    State { sick: &NODES, condition: "disk_fault", code: "disk", words: "disk" }.wait_for(&console);
}
