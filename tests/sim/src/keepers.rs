//! The interleavings that break simpler rules of `docs/internals/protocols/keepers.md`.
//!
//! All keys of a scenario are in one partition. Each scenario returns the broken promise.

use std::{net::IpAddr, time::Duration};

use dynkv_client::Client;
use dynkv_node::storage::Space;
use dynkv_proto::BucketTtl;
use dynkv_ring::{Change, Membership, NodeId, PartitionId, Position};
use tokio::time::sleep;

use crate::{
    buckets::Bucket,
    checker::Violation,
    disk::{Disk, Sickness},
    regions::{commit, until_placed},
    replicas,
    world::{World, simulate},
};

pub(crate) type Verdict = Result<(), Violation>;

/// From this seed on, some random plans have so many hosts that their keepers are limited.
pub const FIRST_SEED: u64 = 8_000_000;

const BUCKET: &str = "plain";
const PARTITIONS: u32 = 16;
const TIMEOUT: Duration = Duration::from_secs(5);

/// After this time, nodes have noticed a change, and have adapted their roles and lists.
const SETTLE: Duration = Duration::from_secs(12);

/// The home replicas of a key, and then its fallbacks.
pub fn of_key(membership: &Membership, bucket: &str, key: &str) -> Vec<NodeId> {
    of_partition(
        membership,
        Position::of(bucket, key.as_bytes()).partition(membership.partitions()),
    )
}

pub(crate) fn of_partition(membership: &Membership, partition: PartitionId) -> Vec<NodeId> {
    [membership.ring().homes(partition), &membership.fallbacks(partition)].concat()
}

pub(crate) fn ensure(holds: bool, promise: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(Violation { promise, key: None, what: "broken".into() }) }
}

struct Stage {
    world: World,
    client: Client,
    client_at: IpAddr,
    /// A key with a value, which the scenario deletes.
    doomed: String,
    /// A key that the scenario writes to a fallback.
    hinted: String,
}

impl Stage {
    /// The lists are closed, and one round has been decided.
    async fn new(seed: u64, nodes: u8) -> Stage {
        let mut world = World::new(seed, nodes);
        world.create_cluster(PARTITIONS, 3, 0).await;
        let client = world.client(TIMEOUT).await;
        let change = Bucket::Plain.change(true, Some(0)).to_change();
        client.propose(change, Vec::new()).await.expect("no faults yet");
        sleep(SETTLE).await;
        let count = client.view().ring().partitions();
        let mut keys = (0..).map(|number| format!("k{number}")).filter(|key| {
            Position::of(BUCKET, key.as_bytes()).partition(count).0 == seed as u32 % PARTITIONS
        });
        let [first, doomed, hinted] = [(); 3].map(|()| keys.next().expect("endless"));
        let stage = Stage { client_at: world.latest_client_ip(), world, client, doomed, hinted };
        for key in [&first, &stage.doomed] {
            stage.client.put(BUCKET, key.clone(), "v").await.expect("no faults yet");
        }
        stage.delete(&first).await;
        assert!(!stage.is_stored(&first), "the first round");
        stage
    }

    /// The indexes of the three home replicas, and then of the fallbacks.
    fn keepers(&self) -> Vec<usize> {
        let index = |id| self.world.hosts.iter().position(|host| host.id == id);
        of_key(&self.world.membership(), BUCKET, &self.doomed)
            .into_iter()
            .filter_map(index)
            .collect()
    }

    fn is_stored(&self, key: &str) -> bool {
        replicas::all(&self.world, self.world.hosts.len())
            .contains_key(&(BUCKET.into(), key.into()))
    }

    async fn delete(&self, key: &str) {
        let read = self.client.get(BUCKET, key.to_owned()).await.expect("a quorum is up");
        let delete = self.client.delete(BUCKET, key.to_owned()).context(&read.context);
        delete.await.expect("a quorum is up");
        sleep(SETTLE).await;
    }

