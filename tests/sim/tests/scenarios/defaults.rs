//! Buckets for which nothing is set, with three and five replicas, and with regions.

use std::{net::IpAddr, time::Duration};

use dynkv_client::{Client, Error, ReplaceError};
use dynkv_node::storage::Space;
use dynkv_proto::{BucketLocalDecisions, Feature, Level};
use dynkv_sim::{
    disk::{Sickness, Speed},
    regions::{self, EAST, ROUND_TRIP, WEST},
    world::{World, simulate},
};
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep};

use crate::first_seeds;

const SECOND: Duration = Duration::from_secs(1);

/// A cluster, and a client on each of its two sides: that of the even nodes, and that of the odd.
pub(crate) struct Sides {
    world: World,
    pub(crate) clients: Vec<Client>,
    addresses: [Vec<IpAddr>; 2],
}

/// With four or six replicas, the sides are regions.
pub(crate) async fn start(seed: u64, nodes: u8, replicas: u8) -> Sides {
    let mut world = World::new(seed, nodes);
    let has_regions = replicas.is_multiple_of(2);
    if has_regions {
        world.zones = nodes.into();
    }
    world.create_cluster(16, replicas, 0).await;
    let mut clients = Vec::new();
    let mut addresses = [Vec::new(), Vec::new()];
    for (side, addresses) in addresses.iter_mut().enumerate() {
        let client = world.client(5 * SECOND).await;
        clients.push(if has_regions { regions::beside(&client, side) } else { client });
        addresses.push(world.latest_client_ip());
        addresses.extend(world.hosts.iter().skip(side).step_by(2).map(|it| it.address.ip()));
    }
    if has_regions {
        addresses[1].iter().for_each(|far| world.network.move_far(*far, ROUND_TRIP));
        regions::name(&world, &clients[0]).await;
    }
    sleep(10 * SECOND).await;
    for client in &clients {
        client.refresh().await.unwrap();
    }
    Sides { world, clients, addresses }
}

impl Sides {
    async fn cut(&self) {
        for one in &self.addresses[0] {
            for other in &self.addresses[1] {
                self.world.network.cut(*one, *other);
                self.world.network.cut(*other, *one);
            }
        }
        sleep(15 * SECOND).await;
    }
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("k{number}"))
}

#[test]
fn cut_gives_no_name_to_two_clients() {
    for (nodes, replicas, winners) in [(5, 3, 1), (5, 5, 1), (6, 6, 0)] {
        simulate(async {
            let sides = start(1, nodes, replicas).await;
            sides.cut().await;
            let race = async |key: String| {
                let claim = |side: usize| {
                    sides.clients[side].put("names", key.clone(), "v").if_absent().into_future()
                };
                let (one, other) = join(claim(0), claim(1)).await;
                let done = [&one, &other].into_iter().filter(|it| it.is_ok()).count();
                let refused = [&one, &other].map(|it| matches!(it, Err(Error::NotDone { .. })));
                let refused = refused.into_iter().filter(|it| *it).count();
                assert_eq!((done, refused), (winners, 2 - winners), "{one:?} {other:?}");
            };
            join_all(keys(48).map(race)).await;
        });
    }
}

#[test]
fn each_region_that_decides_alone_has_one_winner() {
    simulate(async {
        let sides = start(1, 6, 6).await;
        let change = BucketLocalDecisions::new("names", true).to_change();
        sides.clients[0].propose(change, Vec::new()).await.unwrap();
        sleep(10 * SECOND).await;
        let claim = |side: usize, key: &str| {
            sides.clients[side].put("names", key.to_owned(), "v").if_absent().into_future()
        };
        for side in 0..2 {
            for key in keys(16) {
                let begun = Instant::now();
                claim(side, &format!("{key} of {side}")).await.unwrap();
                assert!(begun.elapsed() < ROUND_TRIP, "{key}: {:?}", begun.elapsed());
            }
        }
        sides.cut().await;
        for key in keys(16) {
            let claims = join_all([0, 0, 1, 1].map(|side| claim(side, &key))).await;
            let winners = claims.chunks(2).map(|it| it.iter().filter(|it| it.is_ok()).count());
            assert_eq!(Vec::from_iter(winners), [1, 1], "{claims:?}");
        }
    });
}

