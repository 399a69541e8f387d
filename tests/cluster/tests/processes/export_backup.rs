//! `dyn export --from` with the folder of a backup.

use std::{collections::BTreeSet, fs};

use dynkv_tests::{
    cluster::{Cluster, id},
    process::CommandOutput,
};
use serde_json::Value;

use crate::{
    backup::{check_all, filled},
    round_trip::{buckets, client, dyn_, read_all, write_randomly},
};

/// The lines with keys. The exit code must be `code`, and the last line must agree with it.
#[track_caller]
fn keys(ran: &CommandOutput, code: i32) -> BTreeSet<String> {
    assert_eq!(ran.code, Some(code), "{}", ran.stderr);
    let mut lines = str::from_utf8(&ran.stdout).unwrap().lines();
    let end: Value = serde_json::from_str(lines.next_back().unwrap()).unwrap();
    let keys: BTreeSet<_> = lines.skip(1).map(String::from).collect();
    assert!(end["complete"] == (code == 0) && end["keys"] == keys.len(), "{end}");
    keys
}

/// Seeded writes of all kinds, while the nodes are down in turn.
#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn backup_has_the_keys_of_the_healed_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, mut cluster) = (dir.path(), Cluster::start(5).await);
    for (bucket, _, properties, _) in buckets() {
        let wins = if bucket.starts_with("wins") { "delete_wins=true" } else { "" };
        dyn_(&cluster, dir, &format!("bucket set {bucket} w=2 {properties} {wins}")).await.ok();
    }
    let writer = client(&cluster).await;
    write_randomly(&writer, &read_all(&writer, 3).await, 0).await;
    let old = read_all(&writer, 3).await;
    for (period, down) in [(1, &["n1", "n2"][..]), (2, &["n5"])] {
        for node in down {
            cluster.stop(id(node)).await;
        }
        cluster.wait_until_missed().await;
        write_randomly(&client(&cluster).await, &old, period).await;
        if let [node] = down {
            assert!(cluster.hints_for(id(node)).await > 0);
            dyn_(&cluster, dir, "snapshot backup --to . four").await.ok();
        }
        for node in down {
            cluster.restart_in_place(id(node)).await;
        }
        cluster.wait_until_ready().await;
    }
    dyn_(&cluster, dir, "snapshot backup --to . five").await.ok();
    cluster.wait_until_drained().await;
    for (bucket, ..) in buckets() {
        cluster.set_bucket(&bucket, "r=3 pr=3").await;
    }
    let live = keys(&dyn_(&cluster, dir, "export").await, 0);
    assert!(live.len() > 50);
    for name in ["four", "five"] {
        let saved = keys(&dyn_(&cluster, dir, &format!("export --from {name}")).await, 0);
        assert_eq!(saved.symmetric_difference(&live).next(), None, "{name}");
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn incomplete_backup_is_exported_with_its_hints() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, mut cluster) = (dir.path(), Cluster::start(5).await);
    let (homes, _) = cluster.homes("b", b"k");
    for home in homes {
        cluster.stop(home).await;
    }
    cluster.wait_until_missed().await;
    client(&cluster).await.put("b", "k", "only in hints").await.unwrap();
    let backup = dyn_(&cluster, dir, "snapshot backup --to . two").await;
    assert_eq!(backup.code, Some(5), "{backup:?}");
    let saved = keys(&dyn_(&cluster, dir, "export --from two").await, 5);
    assert!(saved.len() == 1 && saved.first().unwrap().contains("only in hints"), "{saved:?}");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn bucket_comes_back_and_bad_files_are_named() {
    let fleet = filled();
    let back_up = |name| fleet.run(&["snapshot", "backup", "--to", &fleet.text("all"), name]).ok();
    let export =
        |more: &[&str]| fleet.run(&[&["export", "--from", &fleet.text("all/s")], more].concat());
    fleet.run(&["put", "other/k1", "v"]).ok();
    fleet.run(&["put", "b/deleted", "v"]).ok();
    fleet.run(&["delete", "b/deleted"]).ok();
    back_up("s");
    fleet.run(&["delete", "b/k1"]).ok();
    fleet.run(&["put", "b/k2", "later"]).ok();
    back_up("t");
    for (more, count) in [
        (&[][..], 301),
        (&["b"], 300),
        (&["b", "--prefix", "k1"], 111),
        (&["b", "--key", "k1"], 1),
        (&["b", "--key", "deleted"], 0),
    ] {
        assert_eq!(keys(&export(more), 0).len(), count, "{more:?}");
    }
    fs::write(fleet.path("b"), export(&["b"]).ok()).unwrap();
    fleet.run(&["import", &fleet.text("b"), "--replace-newer"]).ok();
    check_all(&fleet);
    assert_eq!(keys(&fleet.run(&["export", "b", "--key", "k1"]), 0).len(), 1);
    fleet.run(&["export", "--from", &fleet.text("all")]).fails(3, "contains backups");

    let whole = keys(&export(&[]), 0);
    let file = |node| fleet.path(&format!("all/s/s.{node}.snapshot"));
    let intact = fs::read(file("n1")).unwrap();
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    let later = fs::read(fleet.path("all/t/t.n1.snapshot")).unwrap();
    for bytes in [Some(&flipped[..]), Some(&intact[..999]), Some(&later), None] {
        bytes.map_or_else(|| fs::remove_file(file("n1")), |it| fs::write(file("n1"), it)).unwrap();
        let ran = export(&[]);
        assert!(keys(&ran, 5) == whole && ran.stderr.contains("s.n1.snapshot"), "{}", ran.stderr);
    }
    for node in ["n2", "n3"] {
        fs::remove_file(file(node)).unwrap();
    }
    export(&[]).fails(3, "no usable file");
    let path = fleet.path("all/s/manifest.json");
    let mut manifest: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    manifest["nodes"][1]["set"] = 7.into();
    fs::write(path, manifest.to_string()).unwrap();
    export(&[]).fails(3, "different snapshots");
}
