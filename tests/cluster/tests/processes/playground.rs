//! `dyn dev stop` and the other commands that act on the running `dyn dev`.

use std::{net::SocketAddr, time::Instant};

use dynkv_tests::{
    http::request,
    limits::keep_real_limits,
    process::Process,
    wait::{WAIT_MAX, eventually},
};
use serde_json::{Value, json};

use crate::{
    dev::{Home, stop},
    survival::runtime,
};

fn members(state: &Value, list: &str, member: &str) -> Vec<Value> {
    state[list].as_array().unwrap().iter().map(|it| it[member].clone()).collect()
}

/// How `node` sees `other`.
fn seen(home: &Home, node: &str, other: &str) -> Value {
    let status = home.json(&["status", "--from", node]);
    let peers = status["nodes"][0]["peers"].as_array().unwrap();
    peers.iter().find(|peer| peer["node"] == other).unwrap().clone()
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn crashed_node_returns_and_gets_what_it_missed() {
    let home = Home::new();
    home.run(&["dev", "stop", "n3"]).fails(6, "does not run in");
    let dev = home.dev();
    home.run(&["put", "carts/alice", "old", "-w", "3"]).ok();
    let told = home.run(&["dev", "stop", "n3"]).ok();
    assert!(told.starts_with("n3 has crashed\nthe other nodes have noticed it after"), "{told}");
    assert_eq!(seen(&home, "n1", "n3")["state"], "down");
    let state = home.json(&["dev", "status"]);
    assert_eq!(members(&state, "nodes", "state"), ["running", "running", "stopped"]);

    home.run(&["dev", "stop", "n3"]).fails(3, "n3 does not run");
    home.run(&["dev", "pause", "n3"]).fails(3, "n3 does not run");
    home.run(&["dev", "start", "n1"]).fails(3, "n1 runs already");
    home.run(&["dev", "start", "n9"]).fails(3, "use one of n1, n2, n3");
    home.run(&["dev", "cut", "n1", "n1"]).fails(3, "itself");
    home.run(&["dev", "slow", "n1", "--by", "2s"]).fails(3, "at most 1s");

    home.run(&["put", "carts/alice", "new"]).ok();
    let told = home.run(&["dev", "start", "n3"]).ok();
    assert!(told.contains("n3 runs again\nit has all that it missed after"), "{told}");
    let versions = home.run(&["ring", "locate", "carts/alice", "--versions"]).ok();
    assert!(versions.contains("all 3 home replicas are equal"), "{versions}");

    let mut killed = dev;
    killed.kill();
    home.run(&["dev", "status"]).fails(6, "does not run in");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn paused_node_goes_on() {
    keep_real_limits();
    let home = Home::new();
    let dev = home.dev();
    let told = home.run(&["dev", "pause", "n2"]).ok();
    assert!(told.contains("n2 hangs") && told.contains("noticed"), "{told}");
    home.run(&["dev", "pause", "n2"]).fails(3, "paused already");
    home.run(&["put", "carts/alice", "new"]).ok();
    assert!(home.run(&["dev", "start", "n2"]).ok().contains("n2 goes on\nit has all"));
    assert!(home.run(&["dev", "stop", "n2", "--graceful"]).ok().contains("stopped gracefully"));
    home.run(&["dev", "start", "n2"]).ok();
    // A paused node can crash, and does not prevent an end in order.
    home.run(&["dev", "pause", "n1"]).ok();
    home.run(&["dev", "stop", "n1"]).ok();
    home.run(&["dev", "pause", "n3"]).ok();
    stop(dev);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn cuts_and_delays_concern_nodes() {
    keep_real_limits();
    let home = Home::new();
    let _dev = home.dev();
    let told = home.run(&["dev", "cut", "n1", "n2"]).ok();
    assert!(told.contains("cut off from each other") && told.contains("noticed"), "{told}");
    // Both nodes answer: clients still reach them.
    assert_eq!(seen(&home, "n1", "n2")["state"], "down");
    assert_eq!(seen(&home, "n2", "n1")["state"], "down");
    assert_eq!(seen(&home, "n3", "n1")["state"], "up");
    assert!(home.run(&["dev", "heal"]).ok().contains("up to date after"));
    assert_eq!(seen(&home, "n1", "n2")["state"], "up");

    let state = home.json(&["dev", "cut", "n1", "n3", "--one-way"]);
    assert_eq!(state["cuts"], json!([{"from": "n1", "to": "n3"}]));
    home.run(&["dev", "heal"]).ok();

    home.run(&["dev", "slow", "n2", "--by", "60ms"]).ok();
    home.run(&["put", "carts/alice", "new", "-w", "3"]).ok();
    let is_late = || seen(&home, "n1", "n2")["rtt_us"].as_u64().unwrap() > 30_000;
    let give_up = Instant::now() + WAIT_MAX;
    while !is_late() {
        assert!(Instant::now() < give_up, "n2 is not slow");
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn wiped_and_new_nodes_copy_their_data() {
    let home = Home::new();
    let dev = home.dev();
    home.run(&["dev", "load", "100"]).ok();
    for key in ["alice", "bob", "carol"] {
        home.run(&["put", &format!("carts/{key}"), "2 apples", "-w", "3"]).ok();
    }
    home.run(&["dev", "load", "0"]).ok();
    let told = home.run(&["dev", "wipe", "n2"]).ok();
    assert!(told.contains("n2 runs with an empty disk\nit has copied its data"), "{told}");
    home.run(&["node", "removable", "n1", "--wait"]).ok();
    let versions = home.run(&["ring", "locate", "carts/alice", "--versions"]).ok();
    assert!(versions.contains("all 3 home replicas are equal"), "{versions}");

    home.run(&["transfers", "pace", "fast"]).ok();
    let told = home.run(&["dev", "add"]).ok();
    let pace = || home.json(&["transfers", "pace", "--node", "n4"])["nodes"][0].clone();
    let is_fast = async || (pace()["background_share"] == 20).then_some(());
    runtime().block_on(eventually("n4 has the pace", is_fast));
    assert!(told.contains("n4 joins the cluster\nit has its share of the data after"), "{told}");
    assert_eq!(members(&home.json(&["ring", "show"]), "members", "node").len(), 4);
    stop(dev);
    let mut dev = home.start_dev();
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    assert_eq!(ready["nodes"].as_array().unwrap().len(), 4);
    assert_eq!(home.run(&["get", "carts/bob"]).stdout, b"2 apples");

    let plan = home.json(&["cluster", "plan", "--leave", "n4"]);
    let plan = plan["plan"].as_str().unwrap();
    home.run(&["cluster", "apply", "--leave", "n4", "--plan", plan]).ok();
    runtime().block_on(eventually("n4 has left", async || {
        (members(&home.json(&["dev", "status"]), "nodes", "node").len() == 3).then_some(())
    }));
    home.run(&["dev", "start", "n4"]).fails(3, "there is no node n4");
    stop(dev);
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn playground_is_for_this_machine() {
    let home = Home::new();
    let mut dev: Process = home.start_dev();
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    let at: SocketAddr = ready["http"].as_str().unwrap().parse().unwrap();
    let shown = request(at, "GET", "/v1/dev", &[], "").await.json();
    assert_eq!((&shown["cuts"], &shown["load"]), (&json!([]), &Value::Null));
    assert_eq!(shown["nodes"][0]["address"], ready["nodes"][0]["address"]);

    let page = [("origin", "http://evil.example")];
    let cut = json!({"action": "cut", "from": "n1", "to": "n2"}).to_string();
    assert_eq!(request(at, "POST", "/v1/dev", &page, &cut).await.status, 403);
    assert_eq!(request(at, "GET", "/v1/dev", &[], "").await.json(), shown);
    let done = request(at, "POST", "/v1/dev", &[], &cut).await;
    assert_eq!(
        (done.status, members(&done.json(), "cuts", "to")),
        (200, vec!["n2".into(), "n1".into()])
    );
    for (body, expected) in
        [("{", "JSON"), ("{\"action\":\"stop\"}", "node"), ("{\"action\":\"x\"}", "wipe")]
    {
        let refused = request(at, "POST", "/v1/dev", &[], body).await;
        let detail = refused.json()["detail"].as_str().unwrap().to_owned();
        assert!(refused.status >= 400 && detail.contains(expected), "{refused:?}");
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn disk_is_refilled_while_the_others_are_cut_off() {
    keep_real_limits();
    let home = Home::new();
    let _dev = home.dev();
    home.run(&["put", "carts/alice", "2 apples", "-w", "3"]).ok();
    home.run(&["dev", "cut", "n1", "n2"]).ok();
    // This ends when the data is copied, or when it has waited long enough.
    let mut wipe = dynkv_tests::process::command(crate::DYN, &home.path(""));
    let mut wipe = Process::start(wipe.args(["dev", "wipe", "n3"]));
    wipe.wait_for("empty disk");
    let give_up = Instant::now() + 3 * WAIT_MAX;
    loop {
        let told = home.run(&["transfers"]).ok();
        if told.starts_with("nothing moves:") {
            break;
        }
        assert!(Instant::now() < give_up, "{told}");
    }
    assert_eq!(seen(&home, "n1", "n2")["state"], "down");
    assert_eq!(home.run(&["get", "carts/alice", "--pr", "2"]).ok(), "2 apples");
}