#[test]
fn both_sides_of_a_cut_stay_writable() {
    for (nodes, replicas) in [(5, 3), (6, 5), (6, 6)] {
        simulate(async {
            let sides = start(1, nodes, replicas).await;
            sides.cut().await;
            for client in &sides.clients {
                let write = async |key: String| {
                    client.put("values", key.clone(), "v").replacing().await.unwrap();
                    client.change("maps", key.clone()).assign("f", "v").await.unwrap();
                    client.count("counters", key, 1).await.unwrap();
                };
                join_all(keys(24).map(write)).await;
            }
        });
    }
}

/// All hosts lose power just after the answer, and one disk does not return.
#[test]
fn write_survives_a_power_cut_and_one_disk() {
    for seed in first_seeds(4) {
        for lost in 0..3 {
            simulate(async {
                let Sides { mut world, clients, .. } = start(seed, 3, 3).await;
                let client = &clients[0];
                for key in keys(8) {
                    client.put("deleted", key, "v").await.unwrap();
                }
                sleep(5 * SECOND).await;
                let write = async |key: String| {
                    client.delete("deleted", key.clone()).await.unwrap();
                    assert!(client.put("kept", key, "v").await.unwrap().durable >= 2);
                };
                join_all(keys(8).map(write)).await;
                (0..3).for_each(|node| world.crash(node));
                world.hosts[lost].disk.wipe();
                (0..3).for_each(|node| world.start(node));
                sleep(40 * SECOND).await;
                for key in keys(8) {
                    assert!(client.get("deleted", key.clone()).await.unwrap().is_absent());
                    assert!(!client.get("kept", key).await.unwrap().is_absent());
                }
            });
        }
    }
}

#[test]
fn dw_follows_the_w_of_a_request() {
    simulate(async {
        let Sides { world: _world, clients, .. } = start(1, 3, 3).await;
        for w in 1..=3 {
            assert_eq!(clients[0].put("b", "k", "v").w(w).await.unwrap().durable, w);
        }
    });
}

/// Puts, reads and deletes keys. The disks of the `slow` nodes store later than a far replica, but
/// not so late that the client repeats its write.
async fn check_fresh(world: &World, client: &Client, slow: &[usize]) {
    let round_trip = ROUND_TRIP / 16;
    WEST.iter()
        .filter_map(|node| world.hosts.get(*node))
        .for_each(|host| world.network.move_far(host.address.ip(), round_trip));
    let speed = Speed { commit: 3 * round_trip, ..Speed::USUAL };
    slow.iter().for_each(|node| world.hosts[*node].disk.set_speed(speed));
    for key in keys(40) {
        client.put("b", key.clone(), "v").await.unwrap();
        assert!(!client.get("b", key.clone()).await.unwrap().is_absent(), "{key}");
        assert_eq!(client.delete("b", key.clone()).replacing().await.unwrap().values, 1);
        assert!(client.get("b", key.clone()).await.unwrap().is_absent(), "{key}");
    }
}

#[test]
fn get_finds_the_put_before_it() {
    for (nodes, replicas, slow) in [(3, 3, &[0, 1][..]), (5, 5, &[0, 1, 2]), (6, 6, &EAST[1..])] {
        simulate(async {
            let Sides { world, clients, .. } = start(1, nodes, replicas).await;
            check_fresh(&world, &clients[0], slow).await;
        });
    }
}

#[test]
fn client_without_a_region_finds_its_puts() {
    simulate(async {
        let Sides { mut world, .. } = start(1, 6, 6).await;
        let client = world.client(5 * SECOND).await;
        check_fresh(&world, &client, &EAST[1..]).await;
    });
}

#[test]
fn plain_requests_stay_in_their_region() {
    simulate(async {
        let Sides { world: _world, clients, .. } = start(1, 6, 6).await;
        for key in keys(20) {
            let begun = Instant::now();
            clients[0].put("b", key.clone(), "v").replacing().await.unwrap();
            clients[0].get("b", key).await.unwrap();
            assert!(begun.elapsed() < ROUND_TRIP, "{:?}", begun.elapsed());
        }
    });
}

#[test]
fn hanging_disk_stalls_no_small_region() {
    simulate(async {
        let Sides { world, clients, .. } = start(1, 4, 4).await;
        world.hosts[EAST[1]].disk.set_sickness(Some(Sickness::Hanging));
        for key in keys(30) {
            let begun = Instant::now();
            clients[0].put("b", key, "v").await.unwrap();
            // A repeated put first asks the far replicas about its first attempt.
            assert!(begun.elapsed() <= 3 * SECOND / 10 + ROUND_TRIP, "{:?}", begun.elapsed());
        }
    });
}

