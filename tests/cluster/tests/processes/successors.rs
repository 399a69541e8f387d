//! The advice for a host that has got a successor, or has missed a restore.
#![cfg(target_os = "linux")]

use std::fs;

use dynkv_tests::process::Process;

use crate::hosts::{Shop, until, wait_for};

/// Waits until `dyn diag` has one problem, with these words.
pub(crate) fn until_one_problem(shop: &Shop, words: &[&str]) {
    until(words[0], || {
        let diag = String::from_utf8(shop.run("diag").stdout).unwrap();
        println!("{diag}");
        let problems =
            diag.lines().filter(|it| it.starts_with("critical") || it.starts_with("warn"));
        let text = Vec::from_iter(diag.split_whitespace()).join(" ");
        problems.count() == 1 && words.iter().all(|words| text.contains(words))
    });
}

fn started(shop: &Shop, hosts: &[u8]) -> Vec<Process> {
    let steps = shop.init(hosts, "--cores 4").ok();
    let mut hosts = Vec::from_iter(hosts.iter().map(|number| shop.start(*number, "")));
    hosts.iter_mut().for_each(|host| wait_for(host, "listens", 2));
    shop.create(&steps.replace("--partitions 512", ""));
    hosts
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn successor_at_the_same_address_is_named() {
    let shop = Shop::new();
    let mut hosts = started(&shop, &[1, 2, 3]);
    hosts[2].kill();
    shop.init(&[5], "--cores 4").ok();
    let configuration = shop.dir.path().join("shop/db5/node.toml");
    let text = fs::read_to_string(&configuration).unwrap();
    let text = text.replace(&shop.address(5), &shop.address(3));
    fs::write(&configuration, text.replace("join = true", "")).unwrap();
    let mut db5 = shop.start_at(5, &shop.address(3), "");
    let problem = "host db3: is down, and db5 has its address";
    until_one_problem(&shop, &[problem, "`dyn cluster plan --replace db3=db5`"]);

    // Its files let it join.
    db5.kill();
    fs::write(&configuration, text).unwrap();
    let _db5 = shop.start_at(5, &shop.address(3), "");
    until("the advice for a successor that has joined", || {
        String::from_utf8(shop.run("diag").stdout).unwrap().contains("--remove db3`")
    });
    shop.run("cluster plan --replace db3=db5").fails(2, "`--remove db3`");
    assert!(!shop.run("cluster plan --replace db3=db3").stderr.contains("--remove"));
    let plan = shop.run("cluster plan --remove db3").ok();
    shop.run(&plan.rsplit_once("dyn ").unwrap().1.replace("HOST", "db3")).ok();
    until("no problem", || shop.run("diag").code == Some(0));
    shop.check_keys();
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn host_that_has_missed_a_restore_is_one_problem() {
    let shop = Shop::new();
    let mut hosts = started(&shop, &[1, 2, 3, 4]);
    shop.run("snapshot backup all --to backups").ok();
    let restore = |number: u8| {
        fs::remove_dir_all(shop.dir.path().join(format!("data{number}"))).unwrap();
        let places = format!("--node db{number} --data-dir data{number}");
        shop.run(&format!("snapshot restore backups/all {places} --whole-cluster")).ok();
        shop.start(number, "")
    };
    hosts[..3].iter_mut().for_each(Process::kill);
    let _restored = [1, 2, 3].map(restore);
    until_one_problem(&shop, &["host db4: has missed the restore", "restore the same backup"]);

    hosts[3].kill();
    let _db4 = restore(4);
    until("no problem", || shop.run("diag").code == Some(0));
    shop.check_keys();
}
