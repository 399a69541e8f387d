//! The interleavings that break simpler rules of `docs/internals/protocols/regions.md`.
//!
//! In each, some nodes get a put, and others a get. Either may fail, but a get must not miss an
//! acknowledged put. Each scenario returns the broken promise.

use std::{net::IpAddr, time::Duration};

use dynkv_client::{Client, Fetched};
use dynkv_proto::{AttemptTimes, BucketChange, BucketQuorum, PutId, Quorum};
use dynkv_ring::Change;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{EAST, WEST, beside, commit, name, set_n, until_placed};
use crate::{
    checker::Violation,
    world::{World, simulate},
};

type Verdict = Result<(), Violation>;

const BUCKET: &str = "b";

/// After this time, nodes and clients have noticed that a link is cut or mended.
const SETTLE: Duration = Duration::from_secs(12);

/// A cluster with one bucket, and a client in the east.
struct Stage {
    world: World,
    client: Client,
    client_at: IpAddr,
}

impl Stage {
    /// Three replicas in each region.
    async fn new(seed: u64, quorum: Quorum) -> Stage {
        Stage::of(World::new(seed, 6), 6, 0, quorum).await
    }

    async fn of(mut world: World, n: u8, spares: usize, quorum: Quorum) -> Stage {
        (world.zones, world.anti_entropy) = (world.hosts.len(), false);
        world.create_cluster(8, n, spares).await;
        let client = beside(&world.client(Duration::from_secs(10)).await, 0);
        name(&world, &client).await;
        let stage = Stage { client_at: world.latest_client_ip(), world, client };
        stage.propose(BucketQuorum::new(BUCKET, quorum).to_change()).await;
        stage
    }

    async fn propose(&self, change: Change) {
        self.client.propose(change, Vec::new()).await.expect("the change is accepted");
        sleep(SETTLE / 4).await;
    }

    /// Lets reads and writes need so many home replicas.
    async fn demand(&self, homes: u8) {
        let (mut change, homes) = (BucketChange::new(BUCKET), Some(homes));
        (change.r, change.w, change.pr, change.pw) = (homes, homes, homes, homes);
        self.propose(change.to_change()).await;
    }

    fn ip(&self, node: usize) -> IpAddr {
        self.world.hosts[node].address.ip()
    }

    fn cut(&self, one: IpAddr, node: usize) {
        self.world.network.cut(one, self.ip(node));
        self.world.network.cut(self.ip(node), one);
    }

    /// Cuts the client and these nodes off from the others, and mends all other links.
    async fn isolate(&self, side: &[usize]) {
        self.world.network.clear();
        for other in (0..self.world.hosts.len()).filter(|node| !side.contains(node)) {
            self.cut(self.client_at, other);
            side.iter().for_each(|node| self.cut(self.ip(*node), other));
        }
        sleep(SETTLE).await;
    }

    /// Kills nodes, and removes them with their replicas.
    async fn remove(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.world.kill(*node));
        let removals = nodes.iter().map(|node| Change::Remove(self.world.hosts[*node].id));
        commit(&self.client, [set_n(6 - nodes.len() as u8)].into_iter().chain(removals)).await;
        sleep(SETTLE).await;
    }

    async fn put(&self) -> bool {
        self.client.put(BUCKET, "k", "v").w(1).await.is_ok()
    }

    async fn get(&self, is_written: bool) -> Verdict {
        let read = self.client.get(BUCKET, "k").r(1).await;
        fresh(is_written && read.is_ok_and(|read| read.is_absent()))
    }

    /// Puts in the east and gets in the west, with the numbers of the bucket.
    async fn put_and_get_across(&self, client: &Client, bucket: &str) -> Verdict {
        self.isolate(&EAST).await;
        let is_written = client.put(bucket, "k", "v").await.is_ok();
        self.isolate(&WEST).await;
        fresh(is_written && client.get(bucket, "k").await.is_ok_and(|read| read.is_absent()))
    }

    /// Mends all links. The partitions must arrive, and the key must be found.
    async fn finish(&self) -> Verdict {
        self.world.network.clear();
        sleep(SETTLE).await;
        until_placed(&self.world).await;
        fresh(self.client.get(BUCKET, "k").r(1).await.expect("all is well").is_absent())
    }
}

