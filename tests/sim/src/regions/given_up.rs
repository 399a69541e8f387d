//! An operator gives up a region, rightly or not (`docs/internals/protocols/removed-nodes.md`).

use std::{net::IpAddr, time::Duration};

use dynkv_admin::problems;
use dynkv_client::Client;
use dynkv_node::{Node, storage::Space};
use dynkv_proto::{BucketChange, BucketQuorum, Holder, Quorum};
use dynkv_ring::Change;
use tokio::time::sleep;

use super::{EAST, WEST, beside, commit, name, set_n};
use crate::{
    checker::Violation,
    world::{World, simulate},
};

type Verdict = Result<(), Violation>;

const SETTLE: Duration = Duration::from_secs(12);
const KEYS: usize = 24;

fn check(holds: bool, what: impl Into<String>) -> Verdict {
    let promise = "a removal stops only the removed nodes, and hides no write";
    if holds { Ok(()) } else { Err(Violation { promise, key: None, what: what.into() }) }
}

/// Three replicas and a client in each region. The bucket `b` has the quorum `local`.
struct Stage {
    world: World,
    clients: Vec<(Client, IpAddr)>,
}

impl Stage {
    async fn new(seed: u64, members: u8, spares: u8) -> Stage {
        let mut world = World::new(seed, members + spares);
        world.zones = 6;
        world.create_cluster(8, 6, spares.into()).await;
        let mut clients = Vec::new();
        for side in 0..2 {
            let client = beside(&world.client(Duration::from_secs(3)).await, side);
            clients.push((client, world.latest_client_ip()));
        }
        name(&world, &clients[0].0).await;
        let stage = Stage { world, clients };
        let mut quick = BucketChange::new("b");
        quick.grace_ms = Some(0);
        stage.propose(0, quick.to_change()).await;
        stage.propose(0, BucketQuorum::new("b", Quorum::Local).to_change()).await;
        sleep(SETTLE / 4).await;
        stage
    }

    async fn propose(&self, side: usize, change: Change) {
        self.clients[side].0.propose(change, Vec::new()).await.expect("the change is accepted");
    }

    async fn cut(&self) {
        let side = |side: usize| {
            let hosts = self.world.hosts.iter().skip(side).step_by(2);
            hosts.map(|host| host.address.ip()).chain([self.clients[side].1])
        };
        for (east, west) in side(0).flat_map(|east| side(1).map(move |west| (east, west))) {
            self.world.network.cut(east, west);
            self.world.network.cut(west, east);
        }
        sleep(SETTLE).await;
    }

    /// Removes the members of the other region.
    async fn give_up(&self, side: usize, n: u8) {
        let client = &self.clients[side].0;
        let others = self.world.hosts.iter().skip(1 - side).step_by(2).map(|host| host.id);
        let others = others.filter(|node| client.view().membership().member(node).is_some());
        commit(client, (n != 6).then(|| set_n(n)).into_iter().chain(others.map(Change::Remove)))
            .await;
    }

    /// Puts and gets keys with this prefix.
    async fn serves(&self, side: usize, quorum: Quorum, prefix: &str) -> Verdict {
        let client = self.clients[side].0.with_quorum(quorum);
        for key in (0..KEYS).map(|key| format!("{prefix}{key}")) {
            let put = client.put("b", key.clone(), "v").await;
            check(put.is_ok(), format!("side {side}: {put:?}"))?;
            let read = client.get("b", key).await;
            check(read.as_ref().is_ok_and(|it| !it.is_absent()), format!("side {side}: {read:?}"))?;
        }
        Ok(())
    }

    async fn problem(&self, side: usize, code: &str) -> Option<String> {
        let problems = problems::report(&self.clients[side].0).await.problems;
        problems.into_iter().find(|it| it.code == code).map(|it| it.text)
    }

    /// Each node has removed three others, and both sides serve and report the split.
    async fn stays_split(&self, quorum: Quorum) -> Verdict {
        for (id, node) in self.world.running() {
            let all = node.membership();
            let is_right = all.departed().len() == 3 && all.departure(&id).is_none();
            check(is_right, format!("{id} has removed {:?}", Vec::from_iter(all.departed())))?;
        }
        for side in 0..2 {
            self.serves(side, quorum, "apart").await?;
            check(self.problem(side, "split").await.is_some(), "the split is not reported")?;
        }
        Ok(())
    }
}

