//! Each problem of a diagnosis ends when an operator does what it proposes.
//!
//! These are the problems that need faults or much time. The commands of `dyn` cannot run here, so
//! the scenarios send their requests.

use std::time::Duration;

use dynkv_admin::problems::{self, Problem};
use dynkv_client::Client;
use dynkv_node::storage::Space;
use dynkv_proto::{BucketChange, BucketQuorum, Feature, Level, Quorum};
use dynkv_ring::{Change, PartitionId};
use dynkv_sim::{
    disk::Sickness,
    regions::{self, EAST, WEST},
    world::{World, simulate},
};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

struct Operator(Client);

impl Operator {
    /// Repeats the diagnosis, less and less often, until it has the problem or no longer has it.
    async fn until(&self, code: &str, is_wanted: bool) -> Option<Problem> {
        let begun = Instant::now();
        loop {
            let all = Box::pin(problems::report(&self.0)).await.problems;
            let found = all.iter().find(|problem| problem.code == code);
            if found.is_some() == is_wanted {
                return found.cloned();
            }
            assert!(begun.elapsed() < 15 * MINUTE, "waited in vain for {code}: {all:#?}");
            sleep(SECOND + begun.elapsed() / 4).await;
        }
    }

    /// Waits for a problem, which must propose this remedy.
    async fn reads(&self, code: &str, remedy: &str) {
        let problem = self.until(code, true).await.unwrap();
        assert!(problem.help.contains(remedy), "{problem:?}");
    }

    async fn sees_go(&self, codes: &[&str]) {
        for code in codes {
            self.until(code, false).await;
        }
    }

    async fn set(&self, property: &str, value: &str) {
        let mut change = BucketChange::new("b");
        change.set(property, value).unwrap();
        self.0.propose(change.to_change(), Vec::new()).await.unwrap();
    }

    async fn leave_tombstones(&self, count: usize) {
        let delete = async |key: usize| {
            let stored = self.0.put("b", key.to_string(), "v").await.unwrap();
            self.0.delete("b", key.to_string()).context(&stored.context).await.unwrap();
        };
        stream::iter(0..count).for_each_concurrent(64, delete).await;
    }

    async fn fill(&self) {
        for key in 0..40 {
            self.0.put("b", format!("large{key}"), vec![7; 20_000]).w(3).await.unwrap();
        }
    }
}

/// Three members, and some nodes that may join.
async fn cluster(spares: u8) -> (World, Operator) {
    let mut world = World::new(1, 3 + spares);
    world.create_cluster(4, 3, spares.into()).await;
    let operator = Operator(world.client(5 * SECOND).await);
    sleep(10 * SECOND).await;
    (world, operator)
}

fn cut(world: &World, ones: &[usize], others: &[usize]) {
    let ip = |node: &usize| world.hosts[*node].address.ip();
    for (one, other) in ones.iter().flat_map(|one| others.iter().map(move |other| (one, other))) {
        world.network.cut(ip(one), ip(other));
        world.network.cut(ip(other), ip(one));
    }
}

#[test]
fn dead_nodes_are_started_or_replaced() {
    simulate(async {
        let (mut world, operator) = cluster(1).await;
        world.kill(1);
        world.kill(2);
        operator.reads("node_down", "start it").await;
        operator.reads("partitions", "start n2, n3").await;
        operator.reads("writes", "the nodes below").await;
        world.start(1);
        operator.sees_go(&["partitions", "writes"]).await;
        sleep(10 * SECOND).await;
        operator.reads("node_down", "`dyn cluster plan --replace n3=NEW`").await;
        let replacement = Change::Replace { old: world.hosts[2].id, new: world.member(3) };
        regions::commit(&operator.0, [replacement]).await;
        operator.sees_go(&["node_down"]).await;
    });
}

#[test]
fn network_is_repaired() {
    simulate(async {
        let (world, operator) = cluster(0).await;
        cut(&world, &[0], &[1]);
        operator.reads("no_connection", "check the network").await;
        cut(&world, &[2], &[0, 1]);
        operator.set("siblings_max", "9").await;
        operator.reads("view", "wait").await;
        world.network.clear();
        operator.sees_go(&["no_connection", "view"]).await;
        world.network.slow_down(world.hosts[2].address.ip(), SECOND / 2);
        operator.reads("node_slow", "network").await;
        world.network.clear();
        operator.sees_go(&["node_slow"]).await;
    });
}

