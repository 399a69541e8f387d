//! Whatever was exported can be imported, also from the files of a single node.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use dynkv_tests::process::run;
use serde_json::Value;

use crate::fleet::Fleet;

/// The sorted values of each key in an export.
fn values(export: &str) -> BTreeMap<String, Vec<String>> {
    let entry = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        let siblings = line["siblings"].as_array()?.iter();
        let mut values: Vec<_> = siblings.map(|sibling| sibling["value"].to_string()).collect();
        values.sort();
        Some((format!("{}/{}", line["bucket"].as_str()?, line["key"].as_str()?), values))
    };
    export.lines().filter_map(entry).collect()
}

/// A cluster of two nodes with so many replicas.
fn pair(replicas: &str) -> Fleet {
    let mut fleet = Fleet::waiting();
    fleet.kill(2);
    fleet.addresses[2] = None;
    fleet.write_cluster_file();
    let [n1, n2] = [0, 1].map(|node| format!("--member=n{}={}", node + 1, fleet.address(node)));
    fleet.run(&["cluster", "create", "--partitions", "16", "--replicas", replicas, &n1, &n2]).ok();
    fleet
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn export_fits_lower_limits_and_fewer_replicas() {
    let (from, to) = (Fleet::start(), pair("2"));
    for number in 0..5 {
        from.run(&["put", "b/long-key", &format!("value {number}"), "--blind"]).ok();
    }
    from.run(&["put", "other/k", "v"]).ok();
    let limits = ["key_bytes_max=2", "value_bytes_max=2", "siblings_max=2", "require_context=true"];
    from.run(&[&["bucket", "set", "b", "r=3", "pr=3"], &limits[..]].concat()).ok();
    let (export, file) = (from.run(&["export"]).ok(), to.text("export"));

    fs::write(&file, "").unwrap();
    to.run(&["import", &file]).fails(2, "is empty");
    fs::write(&file, &export).unwrap();
    to.run(&["import", &file, "--bucket", "x", "--replace-newer"]).fails(2, "b and other");

    let imported = to.run(&["import", &file, "--verify"]);
    assert!(imported.stderr.contains("bucket b: r is lowered from 3 to 2"), "{imported:?}");
    imported.ok();
    assert_eq!(values(&export)["b/long-key"].len(), 5);
    assert_eq!(values(&to.run(&["export"]).ok()), values(&export));
    let shown = to.run(&["bucket", "show", "b"]).ok();
    assert!(limits.iter().all(|limit| shown.lines().any(|line| line == *limit)), "{shown}");

    fs::write(&file, from.run(&["export", "b"]).ok()).unwrap();
    to.run(&["import", &file, "--bucket", "x"]).ok();
    assert_eq!(to.run(&["ls", "x"]).ok().lines().count(), 1);
}

fn checksums(folder: &Path) -> String {
    run(Command::new("find").arg(folder).args(["-type", "f", "-exec", "cksum", "{}", "+"])).ok()
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn files_of_one_node_are_exported_with_hints() {
    let mut fleet = pair("1");
    fleet.run(&["bucket", "set", "b", "r=1", "w=1", "siblings_max=7"]).ok();
    fleet.process(1).terminate();
    fleet.process(1).wait_for_exit();
    for key in 0..8 {
        fleet.run(&["put", &format!("b/k{key}"), &key.to_string(), "--blind"]).ok();
    }
    fleet.run(&["put", "b/k0", "sibling", "--blind"]).ok();
    let hints: Value =
        serde_json::from_slice(&fleet.run(&["hints", "list", "--json"]).stdout).unwrap();
    assert!((1..8).contains(&hints["hints"].as_u64().unwrap()), "{hints}");
    fleet.run(&["snapshot", "create", "s"]);
    let data = fleet.path("data-n1");
    fleet.run(&["export", "--from", &fleet.text("data-n1")]).fails(3, "another process");
    fleet.run(&["export", "--from", &fleet.text("ca")]).fails(3, "no store");
    fleet.run(&["export", "--from", &fleet.text("ca/ca.pem")]).fails(3, "no snapshot");
    fleet.kill(0);

    let export = |path: &Path| {
        // Like a container, it has no folder for temporary files.
        let mut export = dynkv_tests::process::command(crate::DYN, fleet.dir.path());
        export.env("TMPDIR", fleet.path("none")).args(["export", "--from"]).arg(path);
        let ran = dynkv_tests::process::run(&mut export);
        assert_eq!(ran.code, Some(5), "{ran:?}");
        String::from_utf8(ran.stdout).unwrap()
    };
    let before = checksums(&data);
    let whole = export(&data);
    assert_eq!(checksums(&data), before);
    assert!(whole.contains("one node's copy") && !whole.contains("damaged"), "{whole}");
    assert_eq!((values(&whole).len(), values(&whole)["b/k0"].len()), (8, 2));
    let snapshot = fs::read_dir(data.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    assert_eq!(values(&export(&snapshot)), values(&whole));

    let aside = data.join("store.aside-1-1");
    fs::rename(data.join("store"), &aside).unwrap();
    let mut journal = fs::File::options().write(true).open(aside.join("0.jnl")).unwrap();
    std::io::Write::write_all(&mut journal, b"damage").unwrap();
    let damaged = export(&aside);
    assert!(damaged.contains("is damaged") && values(&damaged) == values(&whole), "{damaged}");

    let other = Fleet::start();
    fs::write(other.path("saved"), &whole).unwrap();
    assert_eq!(other.run(&["import", &other.text("saved")]).code, Some(5));
    assert_eq!(values(&other.run(&["export"]).ok()), values(&whole));
    assert!(other.run(&["bucket", "show", "b"]).ok().contains("siblings_max=7"));
}

#[test]
fn import_keeps_defaults_that_an_operator_has_chosen() {
    let fleet = Fleet::start();
    let sh = |script: &str| crate::shell::sh(&fleet, script);
    sh("dyn bucket set b ttl=1h delete_wins=true quorum=majority; dyn put b/k v; dyn export b > f");
    for bucket in ["b", "unset"] {
        let chosen = sh(&format!("dyn bucket set {bucket} ttl=none delete_wins=false quorum=none"));
        let told = sh(&format!("dyn import f --bucket {bucket} 2>&1"));
        assert_eq!(told.matches("in the export: an admin").count(), 3, "{told}");
        assert_eq!(sh(&format!("dyn bucket show {bucket}")), chosen);
    }
    let told = sh("dyn import f --bucket new 2>&1");
    assert_eq!(told.matches("bucket new takes ").count(), 3, "{told}");
}
