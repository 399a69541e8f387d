//! The commands that `dyn diag` and other messages propose do what they are proposed for.

use std::fs;

use dynkv_tests::process::{Process, command};
use serde_json::Value;

use crate::DYN;
use crate::dev::{Home, stop};
use crate::fleet::Fleet;
use crate::hosts::{Shop, until, wait_for};
use crate::regions::run;
use crate::shell::sh;

/// The problem with this code in the output of `dyn diag --json`.
fn find(diag: &[u8], code: &str) -> Option<Value> {
    let diag: Value = serde_json::from_slice(diag).unwrap();
    diag["problems"].as_array().unwrap().iter().find(|it| it["code"] == code).cloned()
}

fn problem(fleet: &Fleet, code: &str) -> Option<Value> {
    find(&run(fleet, "diag --json").stdout, code)
}

/// Waits for a problem, and returns its remedy.
pub(crate) fn help(fleet: &Fleet, code: &str) -> String {
    let mut found = None;
    until(code, || {
        found = problem(fleet, code);
        found.is_some()
    });
    found.unwrap()["help"].as_str().unwrap().into()
}

/// Waits for a problem, and returns the commands that it proposes.
pub(crate) fn proposed(fleet: &Fleet, code: &str) -> Vec<String> {
    help(fleet, code).split('`').filter(|it| it.starts_with("dyn ")).map(String::from).collect()
}

pub(crate) fn until_gone(fleet: &Fleet, code: &str) {
    until(&format!("the end of {code}"), || problem(fleet, code).is_none());
}

/// Runs a plan, and the command that it prints.
fn apply(fleet: &Fleet, plan: &str) {
    sh(fleet, &format!("dyn {}", sh(fleet, plan).rsplit_once("dyn ").unwrap().1));
}