#[test]
fn silent_port_is_opened() {
    simulate(async {
        let (world, operator) = cluster(0).await;
        world.network.cut(world.latest_client_ip(), world.hosts[2].address.ip());
        operator.reads("node_slow", "admits UDP port 7400").await;
        world.network.clear();
        operator.sees_go(&["node_slow"]).await;
    });
}

#[test]
fn regions_get_their_nodes_and_their_link_back() {
    simulate(async {
        let mut world = World::new(1, 6);
        world.zones = 6;
        world.create_cluster(4, 6, 0).await;
        let operator = Operator(world.client(5 * SECOND).await);
        regions::name(&world, &operator.0).await;
        let local = BucketQuorum::new("b", Quorum::Local).to_change();
        operator.0.propose(local, Vec::new()).await.unwrap();
        WEST[1..].iter().for_each(|node| world.kill(*node));
        operator.reads("quorums", "start those nodes").await;
        WEST[1..].iter().for_each(|node| world.start(*node));
        operator.sees_go(&["quorums"]).await;
        cut(&world, &EAST, &WEST);
        operator.reads("regions", "repair the link").await;
        world.network.clear();
        operator.sees_go(&["regions"]).await;
    });
}

#[test]
fn clocks_are_set() {
    simulate(async {
        let (world, operator) = cluster(0).await;
        world.set_skew(2, 300_000);
        operator.reads("clock", "set the clock of the host of n3").await;
        (0..3).for_each(|node| world.set_skew(node, 300_000));
        operator.set("grace_ms", "0").await;
        sleep(MINUTE).await;
        operator.0.put("b", "k", "v").ttl(SECOND).await.unwrap();
        sleep(3 * MINUTE).await;
        (0..3).for_each(|node| world.set_skew(node, 0));
        operator.reads("clocks_were_ahead", "ends by itself").await;
        operator.sees_go(&["clock", "clocks_were_ahead"]).await;
    });
}

#[test]
fn full_disk_gets_room() {
    simulate(async {
        let (world, operator) = cluster(0).await;
        world.hosts[2].disk.set_sickness(Some(Sickness::NearlyFull));
        operator.0.put("b", "k", "v").await.unwrap();
        operator.reads("disk", "n3").await;
        sleep(10 * MINUTE).await;
        operator.reads("hints_old", "first remove that cause, then `dyn hints drain n3`").await;
        world.hosts[2].disk.set_sickness(None);
        for host in &world.hosts[..2] {
            operator.0.drain_hints(host.id).await.unwrap();
        }
        operator.sees_go(&["disk", "hints_old"]).await;
    });
}

#[test]
fn garbage_gets_its_member_back() {
    simulate(async {
        let (mut world, operator) = cluster(0).await;
        operator.set("grace_ms", "0").await;
        world.kill(2);
        operator.leave_tombstones(8).await;
        sleep(30 * MINUTE).await;
        operator.reads("gc_overdue", "start it").await;
        world.start(2);
        operator.sees_go(&["gc_overdue"]).await;
    });
}

#[test]
fn new_disk_is_refilled() {
    simulate(async {
        let (mut world, operator) = cluster(0).await;
        operator.set("grace_ms", "0").await;
        operator.fill().await;
        world.kill(2);
        world.hosts[2].disk.wipe();
        cut(&world, &[2], &[0, 1]);
        world.start(2);
        operator.reads("not_serving", "its seeds").await;
        sleep(10 * SECOND).await;
        operator.reads("not_serving", "`dyn status --from n3` shows which nodes it reaches").await;
        let n3 = world.hosts[2].id;
        operator.0.limit_transfers(n3, Some(1024)).await.unwrap();
        world.network.clear();
        operator.reads("few_replicas", "wait").await;
        operator.leave_tombstones(8).await;
        operator.reads("gc_paused", "refilled").await;
        operator.0.limit_transfers(n3, None).await.unwrap();
        operator.sees_go(&["not_serving", "few_replicas", "gc_paused"]).await;
    });
}

#[test]
fn refill_gets_its_member_back() {
    simulate(async {
        let mut world = World::new(1, 6);
        world.create_cluster(2, 3, 0).await;
        let operator = Operator(world.client(5 * SECOND).await);
        sleep(10 * SECOND).await;
        // The node that is down has no partition of the new disk, but may have hints for it.
        let [wiped, down] = [0, 1].map(|partition| {
            let node = world.membership().ring().homes(PartitionId(partition))[0];
            world.hosts.iter().position(|host| host.id == node).unwrap()
        });
        world.kill(down);
        world.kill(wiped);
        world.hosts[wiped].disk.wipe();
        world.start(wiped);
        operator.reads("refill", "Start those that are down").await;
        world.start(down);
        operator.sees_go(&["refill"]).await;
    });
}