fn fresh(is_missed: bool) -> Verdict {
    let promise = "a read returns every write of its quorum";
    if is_missed { Err(Violation { promise, key: None, what: "not found".into() }) } else { Ok(()) }
}

/// Rule 1: the client reaches only the other region.
pub fn client_fails_over_to_far_nodes(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed, Quorum::Local).await;
        stage.put_and_get_across(&stage.client, BUCKET).await?;
        stage.finish().await
    })
}

/// Rule 2: both regions know that n is 3, while six replicas still serve.
pub fn n_falls_during_a_cut(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed, Quorum::None).await;
        stage.demand(4).await;
        for side in [WEST, EAST] {
            stage.isolate(&side).await;
            stage.propose(set_n(3)).await;
        }
        stage.put_and_get_across(&stage.client, BUCKET).await?;
        stage.put_and_get_across(&stage.client.with_quorum(Quorum::Majority), "other").await
    })
}

/// n rises from 3 to 6 under `pr = pw = 2`. The operator follows the advice of the refusal.
pub fn n_rises_under_a_strict_bucket(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::of(World::new(seed, 6), 3, 0, Quorum::None).await;
        stage.demand(2).await;
        if let Err(refusal) = stage.client.propose(set_n(6), Vec::new()).await {
            assert!(refusal.to_string().contains("quorum=majority"), "{refusal}");
            stage.propose(BucketQuorum::new(BUCKET, Quorum::Majority).to_change()).await;
            stage.propose(set_n(6)).await;
        }
        until_placed(&stage.world).await;
        stage.put_and_get_across(&stage.client, BUCKET).await
    })
}

/// Rule 3: the east is lost, after one put has reached a single far replica, and another none.
pub fn region_is_given_up(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, Quorum::Remote).await;
        stage.isolate(&[0, 2, 5]).await;
        assert!(stage.put().await);
        stage.isolate(&EAST).await;
        let is_written = stage.client.put(BUCKET, "late", "v").await.is_ok();
        stage.isolate(&WEST).await;
        stage.remove(&EAST).await;
        stage.isolate(&[1, 3]).await;
        stage.get(true).await?;
        stage.finish().await?;
        fresh(
            is_written && stage.client.get(BUCKET, "late").await.expect("all is well").is_absent(),
        )
    })
}

/// Rule 4: a conditional put reaches the west and one replica in the east.
pub fn majority_has_one_near_replica(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed, Quorum::Local).await;
        stage.isolate(&[0, 1, 3, 5]).await;
        let put =
            stage.client.with_quorum(Quorum::Majority).put(BUCKET, "k", "v").if_absent().await;
        stage.isolate(&[2, 4]).await;
        stage.get(put.is_ok()).await
    })
}

/// Rule 6: two replicas in the east are cut off, and do not hear that they should leave.
pub fn move_waits_for_each_region(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed, Quorum::Local).await;
        let leave = |node: usize| Change::Leave(stage.world.hosts[node].id);
        stage.isolate(&[2, 4]).await;
        assert!(stage.put().await);
        stage.isolate(&[0, 1, 3, 5]).await;
        commit(&stage.client, [set_n(4), leave(2), leave(4)]).await;
        sleep(SETTLE).await;
        stage.get(true).await?;
        stage.finish().await
    })
}

/// Rule 7: 3 + 2 replicas become 1 + 4. The east keeps the replica that has missed the put.
pub fn one_region_shrinks_as_another_grows(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::of(World::new(seed, 8), 5, 3, Quorum::Local).await;
        stage.isolate(&[2, 4]).await;
        assert!(stage.put().await);
        stage.world.network.clear();
        [2, 4].into_iter().for_each(|node| stage.cut(stage.ip(0), node));
        sleep(SETTLE).await;
        let joins = [5, 7].map(|node| Change::Join(stage.world.member(node)));
        let leaves = [2, 4].map(|node| Change::Leave(stage.world.hosts[node].id));
        commit(&stage.client, [joins, leaves].concat()).await;
        sleep(SETTLE / 4).await;
        stage.isolate(&[0]).await;
        stage.get(true).await?;
        stage.finish().await
    })
}

