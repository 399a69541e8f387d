//! Touches, lifetimes of maps and counters: on the command line, and while nodes are killed.

use std::{
    fs,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use dynkv_proto::Outcome;
use dynkv_tests::limits::keep_real_limits;
use dynkv_tests::wait::{WAIT_MAX, eventually};
use tokio::task::JoinSet;

use crate::{
    data::{report, run},
    fleet::Fleet,
    load::connect,
    survival::runtime,
};

const HOUR_MS: u64 = 3_600_000;

/// The time that a key has left in a `--json` output, to the nearest hour.
fn hours_left(fleet: &Fleet, line: &str) -> Option<u64> {
    report(fleet, line)["ttl_ms"].as_u64().map(|ms| (ms + HOUR_MS / 2) / HOUR_MS)
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn long_context_is_read_from_a_file() {
    let mut fleet = Fleet::start();
    fleet.kill(2);
    let field = |number: usize| format!("{number:0256}");
    runtime().block_on(async {
        let client = connect(&fleet.cluster_file()).await;
        for first in (0..900).step_by(30) {
            let mut change = client.change("b", "k").without_id().timeout(WAIT_MAX);
            for at in first..first + 30 {
                change = change.increment(field(at), 3).increment(field(at), -1);
            }
            change.await.unwrap();
        }
    });
    let run = |line: &str| run(&fleet, &format!("{line} --timeout 60s"));
    for (name, read) in [("of-map", "map get b/k"), ("of-key", "get b/k")] {
        fs::write(fleet.path(name), report(&fleet, read)["context"].as_str().unwrap()).unwrap();
    }
    assert!(fs::metadata(fleet.path("of-map")).unwrap().len() > 700_000);
    let (of_map, of_key) = (fleet.text("of-map"), fleet.text("of-key"));
    run(&format!("map increment b/k {} 5", field(0))).ok();
    run(&format!("map assign b/k {} 100 --context-file {of_map}", field(0))).ok();
    run(&format!("map clear b/k --context-file {of_map}")).ok();
    run(&format!("delete b/k --context-file {of_key}")).ok();
    assert_eq!(run("map get b/k").ok(), format!("{}\t105\n", field(0)));
    run("put b/other v --context-file missing").fails(2, "cannot read missing");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn touches_and_changes_prolong_keys() {
    let fleet = Fleet::start();
    let (run, hours) = (|line: &str| run(&fleet, line), |line: &str| hours_left(&fleet, line));
    run("put s/k v --ttl 1h").ok();
    let tag = report(&fleet, "get s/k")["tag"].clone();
    run("touch s/k").fails(2, "has no ttl");
    run("touch s/k --ttl none").fails(2, "for example 30m");
    run("touch s/k --ttl 1h -w 9").fails(2, "9");
    run("get s/k -w 2").fails(2, "--touch");
    assert_eq!(hours("touch s/k --ttl 3h -r 3 --pr 2 -w 3"), Some(3));
    assert_eq!(hours("touch s/k --ttl 2h"), Some(3));
    let read = run("get s/k --touch 330m");
    assert!(read.stderr.contains("s/k expires in 5h "), "{read:?}");
    assert_eq!(read.ok(), "v");
    run("bucket set s ttl=7h").ok();
    assert_eq!(hours("touch s/k"), Some(7));
    assert_eq!(report(&fleet, "get s/k --touch bucket")["tag"], tag);
    run("put s/k v --ttl none").ok();
    assert!(run("touch s/k").stderr.contains("has no expiry"));
    run("delete s/k").ok();
    run("touch s/k").fails(1, "does not exist");
    run("get s/k --touch 1h").fails(1, "does not exist");

    run("map add s/cart x").ok();
    assert_eq!(hours("map get s/cart"), Some(7));
    run("map add s/cart y --ttl 570m").ok();
    for command in ["get", "map get"] {
        assert!(run(&format!("{command} s/cart")).stderr.contains("s/cart expires in 9h "));
    }
    let expiry = report(&fleet, "map get s/cart")["expires_ms"].clone();
    assert!(expiry.is_u64(), "{expiry}");
    assert_eq!(report(&fleet, "map add s/cart y --ttl 1m")["expires_ms"], expiry);
    assert!(run("map add s/cart y --ttl 1m").stderr.contains("s/cart expires at "));
    assert!(run("counter add s/n 1 --ttl 1m").stderr.contains("s/n expires at "));
    run("map add s/cart z --ttl none").ok();
    assert_eq!(run("map get s/cart").stderr, "");
    assert_eq!(hours("map get s/cart"), None);
    run("map add c/k x --ttl 1h --window 1h").fails(2, "cannot be used with");
    run("map add c/k x --window bucket").fails(2, "needs a ttl");
    run("map increment c/k milk --window 2h").ok();
    let second = run("map increment c/k milk 2 --window 9h");
    assert_eq!((second.stderr.clone(), second.ok()), ("c/k: milk is now 3\n".into(), "".into()));
    assert_eq!(report(&fleet, "map increment c/k milk -4")["quantities"]["milk"], -1);
    assert_eq!(hours("map get c/k"), Some(2));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn counters_count_up_and_down() {
    let fleet = Fleet::start();
    let (run, report) = (|line: &str| run(&fleet, line), |line: &str| report(&fleet, line));
    assert_eq!(run("counter get v/k").ok(), "0\n");
    assert_eq!(report("counter get v/k")["exists"], false);
    run("counter delete v/k").fails(1, "does not exist");
    assert_eq!(run("counter add v/k -w 3").ok(), "1\n");
    assert_eq!(run("counter add v/k -5 -w 3 --dw 2 --pw 2").ok(), "-4\n");
    assert_eq!(report("counter add v/k 11 --ttl 150m -w 3")["value"], 7);
    assert_eq!(run("counter get v/k -r 3").ok(), "7\n");
    let watched = run("watch v --count 1");
    assert!(watched.stderr.contains("v/k expires in 2h "), "{watched:?}");
    assert!(watched.ok().ends_with("put\tv/k\t7\n"));
    run("counter add v/k 1.5").fails(2, "whole number");
    run(&format!("counter add v/k {}", i64::MAX)).fails(3, "64 bits");
    run("counter reset v/k -w 3").ok();
    assert_eq!(run("counter add v/k 2").ok(), "2\n");
    run("counter delete v/k").ok();
    run("get v/k").fails(1, "does not exist");

    run("map assign v/k value many -w 3").ok();
    run("counter get v/k").fails(3, "dyn counter reset");
    run("put v/plain 5 -w 3").ok();
    for command in ["add", "get", "reset", "delete"] {
        run(&format!("counter {command} v/plain")).fails(2, "ordinary value");
    }
}

/// With a member down, no id is forgotten.
#[test]
#[ignore = "`.ci/run clusters`"]
fn dyn_changes_a_map_that_is_full_of_ids() {
    keep_real_limits();
    let mut fleet = Fleet::start();
    fleet.kill(2);
    runtime().block_on(async {
        let client = connect(&fleet.cluster_file()).await;
        let change = client.change("c", "k").timeout(Duration::from_secs(60));
        let full = (0..1000).fold(change.clone(), |change, _| change.increment("milk", 1));
        full.prepare().await.unwrap().0.await.unwrap();
        let (one_more, _) = change.increment("milk", 1).prepare().await.unwrap();
        assert_eq!(one_more.await.unwrap_err().code(), Some(dynkv_proto::FailureCode::MapFull));
    });
    let counted = report(&fleet, "map increment c/k milk");
    assert_eq!(counted["quantities"]["milk"], 1001);
    let again = format!("map increment c/k milk --retry-of {}", counted["id"].as_str().unwrap());
    run(&fleet, &again).fails(2, "would count twice");
    run(&fleet, "map assign c/k note x").ok();
    assert_eq!(run(&fleet, "map get c/k").ok(), "milk\t1001\nnote\tx\n");

    // Two nodes store the addition, and the third does not acknowledge. A node that hears no other
    // one would refuse it, and so would one that already misses the third.
    fleet.start_node(2);
    let mut add = || {
        if run(&fleet, "counter add c/views -w 3").code != Some(0) {
            return ready(None);
        }
        fleet.process(1).signal("STOP");
        let ran = run(&fleet, "counter add c/views -w 3 --timeout 2s");
        fleet.process(1).signal("CONT");
        ready(Some(ran).filter(|ran| ran.code == Some(5)))
    };
    let unknown = runtime().block_on(eventually("an outcome is unknown", &mut add));
    unknown.fails(5, "a repetition could count twice");
}

/// The sums of the additions by their outcome.
#[derive(Default)]
struct Sums {
    acknowledged: AtomicI64,
    unknown: AtomicI64,
    stop: AtomicBool,
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn counter_survives_kills_of_its_coordinator() {
    keep_real_limits();
    let mut fleet = Fleet::start();
    let place = report(&fleet, "ring locate views/home");
    let first = place["home_replicas"][0]["node"].as_str().unwrap();
    let coordinator = first[1..].parse::<usize>().unwrap() - 1;
    let (file, sums) = (fleet.cluster_file(), Arc::new(Sums::default()));
    // The writers also end if the test has failed.
    let (shared, give_up) = (sums.clone(), Instant::now() + 20 * WAIT_MAX);
    let writers = thread::spawn(move || {
        runtime().block_on(async {
            let mut writers = JoinSet::new();
            for amount in 1..=8 {
                let (client, sums) = (connect(&file).await, shared.clone());
                writers.spawn(async move {
                    while !sums.stop.load(Ordering::Relaxed) && Instant::now() < give_up {
                        let sum = match client.count("views", "home", amount).await {
                            Ok(_) => &sums.acknowledged,
                            Err(error) if error.outcome() == Outcome::Unknown => &sums.unknown,
                            Err(_) => continue,
                        };
                        sum.fetch_add(amount, Ordering::Relaxed);
                    }
                });
            }
            writers.join_all().await;
        });
    });
    let kills = if std::env::var_os("DYNKV_FULL").is_some() { 10 } else { 2 };
    for _ in 0..kills {
        runtime().block_on(eventually("the node coordinates additions", async || {
            (changes_at(&fleet, first) >= 20).then_some(())
        }));
        fleet.restart(coordinator);
        fleet.process(coordinator).wait_for("serving");
    }
    sums.stop.store(true, Ordering::Relaxed);
    writers.join().unwrap();

    let read = runtime().block_on(eventually("all replicas answer", async || {
        Some(run(&fleet, "counter get views/home -r 3 --pr 3")).filter(|ran| ran.code == Some(0))
    }));
    let count: i64 = read.ok().trim().parse().unwrap();
    let [acknowledged, unknown] =
        [&sums.acknowledged, &sums.unknown].map(|sum| sum.load(Ordering::Relaxed));
    eprintln!("counted {count}: {acknowledged} acknowledged, {unknown} unknown");
    assert!(acknowledged > 0 && (acknowledged..=acknowledged + unknown).contains(&count));
}

/// The changes of maps that a node has coordinated since its start.
fn changes_at(fleet: &Fleet, node: &str) -> u64 {
    let metrics = String::from_utf8(run(fleet, &format!("metrics {node}")).stdout).unwrap();
    let line = metrics.lines().find(|line| line.starts_with("dynkv_map_changes_total"));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}