/// Both sides of a cut remove the other. The link is mended, and later a node restarts.
pub fn regions_remove_each_other(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 6, 0).await;
        stage.cut().await;
        stage.give_up(0, 3).await;
        stage.give_up(1, 3).await;
        sleep(SETTLE).await;
        stage.world.network.clear();
        sleep(SETTLE).await;
        stage.stays_split(Quorum::Remote).await?;
        // A client that reaches no member asks its seeds, which name both sides.
        EAST.into_iter().for_each(|node| stage.world.kill(node));
        sleep(SETTLE).await;
        check(stage.clients[0].0.refresh().await.is_err(), "a client has mixed both sides")?;
        EAST.into_iter().for_each(|node| stage.world.start(node));
        sleep(SETTLE).await;
        stage.stays_split(Quorum::Remote).await?;
        WEST.into_iter().for_each(|node| stage.world.kill(node));
        sleep(3 * SETTLE).await;
        check(stage.problem(0, "split").await.is_none(), "the split is still reported")?;
        check(stage.problem(0, "stranded").await.is_some(), "no stranded writes are reported")
    })
}

/// A node that neither side has removed returns after the split. Both histories have grown by more
/// than one message of gossip, so their entries would arrive in pieces.
pub fn third_party_meets_both_sides(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 6, 1).await;
        stage.world.kill(6);
        stage.cut().await;
        for side in 0..2 {
            stage.give_up(side, 3).await;
            for bucket in (0..300).map(|number| format!("b{side}-{number}")) {
                stage.propose(side, BucketQuorum::new(bucket, Quorum::Local).to_change()).await;
            }
        }
        sleep(SETTLE).await;
        stage.world.network.clear();
        // Its exchanges with both sides then overlap.
        stage
            .world
            .network
            .slow_down(stage.world.hosts[6].address.ip(), Duration::from_millis(300));
        stage.world.start(6);
        sleep(2 * SETTLE).await;
        stage.stays_split(Quorum::Remote).await
    })
}

/// The west has removed only a part of the east. A spare node has heard of that, and then joins the
/// east.
pub fn spare_comes_from_the_removed_side(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed, 6, 2).await;
        stage.cut().await;
        stage.give_up(0, 3).await;
        let part = [2, 4].map(|node| Change::Remove(stage.world.hosts[node].id));
        commit(&stage.clients[1].0, [set_n(4)].into_iter().chain(part)).await;
        sleep(SETTLE).await;
        stage.world.network.clear();
        sleep(SETTLE).await;
        commit(&stage.clients[0].0, [Change::Join(stage.world.member(7))]).await;
        sleep(SETTLE).await;
        for node in EAST {
            let removed = stage.world.node(node).map(|it| it.membership().departed().len());
            check(removed == Some(3), format!("node {node} has removed {removed:?} nodes"))?;
        }
        stage.serves(0, Quorum::Majority, "east").await
    })
}

/// Each side of a cut removes one node of the other. The four common members agree again.
pub fn two_nodes_remove_each_other(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 6, 0).await;
        // So the two are the issuers.
        (2..6).for_each(|node| stage.world.kill(node));
        stage.cut().await;
        for side in 0..2 {
            let other = Change::Remove(stage.world.hosts[1 - side].id);
            commit(&stage.clients[side].0, [set_n(4), other]).await;
        }
        (2..6).for_each(|node| stage.world.start(node));
        sleep(SETTLE).await;
        stage.world.network.clear();
        sleep(2 * SETTLE).await;
        for node in 2..6 {
            let removed = stage.world.node(node).map(|it| it.membership().departed().len());
            check(removed == Some(2), format!("node {node} has removed {removed:?} nodes"))?;
        }
        stage.serves(0, Quorum::Majority, "both").await
    })
}

