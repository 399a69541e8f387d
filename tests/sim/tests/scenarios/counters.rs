//! Counters, touches, and maps that are never refused because of their past.

use std::time::Duration;

use dynkv_client::{ChangeMap, Client};
use dynkv_proto::{FailureCode, Level, Outcome, Unread};
use dynkv_ring::Position;
use dynkv_sim::{
    cart::Cart,
    data,
    plans::data::{
        forwarder_hears_no_answer, lone_node_has_missed_a_touch, node_misses_a_window,
        node_misses_touches,
    },
    world::{World, simulate},
};
use tokio::time::{Instant, sleep};

use crate::{assert_some, check_seeds, seeds_of};

const BUCKET: &str = "carts";
const KEY: &str = "alice";

/// The longest wait while one node fails.
const WAIT_MAX: Duration = Duration::from_millis(300);

async fn cluster(seed: u64) -> (World, Client) {
    cluster_at(seed, Level::LATEST).await
}

async fn cluster_at(seed: u64, level: Level) -> (World, Client) {
    let mut world = World::new(seed, 3);
    world.hosts.iter_mut().for_each(|host| host.level = level);
    world.create_cluster(8, 3, 0).await;
    let client = world.client(Duration::from_secs(5)).await;
    sleep(Duration::from_secs(10)).await;
    (world, client)
}

async fn count(client: &Client) -> Option<i64> {
    client.get(BUCKET, KEY).await.unwrap().map().unwrap().count()
}

/// Adds 1 forty times, one change after the other. Each node is killed or paused in several runs,
/// at another moment of a change. Returns the number of unknown outcomes of each run.
fn count_through_failover(add_one: fn(&Client) -> ChangeMap) -> Vec<i64> {
    let run = |seed: u64| async move {
        let (mut world, client) = cluster(seed).await;
        let (node, is_paused) = (seed as usize % 3, seed.is_multiple_of(2));
        let fail = async {
            sleep(Duration::from_millis(20 + seed)).await;
            if is_paused { world.set_paused(node, true) } else { world.kill(node) }
        };
        let work = async {
            let mut unknown = 0;
            for _ in 0..40 {
                let began = Instant::now();
                if let Err(error) = add_one(&client).await {
                    assert_eq!(error.outcome(), Outcome::Unknown, "seed {seed}: {error}");
                    unknown += 1;
                }
                assert!(began.elapsed() <= WAIT_MAX, "seed {seed}: {:?}", began.elapsed());
            }
            unknown
        };
        let ((), unknown) = tokio::join!(biased; fail, work);
        if is_paused {
            world.set_paused(node, false);
        } else {
            world.start(node);
        }
        sleep(Duration::from_secs(15)).await;
        let all = client.get(BUCKET, KEY).r(3).await.unwrap().map().unwrap().count().unwrap();
        assert!((40 - unknown..=40).contains(&all), "seed {seed}: {all}, {unknown} unknown");
        unknown
    };
    (0..18).map(|seed| simulate(run(seed))).collect()
}

#[test]
fn cart_stays_exact_through_a_failover() {
    let unknown = count_through_failover(|client| {
        client.change(BUCKET, KEY).increment(dynkv_proto::COUNTER_FIELD, 1)
    });
    assert_eq!(unknown, [0; 18]);
}

#[test]
fn failover_leaves_one_count_unknown() {
    let unknown = count_through_failover(|client| client.count(BUCKET, KEY, 1));
    assert_eq!(unknown.iter().max(), Some(&1), "{unknown:?}");
}

/// Adds 1 while these home replicas are paused, of which 0 leads. Returns the outcome and the wait.
fn count_in_a_pause(seed: u64, homes: &[usize], ms: u64) -> (Result<(), Outcome>, Duration) {
    simulate(async {
        let (world, client) = cluster(seed).await;
        let view = client.view();
        let partition = Position::of(BUCKET, KEY.as_bytes()).partition(view.ring().partitions());
        let paused = Vec::from_iter(homes.iter().map(|at| view.ring().homes(partition)[*at]));
        let set_paused = |is_paused| {
            let nodes = (0..3).filter(|node| paused.contains(&world.hosts[*node].id));
            nodes.for_each(|node| world.set_paused(node, is_paused));
        };
        for _ in 0..10 {
            client.count(BUCKET, KEY, 1).await.unwrap();
        }
        let pause = async {
            set_paused(true);
            sleep(Duration::from_millis(ms)).await;
            set_paused(false);
        };
        let add = async {
            let began = Instant::now();
            let added = client.count(BUCKET, KEY, 1).await;
            (added.map(drop).map_err(|error| error.outcome()), began.elapsed())
        };
        tokio::join!(biased; pause, add).1
    })
}

#[test]
fn count_outlasts_only_a_short_pause() {
    for (seed, homes) in (0..).zip([&[0][..], &[1, 2], &[0, 1, 2]]) {
        assert_eq!(count_in_a_pause(seed, homes, 200).0, Ok(()), "{homes:?}");
        let (outcome, waited) = count_in_a_pause(seed, homes, 1_000);
        assert_eq!(outcome, Err(Outcome::Unknown), "{homes:?}");
        assert!(waited <= WAIT_MAX, "{homes:?}: {waited:?}");
    }
}

