//! A logout beside concurrent edits outlasts garbage collection.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    buckets::Bucket,
    checker::Violation,
    data::{HOUR_MS, YEAR_MS},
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