    fn cut(&self, one: IpAddr, others: impl IntoIterator<Item = usize>) {
        for other in others.into_iter().map(|other| self.world.hosts[other].address.ip()) {
            self.world.network.cut(one, other);
            self.world.network.cut(other, one);
        }
    }

    /// Puts a key while the client reaches only `node`, and that reaches no other keeper.
    async fn put_at(&self, node: usize) -> bool {
        self.cut(self.client_at, (0..self.world.hosts.len()).filter(|other| *other != node));
        self.cut(self.world.hosts[node].address.ip(), self.keepers());
        sleep(SETTLE).await;
        let put = self.client.put(BUCKET, self.hinted.clone(), "v").w(1).dw(1).await;
        self.world.network.clear();
        put.is_ok()
    }

    async fn leave(&mut self, nodes: &[usize]) {
        sleep(SETTLE).await;
        commit(&self.client, nodes.iter().map(|it| Change::Leave(self.world.hosts[*it].id))).await;
        sleep(SETTLE).await;
        self.world.stop_departed();
    }

    /// A fallback takes a hint and goes down. Then the partition no longer wants it.
    async fn displace(&mut self, node: usize) {
        assert!(self.put_at(node).await, "a fallback takes the put");
        self.world.kill(node);
        self.leave(&[node]).await;
    }

    /// Lets the partition want a new fallback, and returns it.
    async fn add_fallback(&mut self) -> usize {
        let before = self.keepers();
        self.leave(&before[8..]).await;
        *self.keepers()[3..].iter().find(|node| !before.contains(node)).expect("six fallbacks")
    }

    async fn wipe(&mut self, node: usize) {
        self.world.kill(node);
        self.world.hosts[node].disk.wipe();
        self.world.start(node);
        sleep(4 * SETTLE).await;
    }

    async fn is_refilling(&self, node: usize) -> bool {
        self.client.redundancy(self.world.hosts[node].id, TIMEOUT).await.expect("up").is_refilling
    }

    /// Deletes the doomed key, and then ends all faults.
    async fn finish(&mut self, is_hinted: bool) -> Verdict {
        self.delete(&self.doomed).await;
        self.world.network.clear();
        for node in 0..self.world.hosts.len() {
            self.world.hosts[node].disk.set_sickness(None);
            if !self.world.is_up(node) && !self.world.retired.contains(&node) {
                self.world.start(node);
            }
        }
        sleep(2 * SETTLE).await;
        ensure(self.world.set_aside().is_empty(), "only an old copy of a disk is set aside")?;
        ensure(self.is_stored(&self.hinted) == is_hinted, "every hint is delivered")?;
        ensure(!self.is_stored(&self.doomed), "tombstones go while all keepers are up")
    }
}

/// Rules 5 to 7: a former fallback is down with a hint, and all replicas are replaced.
pub fn displaced_fallback_outlasts_a_move(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        stage.displace(stage.keepers()[3]).await;
        stage.leave(&stage.keepers()[..3]).await;
        stage.finish(true).await
    })
}

/// Rule 4: a former fallback cannot deliver its hint, because the replicas are full.
pub fn displaced_fallback_keeps_its_hint(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        let keepers = stage.keepers();
        for home in &keepers[..3] {
            stage.world.hosts[*home].disk.set_sickness(Some(Sickness::NearlyFull));
        }
        assert!(stage.put_at(keepers[3]).await);
        stage.leave(&keepers[3..4]).await;
        stage.finish(true).await
    })
}

/// Rule 3: a fallback wants to enrol while one replica is up, which is later removed.
pub fn only_witness_of_an_enrolment_is_lost(seed: u64) -> Verdict {
    witnesses_are_lost(seed, 1)
}

/// Rule 7: both replicas that have listed a fallback are removed, and all members vote.
pub fn both_witnesses_of_an_enrolment_are_lost(seed: u64) -> Verdict {
    witnesses_are_lost(seed, 2)
}