fn restart(fleet: &mut Fleet, node: usize, options: &[&str]) {
    let address = fleet.address(node).to_owned();
    fleet.kill(node);
    fleet.start_node_with(node, &address, options);
    fleet.process(node).wait_for("serving");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn risky_settings_are_mended() {
    let fleet = Fleet::start();
    for properties in ["r=1 w=1", "dw=0"] {
        sh(&fleet, &format!("dyn bucket set \"it's\" {properties}"));
        sh(&fleet, &proposed(&fleet, "settings")[0]);
        until_gone(&fleet, "settings");
    }
    apply(&fleet, "dyn cluster plan --zone n1=alone --weight n2=5");
    apply(&fleet, &proposed(&fleet, "zones")[0].replace("NODE=ZONE", "n1=default"));
    until_gone(&fleet, "zones");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn siblings_are_merged() {
    let mut fleet = Fleet::start();
    sh(&fleet, "dyn bucket set b siblings_max=11");
    sh(&fleet, "for n in $(seq 11); do dyn put 'b/a key' $n --blind -w 3; done");
    assert_eq!(fleet.run(&["put", "b/a key", "12", "--blind"]).code, Some(3));
    assert_eq!(fleet.run(&["get", "b/a key"]).code, Some(4));
    let commands = proposed(&fleet, "siblings");
    let read: Value =
        serde_json::from_str(&sh(&fleet, &format!("{} || true", commands[0]))).unwrap();
    sh(&fleet, &commands[1].replace("TOKEN", read["context"].as_str().unwrap()));
    // Only the node that has noted the siblings can forget them.
    until("no node has seen siblings", || {
        assert_eq!(fleet.run(&["get", "b/a key"]).ok(), "VALUE");
        problem(&fleet, "siblings").is_none()
    });

    sh(&fleet, &proposed(&fleet, "siblings_refused")[0].replace("BUCKET", "b"));
    run(&fleet, "put b/k v --blind").fails(2, "requires a context");
    (0..3).for_each(|node| restart(&mut fleet, node, &[]));
    until_gone(&fleet, "siblings_refused");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn limits_of_a_node_are_raised() {
    let mut fleet = Fleet::start();
    for node in 0..2 {
        restart(&mut fleet, node, &["--hint-bytes-max", "1MiB", "--memory-bytes", "128MiB"]);
    }
    until("a request lacks memory", || {
        run(&fleet, "bench --value-bytes 1000000 --keys 64 --in-flight 64 --phases load");
        problem(&fleet, "memory").is_some()
    });
    assert!(help(&fleet, "memory").contains("--memory-bytes"));
    fleet.kill(2);
    fs::write(fleet.path("value"), vec![7; 100_000]).unwrap();
    sh(&fleet, "for n in $(seq 30); do dyn put b/$n --file value; done");
    for code in ["hints_full", "hints_refused"] {
        assert!(help(&fleet, code).contains("hint_bytes_max"));
    }
    (0..2).for_each(|node| restart(&mut fleet, node, &[]));
    ["memory", "hints_full", "hints_refused"].iter().for_each(|code| until_gone(&fleet, code));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn store_that_was_set_aside_is_saved_and_deleted() {
    let mut fleet = Fleet::start();
    sh(&fleet, "dyn put b/k v -w 3 --dw 3");
    fleet.kill(2);
    fs::rename(fleet.path("data-n3/store"), fleet.path("data-n3/store.aside-1-1")).unwrap();
    fleet.start_node(2);
    let [fetch, export, delete, removable] = &proposed(&fleet, "store_set_aside")[..] else {
        panic!("{}", help(&fleet, "store_set_aside"))
    };
    sh(&fleet, &fetch.replace("DIR", "saved"));
    assert!(sh(&fleet, &format!("{export} saved/* || true")).contains(r#""key":"k""#));
    sh(&fleet, &format!("{removable} --wait && {delete}"));
    until_gone(&fleet, "store_set_aside");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn certificate_of_a_node_is_renewed() {
    let fleet = Fleet::start();
    sh(&fleet, "dyn cert node n1 --days 5 --ca ca --out certs --force");
    sh(&fleet, &proposed(&fleet, "certificate")[0].replace("CA", "ca").replace("DIR", "certs"));
    until_gone(&fleet, "certificate");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn reload_names_wrong_settings_and_those_that_need_a_restart() {
    let mut fleet = Fleet::start();
    let file = fleet.text("node.toml");
    fs::write(&file, "").unwrap();
    restart(&mut fleet, 0, &["--config", &file]);
    for (settings, named) in [
        ("memory_byts = 1", "memory_byts"),
        ("redis = '127.0.0.1:0'", "--http"),
        ("http = '127.0.0.1:0'\nhttp_certificate = 'typo.pem'", "typo.pem"),
    ] {
        fs::write(&file, settings).unwrap();
        run(&fleet, "node removable n1 --for-restart").fails(3, "would not start again");
        until(named, || {
            let text = problem(&fleet, "node_settings").unwrap_or_default().to_string();
            text.contains(named) && text.contains("would not start again")
        });
        assert_eq!(problem(&fleet, "certificate"), None);
    }
    fs::write(&file, "log = 'info'\nmemory_bytes = '1GiB'\nbackground_share = 9").unwrap();
    until_gone(&fleet, "node_settings");
    // The process reads the file by itself, and can be later than its node.
    fleet.process(0).wait_for_log("only after a restart: memory_bytes, background_share\n");
}

/// Checks that `diag`, `status` and `removable` name the true `cost` of a host's loss or restart.
fn check_small_cluster(hosts: &[u8], nodes: usize, cost: &str) {
    let shop = Shop::new();
    let steps = shop.init(hosts, &format!("--cores {}", 2 * nodes)).ok();
    let mut running = Vec::from_iter(hosts.iter().map(|number| shop.start(*number, "")));
    running.iter_mut().for_each(|host| wait_for(host, "listens", nodes));
    let create = steps.rsplit_once("dyn ").unwrap().1;
    let create = format!("cluster create{}", &create[create.find(" \\").unwrap()..]);
    shop.run(&format!("{create} --partitions 64")).ok();
    let code = if nodes == 1 { "few_members" } else { "few_hosts" };
    let diag = shop.run("diag --json");
    let problem = find(&diag.stdout, code).unwrap();
    assert!(diag.code == Some(7) && problem.to_string().contains(cost), "{diag:?}");
    assert!(shop.run("status").ok().replace('\n', " ").contains(cost));

    let keys = String::from_iter((0..40).map(|key| format!(" b/{key}")));
    let goes_on = !cost.contains("all requests");
    if goes_on {
        let answer = shop.run("node removable db1 --for-restart --wait");
        assert!(answer.stderr.contains("may be stale"), "{answer:?}");
    } else {
        shop.run("node removable db1 --for-restart").fails(3, "do not restart now");
    }
    if hosts.len() == 2 && nodes == 1 {
        let answer = shop.run("node removable db1 --wait");
        assert!(answer.stderr.contains("warning: requests will fail"), "{answer:?}");
        answer.ok();
    } else {
        shop.run("node removable db1").fails(3, "first add a host");
    }

    running[0].kill();
    let read = shop.run(&format!("get --json {keys}"));
    let failed = String::from_utf8_lossy(&read.stdout).matches("\"error\"").count();
    if hosts.len() == 1 {
        assert_eq!(read.code, Some(6), "{read:?}");
    } else {
        assert_eq!(failed, if goes_on { 0 } else { 40 }, "{read:?}");
    }

    running[0] = shop.start(1, "");
    for number in hosts.len() as u8 + 1..=3 {
        shop.init(&[number], "").ok();
        running.push(shop.start(number, ""));
        running.last_mut().unwrap().wait_for("serves");
    }
    until("three hosts are enough", || {
        let diag = shop.run("diag --json").stdout;
        ["few_members", "few_hosts"].iter().all(|code| find(&diag, code).is_none())
    });
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn one_host_is_told_what_it_risks() {
    let cost = "While the host restarts, all requests fail. The loss of its disk loses all data";
    check_small_cluster(&[1], 1, cost);
    check_small_cluster(&[1], 4, cost);
}

#[test]
#[ignore = "`.ci/run clusters`"]
#[cfg(target_os = "linux")]
fn two_hosts_are_told_what_they_risk() {
    check_small_cluster(&[1, 2], 1, "all requests with the default quorums fail");
    check_small_cluster(&[1, 2], 4, "gets can miss acknowledged writes");
}

#[test]
fn dev_keeps_its_examples_off_another_cluster() {
    let shop = Shop::new();
    shop.init(&[1], "").ok();
    let mut dev = command(DYN, shop.dir.path());
    dev.env("DYN_CLUSTER", shop.dir.path().join("shop/ops.toml"));
    let mut dev = Process::start(dev.args(["dev", "--nodes", "1", "--redis-overlap"]));
    let before = dev.lines_until("dyn put").join("\n");
    let own = shop.dir.path().join("data/dynkv/dev/cluster.toml");
    assert!(before.contains("`dyn` reaches the cluster shop of"), "{before}");
    assert!(before.ends_with(&format!("export DYN_CLUSTER={}", own.display())), "{before}");
    dev.wait_for("dyn dev stop n1");
    assert!(stop(dev).contains("--redis-overlap needs --redis"));
}

#[test]
fn init_in_the_wrong_folder_begins_no_second_cluster() {
    let shop = Shop::new();
    assert!(shop.init(&[1], "").stderr.contains("shop is a new cluster, with a new CA"));
    let folder = shop.dir.path().join("shop").canonicalize().unwrap();
    let add = |inside: &str, variable: Option<&str>, options: &[&str]| {
        let mut init = command(DYN, shop.dir.path());
        init.current_dir(folder.join(inside));
        init.envs(variable.map(|file| ("DYN_CLUSTER", folder.join(file))));
        dynkv_tests::process::run(init.args(["cluster", "init", "shop", "db4.test"]).args(options))
    };
    let advice = format!("add --out {}.", folder.display());
    fs::create_dir_all(folder.join("far/away")).unwrap();
    for (inside, variable) in [("", None), ("db1", None), ("far/away", Some("ops.toml"))] {
        add(inside, variable, &[]).fails(3, &advice);
        assert!(!folder.join(inside).join("shop").exists());
    }
    let added = add("", None, &["--out", folder.to_str().unwrap()]);
    assert!(!added.stderr.contains("new cluster"), "{added:?}");
    assert!(added.ok().contains("added nodes join by themselves"));
}

#[test]
fn slips_with_the_files_of_hosts_are_named() {
    let shop = Shop::new();
    shop.run("cluster init shop db1.test,zone=a db2.test,zone=b --data-dir data").ok();
    let warnings = |words: &str| shop.run(words).stderr;
    assert_eq!(warnings("cluster init shop db3.test,zone=a --data-dir data"), "");
    for (words, warning) in [
        ("db4.test,zone=A --data-dir data", "db4 begins the new zone A, beside a, b:"),
        ("bd1=db1.test,zone=a --data-dir data", "bd1 has the address of db1:"),
        ("db5.test,zone=a --port 7500", "db5 differs from all other hosts in --port, --data-dir:"),
    ] {
        let printed = warnings(&format!("cluster init shop {words}"));
        assert!(printed.contains(warning) && printed.lines().count() == 1, "{printed}");
    }
    assert!(warnings("cluster init shop db6.test").contains("remove the folder shop/db6, and"));
    shop.run("cluster init other db1.test").ok();
    shop.run("cert node db1 --ca other/ca --out shop/db1 --force").fails(3, "give that of shop");
    shop.run("cert token app --role writer --ca shop").fails(2, "there is one in shop/ca");
    assert!(warnings("cert node db1 --ca shop/ca --out shop/db2 --force").contains("uses db2.pem"));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn wrong_files_and_cores_lead_to_the_right_ones() {
    let shop = Shop::new();
    let steps = shop.init(&[1], "--cores 2").ok();
    assert!(shop.init(&[1], "--cores 2").stderr.contains("can return only with a new id"));
    for path in ["shop", "shop/db1", "shop/node.toml", "shop/ops.toml"] {
        shop.run(&format!("node start --config {path}")).fails(2, "give the path of node.toml");
    }

    let mut host = shop.start(1, "");
    wait_for(&mut host, "listens", 1);
    let create = steps.rsplit_once("dyn ").unwrap().1;
    shop.run(&create.replace("cores=2", "cores=4")).fails(3, "or cores=C in the command");
    shop.run(create).ok();

    shop.init(&[1], "--out other").ok();
    shop.run("get b/k --cluster other/ops.toml").fails(6, "use the cluster file of that CA");
}

#[test]
fn lww_says_that_stored_siblings_stay() {
    let home = Home::new();
    let dev = home.dev();
    for value in ["a", "b"] {
        home.run(&["put", "b/k", value, "--blind", "-w", "3"]).ok();
    }
    // Until the nodes have counted all partitions, any bucket may have keys.
    until("exact sizes", || {
        let list = home.run(&["bucket", "list", "b", "--json"]).stdout;
        serde_json::from_slice(list.as_ref()).is_ok_and(|it: Value| it[0]["accuracy"] == "exact")
    });
    let set = |bucket| home.run(&["bucket", "set", bucket, "conflict=lww"]).stderr;
    assert!(set("b").contains("keys that have siblings already"));
    assert_eq!([set("b"), set("new")], ["", ""]);
    assert_eq!(home.run(&["get", "b/k"]).code, Some(4));
    home.run(&["put", "b/k", "c", "--blind", "-w", "3"]).ok();
    assert_eq!(home.run(&["get", "b/k"]).ok(), "c");
    stop(dev);
}
