//! A small cluster for scenarios that cut links between two requests.

use std::{net::IpAddr, time::Duration};

use dynkv_client::Client;
use dynkv_proto::Level;
use dynkv_ring::Change;
use tokio::time::sleep;

use crate::{checker::Violation, world::World};

/// After this time, nodes and clients have noticed that a link is cut or mended.
const SETTLE: Duration = Duration::from_secs(12);

/// Three nodes, and a client beside each of them.
pub(super) struct Stage {
    pub(super) world: World,
    pub(super) clients: Vec<Client>,
    /// The addresses of each node and of its client.
    sides: Vec<[IpAddr; 2]>,
}

impl Stage {
    /// Founds the cluster, and makes these changes of buckets.
    pub(super) async fn new(seed: u64, changes: impl IntoIterator<Item = Change>) -> Stage {
        Stage::at_level(seed, Level::LATEST, changes).await
    }

    /// Like `new`, with nodes that know no higher level.
    pub(super) async fn at_level(
        seed: u64,
        level: Level,
        changes: impl IntoIterator<Item = Change>,
    ) -> Stage {
        let mut world = World::new(seed, 3);
        world.hosts.iter_mut().for_each(|host| host.level = level);
        world.create_cluster(8, 3, 0).await;
        let (mut clients, mut sides) = (Vec::new(), Vec::new());
        for node in 0..3 {
            clients.push(world.client(Duration::from_secs(20)).await);
            sides.push([world.hosts[node].address.ip(), world.latest_client_ip()]);
        }
        for change in changes {
            clients[0].propose(change, Vec::new()).await.expect("no faults");
        }
        sleep(SETTLE).await;
        Stage { world, clients, sides }
    }

    /// Cuts a node and its client off from the rest.
    pub(super) async fn isolate(&self, node: usize) {
        let others = self.sides.iter().enumerate().filter(|(other, _)| *other != node);
        for other in others.flat_map(|(_, side)| *side) {
            for own in self.sides[node] {
                self.world.network.cut(own, other);
                self.world.network.cut(other, own);
            }
        }
        sleep(SETTLE).await;
    }

    /// Cuts the link between two nodes, and lets their clients reach only the node beside them.
    pub(super) async fn separate(&self, one: usize, other: usize) {
        let mut links = vec![(self.sides[one][0], self.sides[other][0])];
        for (client, node) in [one, other].into_iter().flat_map(|at| [0, 1, 2].map(|to| (at, to))) {
            links.extend((client != node).then_some((self.sides[client][1], self.sides[node][0])));
        }
        for (from, to) in links {
            self.world.network.cut(from, to);
            self.world.network.cut(to, from);
        }
        sleep(SETTLE).await;
    }

    /// Mends all links.
    pub(super) async fn heal(&self) {
        self.world.network.clear();
        sleep(SETTLE).await;
    }
}

/// Breaks `promise` unless `found` is what was expected.
pub(super) fn expect(
    promise: &'static str,
    found: String,
    expected: &str,
) -> Result<(), Violation> {
    match found == expected {
        true => Ok(()),
        false => {
            Err(Violation { promise, key: None, what: format!("[{found}], not [{expected}]") })
        }
    }
}
