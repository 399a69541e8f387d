//! The renewal of certificates while a cluster serves, as `docs/deploy.md` describes it.

use std::fs;

use dynkv_client::ClusterFile;
use dynkv_net::certs::hosts_of;
use dynkv_tests::{process::run, wait::eventually};
use serde_json::Value;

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
fn new_ca_and_new_certificates_need_no_restart() {
    let mut fleet = Fleet::start();
    let first_file = fleet.path("first.toml");
    fs::copy(fleet.cluster_file(), &first_file).unwrap();
    let expiry = |key| node_status(&fleet, 0)[key]["days"].as_u64();
    assert_eq!((expiry("certificate_expires"), expiry("ca_expires")), (Some(729), Some(3649)));
    let boots: Vec<Value> = (0..3).map(|node| node_status(&fleet, node)["boot"].clone()).collect();
    fleet.run(&["cert", "ca", "--cluster", "fleet", "--dir", &fleet.text("ca2")]).ok();
    let rounds = [("ca", Some("ca2")), ("ca2", Some("ca")), ("ca2", None)];
    for ((ca, also_trust), days) in rounds.into_iter().zip([800, 900, 1000]) {
        renew(&fleet, "ops", days, ca, also_trust);
        for node in 0..3 {
            renew(&fleet, &format!("n{}", node + 1), days, ca, also_trust);
            fleet.process(node).signal("HUP");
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
            fleet.run(&args).ok();
        }
        let of_node = fs::read_to_string(fleet.path("certs/n1.pem")).unwrap();
        for pem in [of_node, ClusterFile::load(&file).unwrap().certificate] {
            assert_eq!(hosts_of(&pem).unwrap(), expected);
        }
    }
}
