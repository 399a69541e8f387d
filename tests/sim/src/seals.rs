//! A sealed replica that misses the decision on its successors.

use std::{net::IpAddr, time::Duration};

use dynkv_proto::{BucketQuorum, Quorum};
use dynkv_ring::{Change, PartitionCount, PartitionId, Position};
use tokio::time::{sleep, timeout};

use crate::{
    checker::Violation,
    copies::configuration_on,
    keepers::ensure,
    regions::commit,
    world::{World, simulate},
};

const PARTITIONS: u32 = 32;

const PROPOSER: usize = 0;
const SEALED: usize = 1;
/// The proposer cannot reach this replica, so it promises nothing.
const BEHIND: usize = 2;
const JOINER: usize = 3;

/// The proposer and the new node acknowledge a put at the next epoch. The two other replicas are
/// cut off before they learn of that epoch, and are asked for the key.
///
/// # Errors
/// If they answer without the put.
pub fn sealed_replica_serves_no_read(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 4);
        let ips: Vec<IpAddr> = world.hosts.iter().map(|host| host.address.ip()).collect();
        world.create_cluster(PARTITIONS, 3, 1).await;
        let writer = world.client(Duration::from_secs(3)).await;
        let writer_at = world.latest_client_ip();
        let reader = world.client(Duration::from_secs(1)).await;
        let reader_at = world.latest_client_ip();
        let strict = BucketQuorum::new("b", Quorum::Majority).to_change();
        writer.propose(strict, Vec::new()).await.expect("no faults");
        sleep(Duration::from_secs(3)).await;

        cut(&world, &[ips[PROPOSER]], &[ips[BEHIND]]);
        // The decision is then on its way for long enough to be caught.
        world.network.slow_down(ips[SEALED], Duration::from_millis(3));
        commit(&writer, [Change::Join(world.member(JOINER))]).await;
        let partition = timeout(Duration::from_secs(60), unannounced_decision(&world)).await;
        let partition = partition.expect("the first node proposes for some partition");
        cut(&world, &[ips[PROPOSER], ips[JOINER], writer_at], &[ips[SEALED], ips[BEHIND]]);
        cut(&world, &[reader_at], &[ips[PROPOSER], ips[JOINER]]);

        let key = key_in(partition);
        writer.put("b", key.clone(), "v").await.expect("two of the next replicas answer");
        let read = reader.get("b", key).await;
        ensure(!read.is_ok_and(|it| it.is_absent()), "a strict get returns the latest write")
    })
}

/// Waits until only the proposer knows that it serves a partition together with the new node.
async fn unannounced_decision(world: &World) -> PartitionId {
    let is_unannounced = |partition: &PartitionId| {
        let [proposer, sealed, behind] = [PROPOSER, SEALED, BEHIND]
            .map(|node| configuration_on(&world.hosts[node].disk, *partition).unwrap_or_default());
        [PROPOSER, JOINER].iter().all(|node| proposer.homes.contains(&world.hosts[*node].id))
            && sealed.epoch < proposer.epoch
            && (behind.epoch, behind.is_sealed) == (sealed.epoch, false)
    };
    loop {
        if let Some(partition) = (0..PARTITIONS).map(PartitionId).find(is_unannounced) {
            return partition;
        }
        sleep(Duration::from_millis(1)).await;
    }
}

fn cut(world: &World, side: &[IpAddr], other_side: &[IpAddr]) {
    for (one, other) in side.iter().flat_map(|one| other_side.iter().map(move |it| (*one, *it))) {
        world.network.cut(one, other);
        world.network.cut(other, one);
    }
}

fn key_in(partition: PartitionId) -> String {
    let count = PartitionCount::new(PARTITIONS).expect("a power of two");
    let mut keys = (0_u32..).map(|number| format!("k{number}"));
    keys.find(|key| Position::of("b", key.as_bytes()).partition(count) == partition)
        .expect("each partition has keys")
}
