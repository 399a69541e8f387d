//! Counts the records of the partitions whose [sizes](dynkv_replica::sizes) are unknown.
//!
//! That is needed after a crash, a failed write or damage, and for a partition that is new here.

use std::{sync::Arc, time::Duration};

use dynkv_replica::{Replica, sizes::Page};
use dynkv_store::{Durability, StorageError};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{background::Work, core::Core, space::sizes::now_ms};

/// Records that are read at once.
const PAGE: usize = 512;

/// How often the counts are tidied.
const PERIOD: Duration = Duration::from_secs(10);

/// The pause after a page that could not be read or used.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn count_partitions(core: Arc<Core>) {
    let sizes = &core.replica.records.sizes;
    let mut changes = core.partitions.subscribe();
    let (mut drifts, mut tidy_at) = (0, Instant::now());
    loop {
        // After a drift, records may have vanished or changed without a write.
        let has_drifted = drifts != core.replica.metrics.tree_drifts.get();
        drifts = core.replica.metrics.tree_drifts.get();
        let is_wrong = |partition: &u32| has_drifted || !core.partitions.holds(*partition);
        sizes.counted().into_iter().filter(is_wrong).for_each(|partition| sizes.forget(partition));
        for partition in uncounted(&core) {
            if let Err(error) = count(&core, partition).await {
                tracing::debug!(partition, %error, "the records were not counted");
                sleep(RETRY_PAUSE).await;
            }
            tidy_if_due(&core, &mut tidy_at);
        }
        tidy_if_due(&core, &mut tidy_at);
        tokio::select! {
            biased;
            () = changes.changed() => {}
            _ = timeout_at(tidy_at, sizes.wake.notified()) => {}
        }
    }
}

fn tidy_if_due(core: &Core, tidy_at: &mut Instant) {
    if Instant::now() >= *tidy_at {
        core.replica.records.sizes.tidy(now_ms(core));
        *tidy_at = Instant::now() + PERIOD;
    }
}

/// The partitions that this node holds, and has not counted.
pub(super) fn uncounted(core: &Core) -> Vec<u32> {
    let counted = core.replica.records.sizes.counted();
    core.partitions.held().into_iter().filter(|it| !counted.contains(it)).collect()
}

/// Counts a partition, unless a change disturbs that.
async fn count(core: &Core, partition: u32) -> Result<(), StorageError> {
    let (records, storage) = (&core.replica.records, &*core.replica.storage);
    loop {
        let permit = core.background.permit(Work::TreeUpkeep).await;
        let from = records.sizes.begin_page(partition);
        records.wait_for_changes(storage, Durability::Later).await?;
        let read = move |replica: &Arc<Replica>| {
            let page = Page::read(&*replica.storage, partition, &from, PAGE)?;
            Ok(replica.records.sizes.take_page(page))
        };
        let has_more = core.read_apart(Work::TreeUpkeep, read).await.flatten()?;
        drop(permit);
        match has_more {
            Some(true) => tokio::task::yield_now().await,
            Some(false) => return Ok(()),
            None => {
                sleep(RETRY_PAUSE).await;
                return Ok(());
            }
        }
    }
}
