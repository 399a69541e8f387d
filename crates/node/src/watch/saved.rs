//! Keeps the logs of watches through a clean stop, so that their clients need not list again.
//!
//! Saved logs are valid only if no record has changed since. So the next change deletes them, and
//! only the very next run loads them: a run of an earlier release in between may have kept them.
//!
//! The logs name keys. So that `dyn compact` erases those, a run deletes the saved logs when it
//! starts, and saves nothing from before that command.

use std::time::Duration;

use dynkv_replica::changes::{SAVED_LOGS, SavedLog};
use dynkv_store::{Apply, Durability, Space, StorageError};
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::sleep};

use crate::{
    core::Core,
    watch::expiries::{Expiries, SavedExpiries},
};

/// How often, and after which pause, saving is tried while changes are still under way.
const ATTEMPTS: usize = 20;
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Serialize, Deserialize)]
struct Saved {
    disk: u64,
    boot: u64,
    logs: Vec<(SavedLog, SavedExpiries)>,
}

/// Writes the logs into the store, if there are any.
pub(super) async fn save(core: &Core, expiries: &Expiries) -> Result<(), StorageError> {
    let (disk, boot) = (core.cluster.me.disk, core.cluster.me.boot);
    for _ in 0..ATTEMPTS {
        let (records, mut expiries) = (core.replica.records.clone(), expiries.save());
        if expiries.is_empty() {
            break;
        }
        let (sender, outcome) = oneshot::channel();
        let apply: Apply = Box::new(move |tx| {
            let is_complete = records.guard_saved_logs();
            let logs = records.changes.save().into_iter().filter_map(|log| {
                let expiries = expiries.remove(&log.bucket)?;
                Some((log, expiries))
            });
            let (saved, mut bytes) = (Saved { disk, boot, logs: logs.collect() }, Vec::new());
            if is_complete && ciborium::into_writer(&saved, &mut bytes).is_ok() {
                tx.put(Space::Meta, SAVED_LOGS.into(), bytes.into());
            }
            Box::new(move |result| drop(sender.send(result.map(|()| is_complete))))
        });
        core.replica.storage.submit(Durability::Memory, apply)?;
        if outcome.await.unwrap_or(Err(StorageError::Closed))? {
            break;
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Continues the logs of the last run, if it has saved them. Returns whether it has.
pub(super) fn load(core: &Core, expiries: &Expiries) -> bool {
    let Ok(Some(bytes)) = core.replica.storage.get(Space::Meta, SAVED_LOGS) else { return false };
    let (records, me) = (&core.replica.records, &core.cluster.me);
    records.guard_saved_logs();
    let delete: Apply = Box::new(|tx| {
        tx.delete(Space::Meta, SAVED_LOGS.into());
        Box::new(drop)
    });
    // After a failure, the next change of a record deletes them.
    drop(core.replica.storage.submit(Durability::Memory, delete));
    let Ok(saved) = ciborium::from_reader::<Saved, _>(&bytes[..]) else { return false };
    let is_of_last_run = (saved.disk, saved.boot.wrapping_add(1)) == (me.disk, me.boot);
    if !is_of_last_run {
        return false;
    }
    for (log, saved) in saved.logs {
        let (bucket, id) = (log.bucket.clone(), log.id);
        let end = records.changes.restore(log, core.env.random());
        expiries.restore(bucket, id, end, saved);
    }
    true
}
