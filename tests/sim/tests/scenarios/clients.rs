//! Clients with unusual contexts and time limits.

use std::time::Duration;

use dynkv_proto::FailureCode;
use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    plan::Plan,
    workload::{Action, Step},
    world::{World, simulate},
};

use crate::{check_each, final_values, plain_key, repeat};

/// Two clients write in turn without reading. Each uses the context of its own last put, so each
/// replaces only its own value. With one counter per server, siblings would multiply or vanish.
#[test]
fn interleaved_writers_keep_two_siblings() {
    check_each(
        |seed| {
            Plan::quiet(seed, 3, 10_000)
                .session(repeat(20, 200, Action::PutAfterPut, &plain_key()))
                .session(repeat(20, 210, Action::PutAfterPut, &plain_key()))
        },
        |report| {
            let mut values = final_values(report, &plain_key());
            values.sort_unstable();
            assert_eq!(values, ["s0v20", "s1v20"]);
        },
    );
}

#[test]
fn context_of_another_key_is_refused() {
    let other = Key::shared(Bucket::Plain, "k1");
    check_each(
        |seed| {
            Plan::quiet(seed, 3, 5_000).session(vec![
                Step::new(100, Action::BlindPut, &plain_key()),
                Step::new(100, Action::BlindPut, &other),
                Step::new(100, Action::KeepContext, &plain_key()),
                Step::new(100, Action::PutForeignContext, &other),
            ])
        },
        |report| {
            assert_eq!(report.coverage["foreign contexts refused"], 1);
            assert_eq!(final_values(report, &other), ["s0v2"]);
        },
    );
}

/// The time ends during handshakes at first, and later during the wait for an answer.
#[test]
fn tiny_timeout_blames_no_node() {
    simulate(async {
        let mut world = World::new(1, 6);
        world.create_cluster(32, 3, 0).await;
        let client = world.client_of(world.addresses()[..1].into(), Duration::from_secs(5)).await;
        world.network.slow_down(world.latest_client_ip(), Duration::from_millis(10));
        for number in 0..100 {
            let get = client.get("b", format!("k{number}")).timeout(Duration::from_millis(1));
            let error = get.await.unwrap_err();
            assert_eq!(error.code(), Some(FailureCode::Timeout), "{error}");
        }
    });
}
