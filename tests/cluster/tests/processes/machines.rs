//! One process runs all nodes of a machine.

use std::path::Path;

use dynkv_tests::process::{CommandOutput, Process, command, run};
use serde_json::Value;

use crate::DYN;

/// Keys enough to have one in most of the partitions.
const KEYS: usize = 40;

/// A process with two nodes, which have these addresses.
struct Machine {
    process: Process,
    members: Vec<String>,
}

/// Starts the nodes `NAME-1` and `NAME-2`.
fn start(dir: &Path, name: &str, seeds: &[String]) -> Machine {
    let certs = dir.join("certs");
    let mut start = command(DYN, dir);
    start.args(["node", "start", "--json", "--listen", "127.0.0.1:0"]);
    start.arg("--data-dir").arg(dir.join(name)).arg("--ca").arg(certs.join("ca.pem"));
    start.arg("--certificate").arg(certs.join(format!("{name}.pem")));
    start.arg("--key").arg(certs.join(format!("{name}.key")));
    start.args(seeds.iter().flat_map(|seed| ["--seed", seed]));
    let mut process = Process::start(&mut start);
    let member = |_| {
        let line: Value = serde_json::from_str(&process.wait_for("listening")).unwrap();
        let [node, address] = ["node", "address"].map(|name| line[name].as_str().unwrap());
        format!("{node}={address},host={name}")
    };
    let members = (0..2).map(member).collect();
    Machine { process, members }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn lost_machine_takes_no_key_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let dyn_with = |args: &[&str]| -> CommandOutput {
        let file = dir.path().join("admin.toml");
        run(command(DYN, dir.path()).current_dir(&dir).env("DYN_CLUSTER", file).args(args))
    };
    dyn_with(&["cert", "ca", "--cluster", "machines", "--dir", "ca"]).ok();
    for name in ["a", "b"] {
        dyn_with(&["cert", "node", name, "--nodes", "2", "--ca", "ca", "--out", "certs"]).ok();
    }
    let mut first = start(dir.path(), "a", &[]);
    let address = |member: &String| {
        let (address, _) = member.split_once(',').unwrap();
        address.split_once('=').unwrap().1.to_owned()
    };
    let seeds: Vec<String> = first.members.iter().map(address).collect();
    let mut second = start(dir.path(), "b", &seeds);
    let mut client = vec!["cert", "client", "ops", "--role", "admin", "--ca", "ca"];
    client.extend(["--out", "admin.toml", "--seed", &seeds[0], "--seed", &seeds[1]]);
    dyn_with(&client).ok();
    let mut create = vec!["cluster", "create", "--partitions", "16", "--replicas", "2"];
    create.extend(first.members.iter().chain(&second.members).flat_map(|m| ["--member", m]));
    dyn_with(&create).ok();

    let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
    for key in &keys {
        dyn_with(&["put", key, key, "--blind", "-w", "2", "--pw", "2"]).ok();
    }
    second.process.kill();
    for key in &keys {
        assert_eq!(dyn_with(&["get", key, "-r", "1"]).ok().trim(), key);
    }

    first.process.terminate();
    for _ in 0..2 {
        first.process.wait_for("\"stopped\"");
    }
    let (status, errors) = first.process.wait_for_exit();
    assert_eq!(status.code(), Some(0), "{errors}");
}