/// Rules 6 and 10: both near copies of a put are removed, while the far one is cut off.
pub fn most_of_a_region_is_removed(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, Quorum::Remote).await;
        stage.isolate(&[1, 2, 4]).await;
        assert!(stage.put().await);
        stage.isolate(&[0, 3, 5]).await;
        stage.remove(&[2, 4]).await;
        stage.get(true).await?;
        stage.finish().await
    })
}

/// Rule 9: each region has one replica, and a replaced disk returns while it is cut off.
pub fn only_near_disk_returns(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::of(World::new(seed, 2), 2, 0, Quorum::Local).await;
        let disk = stage.world.hosts[0].disk.clone();
        stage.world.kill(0);
        let old = disk.snapshot();
        disk.wipe();
        stage.world.start(0);
        sleep(SETTLE).await;
        assert!(stage.put().await);
        stage.isolate(&[0]).await;
        stage.world.kill(0);
        disk.restore(&old);
        stage.world.start(0);
        sleep(SETTLE).await;
        stage.get(true).await
    })
}

/// Rule 6: the only replica in the west dies as a move begins. The others must not stay sealed.
pub fn only_far_replica_dies_during_a_move(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::of(World::new(seed, 3), 3, 0, Quorum::Local).await;
        commit(&stage.client, [set_n(2)]).await;
        stage.world.kill(1);
        sleep(SETTLE).await;
        assert!(stage.world.counters()["configuration_attempts"] > 0);
        for key in 0..40 {
            stage.client.put(BUCKET, format!("k{key}"), "v").await.map_err(|error| {
                let promise = "one sick member changes nothing";
                Violation { promise, key: None, what: error.to_string() }
            })?;
        }
        Ok(())
    })
}

/// Rule 6: both nodes with a put start without their volumes, and one volume returns.
pub fn one_of_two_near_volumes_returns(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, Quorum::Local).await;
        stage.isolate(&[2, 4]).await;
        // Only node 4 coordinates the puts, so their hints are lost with it.
        stage.cut(stage.client_at, 2);
        let keys = ["k", "l", "m", "n", "o", "p", "q", "r"];
        for key in keys {
            stage.client.put(BUCKET, key, "v").dw(2).await.expect("two near replicas answer");
        }
        [2, 4].into_iter().for_each(|node| stage.world.kill(node));
        let volume = stage.world.hosts[2].disk.snapshot();
        stage.world.network.clear();
        for node in [2, 4] {
            stage.world.hosts[node].disk.wipe();
            stage.world.start(node);
        }
        sleep(SETTLE).await;
        stage.world.kill(2);
        stage.world.hosts[2].disk.restore(&volume);
        stage.world.start(2);
        // Otherwise copies in the background would spread the puts.
        stage.cut(stage.ip(2), 4);
        for _ in 0..15 {
            sleep(Duration::from_secs(1)).await;
            stage.world.restart_old_disks(6);
        }
        stage.isolate(&[0, 4]).await;
        let reads = join_all(keys.map(async |key| stage.client.get(BUCKET, key).await)).await;
        fresh(reads.iter().flatten().any(Fetched::is_absent))?;
        stage.finish().await
    })
}

/// A put is repeated and deleted in the west during a cut. Then its first attempt reaches the east.
pub fn held_attempt_arrives_after_a_cut(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed, Quorum::Local).await;
        let (east, west) = (&stage.client, beside(&stage.client, 1));
        stage.isolate(&WEST).await;
        west.learn_time().await;
        let times = AttemptTimes::new(west.time_ms().expect("the nodes agree"), None);
        let put = west.put(BUCKET, "k", "v").retry_of(PutId(7)).await.expect("the west is well");
        west.delete(BUCKET, "k").context(&put.context).await.expect("the west is well");
        stage.world.network.clear();
        sleep(SETTLE).await;
        drop(east.put(BUCKET, "k", "v").put_id(PutId(7)).attempt_times(times).await);
        match east.get(BUCKET, "k").await.expect("all is well").is_absent() {
            true => Ok(()),
            false => Err(Violation { promise: "a delete stays", key: None, what: "found".into() }),
        }
    })
}