#[test]
fn delete_finds_a_put_of_the_other_region_while_that_is_up() {
    simulate(async {
        let mut sides = start(1, 6, 6).await;
        for key in keys(10) {
            sides.clients[1].put("b", key.clone(), "v").await.unwrap();
            let deleted = sides.clients[0].delete("b", key).replacing().await;
            assert_eq!(deleted.unwrap().values, 1);
        }
        WEST.iter().for_each(|node| sides.world.kill(*node));
        let begun = Instant::now();
        let deleted = sides.clients[0].delete("b", "other").replacing().await;
        assert!(matches!(deleted, Err(ReplaceError::Absent(_))), "{deleted:?}");
        assert!(begun.elapsed() < SECOND, "{:?}", begun.elapsed());
    });
}

/// Founds a cluster like the last release, and then gives all its nodes the present one.
pub(crate) async fn upgrade(mut world: World, replicas: u8) -> World {
    world.hosts.iter_mut().for_each(|host| host.level = Level::FLOOR);
    world.create_cluster(16, replicas, 0).await;
    for node in 0..world.hosts.len() {
        world.stop(node).await;
        world.hosts[node].level = Level::SAFETY;
        world.start(node);
    }
    sleep(10 * SECOND).await;
    world
}

pub(crate) async fn enable_safety(client: &Client) {
    let safety = Feature::from_number(Level::SAFETY.0).unwrap();
    client.propose(safety.to_change(), Vec::new()).await.unwrap();
}

#[test]
fn verdicts_count_with_the_higher_w_only_when_earlier_writes_have_spread() {
    simulate(async {
        let mut world = World::new(1, 5);
        world.anti_entropy = false;
        world.hint_bytes_max = 0;
        let mut world = upgrade(world, 5).await;
        let client = world.client(5 * SECOND).await;
        (2..5).for_each(|node| world.kill(node));
        client.put("b", "k", "v").await.unwrap();
        sleep(20 * SECOND).await;
        (2..5).for_each(|node| world.start(node));
        sleep(20 * SECOND).await;
        let records = world.hosts.iter().map(|host| host.disk.content(Space::Records, &[]).len());
        assert_eq!(Vec::from_iter(records), [1, 1, 0, 0, 0]);
        enable_safety(&client).await;
        let nodes = Vec::from_iter(world.hosts.iter().map(|host| host.id));
        for round in 0.. {
            assert!(round < 100, "the members do not pass");
            sleep(SECOND / 5).await;
            if client.holdings(&nodes, SECOND).await.out_of_touch().is_empty() {
                break;
            }
        }
        (0..2).for_each(|node| world.kill(node));
        assert_eq!(client.get("b", "k").await.unwrap().value().unwrap(), "v");
    });
}

#[test]
fn defaults_count_only_the_replicas_that_have_a_node() {
    simulate(async {
        let mut world = World::new(1, 3);
        world.create_cluster(16, 5, 0).await;
        let client = world.client(5 * SECOND).await;
        world.kill(0);
        client.put("b", "k", "v").await.unwrap();
        assert_eq!(client.get("b", "k").await.unwrap().value().unwrap(), "v");
    });
}

#[test]
fn higher_quorums_wait_for_the_level() {
    simulate(async {
        let mut world = upgrade(World::new(1, 5), 5).await;
        let client = world.client(5 * SECOND).await;
        check_fresh(&world, &client, &[0, 1, 2]).await;
        assert_eq!(client.view().buckets().get("b").w, 2);

        enable_safety(&client).await;
        sleep(10 * SECOND).await;
        assert_eq!(client.refresh().await.unwrap().buckets().get("b").w, 3);
        (0..3).for_each(|node| world.kill(node));
        assert!(client.put("b", "k", "v").await.is_err());
    });
}

#[test]
fn local_decisions_wait_for_the_level() {
    simulate(async {
        let mut world = upgrade(World::new(1, 3), 3).await;
        let client = world.client(5 * SECOND).await;
        let change = BucketLocalDecisions::new("b", true).to_change();
        let refused = client.propose(change.clone(), Vec::new()).await.unwrap_err();
        assert!(refused.to_string().contains("`dyn cluster enable safety`"), "{refused}");

        enable_safety(&client).await;
        sleep(10 * SECOND).await;
        client.propose(change, Vec::new()).await.unwrap();
        sleep(10 * SECOND).await;
        let view = client.refresh().await.unwrap();
        assert!(view.buckets().local_decisions("b"));
        assert!(!view.buckets().local_decisions("other"));
    });
}
