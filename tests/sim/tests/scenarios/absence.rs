//! When a get may say that a key does not exist, and what writes make of that.

use std::time::Duration;

use dynkv_client::{Client, Error};
use dynkv_proto::{BucketChange, BucketDeleteWins, Conflict, Digest, Lifetime};
use dynkv_ring::{Change, Position};
use dynkv_sim::world::{World, simulate};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Six hosts with the key b/k, and the indexes of its home replicas.
async fn start(change: Option<Change>) -> (World, Client, Vec<usize>) {
    let mut world = World::new(1, 6);
    world.create_cluster(8, 3, 0).await;
    let client = world.client(5 * SECOND).await;
    if let Some(change) = change {
        client.propose(change, Vec::new()).await.unwrap();
    }
    sleep(5 * SECOND).await;
    client.put("b", "k", "old").w(3).pw(3).await.unwrap();
    let view = client.view();
    let homes = view.ring().homes(Position::of("b", b"k").partition(view.ring().partitions()));
    let homes = (0..6).filter(|node| homes.contains(&world.hosts[*node].id)).collect();
    (world, client, homes)
}

#[track_caller]
fn assert_not_done<T: std::fmt::Debug>(result: &Result<T, Error>) {
    assert!(matches!(result, Err(Error::NotDone { .. })), "{result:?}");
}

#[test]
fn get_waits_for_paused_homes() {
    simulate(async {
        let (world, client, homes) = start(None).await;
        homes.iter().for_each(|home| world.set_paused(*home, true));
        let resume = async {
            sleep(SECOND).await;
            homes.iter().for_each(|home| world.set_paused(*home, false));
        };
        let (read, ()) = tokio::join!(client.get("b", "k"), resume);
        assert_eq!(read.unwrap().value().unwrap(), "old");
    });
}

#[test]
fn cart_stays_writable_but_nothing_else_trusts_fallbacks() {
    simulate(async {
        let (mut world, client, homes) = start(None).await;
        homes.iter().for_each(|home| world.kill(*home));
        let get = || client.get("b", "k");
        let read = get().await.unwrap();
        assert!(read.is_absent() && read.homes == 0 && read.is_guess(), "{read:?}");
        sleep(5 * SECOND).await;
        let begun = Instant::now();
        assert!(get().touch(Lifetime::ForMs(1_000)).await.unwrap().is_absent());
        assert!(begun.elapsed() < SECOND / 2, "{:?}", begun.elapsed());

        assert_not_done(&get().before_delete().await);
        assert_not_done(&get().touch(Lifetime::ForMs(1_000)).witnessed().await);
        assert_not_done(&get().all_writes().await);
        assert_not_done(&client.change("b", "k").remove("milk").await);
        client.put("b", "k", "new").context(&read.context).await.unwrap();
        assert_eq!(get().before_delete().await.unwrap().value().unwrap(), "new");

        homes.iter().for_each(|home| world.start(*home));
        sleep(15 * SECOND).await;
        assert_eq!(get().r(3).await.unwrap().siblings.len(), 2);
    });
}

#[test]
fn condition_destroys_no_value_in_an_lww_bucket() {
    for conflict in [Conflict::Lww, Conflict::default()] {
        simulate(async {
            let mut change = BucketChange::new("b");
            change.conflict = Some(conflict);
            let (mut world, client, homes) = start(Some(change.to_change())).await;
            homes.iter().for_each(|home| world.kill(*home));
            sleep(10 * SECOND).await;
            let put = client.put("b", "k", "new").if_tag(Digest::default()).await;
            assert_eq!(put.is_ok(), conflict != Conflict::Lww, "{put:?}");
        });
    }
}

#[test]
fn login_after_a_logout_survives_silent_homes() {
    simulate(async {
        let (world, client, homes) =
            start(Some(BucketDeleteWins::new("b", true).to_change())).await;
        let read = client.get("b", "k").await.unwrap();
        client.delete("b", "k").context(&read.context).w(3).await.unwrap();
        sleep(SECOND).await;
        homes.iter().for_each(|home| world.set_paused(*home, true));
        let begun = Instant::now();
        let read = client.get("b", "k").before_put().timeout(2 * SECOND).await.unwrap();
        assert!(read.is_guess() && begun.elapsed() < 2 * SECOND, "{read:?}");
        client.put("b", "k", "login").await.unwrap();

        homes.iter().for_each(|home| world.set_paused(*home, false));
        sleep(15 * SECOND).await;
        assert_eq!(client.get("b", "k").r(3).await.unwrap().value().unwrap(), "login");
    });
}
