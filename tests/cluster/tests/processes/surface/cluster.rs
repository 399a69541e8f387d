//! The JSON and exit codes of the commands that operate a cluster, and the metrics of its nodes.

use dynkv_tests::process::Process;
use serde_json::Value;

use super::shell::{Shell, each, is_moving, is_settled};

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];

#[test]
#[ignore = "`.ci/run clusters`"]
fn cluster_keeps_its_fields_and_exit_codes() {
    let mut shell = Shell::new();
    let (mut nodes, members) = start_nodes(&mut shell);
    shell.json(&format!("cluster create | --partitions 16 {members}"));
    for node in &mut nodes {
        shell.note("node start", &node.wait_for("serving"));
    }
    shell.until("status", is_settled);
    use_keys(&mut shell);
    maintain(&mut shell);
    change_members(&mut shell);
    nodes.pop();
    miss_a_node(&mut shell);
    nodes.clear();
    shell.exits(6, "get | b/k --timeout 100ms");
    shell.facts.check("cluster");
}

/// Starts the nodes. Returns them with the flags that make them members.
fn start_nodes(shell: &mut Shell) -> (Vec<Process>, String) {
    shell.run("cert ca --cluster shop --dir ca").ok();
    let (mut nodes, mut members, mut seeds) = (Vec::new(), String::new(), String::new());
    for node in NODES {
        shell.run(&format!("cert node {node} --ca ca --out certs")).ok();
        let start = format!(
            "node start | --listen 127.0.0.1:0 --data-dir {node} --ca certs/ca.pem \
             --certificate certs/{node}.pem --key certs/{node}.key {seeds}"
        );
        let (process, listening) = shell.start(&start, "listening");
        let address = listening["address"].as_str().unwrap();
        members += &format!(" --member {node}={address},host={node}");
        seeds += &format!(" --seed {address}");
        nodes.push(process);
    }
    shell.run(&format!("cert client ops --role admin --ca ca --out admin.toml {seeds}")).ok();
    (nodes, members)
}

fn use_keys(shell: &mut Shell) {
    shell.json("bucket set | b r=3 w=3");
    shell.json("bucket show | b");
    shell.json("bucket list");
    shell.exits(1, "get | b/k");
    shell.exits(2, "put | b/k v --context wrong");
    shell.exits(1, "delete | b/never");
    shell.json("put | b/k v -w 3 --meta by=me --content-type text/plain");
    shell.json("get | b/k");
    shell.write("keys.ndjson", r#"{"key": "i", "value": "v"}"#);
    shell.json("import | keys.ndjson --bucket b --verify");
    shell.json("put | b/read v -w 3");
    let read = shell.json("get | b/read");
    shell.write("read.ndjson", &read.to_string());
    assert_eq!(shell.json("import | read.ndjson")["unchanged"], 1);
    std::fs::write(shell.dir.path().join("binary"), [0xff]).unwrap();
    shell.json("put | b/ff --file binary -w 3 --key-hex");
    shell.json("get | b/ff --key-hex");
    shell.json("put | b/k w -w 3 --blind");
    assert_eq!(shell.run("get b/k").code, Some(4));
    shell.json("ls | b");
    shell.json("ring locate | b/k --versions");
    shell.json("delete | b/k");
    shell.json("bench | --keys 50 --phases load,c --seconds 0.5 --in-flight 4");
}

fn maintain(shell: &mut Shell) {
    shell.json("ring show");
    shell.until("merkle roots | n1", |roots| roots["building"] == 0);
    shell.until("merkle diff | n1 n2 --keys", |diff| each(&diff["differing"]).count() == 0);
    shell.until("repair start | --wait", |_| true);
    shell.json("repair status");
    shell.json("repair stop");
    shell.json("verify");
    shell.json("cluster features");
    shell.json("cluster enable | moving");
    for what in ["gone --force", "--node n9 --force", "--serial 1"] {
        shell.json(&format!("cert revoke | {what}"));
    }
    let metrics = shell.json("metrics");
    for node in NODES {
        shell.facts.metrics("dynkv_", metrics[node].as_str().unwrap());
    }
}

fn change_members(shell: &mut Shell) {
    shell.json("cluster plan | --join n5 --leave n1 --zone n2=east --partitions");
    shell.json("cluster plan | --replace n1=n5");
    shell.slow_down_transfers();
    shell.json("transfers limit | 1KiB");
    let plan = shell.json("cluster plan | --weight n1=3");
    shell.json(&format!("cluster apply | --weight n1=3 --plan {}", plan["plan"].as_str().unwrap()));
    shell.until("transfers", is_moving);
    shell.json("cluster history");
}

fn miss_a_node(shell: &mut Shell) {
    let is_down = |peer: &Value| peer["node"] == "n4" && peer["connected"] == false;
    shell.until("status | --timeout 1s", |status| {
        each(&status["nodes"]).filter(|node| each(&node["peers"]).any(is_down)).count() == 3
    });
    let is_home = |node: &Value| node["node"] == "n4" && node["home"] == true;
    let key = (0..100).map(|number| format!("b/k{number}")).find(|key| {
        let place = shell.json(&format!("ring locate | {key}"));
        each(&place["fallbacks"]).all(|node| node["node"] != "n4")
    });
    let key = key.expect("a key of n4");
    shell.json(&format!("put | {key} v --blind"));
    shell.exits(3, &format!("get | {key} --pr 3 --timeout 1s"));
    shell.until(&format!("ring locate | {key} --versions --timeout 1s"), |place| {
        let mut states = each(&place["nodes"]).flat_map(|node| each(&node["states"]));
        each(&place["nodes"]).any(is_home) && states.any(|state| state["hint_for"] == "n4")
    });
    shell.until("hints list | --timeout 1s", |list| list["hints"] != 0);
    shell.json("hints show | n4");
    shell.until("hints drain | --timeout 1s", |drain| drain["left"] != 0);
    shell.until("cluster plan | --remove n4 --timeout 1s", |_| true);
    shell.exits(5, "verify | --timeout 1s");
}
