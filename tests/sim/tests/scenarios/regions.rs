//! Regions and changes of n. `dynkv-sim --planted` runs the directed scenarios.

use std::{cell::Cell, time::Duration};

use dynkv_client::Client;
use dynkv_proto::Quorum;
use dynkv_ring::Change;
use dynkv_sim::{
    regions::{self, ROUND_TRIP, WEST, commit, set_n, until_placed},
    world::{World, simulate},
};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::first_seeds;

fn far_world(seed: u64) -> World {
    let mut world = World::new(seed, 6);
    world.zones = 6;
    for node in WEST {
        world.network.move_far(world.hosts[node].address.ip(), ROUND_TRIP);
    }
    world
}

/// Replaces the value of a key again and again. Each get must return the last one.
async fn rewrite(client: &Client, key: String, longest: &Cell<Duration>) {
    let mut last = None;
    for number in 0_u32.. {
        let begun = Instant::now();
        let read = client.get("b", key.clone()).await.unwrap();
        let between = Instant::now();
        let values =
            read.siblings.iter().map(|it| u32::from_be_bytes(it.value[..].try_into().unwrap()));
        assert_eq!(values.max(), last.replace(number), "{key}");
        let put = client.put("b", key.clone(), number.to_be_bytes().to_vec());
        put.context(&read.context).await.unwrap();
        longest.set(longest.get().max(between - begun).max(between.elapsed()));
        sleep(Duration::from_millis(100)).await;
    }
}

/// With `--nocapture`, prints the longest wait of each phase.
#[test]
fn local_requests_outlive_growth_and_loss() {
    for seed in first_seeds(3) {
        simulate(async {
            let mut world = far_world(seed);
            world.create_cluster(8, 1, 5).await;
            let operator = regions::beside(&world.client(Duration::from_secs(5)).await, 0);
            regions::name(&world, &operator).await;
            let client = regions::beside(&world.client(Duration::from_secs(5)).await, 0);
            let (client, longest) = (client.with_quorum(Quorum::Local), Cell::default());
            let end = async |phase: &str, world: &World| {
                until_placed(world).await;
                sleep(Duration::from_secs(3)).await;
                let waited: Duration = longest.take();
                println!("seed {seed}, {phase}: {waited:?}");
                assert!((1..1_000).contains(&waited.as_millis()), "{phase}: {waited:?}");
            };
            let operate = async {
                end("n = 1", &world).await;
                for (nodes, n) in [(&[2, 4][..], 3), (&WEST, 6)] {
                    let joins = nodes.iter().map(|node| Change::Join(world.member(*node)));
                    commit(&operator, joins.chain([set_n(n)])).await;
                    end(&format!("n rises to {n}"), &world).await;
                }
                WEST.into_iter().for_each(|node| world.kill(node));
                end("the west is lost", &world).await;
                let removals = WEST.map(|node| Change::Remove(world.hosts[node].id));
                commit(&operator, [set_n(3)].into_iter().chain(removals)).await;
                end("n falls to 3", &world).await;
            };
            let load = (0..12).map(|key| rewrite(&client, format!("k{key}"), &longest));
            tokio::select! {
                biased;
                () = operate => {}
                _ = join_all(load) => unreachable!("the load never ends"),
            }
        });
    }
}

#[test]
fn each_quorum_has_its_long_round_trips() {
    simulate(async {
        let mut world = far_world(1);
        world.create_cluster(8, 6, 0).await;
        let client = regions::beside(&world.client(Duration::from_secs(5)).await, 0);
        regions::name(&world, &client).await;
        sleep(Duration::from_secs(5)).await;
        client.put("b", "first", "v").if_absent().await.unwrap();
        for (quorum, trips) in [(Quorum::Local, 0), (Quorum::Remote, 1), (Quorum::Majority, 2)] {
            for key in 0..8 {
                let put = client.with_quorum(quorum).put("b", format!("{quorum}{key}"), "v");
                let put = if quorum == Quorum::Majority { put.if_absent() } else { put };
                let begun = Instant::now();
                put.await.unwrap();
                assert_eq!(begun.elapsed().as_millis() / ROUND_TRIP.as_millis(), trips, "{quorum}");
            }
        }
    });
}

#[test]
fn late_attempt_asks_the_other_region() {
    regions::scenarios::held_attempt_arrives_after_a_cut(1).unwrap();
}
