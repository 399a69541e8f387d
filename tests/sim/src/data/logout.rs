//! A logout stays a logout: beside concurrent edits, and after garbage collection.

use std::time::Duration;

use dynkv_client::Client;
use dynkv_proto::{BucketDeleteWins, FailureCode};
use tokio::time::sleep;

use crate::{
    buckets::Bucket,
    checker::Violation,
    data::{
        HOUR_MS, YEAR_MS,
        stage::{Stage, expect},
    },
    replicas,
    world::{World, simulate},
};

/// Sessions are deleted and edited at the same time. Some edits expire at once, the grace period
/// ends, and one clock is a year ahead. None of that may remove a delete while an edit lives.
///
/// # Errors
/// A session is back.
pub fn logout_outlasts_its_edits(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 3);
        world.create_cluster(8, 3, 0).await;
        let client = world.client(Duration::from_secs(10)).await;
        let (bucket, change) = (Bucket::Plain.name(), Bucket::Plain.change(false, Some(1_000)));
        client.propose(change.to_change(), Vec::new()).await.expect("no faults");
        sleep(Duration::from_secs(5)).await;
        let keys = (0..8).map(|number| (format!("k{number}"), number % 2 == 0));
        for (key, has_short_edit) in keys.clone() {
            let put = client.put(bucket, key.clone(), "v").w(3);
            let seen = put.clone().await.expect("no faults").context;
            client.delete(bucket, key).context(&seen).w(3).await.expect("no faults");
            for ttl_ms in [HOUR_MS].into_iter().chain(has_short_edit.then_some(1)) {
                let edit = put.clone().context(&seen).ttl(Duration::from_millis(ttl_ms));
                edit.await.expect("no faults");
            }
        }
        world.set_skew(seed as usize % 3, YEAR_MS);
        sleep(Duration::from_secs(90)).await;
        for (key, _) in keys {
            if !client.get(bucket, key.clone()).r(3).await.expect("no faults").concurrent_delete {
                let promise = "a delete is reported as long as a concurrent value lives";
                return Err(Violation { promise, key: None, what: format!("{key} is back") });
            }
        }
        Ok(())
    })
}

async fn values(client: &Client, key: &'static str) -> String {
    let read = client.get(Bucket::Plain.name(), key).await.expect("two replicas");
    let values = read.siblings.iter().map(|sibling| String::from_utf8_lossy(&sibling.value));
    values.collect::<Vec<_>>().join(" ")
}

/// In a bucket with `delete_wins`, one side of a cut edits sessions while the other ends them.
/// Further writes with old contexts arrive after a new login, and after garbage collection.
///
/// # Errors
/// An edit has survived the delete, or a new login is lost.
pub fn delete_wins_for_ever(seed: u64) -> Result<(), Violation> {
    const GONE: &str = "a write whose read came before a winning delete never survives it";
    const STAYS: &str = "a login after a winning delete survives";
    simulate(async {
        let bucket = Bucket::Plain.name();
        let wins = BucketDeleteWins::new(bucket, true).to_change();
        let stage = Stage::new(seed, [Bucket::Plain.change(false, None).to_change(), wins]).await;
        let [apart, rest] = [0, 1].map(|offset| (seed as usize + offset) % 3);
        let (alone, client) = (&stage.clients[apart], &stage.clients[rest]);
        let (keys, mut seen) = (["ended", "renewed", "blind", "collected"], Vec::new());
        let log_in = async |key: &'static str, value: &'static str| {
            let read = client.get(bucket, key).await.expect("two replicas");
            client.put(bucket, key, value).context(&read.context).await.expect("two replicas")
        };
        for key in keys {
            seen.push(log_in(key, "old").await.context);
        }
        stage.isolate(apart).await;
        for (key, seen) in keys.into_iter().zip(&seen) {
            client.delete(bucket, key).context(seen).await.expect("two replicas");
        }
        log_in("renewed", "new").await;
        for key in keys {
            let read = alone.get(bucket, key).r(1).await.expect("one replica");
            alone.put(bucket, key, "edit").context(&read.context).w(1).await.expect("one replica");
        }
        alone.put(bucket, "blind", "new").w(1).await.expect("one replica");
        stage.heal().await;
        for (key, seen) in keys.into_iter().zip(&seen) {
            client.put(bucket, key, "late").context(seen).await.expect("no faults");
        }
        for (key, expected) in keys.into_iter().zip(["", "new", "new", ""]) {
            expect(GONE, values(alone, key).await, expected)?;
        }

        let short_grace = Bucket::Plain.change(false, Some(1_000)).to_change();
        client.propose(short_grace, Vec::new()).await.expect("no faults");
        sleep(Duration::from_secs(700)).await;
        let left = replicas::all(&stage.world, 3).into_keys().map(|(_, key)| key);
        let left = left.collect::<Vec<_>>().join(" ");
        expect("ended lives leave nothing behind", left, "blind renewed")?;
        log_in("collected", "new").await;
        for (key, seen) in keys.into_iter().zip(&seen) {
            let late = client.put(bucket, key, "late").context(seen).await;
            assert!(late.is_ok() || late.is_err_and(|it| it.code() == Some(FailureCode::Context)));
        }
        for (key, expected) in keys.into_iter().zip(["", "new", "new", "new"]) {
            expect(GONE, values(client, key).await, expected)?;
        }
        // A delayed copy of the logout.
        for (key, seen) in keys.into_iter().zip(&seen).skip(1) {
            client.delete(bucket, key).context(seen).await.expect("no faults");
            expect(STAYS, values(client, key).await, "new")?;
        }
        Ok(())
    })
}
