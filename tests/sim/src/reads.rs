//! Reads from the cache and from a slow disk. With n = 1, no other replica hides a wrong answer.

use std::time::Duration;

use dynkv_node::storage::Space;
use dynkv_proto::{BucketDeleteWins, FailureCode};
use dynkv_ring::Change;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::{
    checker::Violation,
    disk::Speed,
    keepers::ensure,
    regions::commit,
    world::{World, simulate},
};

/// No get returns a replaced, unwritten or damaged record, and a verification reads the disk.
pub(crate) fn gets_return_only_the_current_record(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 1);
        world.create_cluster(16, 1, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        // The second get finds what the first one has cached.
        let twice = async |key: &'static str| {
            drop(client.get("b", key).await);
            client.get("b", key).await
        };
        let mut read = twice("hot").await.expect("no faults");
        for value in [Some(vec![1; 4000]), None, Some(vec![2; 4000]), Some(vec![3; 4000])] {
            match value.clone() {
                Some(value) => client.put("b", "hot", value).context(&read.context).await.map(drop),
                None => client.delete("b", "hot").context(&read.context).await.map(drop),
            }
            .expect("no faults");
            read = twice("hot").await.expect("no faults");
            let values = read.siblings.iter().map(|it| it.value.to_vec());
            ensure(values.eq(value), "a get returns the latest write")?;
        }
        assert_eq!(world.counters()["reads_cached"], 4);

        let kept = client.put("b", "kept", vec![5; 4000]).await.expect("no faults");
        world.hosts[0].disk.set_full(true);
        assert!(client.delete("b", "kept").context(&kept.context).await.is_err());
        world.hosts[0].disk.set_full(false);
        let is_kept = twice("kept").await.is_ok_and(|it| !it.is_absent());
        ensure(is_kept, "a get returns no record whose commit has failed")?;

        client.put("b", "cold", vec![4; 4000]).await.expect("no faults");
        assert_eq!(world.hosts[0].disk.flip_bits(Space::Records, 1), 3);
        // The client's own checksum would hide that the node has served it.
        let is_refused = twice("cold").await.is_err_and(|error| error.code().is_some());
        let is_cached = world.counters()["reads_cached"] > 4;
        ensure(is_refused && !is_cached, "a damaged value is not returned")?;
        client.verify(world.hosts[0].id).await.expect("the node is up");
        sleep(Duration::from_secs(10)).await;
        let health = client.health(world.hosts[0].id).await.expect("the node is up");
        ensure(health.records_unhealed == 3, "a verification reads the disk")?;
        ensure(twice("hot").await.is_err(), "the cache hides no known damage")
    })
}

/// One of three disks loses its records. Writes that read first must still see the values.
pub(crate) fn disk_loses_cached_records(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 3);
        world.create_cluster(16, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        let ttl = Duration::from_secs(5);
        for round in 0..60 {
            let key = format!("k{round}");
            client.put("b", key.clone(), "old").ttl(ttl).w(3).await.expect("no faults");
            for _ in 0..10 {
                client.get("b", key.clone()).await.expect("no faults");
            }
            world.hosts[round / 20].disk.drop_entries(Space::Records, 1);
            let has_seen = if round % 2 == 0 {
                let claim = client.put("b", key, "new").if_absent().await;
                claim.is_err_and(|error| error.code() == Some(FailureCode::Condition))
            } else {
                let touched = client.touch("b", key.clone(), 100 * ttl).await;
                sleep(2 * ttl).await;
                touched.is_ok() && client.get("b", key).await.is_ok_and(|it| !it.is_absent())
            };
            ensure(has_seen, "a write sees the value that two replicas hold")?;
        }
        Ok(())
    })
}

/// Reads wait so long for the disk that their partitions move, and the node deletes its records.
pub(crate) fn partitions_move_during_reads(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 2);
        world.create_cluster(16, 1, 1).await;
        let client = world.client(Duration::from_secs(60)).await;
        let keys = (0..64).map(|number| format!("k{number}"));
        for key in keys.clone() {
            client.put("b", key, "v").await.expect("no faults");
        }
        // Otherwise the client would hedge all its gets at the new replica.
        world.network.cut(world.latest_client_ip(), world.hosts[1].address.ip());
        world.hosts[0].disk.set_reads_wait(Duration::from_secs(6));
        let gets: Vec<_> =
            keys.map(|it| tokio::spawn(client.get("b", it).pr(1).into_future())).collect();
        sleep(Duration::from_millis(10)).await;
        // The reads of the move do not wait.
        world.hosts[0].disk.set_reads_wait(Duration::ZERO);
        commit(&client, [Change::Join(world.member(1))]).await;
        for get in gets {
            let read = get.await.expect("no panic");
            ensure(!read.is_ok_and(|it| it.is_absent()), "a get returns the latest write")?;
        }
        Ok(())
    })
}

/// Half of the reads of six hosts take `wait`, and two hosts are slow to store writes. No get
/// returns a session after its logout, and no hint counts for a write.
///
/// # Errors
/// A get misses an acknowledged write, or a request fails.
pub fn slow_replicas_hide_no_write(seed: u64, wait: Duration) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 6);
        world.create_cluster(16, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        let change = BucketDeleteWins::new("b", true).to_change();
        client.propose(change, Vec::new()).await.expect("no faults");
        sleep(Duration::from_secs(5)).await;
        world.hosts.iter().for_each(|host| host.disk.set_reads_wait(wait));
        for host in &world.hosts[..2] {
            host.disk.set_speed(Speed { commit: wait / 4, ..Speed::USUAL });
        }
        let session = async |number: u32| {
            let key = format!("k{number}");
            sleep(wait / 2 * number).await;
            let login = client.put("b", key.clone(), "v").await;
            ensure(login.is_ok(), "a put waits for slow replicas")?;
            let read = client.get("b", key.clone()).await;
            ensure(
                read.as_ref().is_ok_and(|it| !it.is_absent()),
                "a get returns the latest write",
            )?;
            let context = read.expect("just checked").context;
            let logout = client.delete("b", key.clone()).context(&context).await;
            ensure(logout.is_ok(), "a delete waits for slow replicas")?;
            let read = client.get("b", key).await;
            ensure(read.is_ok_and(|it| it.is_absent()), "a get returns the latest write")
        };
        try_join_all((0..100).map(session)).await?;
        ensure(world.counters()["puts_sloppy"] == 0, "no fallback stands in for a slow replica")
    })
}
