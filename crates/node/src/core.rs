//! What all subsystems of a node use.

use std::sync::Arc;

use dynkv_proto::{Recoveries, Warning, WarningKind};
use dynkv_ring::FoundingId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    background::{Background, Work},
    cluster::{Cluster, configurations::Configurations},
    data_dir::DataDir,
    env::Env,
    metrics::{Metrics, UnusualKeys},
    peers::{Peers, expiry_warnings, gossip::GossipState},
    replica::Replica,
    storage::{ReadFor, StorageError, read_apart},
};

/// This node, its cluster and its peers. Each field has its own locks, and no lock is held while
/// another field is used.
pub(crate) struct Core {
    /// This node's identity, and what it knows of its cluster.
    pub(crate) cluster: Arc<Cluster>,
    /// The members of each partition.
    pub(crate) configurations: Arc<Configurations>,
    /// The state of gossip: what this node has received, and what it announces.
    pub(crate) gossip: Arc<GossipState>,
    /// Connections to the other nodes.
    pub(crate) peers: Peers,
    /// The records of this node.
    pub(crate) replica: Arc<Replica>,
    /// Limits the work that no client waits for.
    pub(crate) background: Background,
    pub(crate) metrics: Arc<Metrics>,
    /// Keys with many requests or siblings.
    pub(crate) unusual_keys: UnusualKeys,
    /// The clock and the random numbers.
    pub(crate) env: Arc<Env>,
    /// The last field, because fields are dropped in order, and the store must be closed before the
    /// lock on the directory is released. `None` after an orderly stop.
    pub(crate) data_dir: Mutex<Option<DataDir>>,
}

impl Core {
    /// Runs a function that reads the store, on a thread that may wait for the disk. Counts its
    /// time as background work of this kind.
    ///
    /// # Errors
    /// [`StorageError::Closed`].
    pub(crate) async fn read_apart<T: Send + 'static>(
        &self,
        work: Work,
        read: impl FnOnce(&Arc<Replica>) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let replica = self.replica.clone();
        let measured = move || {
            let begun = Instant::now();
            (read(&replica), begun.elapsed())
        };
        let (read, took) =
            read_apart(&*self.replica.storage, ReadFor::Background, measured).await?;
        self.background.charge(work, took);
        Ok(read)
    }

    /// Notes in the data directory to which founding this node belongs, so that it does not forget
    /// that with its store.
    pub(crate) fn note_founding(&self, founding: FoundingId) {
        let mut data_dir = self.data_dir.lock();
        if let Some(Err(error)) = data_dir.as_mut().map(|dir| dir.set_founding(founding)) {
            // The next start tries again.
            tracing::warn!(%error, "the founding was not noted in the data directory");
        }
    }

    /// Raises the format of the data directory if the history has entries about recoveries. Older
    /// versions would ignore them.
    pub(crate) fn note_recoveries(&self) {
        if self.cluster.view().recoveries != Recoveries::default()
            && let Some(dir) = &mut *self.data_dir.lock()
            && let Err(error) = dir.note_recovery(self.cluster.me.disk)
        {
            tracing::warn!(%error, "the format was not noted in the data directory");
        }
    }

    /// By how many milliseconds this node's clock is ahead of those of most other members
    /// (negative: behind), if that is a problem.
    pub(crate) fn clock_error_ms(&self) -> Option<i64> {
        let view = self.cluster.view();
        self.peers.clocks.error_ms(|node| view.membership.member(node).is_some())
    }

    /// Warnings for operators about other foundings, and this node's clock and certificates.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let certificates = expiry_warnings(&self.peers.identity(), self.env.wall_ms());
        let clock = self.clock_warning().map(|text| Warning::new(WarningKind::Clock, text));
        let foundings = self.peers.other_foundings().into_iter();
        let foundings = foundings.map(|text| Warning::new(WarningKind::Other, text));
        foundings.chain(clock).chain(certificates).collect()
    }

    /// What an operator should know about this node's clock.
    pub(crate) fn clock_warning(&self) -> Option<String> {
        let error_ms = self.clock_error_ms()?;
        let direction = if error_ms > 0 { "ahead of" } else { "behind" };
        Some(format!(
            "its clock is {} s {direction} those of most other members: correct it",
            error_ms.unsigned_abs() / 1000
        ))
    }
}
