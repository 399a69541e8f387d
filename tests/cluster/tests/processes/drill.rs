//! `dyn dev --from`: a development cluster with the keys of a backup.

use std::{
    fs,
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        process::CommandExt,
    },
    process::Command,
};

use dynkv_tests::process::{Process, command, run};
use serde_json::Value;

use crate::{DYN, backup::filled, dev::stop};

#[test]
#[ignore = "`.ci/run clusters`"]
fn backup_is_rehearsed_beside_its_cluster() {
    let fleet = filled();
    let run = |line: &str| fleet.run(&Vec::from_iter(line.split(' ')));
    run("bucket set s delete_wins=true ttl=1d").ok();
    run("counter add s/visits 5").ok();
    fleet.run(&["snapshot", "backup", "--to", &fleet.text("all"), "s"]).ok();
    run("put b/k1 later").ok();
    let (backup, dir) = (fleet.text("all/s"), fleet.text("drill"));
    let start = |more: &[&str]| {
        let mut dev = command(DYN, fleet.dir.path());
        dev.env("DYN_CLUSTER", fleet.cluster_file()).args(["dev", "--json", "--http-port=0"]);
        let mut dev = Process::start(dev.args(more));
        let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
        assert_eq!(ready["backup"]["keys"], 301);
        (dev, ready["backup"]["complete"] == true)
    };
    fleet.run(&["dev", "--from", &backup]).fails(2, "--dir");
    fleet.run(&["dev", "--from", &fleet.text("ca"), "--dir", &dir]).fails(2, "manifest.json");
    assert!(!fleet.path("drill").exists());

    for more in [&["--dir", &dir, "--from", &backup][..], &["--dir", &dir]] {
        let (dev, is_complete) = start(more);
        let file = fleet.text("drill/cluster.toml");
        let in_copy = |args: &[&str]| fleet.run(&[args, &["--cluster", &file]].concat()).ok();
        assert_eq!(in_copy(&["ls", "b"]).lines().count(), 300);
        assert_eq!(in_copy(&["get", "b/k1"]), "1");
        assert_eq!(in_copy(&["counter", "get", "s/visits"]).trim(), "5");
        assert_eq!(in_copy(&["bucket", "show", "s"]), run("bucket show s").ok());
        in_copy(&["put", "b/k2", "in the copy"]);
        assert!(is_complete && stop(dev).contains("only your user"));
    }
    assert_eq!([run("get b/k1").ok(), run("get b/k2").ok()], ["later", "2"]);
    assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o077, 0);
    fleet.run(&["dev", "--from", &backup, "--dir", &dir]).fails(2, "an empty or a new folder");
    // An interrupted import leaves this file behind.
    fs::write(fleet.path("drill/backup.ndjson"), "").unwrap();
    fleet.run(&["dev", "--dir", &dir]).fails(5, "only a part");

    fs::remove_file(fleet.path("all/s/s.n1.snapshot")).unwrap();
    let (dev, is_complete) = start(&["--from", &backup, "--dir", &fleet.text("part"), "--nodes=1"]);
    assert!(!is_complete && stop(dev).contains("not complete: s.n1.snapshot is missing"));
}

/// The id of a user without rights.
const OTHER_USER: u32 = 65_534;

/// Sends `request` to a port as `user`, and returns all that comes back.
fn ask(address: &Value, request: &str, user: u32) -> String {
    let script = r#"exec 3<> "/dev/tcp/${0/://}" && printf %s "$1" >&3 && cat <&3"#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script, address.as_str().unwrap(), request]).current_dir("/").uid(user);
    run(&mut bash).ok()
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn only_its_owner_reads_the_copy() {
    let fleet = filled();
    let owner = fs::metadata(fleet.dir.path()).unwrap().uid();
    if owner != 0 {
        return dynkv_tests::skip("only root can run a client as another user");
    }
    fleet.run(&["put", "redis/card", "4711"]).ok();
    fleet.run(&["snapshot", "backup", "--to", &fleet.text("all"), "s"]).ok();
    let (backup, dir) = (fleet.text("all/s"), fleet.text("drill"));
    let get = "GET /v1/kv/redis/card HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    // The second start does not name the backup.
    for more in [&["--from", &backup, "--nodes=1"][..], &[]] {
        let mut dev = command(DYN, fleet.dir.path());
        dev.args(["dev", "--json", "--http-port=0", "--redis=127.0.0.1:0", "--dir", &dir]);
        let mut dev = Process::start(dev.args(more));
        let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
        for (port, request, refusal) in
            [("http", get, "HTTP/1.1 403"), ("redis", "GET card\r\nQUIT\r\n", "-DENIED")]
        {
            let own = ask(&ready[port], request, owner);
            assert!(own.contains("\r\n4711"), "{own}");
            let other = ask(&ready[port], request, OTHER_USER);
            assert!(other.starts_with(refusal) && !other.contains("4711"), "{other}");
        }
        stop(dev);
    }
}
