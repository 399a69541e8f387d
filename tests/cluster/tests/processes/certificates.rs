//! Renewals and revocations while a cluster serves, as `docs/credentials.md` describes them.

use std::{fs, process::Command, thread};

use dynkv_client::{Client, ClusterFile};
use dynkv_net::certs::hosts_of;
use dynkv_tests::{
    process::{Process, command, run},
    wait::eventually,
};
use serde_json::Value;
use tokio::sync::oneshot;

use crate::{DYN, fleet::Fleet, survival::runtime};

/// Issues the certificate of `name` again, with this validity in days.
fn renew(fleet: &Fleet, name: &str, days: u32, ca: &str, also_trust: Option<&str>) {
    let (ca, days) = (fleet.text(ca), days.to_string());
    let mut args = match name {
        "ops" => vec!["cert", "client", name, "--role", "admin", "--out"],
        _ => vec!["cert", "node", name, "--out"],
    };
    let out = fleet.text(if name == "ops" { "admin.toml" } else { "certs" });
    args.extend([out.as_str(), "--ca", &ca, "--days", &days, "--force"]);
    let other = also_trust.map(|other| fleet.text(other));
    if let Some(other) = &other {
        args.extend(["--also-trust", other]);
    }
    if name == "ops" {
        (0..3).for_each(|node| args.extend(["--seed", fleet.address(node)]));
    }
    fleet.run(&args).ok();
}

fn node_status(fleet: &Fleet, node: usize) -> Value {
    let status: Value = serde_json::from_str(&fleet.run(&["status", "--json"]).ok()).unwrap();
    status["nodes"][node].clone()
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn new_ca_and_new_certificates_need_no_restart() {
    let mut fleet = Fleet::start();
    let first_file = fleet.path("first.toml");
    fs::copy(fleet.cluster_file(), &first_file).unwrap();
    let expiry = |key| node_status(&fleet, 0)[key]["days"].as_u64();
    assert_eq!((expiry("certificate_expires"), expiry("ca_expires")), (Some(729), Some(3649)));
    let boots: Vec<Value> = (0..3).map(|node| node_status(&fleet, node)["boot"].clone()).collect();
    fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &fleet.text("ca2")]).ok();
    // The holder of a leaked key renews nothing, and keeps its connections open. They would time
    // out if no thread ran their pings between its reads.
    let (pinging, (_stop, stopped)) = (runtime(), oneshot::channel::<()>());
    let thief_runtime = pinging.handle().clone();
    thread::spawn(move || pinging.block_on(stopped));
    let first = ClusterFile::load(&first_file).unwrap();
    let thief = thief_runtime.block_on(Client::connect(&first)).unwrap();
    let thief_reads = || thief_runtime.block_on(async { thief.get("b", "k").await }).is_ok();
    let mut watch = command(DYN, fleet.dir.path());
    let mut watch =
        Process::start(watch.args(["watch", "b", "--json", "--cluster"]).arg(&first_file));
    watch.wait_for("synced");
    let rounds = [("ca", Some("ca2")), ("ca2", Some("ca")), ("ca2", None)];
    for ((ca, also_trust), days) in rounds.into_iter().zip([800, 900, 1000]) {
        assert!(thief_reads());
        renew(&fleet, "ops", days, ca, also_trust);
        for node in 0..3 {
            renew(&fleet, &format!("n{}", node + 1), days, ca, also_trust);
            // One node has to notice the files by itself.
            if (node, days) != (0, 800) {
                fleet.process(node).signal("HUP");
            }
            runtime().block_on(eventually("the new certificate is in use", async || {
                let left = node_status(&fleet, node)["certificate_expires"]["days"].as_u64();
                (left == Some(u64::from(days) - 1)).then_some(())
            }));
            // Each command makes new connections.
            fleet.run(&["put", "b/k", &format!("{days}.{node}"), "-w", "3"]).ok();
        }
    }
    for (node, boot) in boots.iter().enumerate() {
        assert_eq!(&node_status(&fleet, node)["boot"], boot, "no node was restarted");
    }
    // The old authority is no longer accepted.
    assert!(!thief_reads());
    let log = watch.wait_for_exit().1;
    assert!(log.contains("not issued by this cluster's CA"), "{log}");
    let mut command = dynkv_tests::process::command(DYN, fleet.dir.path());
    let refused = run(command.args(["get", "b/k", "--cluster"]).arg(first_file));
    refused.fails(6, "not issued by this cluster's CA");
}

