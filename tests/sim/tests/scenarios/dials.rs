//! The handshakes of hosts with many nodes.

use std::time::Duration;

use dynkv_sim::{
    hosts::{Hosts, found, measure, until_connected},
    world::{World, simulate},
};
use tokio::time::{sleep, timeout};

const HOSTS: Hosts = Hosts { hosts: 3, each: 6 };
const SECOND: Duration = Duration::from_secs(1);

/// After this time, gossip takes all nodes of a failed host for dead.
const NOTICED: Duration = Duration::from_secs(20);

async fn founded() -> World {
    let mut world = HOSTS.world(1);
    found(&mut world).await;
    world
}

#[test]
fn busy_founding_wastes_few_handshakes() {
    simulate(async {
        let mut world = Hosts { hosts: 3, each: 8 }.world(1);
        world.hosts.iter_mut().flat_map(|host| &mut host.seeds).for_each(|it| it.truncate(1));
        // All handshakes together take more than twice their timeout.
        world.network.set_handshake_cost(Duration::from_millis(8));
        let founding = measure(&mut world, async |world| {
            found(world).await;
            sleep(12 * SECOND).await;
        });
        let (founding, connections) = (founding.await, 24 * 23);
        println!("{founding}");
        assert!((connections..connections * 3 / 2).contains(&founding.handshakes), "{founding}");
    });
}

#[test]
fn dead_host_is_dialled_in_turns() {
    simulate(async {
        let mut world = founded().await;
        HOSTS.nodes_of(2).for_each(|node| world.kill(node));
        sleep(NOTICED).await;
        let outage = measure(&mut world, async |_| sleep(10 * SECOND).await).await;
        // Each of twelve nodes dials every 2.5 s.
        assert!((12 * 3..=12 * 4).contains(&outage.handshakes), "{outage}");
        HOSTS.nodes_of(2).skip(1).for_each(|node| world.start(node));
        timeout(3 * SECOND, until_connected(&world)).await.expect("started nodes need no turn");
    });
}

#[test]
fn dead_host_does_not_delay_a_start() {
    simulate(async {
        let mut world = founded().await;
        HOSTS.nodes_of(2).chain([0]).for_each(|node| world.kill(node));
        world.start(0);
        // The gauge is set every 250 ms. That is before the dead nodes lose their places.
        sleep(Duration::from_millis(300)).await;
        assert_eq!(world.gauges("peers_up")[0].1, 11);
    });
}

#[test]
fn dead_nodes_do_not_hide_their_host() {
    simulate(async {
        let mut world = founded().await;
        for inside in HOSTS.nodes_of(2) {
            for outside in HOSTS.nodes_of(0).chain(HOSTS.nodes_of(1)) {
                let [one, other] = [inside, outside].map(|node| world.hosts[node].address.ip());
                world.network.cut(one, other);
                world.network.cut(other, one);
            }
        }
        // The first node of each host, which is also a seed.
        (0..3).for_each(|node| world.kill(node));
        sleep(NOTICED).await;
        world.network.clear();
        timeout(4 * SECOND, until_connected(&world)).await.expect("the living nodes reconnect");
    });
}
