//! Lasting faults beside those of the table, which `dynkv-sim sick` runs.

use std::time::Duration;

use clap::ValueEnum;
use dynkv_client::{Client, Error, Quorum};
use dynkv_ring::{NodeId, Position};
use dynkv_sim::{
    data,
    disk::{Sickness, Speed},
    sick::{Cell, Fault, Layout, Operation, Row},
    world::{World, simulate},
};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::first_seeds;

#[test]
fn withdrawn_change_is_not_written() {
    first_seeds(3).for_each(|seed| data::withdrawn_change_is_not_written(seed).unwrap());
}

#[test]
fn cut_leaves_one_change_unknown() {
    first_seeds(3).for_each(|seed| data::cut_leaves_one_change_unknown(seed).unwrap());
}

#[test]
fn join_beside_a_full_disk_stops_no_request() {
    let row = Row::new(Fault::DiskFull, Layout::Home, 1);
    let cells = row.run(&[Operation::Put, Operation::Join]);
    assert!(cells.iter().all(|cell| matches!(cell, Cell::Right { .. })), "{cells:?}");
}

/// The seed picks the sick member. The list of buckets waits until the new disk is admitted.
#[test]
fn join_beside_a_hanging_disk_delays_no_export() {
    for seed in 1..=4 {
        let row = Row::new(Fault::DiskHangs, Layout::Home, seed);
        let cells = row.run(&[Operation::Export, Operation::Join]);
        assert!(matches!(cells[..], [Cell::Right { .. }, Cell::Named]), "{seed}: {cells:?}");
    }
}

/// The seed picks the starved member. Some partitions have it as their first replica.
#[test]
fn join_beside_a_starved_member_delays_no_request() {
    for seed in first_seeds(12) {
        for layout in [Layout::Home, Layout::Unrelated] {
            let row = Row::new(Fault::Starved, layout, seed);
            let cells = row.run(&[Operation::Limit, Operation::List, Operation::Join]);
            let is_right = |cell: &Cell| matches!(cell, Cell::Right { .. });
            assert!(cells.iter().all(is_right), "{row:?}: {cells:?}");
        }
    }
}

/// The slow member may be the only one that knows of a round that a restored disk has missed.
#[test]
fn only_an_empty_disk_is_admitted_without_a_slow_member() {
    for is_empty in [true, false] {
        simulate(async {
            let mut world = World::new(1, 5);
            world.create_cluster(16, 3, 0).await;
            let client = world.client(Duration::from_secs(5)).await;
            for key in keys() {
                client.put("b", key, "v").await.unwrap();
            }
            sleep(Duration::from_secs(12)).await;
            world.kill(0);
            let disk = &world.hosts[0].disk;
            if is_empty {
                disk.wipe();
            } else {
                disk.restore(&disk.as_new_disk(disk.snapshot()));
            }
            let slow = Speed { sync: Duration::from_millis(900), ..Speed::USUAL };
            world.hosts[4].disk.set_speed(slow);
            let named = |world: &World| {
                world.node(1).unwrap().membership().member(&world.hosts[0].id).unwrap().disk
            };
            let former = named(&world);
            world.start(0);
            // The time from the entry that names the disk until its admission.
            let mut waited = Duration::ZERO;
            for _ in 0..2000 {
                let pause = Duration::from_millis(10);
                sleep(pause).await;
                if named(&world) != former && world.counters()["disks_admitted"] == 0 {
                    waited += pause;
                }
            }
            assert_eq!(world.counters()["disks_admitted"], 1);
            assert_eq!(waited < Duration::from_millis(600), is_empty, "{waited:?}");
        });
    }
}

#[test]
fn buckets_of_a_cut_off_member_stop_no_export() {
    let row = Row::new(Fault::CutFromNodes, Layout::Unrelated, 1);
    let cells = row.run(&[Operation::Export, Operation::Bucket]);
    assert!(cells.iter().all(|cell| matches!(cell, Cell::Right { .. })), "{cells:?}");
}

/// A replica that is cut off from the proposer of a move coordinates a put at the former epoch.
#[test]
fn get_finds_a_put_that_met_a_move() {
    let cells = Row::new(Fault::CutFromOne, Layout::Home, 1).run(Operation::value_variants());
    assert!(!cells.iter().any(|cell| matches!(cell, Cell::Failed(_))), "{cells:?}");
}

/// Beside all other operations, a replica needs more than half of the time for its page.
#[test]
fn listing_keeps_the_page_of_an_overdue_replica() {
    let row = Row { quorum: Quorum::Majority, ..Row::new(Fault::ReadsSlow, Layout::Near, 1) };
    let cells = row.run(Operation::value_variants());
    assert!(!cells.iter().any(|cell| matches!(cell, Cell::Failed(_))), "{cells:?}");
}

