//! Credentials that end soon, and addresses that are outdated.

use serde_json::Value;

use crate::fleet::Fleet;
use crate::hosts::until;
use crate::regions::run;
use crate::shell::sh;

fn problem(fleet: &Fleet, options: &str, text: &str) -> Option<Value> {
    let told = run(fleet, &format!("diag --json {options}")).stdout;
    let told: Value = serde_json::from_slice(&told).ok()?;
    let mut all = told["problems"].as_array()?.iter();
    all.find(|it| it["problem"].as_str().unwrap().contains(text)).cloned()
}

/// Waits for a problem, and returns the command that it proposes.
fn remedy(fleet: &Fleet, options: &str, text: &str) -> String {
    until(text, || problem(fleet, options, text).is_some());
    let help = problem(fleet, options, text).unwrap()["help"].take();
    let command = help.as_str().unwrap().split('`').find(|it| it.starts_with("dyn "));
    command.unwrap().replace("CA", "ca")
}

/// Restarts n1 at this IP address with HTTPS, and returns the address of that.
fn with_https(fleet: &mut Fleet, ip: &str) -> String {
    let https = std::net::TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap().to_string();
    fleet.kill(0);
    fleet.start_node_with(0, &format!("{ip}:0"), &["--http", &https]);
    https
}

/// An address of its own, so that no other test takes its ports.
fn own_ip() -> String {
    format!("127.{}.{}.8", rand::random_range(1..255), rand::random::<u8>())
}

#[test]
#[cfg(target_os = "linux")]
fn credentials_are_named_in_time_and_keep_their_rights() {
    let (mut fleet, ip) = (Fleet::start(), own_ip());
    sh(&fleet, &format!("dyn cert node n1 --host {ip} --ca ca --out certs --force"));
    let https = with_https(&mut fleet, &ip);
    let rights = "--role writer --bucket carts --days 1h --ca ca";
    let seed = fleet.address(1);
    sh(&fleet, &format!("dyn cert client app {rights} --seed {seed} --out app 2>&1 | grep until"));
    sh(&fleet, &format!("dyn cert token web {rights} 2>&1 > token | grep 'valid until'"));
    assert_eq!(problem(&fleet, "", "is in use"), None);
    let status = |bucket: &str| {
        let curl = "curl -s --noproxy '*' --cacert ca/ca.pem -o body -w '%{http_code}' -X PUT -d v";
        let url = format!("https://{https}/v1/kv/{bucket}/k");
        sh(&fleet, &format!("{curl} -H \"Authorization: Bearer $(cat token)\" {url} || true"))
    };
    until("the gateway serves", || status("carts").starts_with('2'));
    sh(&fleet, "dyn put carts/k v --cluster app");
    let renewal = remedy(&fleet, "", "the certificate of app is in use");
    assert_eq!(remedy(&fleet, "--cluster ~app", "the certificate of this client"), renewal);
    sh(&fleet, &format!("{} > token", remedy(&fleet, "", "the token of web is in use")));
    sh(&fleet, "dyn metrics | grep 'dynkv_credential_expiry_time_seconds.*\"web\"'");
    assert!(status("carts").starts_with('2') && status("other") == "403");

    let renewal = renewal.replace("FILE", "app") + " 2>&1";
    assert!(!sh(&fleet, &renewal).contains("changed"));
    assert_eq!(problem(&fleet, "--cluster ~app", "the certificate of this client"), None);
    sh(&fleet, "dyn put carts/k v --cluster app");
    run(&fleet, "put other/k v --cluster ~app").fails(3, "carts");
    let widened = sh(&fleet, &format!("{renewal} --all-buckets"));
    assert!(widened.contains("changed buckets: all (before: carts)"), "{widened}");
}

/// A credential counts as in use for 30 s after its successor.
#[test]
#[ignore = "`.ci/run clusters`"]
fn renewed_credential_is_forgotten() {
    let fleet = Fleet::start();
    let seed = fleet.address(0);
    sh(
        &fleet,
        &format!("dyn cert client app --role reader --days 1h --ca ca --seed {seed} --out app"),
    );
    sh(&fleet, "dyn status --cluster app");
    sh(
        &fleet,
        &crate::advice::proposed(&fleet, "credential")[0]
            .replace("CA", "ca")
            .replace("FILE", "app"),
    );
    sh(&fleet, "dyn status --cluster app");
    crate::advice::until_gone(&fleet, "credential");
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn moved_node_leaves_no_silent_trap() {
    let (mut fleet, ip) = (Fleet::start(), own_ip());
    sh(&fleet, "dyn cert node n1 --host 127.0.0.2 --ca ca --out certs --force");
    with_https(&mut fleet, &ip);
    until("a node names its seeds", || problem(&fleet, "", "settings have outdated").is_some());
    sh(&fleet, "dyn metrics | grep '^dynkv_outdated_addresses.* 1$'");
    let (seeds, https) = ("this cluster file has outdated seeds", "HTTPS certificate is for");
    sh(&fleet, &remedy(&fleet, "", seeds).replace("FILE", "admin.toml"));
    sh(&fleet, &remedy(&fleet, "", https).replace("ADDRESS", &ip).replace("DIR", "certs"));
    until("both are mended", || [seeds, https].iter().all(|it| problem(&fleet, "", it).is_none()));
    // The harness gives a node the present addresses as its seeds.
    (1..3).for_each(|node| fleet.restart(node));
    crate::advice::until_gone(&fleet, "seeds");
}
