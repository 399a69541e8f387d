//! Regions and changes of n. The step `planted` runs the directed scenarios.

use std::{cell::Cell, net::IpAddr, time::Duration};

use dynkv_client::{Client, Error, Watch, WatchEvent};
use dynkv_proto::{FailureCode, Quorum};
use dynkv_ring::Change;
use dynkv_sim::{
    regions::{self, EAST, ROUND_TRIP, WEST, commit, given_up, set_n, until_placed},
    world::{World, simulate},
};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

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

/// Three replicas in each region, and a client in the west with the quorum `local`.
async fn two_regions(seed: u64) -> (World, Client) {
    let mut world = far_world(seed);
    world.create_cluster(8, 6, 0).await;
    let client = regions::beside(&world.client(Duration::from_secs(5)).await, 1);
    world.network.move_far(world.latest_client_ip(), ROUND_TRIP);
    regions::name(&world, &client).await;
    (world, client.with_quorum(Quorum::Local))
}

/// Cuts the east off from the west and from `client`, and waits until all have noticed.
async fn cut_east(world: &World, client: Option<IpAddr>) {
    let ip = |node: usize| world.hosts[node].address.ip();
    for west in WEST.map(ip).into_iter().chain(client) {
        for east in EAST.map(ip) {
            world.network.cut(east, west);
            world.network.cut(west, east);
        }
    }
    sleep(Duration::from_secs(12)).await;
}

#[test]
fn cut_region_serves_after_losing_its_homes() {
    for (leaves, is_client_cut) in [(true, true), (true, false), (false, true), (false, false)] {
        simulate(async {
            let (world, client) = two_regions(1).await;
            cut_east(&world, is_client_cut.then(|| world.latest_client_ip())).await;
            let leaving = WEST.map(|node| Change::Leave(world.hosts[node].id));
            let leaving = leaving.into_iter().filter(|_| leaves);
            commit(&client, [set_n(if leaves { 3 } else { 1 })].into_iter().chain(leaving)).await;
            sleep(Duration::from_secs(3)).await;
            assert!(client.refresh().await.unwrap().has_n_changed());
            for key in (0..24).map(|key| format!("k{key}")) {
                let begun = Instant::now();
                client.put("b", key.clone(), "v").await.unwrap();
                assert!(!client.get("b", key.clone()).await.unwrap().is_absent());
                client.change("maps", key.clone()).increment("a", 1).without_id().await.unwrap();
                assert!(begun.elapsed() < ROUND_TRIP, "{key}: {:?}", begun.elapsed());
            }
            let claim = client.put("claims", "k", "v").if_absent().await.unwrap_err();
            assert!(matches!(claim, Error::NotDone { .. }), "{claim}");
        });
    }
}

#[test]
fn leaving_members_are_asked_without_regions() {
    simulate(async {
        let mut world = World::new(1, 6);
        world.create_cluster(8, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        cut_east(&world, Some(world.latest_client_ip())).await;
        commit(&client, WEST.map(|node| Change::Leave(world.hosts[node].id))).await;
        assert_eq!(client.refresh().await.unwrap().ring().members().len(), 3);
        for key in 0..24 {
            client.put("b", format!("k{key}"), "v").w(1).await.unwrap();
        }
    });
}

/// The events until the watch falls silent. A change appears as its values.
async fn events(watch: &mut Watch) -> Vec<String> {
    let mut events = Vec::new();
    while let Ok(event) = timeout(Duration::from_secs(20), watch.next()).await {
        events.push(match event.unwrap() {
            WatchEvent::Change { fetched, .. } => {
                let mut values = Vec::from_iter(fetched.siblings.iter().map(|it| &it.value[..]));
                values.sort();
                String::from_utf8(values.join(&b'+')).unwrap()
            }
            WatchEvent::Stalled { .. } => "Stalled".into(),
            other => format!("{other:?}"),
        });
        assert!(events.len() < 100, "{events:?}");
    }
    events
}

#[test]
fn watch_of_both_sides_stalls_during_a_cut() {
    simulate(async {
        let (world, west) = two_regions(1).await;
        let mut watch = west.watch("b").skip_existing();
        assert_eq!(events(&mut watch).await[0], "Synced");
        cut_east(&world, None).await;
        west.put("b", "k", "west").await.unwrap();
        assert_eq!(events(&mut watch).await, ["west", "Stalled"]);
        regions::beside(&west, 0).put("b", "k", "east").await.unwrap();
        assert_eq!(events(&mut watch).await, ["east"]);
        world.network.clear();
        let healed = events(&mut watch).await;
        assert!(healed.contains(&"Progress".into()), "{healed:?}");
        assert_eq!(healed.iter().rfind(|it| *it != "Progress").unwrap(), "east+west");
    });
}

#[test]
fn regions_that_removed_each_other_both_serve() {
    first_seeds(4).for_each(|seed| given_up::regions_remove_each_other(seed).unwrap());
}

#[test]
fn third_party_takes_one_side() {
    first_seeds(4).for_each(|seed| given_up::third_party_meets_both_sides(seed).unwrap());
}

#[test]
fn spare_carries_no_removal_of_a_removed_side() {
    first_seeds(4).for_each(|seed| given_up::spare_comes_from_the_removed_side(seed).unwrap());
}

#[test]
fn sides_with_common_members_agree_again() {
    first_seeds(4).for_each(|seed| given_up::two_nodes_remove_each_other(seed).unwrap());
}

#[test]
fn removed_region_keeps_its_stranded_writes() {
    first_seeds(4).for_each(|seed| given_up::living_region_is_removed(seed).unwrap());
}

#[test]
fn removal_of_a_region_restores_quorums_first() {
    first_seeds(4).for_each(|seed| given_up::dead_region_goes_before_any_copy(seed).unwrap());
}

#[test]
fn conditions_outlive_any_dead_host() {
    simulate(async {
        let mut world = far_world(1);
        world.create_cluster(8, 6, 0).await;
        let client = regions::beside(&world.client(Duration::from_secs(5)).await, 0);
        regions::name(&world, &client).await;
        for node in [EAST[1], WEST[1]] {
            world.kill(node);
            sleep(Duration::from_secs(12)).await;
            for quorum in [Quorum::None, Quorum::Local, Quorum::Remote, Quorum::Majority] {
                for key in (0..8).map(|key| format!("{node}-{quorum}-{key}")) {
                    let (client, begun) = (client.with_quorum(quorum), Instant::now());
                    let put = || client.put("b", key.clone(), "v").if_absent();
                    put().await.unwrap();
                    assert!(begun.elapsed() < 10 * ROUND_TRIP, "{key}: {:?}", begun.elapsed());
                    assert_eq!(put().await.unwrap_err().code(), Some(FailureCode::Condition));
                }
            }
            world.start(node);
        }
    });
}
