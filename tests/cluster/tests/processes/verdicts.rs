//! What an operator is told while the only host with some data is down, or has an empty disk.

use std::fs;

use dynkv_client::{Client, ClusterFile};
use dynkv_tests::{process::Process, wait::eventually};
use serde_json::Value;

use crate::hosts::{Shop, until, wait_for};
use crate::survival::runtime;

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn old_host_is_needed_until_its_data_has_moved() {
    let shop = Shop::new();
    let steps = shop.init(&[1], "--cores 6").ok();
    let mut old = shop.start(1, "");
    wait_for(&mut old, "listens", 3);
    shop.create(&steps);
    // A new host takes more than a minute for each of these values.
    for key in 0..20 {
        shop.run(&format!("put big{key}/k {} --blind -w 3", "v".repeat(100_000))).ok();
    }
    let (backup, dir) = ("snapshot backup --to backups --keep 1 --json", shop.dir.path());
    let good = shop.json(backup)["folder"].as_str().unwrap().to_owned();

    shop.init(&[2, 3], "--cores 2").ok();
    let _new = [2, 3].map(|number| {
        let settings = dir.join(format!("shop/db{number}/node.toml"));
        let text = fs::read_to_string(&settings).unwrap();
        fs::write(&settings, text.replace("join = true", "")).unwrap();
        shop.start(number, "")
    });
    runtime().block_on(async {
        let file = ClusterFile::load(dir.join("shop/ops.toml")).unwrap();
        let client = Client::connect(&file).await.unwrap();
        for node in ["db2", "db3"] {
            eventually("the new host is slowed down", async || {
                client.refresh().await.ok()?;
                client.limit_transfers(node.parse().unwrap(), Some(1024)).await.ok()
            })
            .await;
        }
    });
    let plan = shop.run("cluster plan --join db2 --join db3 --zone db2=z2 --zone db3=z3").ok();
    shop.run(plan.rsplit_once("dyn ").unwrap().1).ok();
    until("the new hosts serve", || {
        let status = shop.json("status --json");
        status["nodes"].as_array().unwrap().iter().filter(|it| it["serving"] == true).count() == 5
    });
    let is_on_old_host = |key: &String| {
        shop.run(&format!("ring locate {key}")).ok().contains("it is on db1, db1-2, db1-3 now")
    };
    let mut keys = Vec::from_iter((0..20).map(|key| format!("big{key}/k")));
    keys.retain(is_on_old_host);
    let (path, seed) = (dir.join("shop/ops.toml"), ".1:17400");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace(seed, ".2:17400")).unwrap();
    old.kill();

    let told = shop.run(backup);
    assert!(told.code == Some(5) && dir.join(&good).exists(), "{told:?}");
    assert_eq!(shop.run("bucket list").code, Some(5));
    let key = keys.into_iter().find(is_on_old_host).unwrap();
    shop.run(&format!("get {key} --timeout 2s")).fails(3, "what the key holds");
    let replace = "cluster plan --only-nodes --replace db1=a --replace db1-2=b --replace db1-3=c";
    shop.run(replace).fails(3, "has no copy except on");
    let plan = shop.run(&format!("{replace} --accept-loss db1")).ok();
    assert!(plan.contains("loses data for good"), "{plan}");
    let apply = plan.rsplit_once("dyn ").unwrap().1.split_once("--accept-loss db1").unwrap().0;
    shop.run(&format!("{apply} --yes-remove db1")).fails(3, "has no copy except on");

    // Release 0.1.4 has called such a backup complete.
    let told: Value = serde_json::from_slice(&told.stdout).unwrap();
    let folder = told["folder"].as_str().unwrap();
    let path = dir.join(folder).join("manifest.json");
    let mut manifest: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    manifest["absent"]["incomplete"] = Value::Null;
    fs::write(&path, manifest.to_string()).unwrap();
    let verified = shop.run(&format!("snapshot verify {folder}"));
    assert!(verified.code == Some(0) && verified.stderr.contains("during a move"), "{verified:?}");
    assert_eq!(shop.run(&format!("export --from {folder}")).code, Some(5));
    shop.run(&format!("snapshot restore {folder} --node db2 --data-dir new --whole-cluster")).ok();

    old = shop.start(1, "");
    wait_for(&mut old, "serves at", 3);
    shop.run("transfers limit none").ok();
    shop.run("node removable db1 --wait").ok();
    old.kill();
    let folder = shop.json(backup)["folder"].as_str().unwrap().to_owned();
    assert_eq!(shop.json(&format!("snapshot verify {folder} --json"))["warnings"][0], Value::Null);
    assert_eq!(shop.run(&format!("export --from {folder}")).ok().matches("\"big").count(), 20);
    shop.check_keys();
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn hosts_without_their_volumes_hold_nothing() {
    let shop = Shop::new();
    let steps = shop.init(&[1, 2, 3, 4, 5], "--cores 2").ok();
    let mut hosts = [1, 2, 3, 4, 5].map(|number| shop.start(number, ""));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 1));
    shop.create(&steps);
    let (backup, dir) = ("snapshot backup --to backups --keep 1 --json", shop.dir.path());
    let good = shop.json(backup)["folder"].as_str().unwrap().to_owned();

    hosts[2..].iter_mut().for_each(Process::kill);
    let mut empty = [3, 4, 5].map(|number| {
        fs::remove_dir_all(dir.join(format!("data{number}"))).unwrap();
        shop.start(number, "")
    });
    empty.iter_mut().for_each(|host| wait_for(host, "listens", 1));
    // The first round comes before the admission of the new disks, unless the machine is slow.
    for _ in 0..2 {
        let told = shop.run(backup);
        assert!(matches!(told.code, Some(3 | 5)) && dir.join(&good).exists(), "{told:?}");
        assert_eq!(shop.run("bucket list").code, Some(5));
        until("partitions wait for their disks", || {
            String::from_utf8_lossy(&shop.run("diag").stdout).contains("accept-loss")
        });
    }
}