#[test]
fn stalled_transfer_gets_its_link_back() {
    simulate(async {
        let (world, operator) = cluster(1).await;
        operator.fill().await;
        let n4 = world.hosts[3].id;
        operator.0.limit_transfers(n4, Some(1024)).await.unwrap();
        regions::commit(&operator.0, [Change::Join(world.member(3))]).await;
        sleep(10 * SECOND).await;
        cut(&world, &[3], &[0, 1, 2]);
        operator.0.limit_transfers(n4, None).await.unwrap();
        operator.reads("transfer_stalled", "`dyn transfers`").await;
        world.network.clear();
        operator.sees_go(&["transfer_stalled"]).await;
    });
}

#[test]
fn old_node_is_upgraded() {
    simulate(async {
        let (mut world, operator) = cluster(0).await;
        let mut restart = |version, level| {
            world.kill(2);
            world.hosts[2].version = version;
            world.hosts[2].level = level;
            world.start(2);
        };
        restart("old", Level(10));
        operator.reads("feature", "upgrade n3").await;
        operator.reads("versions", "complete the upgrade").await;
        restart("sim", Level::LATEST);
        sleep(10 * SECOND).await;
        operator.sees_go(&["feature", "versions", "not_serving", "node_down"]).await;
    });
}

#[test]
fn feature_is_enabled_after_the_upgrade() {
    simulate(async {
        let mut world = World::new(1, 3);
        world.hosts.iter_mut().for_each(|host| host.level = Level::FLOOR);
        world.create_cluster(16, 3, 0).await;
        let operator = Operator(world.client(5 * SECOND).await);
        for node in 0..3 {
            let all = Box::pin(problems::report(&operator.0)).await.problems;
            assert!(all.iter().all(|problem| problem.code != "feature_off"), "{all:#?}");
            world.stop(node).await;
            world.hosts[node].level = Level::SAFETY;
            world.start(node);
            sleep(10 * SECOND).await;
        }
        operator.reads("feature_off", "`dyn cluster enable safety`").await;
        let safety = Feature::from_number(Level::SAFETY.0).unwrap();
        operator.0.propose(safety.to_change(), Vec::new()).await.unwrap();
        operator.sees_go(&["feature_off"]).await;
    });
}

#[test]
fn damaged_records_are_verified() {
    simulate(async {
        let (mut world, operator) = cluster(0).await;
        operator.0.put("b", "k", "v").w(3).dw(3).await.unwrap();
        (0..3).for_each(|node| world.kill(node));
        assert_eq!(world.hosts[0].disk.flip_bits(Space::Records, 1), 1);
        world.start(0);
        sleep(10 * SECOND).await;
        let n1 = world.hosts[0].id;
        operator.0.verify(n1).await.unwrap();
        operator.reads("damaged", "start all nodes, then `dyn verify n1`").await;
        (1..3).for_each(|node| world.start(node));
        sleep(10 * SECOND).await;
        operator.0.verify(n1).await.unwrap();
        operator.sees_go(&["damaged"]).await;
    });
}

#[test]
fn tombstones_get_a_short_grace_period() {
    simulate(async {
        let mut world = World::new(1, 1);
        world.create_cluster(4, 1, 0).await;
        let operator = Operator(world.client(5 * SECOND).await);
        operator.leave_tombstones(11_000).await;
        operator.reads("tombstones", "`dyn bucket set b grace_ms=2m`").await;
        operator.set("grace_ms", "120000").await;
        operator.sees_go(&["tombstones"]).await;
    });
}

#[test]
fn fields_with_many_tallies_are_removed() {
    simulate(async {
        let (mut world, operator) = cluster(0).await;
        // No tallies are joined without this member.
        world.kill(2);
        for _ in 0..3 {
            for node in 0..2 {
                world.kill(node);
                world.start(node);
            }
            sleep(10 * SECOND).await;
            let fields = (0..900).map(|field| format!("{field:0200}"));
            let change = fields.fold(operator.0.change("b", "k"), |it, name| it.increment(name, 1));
            change.await.unwrap();
        }
        operator.reads("tallies", "remove fields").await;
        operator.0.change("b", "k").clear().await.unwrap();
        operator.sees_go(&["tallies"]).await;
    });
}
