//! When a get may say that a key does not exist, and what writes make of that.

use std::time::Duration;

use dynkv_client::{Client, Error};
use dynkv_proto::{BucketDeleteWins, Lifetime};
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
        let refusal = get().await.unwrap_err();
        assert!(refusal.to_string().contains("A blind put still works"), "{refusal}");
        let read = get().before_put().await.unwrap();
        assert!(read.is_absent() && read.homes == 0 && read.is_guess(), "{read:?}");

        assert_not_done(&get().touch(Lifetime::ForMs(1_000)).await);
        assert_not_done(&get().all_writes().await);
        assert_not_done(&client.change("b", "k").remove("milk").await);
        client.put("b", "k", "new").replacing().await.unwrap();
        assert_eq!(get().await.unwrap().value().unwrap(), "new");
        // It would leave the old value.
        assert_not_done(&client.delete("b", "k").await);

        homes.iter().for_each(|home| world.start(*home));
        sleep(15 * SECOND).await;
        assert_eq!(get().r(3).await.unwrap().siblings.len(), 2);
    });
}

#[test]
fn name_with_an_owner_is_not_given_away() {
    simulate(async {
        let (mut world, client, homes) = start(None).await;
        homes.iter().for_each(|home| world.kill(*home));
        sleep(10 * SECOND).await;
        assert_not_done(&client.put("b", "k", "new").if_absent().await);
    });
}

#[test]
fn fallbacks_take_additions_but_tell_no_sum() {
    simulate(async {
        let (mut world, client, homes) = start(None).await;
        client.delete("b", "k").w(3).await.unwrap();
        assert_eq!(client.count("b", "k", 1_000).w(3).await.unwrap().count(), Some(1_000));
        homes.iter().for_each(|home| world.kill(*home));
        sleep(10 * SECOND).await;
        for _ in 0..2 {
            assert_eq!(client.count("b", "k", 1).await.unwrap().count(), None);
        }
        client.change("b", "k").assign("name", "x").await.unwrap();
        assert_not_done(&client.get("b", "k").await);

        homes.iter().for_each(|home| world.start(*home));
        sleep(15 * SECOND).await;
        assert_eq!(client.count("b", "k", 1).await.unwrap().count(), Some(1_003));
    });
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
