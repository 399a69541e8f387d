//! Rounds that join the old tallies of maps (`docs/internals/protocols/counters.md`).
//!
//! Such a round names a key with the digest of its next step. The copies of a busy counter
//! are hardly ever equal, but their steps are.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_proto::GcKey;
use dynkv_replica::{
    Replica,
    garbage::step_of,
    record::{Record, parse_record_key, partition_of},
};
use dynkv_store::Space;
use tokio::time::sleep;

use crate::{
    background::Work,
    gc::{issue::missing, rounds::collect, service::GarbageCollector},
};

/// The pause before each batch. It lets the sums reach all replicas.
const PAUSE: Duration = Duration::from_secs(1);

/// How often a step is tried after a change of its map, also while a member is down.
const ATTEMPTS_MAX: u32 = 30;

/// Limit for the maps of one batch. Their next change notes the others again.
const MAPS_MAX: usize = 256;

impl GarbageCollector {
    /// Runs the rounds for the maps that this node has changed, until it stops.
    pub(crate) async fn run_joins(self: Arc<Self>) {
        let (core, mut attempts) = (&self.core, BTreeMap::<Bytes, u32>::new());
        let due = &core.replica.due_joins;
        loop {
            if attempts.is_empty() {
                due.wake.notified().await;
            }
            sleep(PAUSE).await;
            let noted = due.take().into_iter().take(MAPS_MAX - attempts.len());
            attempts.extend(noted.map(|record| (record, ATTEMPTS_MAX)));
            let (view, mut batch) = (core.cluster.view(), BTreeMap::<u32, Vec<GcKey>>::new());
            for (record, left) in &mut attempts {
                *left -= 1;
                let partition = partition_of(record);
                if core.cluster.serving(&view).is_err()
                    || missing(core, &view, &[partition]).is_some()
                {
                    continue;
                }
                match self.key_with_step(record.clone()).await {
                    Some(key) => batch.entry(partition).or_default().push(key),
                    None => *left = 0,
                }
            }
            attempts.retain(|_, left| *left > 0);
            if !batch.is_empty() {
                collect(core, &view, batch.into_iter().collect()).await;
            }
        }
    }

    async fn key_with_step(&self, record: Bytes) -> Option<GcKey> {
        let (bucket, key) = parse_record_key(&record)?;
        let read = move |replica: &Arc<Replica>| {
            let stored = replica.storage.get(Space::Records, &record).ok()??;
            Some(step_of(&Record::decode(stored).ok()?)?.0.digest())
        };
        let digest = self.core.read_apart(Work::GarbageCollection, read).await.ok()??;
        Some(GcKey { bucket, key: key.into(), digest })
    }
}