fn witnesses_are_lost(seed: u64, count: usize) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        let keepers = stage.keepers();
        let (witnesses, absent) = keepers[..3].split_at(count);
        absent.iter().for_each(|node| stage.world.kill(*node));
        let new = stage.add_fallback().await;
        let is_written = stage.put_at(new).await;
        stage.world.kill(new);
        stage.leave(&[new]).await;
        // It takes part in the vote, and keeps its hints for the replicas that were absent.
        stage.cut(stage.world.hosts[new].address.ip(), absent.iter().copied());
        absent.iter().chain([&new]).for_each(|node| stage.world.start(*node));
        sleep(SETTLE).await;
        witnesses.iter().for_each(|node| stage.world.kill(*node));
        stage.world.retired.extend(witnesses);
        let removals = witnesses.iter().map(|node| Change::Remove(stage.world.hosts[*node].id));
        commit(&stage.client, removals).await;
        sleep(2 * SETTLE).await;
        stage.finish(is_written).await
    })
}

/// Rule 3: a fallback enrols after one round, and takes part in the next.
pub fn new_fallback_joins_a_round(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        stage.add_fallback().await;
        stage.finish(false).await
    })
}

/// Rule 1: the client reaches only a node that is no keeper.
pub fn stranger_is_asked_to_stand_in(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        let stranger = (0..12).find(|node| !stage.keepers().contains(node)).expect("nine keepers");
        let is_written = stage.put_at(stranger).await;
        sleep(SETTLE).await;
        stage.finish(is_written).await
    })
}

/// Rule 8: a snapshot from before a round is admitted by hosts that know nothing of the round.
pub fn strangers_admit_an_old_snapshot(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 20).await;
        let node = stage.keepers()[0];
        let disk = stage.world.hosts[node].disk.clone();
        let snapshot = disk.as_new_disk(disk.snapshot());
        stage.delete(&stage.doomed).await;
        stage.world.kill(node);
        disk.restore(&snapshot);
        stage.cut(stage.world.hosts[node].address.ip(), stage.keepers());
        stage.world.start(node);
        sleep(2 * SETTLE).await;
        assert_eq!(stage.world.counters()["disks_admitted"], 1);
        stage.world.network.clear();
        sleep(SETTLE).await;
        stage.world.restart_old_disks(20);
        until_placed(&stage.world).await;
        ensure(!stage.is_stored(&stage.doomed), "a delete stays")
    })
}

/// A replica loses its disk while a former fallback is down, which may have the other copy.
pub fn refill_waits_for_a_displaced_fallback(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        let keepers = stage.keepers();
        stage.displace(keepers[3]).await;
        stage.wipe(keepers[0]).await;
        ensure(stage.is_refilling(keepers[0]).await, "a refill waits for every keeper")?;
        stage.finish(true).await?;
        ensure(!stage.is_refilling(keepers[0]).await, "a refill ends")
    })
}

/// A node loses its disk while a host is down with which it shares no partition.
pub fn refill_passes_an_unrelated_host(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 20).await;
        let (membership, hosts) = (stage.world.membership(), &stage.world.hosts);
        let share = |pair: &[usize; 2]| {
            let mut all = membership.partitions().ids().map(|it| of_partition(&membership, it));
            all.any(|keepers| pair.iter().all(|node| keepers.contains(&hosts[*node].id)))
        };
        let mut pairs = (0..20).flat_map(|one| (0..one).map(move |other| [one, other]));
        let [wiped, down] = pairs.find(|pair| !share(pair)).expect("an unrelated pair");
        stage.world.kill(down);
        stage.wipe(wiped).await;
        assert_eq!(stage.world.counters()["disks_admitted"], 1);
        ensure(!stage.is_refilling(wiped).await, "a refill ends")
    })
}