/// Only the east removes the west, and collects garbage. Meanwhile the west takes writes, changes a
/// bucket, and with odd seeds gets a new member.
pub fn living_region_is_removed(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 6, 2).await;
        [6, 7].into_iter().for_each(|node| stage.world.kill(node));
        let [east, west] = [0, 1].map(|side| stage.clients[side].0.clone());
        stage.serves(0, Quorum::Remote, "old").await?;
        stage.cut().await;
        stage.give_up(0, 3).await;
        stage.serves(1, Quorum::Local, "stranded").await?;
        stage.propose(1, BucketQuorum::new("other", Quorum::Local).to_change()).await;
        let has_joined = seed % 2 == 1;
        if has_joined {
            stage.world.start(7);
            commit(&west, [Change::Join(stage.world.member(7))]).await;
        }
        for key in (0..KEYS).map(|key| format!("old{key}")) {
            let read = east.get("b", key.clone()).await.expect("the east serves");
            east.delete("b", key).context(&read.context).await.expect("the east serves");
        }
        sleep(5 * SETTLE).await;
        let records =
            |world: &World, node: usize| world.hosts[node].disk.content(Space::Records, &[]).len();
        assert_eq!(records(&stage.world, 0), 0, "the tombstones are collected");
        stage.world.network.clear();
        sleep(SETTLE).await;

        check(stage.world.set_aside().is_empty(), "a store was set aside")?;
        for node in WEST {
            let last = stage.world.node(node).and_then(Node::not_serving);
            let last = last.map(|reason| reason.to_string()).unwrap_or_default();
            check(last.contains("--from"), format!("the last message is {last:?}"))?;
            check(records(&stage.world, node) == 2 * KEYS, "a removed node has lost records")?;
            stage.world.kill(node);
        }
        stage.world.kill(7);
        check(records(&stage.world, 0) == 0, "records of removed nodes have arrived")?;
        let nodes = WEST.into_iter().chain(has_joined.then_some(7));
        let nodes = Vec::from_iter(nodes.map(|node| stage.world.hosts[node].id));
        for node in EAST {
            stage.world.crash(node);
            stage.world.start(node);
        }
        sleep(SETTLE).await;
        let text = stage.problem(0, "stranded").await.unwrap_or_default();
        check(nodes.iter().all(|it| text.contains(it.as_str())), format!("diag says {text:?}"))?;
        let disks = nodes.into_iter().map(|node| Holder { node, disk: Holder::FIRST_DISK });
        east.accept_loss(disks.collect()).await.expect("the east serves");
        sleep(SETTLE).await;
        check(stage.problem(0, "stranded").await.is_none(), "the warning stays")?;
        // The client of the west moves over, and forgets what only the west knew.
        stage.serves(1, Quorum::Remote, "new").await?;
        check(west.view().digest() == east.view().digest(), "the clients have different views")
    })
}

/// Each region has six hosts, and copies are slow. The west is removed, with n lowered or not.
pub fn dead_region_goes_before_any_copy(seed: u64) -> Verdict {
    [3, 6].into_iter().try_for_each(|n| {
        simulate(async {
            let mut stage = Stage::new(seed, 12, 0).await;
            let client = stage.clients[0].0.with_quorum(Quorum::Remote);
            for key in 0..2 * KEYS {
                client.put("b", format!("k{key}"), vec![0; 20_000]).await.expect("all is well");
            }
            (1..12).step_by(2).for_each(|node| stage.world.kill(node));
            for (node, _) in stage.world.running() {
                client.limit_transfers(node, Some(1024)).await.expect("the node runs");
            }
            sleep(SETTLE).await;
            stage.give_up(0, n).await;
            sleep(SETTLE / 4).await;
            stage.serves(0, Quorum::Remote, "remote").await?;
            stage.serves(0, Quorum::Majority, "majority").await?;
            let is_copying = stage.world.running().any(|(_, node)| node.misplaced().is_some());
            // With n = 3, some rings need no copy.
            assert!(is_copying || n == 3, "the copies are still going on");
            for (node, _) in stage.world.running() {
                client.limit_transfers(node, None).await.expect("the node runs");
            }
            super::until_placed(&stage.world).await;
            for key in 0..2 * KEYS {
                let read = client.get("b", format!("k{key}")).await.expect("all is well");
                check(!read.is_absent(), "a key is lost")?;
            }
            Ok(())
        })
    })
}