/// The member is not silent, so each put that leaves it uses up the client's allowance of hedges.
#[test]
fn first_puts_of_a_client_pass_a_hanging_disk() {
    for sick in 0..3 {
        simulate(async {
            let mut world = World::new(1, 3);
            world.create_cluster(16, 3, 0).await;
            let client = world.client(Duration::from_secs(5)).await;
            sleep(Duration::from_secs(12)).await;
            world.hosts[sick].disk.set_sickness(Some(Sickness::Hanging));
            let sent = Instant::now();
            let puts = join_all(keys().map(|key| client.put("b", key, "v").into_future())).await;
            assert!(puts.iter().all(Result::is_ok), "{puts:?}");
            assert!(sent.elapsed() < Duration::from_secs(1), "{:?}", sent.elapsed());
        });
    }
}

/// Starts hosts of two nodes, and kills all hosts but the first `left`.
async fn hosts_of_two_nodes(hosts: usize, left: usize) -> (World, Client) {
    let mut world = World::new(1, 2 * hosts as u8);
    world.machines = hosts;
    world.create_cluster(16, 3, 0).await;
    let client = world.client(Duration::from_secs(5)).await;
    sleep(Duration::from_secs(12)).await;
    (0..2 * hosts).filter(|node| node % hosts >= left).for_each(|node| world.kill(node));
    sleep(Duration::from_secs(12)).await;
    (world, client)
}

fn keys() -> impl Iterator<Item = String> {
    (0..20).map(|number| format!("k{number}"))
}

/// It would say that keys do not exist, and acknowledge `dw = 2` from one disk.
#[test]
fn host_forms_no_quorum_by_itself() {
    for hosts in [3, 5] {
        simulate(async {
            let (_world, client) = hosts_of_two_nodes(hosts, 1).await;
            for key in keys() {
                let put = client.put("b", key.clone(), "v").await;
                assert!(matches!(put, Err(Error::NotDone { .. })), "{put:?}");
                assert!(client.get("b", key.clone()).await.is_err());
                client.put("b", key, "v").w(1).await.unwrap();
            }
        });
    }
}

/// While no home replica can lead, a fallback on the host of one does.
#[test]
fn fallback_beside_a_home_adds_no_copy() {
    simulate(async {
        let (world, client) = hosts_of_two_nodes(3, 3).await;
        let is_of_first_host = |node: &usize| node.is_multiple_of(3);
        let ip = |node: usize| world.hosts[node].address.ip();
        for other in (0..6).filter(|node| !is_of_first_host(node)) {
            for own in [ip(0), ip(3), world.latest_client_ip()] {
                world.network.cut(own, ip(other));
                world.network.cut(ip(other), own);
            }
        }
        let claims = (0..120).map(async |number| {
            sleep(Duration::from_millis(50) * number).await;
            client.put("b", format!("k{number}"), "v").if_absent().dw(2).await
        });
        assert_eq!(join_all(claims).await.iter().flatten().count(), 0);
    });
}

/// All home replicas of a key are down, but one of their hosts and a further one can be reached.
#[test]
fn fallback_stands_in_for_the_home_on_its_host() {
    for survivor in 0..3 {
        simulate(async {
            let (mut world, client) = hosts_of_two_nodes(4, 4).await;
            let homes = client.view().ring().replicas(Position::of("b", b"k")).to_vec();
            let index = |id: &NodeId| world.hosts.iter().position(|it| it.id == *id).unwrap();
            let homes: Vec<usize> = homes.iter().map(index).collect();
            let beside = (homes[survivor] + 4) % 8;
            for node in 0..8 {
                if node != beside {
                    world.network.cut(world.latest_client_ip(), world.hosts[node].address.ip());
                }
                if node != beside && homes.iter().any(|home| home % 4 == node % 4) {
                    world.kill(node);
                }
            }
            sleep(Duration::from_secs(12)).await;
            client.put("b", "k", "v").dw(2).await.unwrap();
            assert_eq!(client.get("b", "k").await.unwrap().value().unwrap(), "v");
        });
    }
}

#[test]
fn two_hosts_make_two_durable_copies() {
    for hosts in [3, 5] {
        simulate(async {
            let (_world, client) = hosts_of_two_nodes(hosts, 2).await;
            for key in keys() {
                let sent = Instant::now();
                client.put("b", key.clone(), "v").dw(2).await.unwrap();
                client.count("views", key.clone(), 1).await.unwrap();
                assert_eq!(client.get("b", key.clone()).await.unwrap().value().unwrap(), "v");
                assert!(sent.elapsed() < Duration::from_secs(1), "{:?}", sent.elapsed());
                assert!(client.put("b", key, "v").w(3).dw(3).await.is_err());
            }
        });
    }
}

/// With fewer hosts than replicas, quorums count nodes.
#[test]
fn last_of_two_hosts_stays_writable() {
    simulate(async {
        let (_world, client) = hosts_of_two_nodes(2, 1).await;
        for key in keys() {
            client.put("b", key.clone(), "v").await.unwrap();
            assert_eq!(client.get("b", key).await.unwrap().value().unwrap(), "v");
        }
    });
}