/// All replicas start without their volumes. These return while another member is down, so that
/// they cannot enrol.
pub fn returned_disks_answer_reads(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        let keepers = stage.keepers();
        let disks =
            Vec::from_iter(keepers[..3].iter().map(|it| stage.world.hosts[*it].disk.clone()));
        let volumes = Vec::from_iter(disks.iter().map(Disk::snapshot));
        stage.world.kill(keepers[8]);
        for is_mounted in [false, true] {
            for ((node, disk), volume) in keepers.iter().zip(&disks).zip(&volumes) {
                stage.world.kill(*node);
                if is_mounted {
                    disk.restore(volume);
                } else {
                    disk.wipe();
                }
                stage.world.start(*node);
            }
            sleep(SETTLE).await;
        }
        stage.world.restart_old_disks(12);
        sleep(SETTLE).await;
        for is_down in [true, false] {
            let read = stage.client.get(BUCKET, stage.doomed.clone()).await;
            ensure(read.is_ok_and(|read| !read.is_absent()), "a returned disk keeps its data")?;
            if is_down {
                stage.world.start(keepers[8]);
                until_placed(&stage.world).await;
                // The lists are open after the vote, so the refills end by asking all members.
                sleep(3 * SETTLE).await;
            }
        }
        stage.delete(&stage.doomed).await;
        ensure(stage.world.counters()["disks_set_aside"] == 0, "no good disk is set aside")?;
        ensure(!stage.is_stored(&stage.doomed), "tombstones go while all keepers are up")
    })
}

/// Rule 9: a replica loses its disk while a second one is down.
pub fn new_disk_copies_from_the_last_replica(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        let keepers = stage.keepers();
        stage.world.kill(keepers[0]);
        stage.wipe(keepers[1]).await;
        let copied = stage.world.hosts[keepers[1]].disk.count(Space::Records);
        ensure(copied == 1, "a new disk copies what it can reach")?;
        stage.world.kill(keepers[1]);
        stage.world.start(keepers[1]);
        sleep(SETTLE).await;
        stage.finish(false).await?;
        ensure(!stage.is_refilling(keepers[1]).await, "a refill ends")
    })
}

/// A node that is no keeper of the key loses its disk, and its refill waits for a second such node.
pub fn round_passes_an_unrelated_refill(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 20).await;
        let (membership, keepers) = (stage.world.membership(), stage.keepers());
        let strangers = |partition| {
            let homes = membership.ring().homes(partition);
            let homes = (0..20).filter(|node| homes.contains(&stage.world.hosts[*node].id));
            Vec::from_iter(homes.filter(|node| !keepers.contains(node))).first_chunk().copied()
        };
        let [wiped, down] = membership.partitions().ids().find_map(strangers).expect("a pair");
        stage.world.kill(down);
        stage.wipe(wiped).await;
        stage.delete(&stage.doomed).await;
        assert!(stage.is_refilling(wiped).await);
        ensure(!stage.is_stored(&stage.doomed), "tombstones go while all keepers are up")
    })
}

/// A fallback leaves, while a new bucket is set up every second. Rounds wait until a roll call has
/// struck it off the list.
///
/// # Errors
/// The tombstone stays.
pub fn roll_call_passes_new_buckets(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed, 12).await;
        let client = stage.client.clone();
        let set_up_buckets = async {
            for tenant in 0..u32::MAX {
                let change = BucketTtl { bucket: format!("tenant-{tenant}"), ttl_ms: Some(60_000) };
                // The node that is asked may have left.
                drop(client.propose(change.to_change(), Vec::new()).await);
                sleep(Duration::from_secs(1)).await;
            }
        };
        let collect = async {
            let leaver = stage.world.hosts[stage.keepers()[8]].id;
            client.propose(Change::Leave(leaver), Vec::new()).await.expect("no faults");
            sleep(2 * SETTLE).await;
            stage.world.stop_departed();
            stage.delete(&stage.doomed).await;
            ensure(!stage.is_stored(&stage.doomed), "changes of buckets stop no collection")
        };
        tokio::select! {
            biased;
            verdict = collect => verdict,
            () = set_up_buckets => unreachable!("buckets are set up for ever"),
        }
    })
}