#[test]
fn jump_of_all_clocks_starves_no_reset_before_safety() {
    simulate(async {
        let (world, client) = cluster_at(1, Level::FLOOR).await;
        let reset_beside_a_count = async || {
            let read = client.get(BUCKET, KEY).await.unwrap().map().unwrap();
            client.count(BUCKET, KEY, 1).await.unwrap();
            let late_from = Instant::now() + Duration::from_millis(50);
            let change = client.change(BUCKET, KEY).context(&read.context).in_order();
            let change = change.on_unread(Unread::Replace, late_from);
            let reset = change.assign(dynkv_proto::COUNTER_FIELD, "0").await;
            reset.map(drop).map_err(|error| error.code())
        };
        assert_eq!(reset_beside_a_count().await, Ok(()));
        (0..3).for_each(|node| world.set_skew(node, 3_000));
        sleep(Duration::from_secs(3)).await;
        assert_eq!(reset_beside_a_count().await, Err(Some(FailureCode::Context)));
        // This one asks for the time, and does not wait for the answer.
        _ = reset_beside_a_count().await;
        assert_eq!(reset_beside_a_count().await, Ok(()));
    });
}

/// Makes more changes than a map can remember, while `fault` keeps rounds from forgetting any.
fn assert_never_refused(fault: fn(&mut World)) {
    simulate(async {
        let (mut world, client) = cluster(1).await;
        fault(&mut world);
        sleep(Duration::from_secs(15)).await;
        for _ in 0..5_100 {
            client.change(BUCKET, KEY).increment(dynkv_proto::COUNTER_FIELD, 1).await.unwrap();
            // Long enough for the client to try an id again and again.
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(count(&client).await, Some(5_100));
    });
}

#[test]
fn map_is_not_refused_while_a_member_is_down() {
    assert_never_refused(|world| world.kill(0));
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn map_is_not_refused_while_a_clock_is_slow() {
    assert_never_refused(|world| world.set_skew(0, -50 * 60 * 1000));
}

#[test]
fn overflow_is_refused() {
    simulate(async {
        let (_world, client) = cluster(1).await;
        for (limit, step) in [(i64::MAX, 1), (i64::MIN, -1)] {
            client.reset_count(BUCKET, KEY).w(3).await.unwrap();
            assert_eq!(client.count(BUCKET, KEY, limit).await.unwrap().count(), Some(limit));
            let with_id = client.change(BUCKET, KEY).increment(dynkv_proto::COUNTER_FIELD, step);
            for change in [client.count(BUCKET, KEY, step), with_id] {
                let error = change.await.unwrap_err();
                assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
                assert_eq!(error.code(), Some(FailureCode::Overflow), "{error}");
            }
            assert_eq!(count(&client).await, Some(limit));
            let back = client.count(BUCKET, KEY, -step).await.unwrap();
            assert_eq!(back.count(), Some(limit - step));
        }
    });
}

#[test]
fn cart_stays_small_while_a_member_is_down() {
    let life = Cart { changes: 1_500, rate: 100, seed: 1, down: true, restarts: 10 }.run();
    assert!(life.is_good() && life.bytes_max < 20_000 && life.rounds.1 == 0, "{life}");
}

#[test]
fn reset_takes_what_it_has_read() {
    data::reset_takes_what_it_has_read(1).unwrap();
}

#[test]
fn tally_ends_with_its_process_or_round() {
    seeds_of(1..4).try_for_each(data::tally_ends_with_its_process).unwrap();
    data::tally_ends_with_its_round(1).unwrap();
}

#[test]
fn removal_spares_a_tally_in_its_next_field() {
    data::tally_is_used_for_another_field(1).unwrap();
}

#[test]
fn node_that_missed_a_touch_ends_nothing() {
    assert_eq!(check_seeds(2, node_misses_touches)["touches done"], 2 * 3);
    assert_eq!(check_seeds(2, lone_node_has_missed_a_touch)["touches done"], 2);
}

#[test]
fn node_that_missed_a_window_does_not_prolong_it() {
    assert_eq!(check_seeds(1, node_misses_a_window)["changes of windows done"], 2);
}

#[test]
fn forwarded_count_is_not_sent_again() {
    assert_some(&check_seeds(2, forwarder_hears_no_answer), "changes without an id unknown");
}

#[test]
fn counters_do_not_grow_with_restarts() {
    data::counters_outlast_restarts(1, 20, 24).unwrap();
    data::busy_counter_is_joined(1).unwrap();
}

/// `DYNKV_RESTARTS` sets the number of rolling restarts.
#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn large_map_of_counters_does_not_grow_with_restarts() {
    let rounds = std::env::var("DYNKV_RESTARTS").map_or(30, |it| it.parse().unwrap());
    println!("{:?} bytes", data::counters_outlast_restarts(1, 900, rounds).unwrap());
}