#[test]
fn renewal_keeps_the_hosts() {
    let fleet = Fleet::stopped(1);
    let (ca, certs, file) = (fleet.text("ca"), fleet.text("certs"), fleet.text("gateway.toml"));
    fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &ca]).ok();
    let node = ["cert", "node", "n1", "--out", &certs];
    let client =
        ["cert", "client", "g", "--role", "writer", "--seed", "127.0.0.1:1", "--out", &file];
    let all = ["db.example", "127.0.0.1", "::1"];
    for (given, expected) in [(&all[..], &all[..]), (&[], &all), (&["other"], &["other"])] {
        for command in [&node[..], &client] {
            let mut args = [command, &["--ca", &ca, "--force"]].concat();
            args.extend(given.iter().flat_map(|host| ["--host", host]));
            let issued = fleet.run(&args);
            assert!(!issued.stderr.contains("has no host"), "{issued:?}");
            issued.ok();
        }
        let of_node = fs::read_to_string(fleet.path("certs/n1.pem")).unwrap();
        for pem in [of_node, ClusterFile::load(&file).unwrap().certificate] {
            assert_eq!(hosts_of(&pem).unwrap(), expected);
        }
    }
    fs::write(fleet.path("certs/n1.pem"), "damaged").unwrap();
    let issued = fleet.run(&[&node[..], &["--ca", &ca, "--force"]].concat());
    assert!(issued.stderr.contains("has no host"), "{issued:?}");
    issued.ok();
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn reload_refuses_what_would_cut_the_node_off() {
    let mut fleet = Fleet::start();
    let reload = |fleet: &mut Fleet, warns: bool| {
        fleet.process(0).signal("HUP");
        runtime().block_on(eventually("the status tells the outcome", async || {
            let status = fleet.run(&["status"]).stdout;
            (String::from_utf8_lossy(&status).contains("not reloaded") == warns).then_some(())
        }));
    };
    fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &fleet.text("ca2")]).ok();
    let (ca, spare) = (fleet.text("ca"), fleet.text("spare"));
    fleet.run(&["cert", "node", "n1", "--ca", &ca, "--out", &spare]).ok();
    fleet.run(&["cert", "revoke", "--file", &fleet.text("spare/n1.pem")]).ok();
    for name in ["n1.pem", "n1.key"] {
        fs::copy(fleet.path("spare").join(name), fleet.path("certs").join(name)).unwrap();
    }
    reload(&mut fleet, true);
    renew(&fleet, "n1", 800, "ca", None);
    reload(&mut fleet, false);
    renew(&fleet, "n1", 900, "ca2", None);
    reload(&mut fleet, true);
    assert_eq!(node_status(&fleet, 0)["certificate_expires"]["days"], 799);
    fleet.run(&["node", "removable", "n1", "--for-restart"]).fails(3, "not reloaded");
    let unknown = fleet.run(&["cert", "revoke", "--node", "n9"]);
    assert!(unknown.code == Some(5) && unknown.stderr.contains("n9 is no member"), "{unknown:?}");
    fleet.process(0).terminate();
    let log = fleet.process(0).wait_for_exit().1;
    assert!(log.contains("it was revoked") && log.contains("none of the CAs"), "{log}");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn revocations_lock_no_admin_out_and_are_logged() {
    let mut fleet = Fleet::start();
    let revoke = |args: &[&str]| fleet.run(&[&["cert", "revoke"], args].concat());
    revoke(&["n1"]).fails(2, "--node n1");
    fleet.run(&["cert", "token", "till", "--role", "reader", "--ca", &fleet.text("ca")]).ok();
    let misspelled = revoke(&["til"]);
    assert!(
        misspelled.code == Some(5) && misspelled.stderr.contains("misspelled"),
        "{misspelled:?}"
    );
    revoke(&["till"]).ok();
    revoke(&["--node", "n1"]).fails(3, "node n1 runs with");
    revoke(&["--file", &fleet.text("ca/ca.pem")]).fails(2, "has no credential");
    revoke(&["--file", &fleet.text("admin.toml")]).fails(3, "this command uses");
    assert!(revoke(&["ops", "--force"]).ok().contains("client ops"));
    fleet.run(&["status"]).fails(6, "revoked");
    fleet.write_cluster_file();
    // More often than other messages may repeat in a log.
    for r in ["r=1", "r=2", "r=3", "r=1", "r=2", "r=3", "r=1", "r=2", "r=3", "r=1"] {
        fleet.run(&["bucket", "set", "b", r]).ok();
    }
    assert!(fleet.run(&["cluster", "history"]).ok().contains("revoked: all credentials of client"));
    let admin = ClusterFile::load(fleet.cluster_file()).unwrap().identity().unwrap();
    let by = admin.credential().to_string();
    let mut log = String::new();
    for node in 0..3 {
        fleet.process(node).terminate();
        log += &fleet.process(node).wait_for_exit().1;
    }
    let changes = log.lines().filter(|line| line.contains(&by) && line.contains("BucketChange"));
    assert_eq!(changes.filter(|line| line.contains("outcome=\"done\"")).count(), 10, "{log}");
    assert!(log.contains("revoke all credentials of client ops"), "{log}");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn gateway_follows_its_files_without_a_signal() {
    if Command::new("curl").arg("--version").output().is_err() {
        return dynkv_tests::skip("curl is not installed");
    }
    let fleet = Fleet::start();
    let (ca, file) = (fleet.text("ca"), fleet.text("gateway.toml"));
    let issue = |name, host| {
        let issue = ["cert", "client", name, "--role", "admin", "--force", "--host", host];
        let files = ["--ca", &ca, "--out", &file, "--seed", fleet.address(0)];
        fleet.run(&[&issue[..], &files].concat()).ok();
    };
    issue("old", "127.0.0.1");
    let start = ["gateway", "--json", "--http", "127.0.0.1:0", "--cluster", &file];
    let mut gateway = Process::start(command(DYN, fleet.dir.path()).args(start));
    let listening: Value = serde_json::from_str(&gateway.wait_for("listening")).unwrap();
    let address = listening["http"].as_str().unwrap();
    let token = fleet.run(&["cert", "token", "boss", "--role", "admin", "--ca", &ca]).ok();
    let put = |host: &str| {
        let mut curl = command("curl", fleet.dir.path());
        curl.args([
            "-sSf",
            "--noproxy",
            "*",
            "-XPUT",
            "-d{\"r\":1}",
            "--oauth2-bearer",
            token.trim(),
        ]);
        curl.args(["--cacert", &fleet.text("ca/ca.pem"), "--connect-to", &format!("::{address}")]);
        run(curl.arg(format!("https://{host}/v1/buckets/b"))).code
    };
    fs::write(&file, "half a file").unwrap();
    gateway.signal("HUP");
    gateway.wait_for_log("the old certificates stay in use");
    assert_eq!(put("127.0.0.1"), Some(0));
    issue("new", "renewed.test");
    runtime().block_on(eventually("the new certificate is in use", async || {
        let code = put("renewed.test");
        // 60: the certificate is not for this host. A refused connection would be 7.
        assert!(matches!(code, Some(0 | 60)), "{code:?}");
        (code == Some(0)).then_some(())
    }));
    fleet.run(&["cert", "revoke", "old"]).ok();
    assert_eq!(put("renewed.test"), Some(0));
    gateway.terminate();
    let log = gateway.wait_for_exit().1;
    assert!(log.contains("by=token ") && log.contains("PUT /v1/buckets/b"), "{log}");
    assert!(!log.contains(token.trim()));
}
