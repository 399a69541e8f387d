//! In a healthy cluster, one replica coordinates all writes that are sent to the leader of a key.

use std::{collections::BTreeSet, time::Duration};

use dynkv_client::{ChangeMap, Client, Error};
use dynkv_proto::{BucketChange, BucketOneLife, FailureCode};
use dynkv_ring::{Change, Position};
use dynkv_sim::{
    disk::{Sickness, Speed},
    world::{World, simulate},
};
use tokio::time::{Instant, sleep};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const SECONDS: u32 = 20;

/// Repeats a write that names its coordinator. Returns all those names.
async fn coordinators(pause: Duration, write: impl AsyncFn() -> String) -> BTreeSet<String> {
    let (until, mut names) = (Instant::now() + SECONDS * SECOND, BTreeSet::new());
    while Instant::now() < until {
        names.insert(write().await);
        sleep(pause).await;
    }
    names
}

/// The incarnation of the node that has made the dot of a change.
async fn coordinator(change: ChangeMap) -> String {
    let dot = change.without_id().await.unwrap().dot;
    dot.split_once('.').unwrap().0.to_owned()
}

async fn leave_tombstones(client: &Client) {
    for key in (0..10 * SECONDS).map(|number| number.to_string()) {
        let stored = client.put("b", key.clone(), "v").await.unwrap();
        client.delete("b", key).context(&stored.context).await.unwrap();
        sleep(SECOND / 20).await;
    }
}

#[test]
fn round_of_garbage_collection_sends_no_write_to_another_replica() {
    simulate(async {
        let mut world = World::new(1, 3);
        world.create_cluster(4, 3, 0).await;
        let client = world.client(5 * SECOND).await;
        let mut grace = BucketChange::new("b");
        grace.grace_ms = Some(0);
        for change in [grace.to_change(), BucketOneLife::new("maps", true).to_change()] {
            client.propose(change, Vec::new()).await.unwrap();
        }
        sleep(20 * SECOND).await;
        // The promise of a round then takes some time to reach a disk.
        for host in &world.hosts {
            host.disk.set_speed(Speed { commit: MS, sync: 8 * MS });
        }

        let count = async || coordinator(client.change("maps", "k").increment("n", 1)).await;
        // It goes to any replica, so the leader has something to merge.
        let insert = async || coordinator(client.change("maps", "k").insert("m")).await;
        let create = async || match client.put("maps", "k", "v").if_absent().await {
            Err(Error::NotDone { code: FailureCode::Condition, node: Some(node), .. }) => {
                node.to_string()
            }
            outcome => panic!("{outcome:?}"),
        };
        count().await;
        let (one, other, inserting, refusing, ()) = tokio::join!(
            coordinators(3 * MS, count),
            coordinators(7 * MS, count),
            coordinators(40 * MS, insert),
            coordinators(5 * MS, create),
            leave_tombstones(&client),
        );
        assert!(world.counters()["tombstones_dropped"] > 0);
        assert!(!inserting.is_subset(&one), "only the leader has written");
        assert_eq!((one.union(&other).count(), refusing.len()), (1, 1));
    });
}

/// The new node cannot store values, so it forwards the writes of its future keys for good.
#[test]
fn all_clients_count_at_one_replica_while_a_node_joins() {
    simulate(async {
        let mut world = World::new(1, 4);
        world.create_cluster(16, 3, 1).await;
        world.hosts[3].disk.set_sickness(Some(Sickness::NearlyFull));
        let client = world.client(5 * SECOND).await;
        sleep(12 * SECOND).await;
        let leaders = async || {
            let mut names = Vec::new();
            for key in 0..64 {
                names
                    .push(coordinator(client.change("b", key.to_string()).increment("n", 1)).await);
            }
            names
        };
        let before = leaders().await;
        let info = world.node(3).unwrap().info().clone();
        client.propose(Change::Join(world.member(3)), vec![info]).await.unwrap();
        sleep(10 * SECOND).await;
        let during = leaders().await;
        assert_eq!(leaders().await, during, "the client knows by now which node forwards");
        let view = client.view();
        let is_forwarded = |key: &usize| {
            let position = Position::of("b", key.to_string().as_bytes());
            view.ring().replicas(position)[0] == world.hosts[3].id
        };
        let forwarded: Vec<usize> = (0..64).filter(is_forwarded).collect();
        assert!(!forwarded.is_empty());
        // A client that has not heard of the join still counts at the former leader.
        assert!(forwarded.iter().all(|key| during[*key] == before[*key]));
    });
}
