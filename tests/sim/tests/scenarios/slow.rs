//! A fallback stands in for a home replica that hangs, and not for one that is slow.

use std::time::Duration;

use dynkv_client::Client;
use dynkv_ring::Position;
use dynkv_sim::{
    disk::{Sickness, Speed},
    reads::slow_replicas_hide_no_write,
    world::{World, simulate},
};
use tokio::time::{Instant, sleep};

use crate::first_seeds;

const SECOND: Duration = Duration::from_secs(1);

/// Five hosts with the key b/k, and the indexes of its `n` home replicas.
async fn start(seed: u64, n: u8) -> (World, Client, Vec<usize>) {
    let mut world = World::new(seed, 5);
    world.create_cluster(8, n, 0).await;
    let client = world.client(5 * SECOND).await;
    sleep(5 * SECOND).await;
    client.put("b", "k", "old").w(n).pw(n).await.unwrap();
    let view = client.view();
    let homes = view.ring().homes(Position::of("b", b"k").partition(view.ring().partitions()));
    let homes = (0..5).filter(|node| homes.contains(&world.hosts[*node].id)).collect();
    (world, client, homes)
}

#[test]
fn slow_reads_hide_no_logout() {
    for seed in first_seeds(5) {
        for wait in [SECOND / 5, SECOND] {
            slow_replicas_hide_no_write(seed, wait).unwrap();
        }
    }
}

/// Otherwise a get of the slow replica and of the absent one, which may only be cut off from the
/// coordinator, would miss the put.
#[test]
fn quick_hint_does_not_replace_a_slower_home_replica() {
    for slow in [1, 2] {
        simulate(async {
            let (mut world, client, homes) = start(1, 3).await;
            world.kill(homes[0]);
            sleep(10 * SECOND).await;
            world.hosts[homes[slow]].disk.set_speed(Speed { commit: SECOND / 50, ..Speed::USUAL });
            for _ in 0..20 {
                assert_eq!(client.put("b", "k", "new").replacing().await.unwrap().stored.homes, 2);
            }
            assert!(world.counters()["hints_kept"] > 0);
        });
    }
}

#[test]
fn get_waits_for_its_only_holder() {
    for pause_ms in [300, 1_500] {
        simulate(async {
            let (world, client, homes) = start(1, 1).await;
            world.set_paused(homes[0], true);
            let resume = async {
                sleep(Duration::from_millis(pause_ms)).await;
                world.set_paused(homes[0], false);
            };
            let (read, ()) = tokio::join!(client.get("b", "k"), resume);
            assert_eq!(read.unwrap().value().unwrap(), "old");
        });
    }
}

#[test]
fn slow_only_holder_makes_no_key_absent() {
    simulate(async {
        let (world, client, _) = start(1, 1).await;
        for key in 0..50 {
            client.put("b", format!("k{key}"), "v").await.unwrap();
        }
        world.hosts.iter().for_each(|host| host.disk.set_reads_wait(SECOND));
        for key in 0..50 {
            assert!(!client.get("b", format!("k{key}")).await.unwrap().is_absent(), "k{key}");
        }
    });
}

#[test]
fn put_does_not_wait_for_its_paused_only_holder() {
    simulate(async {
        let (world, client, homes) = start(1, 1).await;
        world.set_paused(homes[0], true);
        let begun = Instant::now();
        client.get("b", "k").before_put().await.unwrap();
        assert!(begun.elapsed() < SECOND * 3 / 10, "{:?}", begun.elapsed());
        client.put("b", "k", "new").await.unwrap();
    });
}

#[test]
fn fallback_stands_in_for_a_silent_replica_at_once() {
    for seed in first_seeds(6) {
        simulate(async {
            let (world, client, homes) = start(seed, 3).await;
            world.set_paused(homes[seed as usize % 3], true);
            let begun = Instant::now();
            assert_eq!(client.put("b", "k", "new").w(3).await.unwrap().homes, 2);
            let written = Instant::now();
            assert_eq!(client.get("b", "k").r(3).await.unwrap().homes, 2);
            for waited in [written - begun, written.elapsed()] {
                assert!(waited <= SECOND * 3 / 10, "seed {seed}: {waited:?}");
            }
        });
    }
}

#[test]
fn put_counts_the_first_two_syncs_while_two_homes_are_down() {
    let slower = Speed { sync: SECOND / 50, ..Speed::USUAL };
    for (is_home_slower, counted_homes) in [(false, 1), (true, 0)] {
        simulate(async {
            let (mut world, client, homes) = start(1, 3).await;
            world.stop(homes[1]).await;
            world.stop(homes[2]).await;
            sleep(15 * SECOND).await;
            for node in (0..5).filter(|node| (*node == homes[0]) == is_home_slower) {
                world.hosts[node].disk.set_speed(slower);
            }
            let old = client.get("b", "k").await.unwrap();
            let stored = client.put("b", "k", "new").context(&old.context).await.unwrap();
            assert_eq!((stored.replicas, stored.homes), (2, counted_homes));
            let read = client.get("b", "k").r(1).pr(1).await.unwrap();
            assert_eq!(read.value().unwrap(), "new");
        });
    }
}

#[test]
fn puts_outlast_hanging_and_very_slow_disks() {
    let faults: [fn(&World, usize); 2] = [
        |world, node| world.hosts[node].disk.set_sickness(Some(Sickness::Hanging)),
        |world, node| world.hosts[node].disk.set_speed(Speed { commit: 3 * SECOND, sync: SECOND }),
    ];
    for (fault, timeout) in faults.into_iter().flat_map(|it| [(it, SECOND), (it, 5 * SECOND)]) {
        simulate(async {
            let (world, client, homes) = start(1, 3).await;
            homes[1..].iter().for_each(|node| fault(&world, *node));
            for _ in 0..5 {
                client.put("b", "k", "new").dw(2).timeout(timeout).await.unwrap();
            }
        });
    }
}

#[test]
fn gets_outlast_a_disk_whose_reads_hang() {
    simulate(async {
        let (world, client, homes) = start(1, 3).await;
        world.hosts[homes[0]].disk.set_reads_wait(3_600 * SECOND);
        for key in 0..100 {
            let key = format!("k{key}");
            client.put("b", key.clone(), "v").await.unwrap();
            assert!(!client.get("b", key).r(3).await.unwrap().is_absent());
        }
    });
}
