//! How long clients wait for an answer while nodes fail.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use dynkv_tests::limits::keep_real_limits;
use tokio::task::JoinSet;

use crate::{fleet::Fleet, load::connect, survival::runtime};

/// Sessions that send one request after the other.
const SESSIONS: usize = 4;

/// The time to watch before a fault, and after it: longer than dead connections live.
const BEFORE: Duration = Duration::from_secs(1);
const AFTER: Duration = Duration::from_secs(5);

/// The longest wait that the test accepts. On an idle machine it is below 0.3 s, and below 1 s with
/// two dead nodes. Other tests run at the same time.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

/// The durations of all requests.
#[derive(Default)]
struct Waits {
    gets: Vec<Duration>,
    puts: Vec<Duration>,
    failed: usize,
}

/// Sends requests all the time, and lets `fault` happen meanwhile.
fn watch(file: PathBuf, fault: impl FnOnce()) -> Waits {
    watch_puts(file, false, fault)
}

/// Like [`watch`]. The puts may have the condition that their key is unchanged.
fn watch_puts(file: PathBuf, is_conditional: bool, fault: impl FnOnce()) -> Waits {
    let stop = Arc::new(AtomicBool::new(false));
    let sessions = thread::spawn({
        let stop = stop.clone();
        move || {
            runtime().block_on(async {
                let client = connect(&file).await;
                let mut sessions = JoinSet::new();
                for session in 0..SESSIONS {
                    let (client, stop) = (client.clone(), stop.clone());
                    sessions.spawn(async move {
                        let mut waits = Waits::default();
                        for step in 0.. {
                            if stop.load(Ordering::Relaxed) {
                                break;
                            }
                            let key = format!("{session}.{}", step % 100);
                            let began = Instant::now();
                            let fetched = client.get("b", key.clone()).await;
                            waits.gets.push(began.elapsed());
                            let Ok(fetched) = fetched else {
                                waits.failed += 1;
                                continue;
                            };
                            let began = Instant::now();
                            let put = client.put("b", key, "v");
                            let stored = match is_conditional {
                                true => put.if_unchanged(&fetched).await,
                                false => put.context(&fetched.context).await,
                            };
                            waits.puts.push(began.elapsed());
                            waits.failed += usize::from(stored.is_err());
                        }
                        waits
                    });
                }
                sessions.join_all().await
            })
        }
    });
    thread::sleep(BEFORE);
    fault();
    thread::sleep(AFTER);
    stop.store(true, Ordering::Relaxed);
    let mut all = Waits::default();
    for waits in sessions.join().expect("the sessions do not panic") {
        all.gets.extend(waits.gets);
        all.puts.extend(waits.puts);
        all.failed += waits.failed;
    }
    all.gets.sort_unstable();
    all.puts.sort_unstable();
    all
}

impl Waits {
    /// Prints a row of a table, and checks the longest wait.
    fn check(&self, fault: &str) {
        let ms = |waits: &[Duration], percent: usize| {
            waits[(waits.len() - 1) * percent / 100].as_secs_f64() * 1e3
        };
        let show =
            |waits| format!("{:.1} / {:.1} / {:.0}", ms(waits, 50), ms(waits, 99), ms(waits, 100));
        let Waits { gets, puts, failed } = self;
        eprintln!("| {fault} | {} | {} | {} | {failed} |", show(gets), show(puts), gets.len());
        assert_eq!(*failed, 0, "{fault}");
        let longest = *gets.last().max(puts.last()).expect("requests were sent");
        assert!(longest < WAIT_LIMIT, "{fault}: a client waited {longest:?}");
    }
}

/// With `--nocapture`, prints p50, p99 and the longest wait for gets and puts in milliseconds, the
/// number of gets, and the failures.
#[test]
#[ignore = "`.ci/run clusters`"]
fn failing_node_delays_no_client() {
    keep_real_limits();
    let mut fleet = Fleet::start();
    let file = fleet.cluster_file();
    watch(file.clone(), || {}).check("none");
    watch(file.clone(), || fleet.process(0).signal("STOP")).check("paused");
    watch(file.clone(), || fleet.process(0).signal("CONT")).check("resumed");
    watch(file.clone(), || fleet.restart(1)).check("restarted");
    watch(file.clone(), || fleet.kill(2)).check("killed");
    fleet.start_node(2);
    for node in 3..5 {
        fleet.add_node(&["--join"]);
        fleet.process(node).wait_for("serving");
    }
    fleet.write_cluster_file();
    watch(file, || {
        fleet.kill(3);
        fleet.kill(0);
    })
    .check("two of five killed");
}

/// Each node leads a third of the keys.
#[test]
#[ignore = "`.ci/run clusters`"]
fn failing_leader_delays_no_conditional_write() {
    keep_real_limits();
    let mut fleet = Fleet::start();
    let file = fleet.cluster_file();
    watch_puts(file.clone(), true, || fleet.process(0).signal("STOP")).check("leader paused");
    watch_puts(file.clone(), true, || fleet.process(0).signal("CONT")).check("leader resumed");
    watch_puts(file, true, || fleet.kill(1)).check("leader killed");
}
