//! What a node knows about its cluster.

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicBool, Ordering},
};

use dynkv_datadir::{LoadError, disk, folder::DataDir, history::StoredHistory};
use dynkv_net::RevocationList;
use dynkv_partition::Disk;
use dynkv_proto::{Level, NodeInfo};
use dynkv_replica::{
    notify::{ChangeListener, ChangeNotifier},
    partitions::Partitions,
};
use dynkv_ring::{Departure, Entry, History};
use dynkv_store::{Space, Storage, StorageError, write_durably};
use parking_lot::{Mutex, RwLock};
use thiserror::Error;

use crate::cluster::{
    addresses::Addresses,
    founding::{Record, Search},
    removed::Removed,
    serving::{LEFT, NotServing},
    view::View,
};

/// Why a change of the history did not take effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum HistoryError {
    #[error(transparent)]
    Entries(#[from] dynkv_ring::HistoryError),
    #[error("this node belongs to no founding")]
    NotFounded,
    #[error("the history could not be stored: {0}")]
    Storage(#[from] StorageError),
}

/// What this node knows about its cluster: the view, the addresses and the configurations.
pub(crate) struct Cluster {
    /// This node, as it was started. For its current boot counter see [`Addresses::own_boot`].
    pub(crate) me: NodeInfo,
    /// The cluster's name, from the node's certificate.
    pub(crate) name: String,
    /// The highest level of the protocol that this node knows.
    pub(crate) knows: Level,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) view: RwLock<Arc<View>>,
    pub(super) removed: Mutex<Removed>,
    pub(crate) addresses: Addresses,
    pub(super) changed: ChangeNotifier,
    pub(crate) partitions: Arc<Partitions>,
    refused: OnceLock<NotServing>,
    /// Follows the revocations in the history.
    revocations: OnceLock<Arc<RevocationList>>,
    /// Its format follows the level. Weak, so that the node alone keeps the directory locked.
    data_dir: OnceLock<Weak<Mutex<Option<DataDir>>>>,
    /// Set once an unknown feature is enabled.
    pub(crate) outdated: tokio::sync::SetOnce<()>,
    /// Whether this node's disk is admitted, so that it may store records.
    admitted: AtomicBool,
    awaits_hosts: AtomicBool,
    /// Held while the history or `record` is changed and stored, so that two changes at the same
    /// time cannot lose each other's entries.
    pub(super) merging: tokio::sync::Mutex<StoredHistory>,
    pub(super) record: Mutex<Record>,
    pub(super) search: Mutex<Search>,
}

impl Cluster {
    /// Loads what the last run has stored.
    pub(crate) fn load(
        storage: Arc<dyn Storage>,
        name: String,
        mut me: NodeInfo,
        knows: Level,
    ) -> Result<Cluster, LoadError> {
        if disk::is_old(&*storage)? {
            return Err(LoadError::OldDisk { disk: me.disk });
        }
        me.disk = disk::ids(&*storage, me.disk)?.pop().unwrap_or(me.disk);
        let (stored, history) = StoredHistory::load(&*storage)?;
        let record = Record::load(&*storage)?;
        let changed = ChangeNotifier::default();
        let awaits_hosts = storage.get(Space::Meta, &disk::AWAITS_HOSTS)?.is_some();
        let addresses = Addresses::load(storage.clone(), &mut me, awaits_hosts, changed.clone())?;
        let admitted = AtomicBool::new(disk::is_admitted(&*storage, me.disk)?);
        let is_torn =
            storage.get(Space::Meta, &disk::REFILLING)?.is_some_and(|it| it == disk::TORN);
        let condition = if is_torn { Disk::Torn } else { Disk::Sound };
        let partitions = Arc::new(Partitions::load(storage.clone(), me.id, me.disk, condition)?);
        let view = View::new(history);
        partitions.follow(&view.membership, view.are_regions_ready);
        let cluster = Cluster {
            name,
            knows,
            removed: Mutex::new(Removed::load(&*storage, &view.history)),
            storage,
            view: RwLock::new(Arc::new(view)),
            partitions,
            addresses,
            changed,
            refused: OnceLock::new(),
            revocations: OnceLock::new(),
            data_dir: OnceLock::new(),
            outdated: tokio::sync::SetOnce::new(),
            admitted,
            awaits_hosts: AtomicBool::new(awaits_hosts),
            merging: tokio::sync::Mutex::new(stored),
            record: Mutex::new(record),
            search: Mutex::default(),
            me,
        };
        cluster.check_features();
        Ok(cluster)
    }

    /// Adds the revocations of the history to `list`, now and whenever the history grows.
    pub(crate) fn enforce(&self, list: Arc<RevocationList>) {
        self.revocations.get_or_init(|| list).learn(&self.view().history);
    }

    /// Raises the format of `data_dir` to that of the level, now and whenever the level rises.
    pub(crate) fn maintain_format_of(
        &self,
        data_dir: &Arc<Mutex<Option<DataDir>>>,
    ) -> Result<(), StorageError> {
        self.data_dir.get_or_init(|| Arc::downgrade(data_dir));
        self.raise_format(&self.view())
    }

    /// Gives the data directory, if there is one, the format that the level of `view` needs.
    pub(super) fn raise_format(&self, view: &View) -> Result<(), StorageError> {
        let Some(data_dir) = self.data_dir.get().and_then(Weak::upgrade) else { return Ok(()) };
        let Some(data_dir) = &mut *data_dir.lock() else { return Ok(()) };
        let raised = data_dir.raise_format(view.features.level());
        raised.map_err(|error| StorageError::Failed { reason: error.to_string() })
    }

    /// The current view.
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.read().clone()
    }

    /// Returns the reason if this node serves no requests.
    pub(crate) fn serving(&self, view: &View) -> Result<(), NotServing> {
        if let Some(reason) = self.refused() {
            return Err(reason.clone());
        }
        let membership = &view.membership;
        if !membership.is_founded() {
            return Err(NotServing::NotFounded(self.unfounded()));
        }
        if let Some(departure) = membership.departure(&self.me.id) {
            let how = match departure {
                Departure::Left => LEFT.into(),
                Departure::Removed => "was removed from".into(),
                Departure::Replaced(by) => format!("was replaced by {by} in"),
            };
            return Err(NotServing::Gone { node: self.me.id, cluster: self.name.clone(), how });
        }
        if membership.member(&self.me.id).is_none() {
            return Err(NotServing::NotMember {
                node: self.me.id,
                cluster: self.name.clone(),
                members: membership
                    .members()
                    .map(|state| state.member.id.to_string())
                    .collect::<Vec<_>>()
                    .join(", "),
            });
        }
        if !self.is_admitted() || self.awaits_most_hosts() {
            return Err(NotServing::Admitting { node: self.me.id });
        }
        Ok(())
    }

    /// Whether this node's disk is admitted.
    pub(crate) fn is_admitted(&self) -> bool {
        self.admitted.load(Ordering::SeqCst)
    }

    /// Notes that this node's disk is admitted.
    pub(crate) fn set_admitted(&self) {
        self.admitted.store(true, Ordering::SeqCst);
        self.changed.notify();
    }

    /// Whether the whole cluster was restored, and this node has not met most hosts since.
    pub(crate) fn awaits_most_hosts(&self) -> bool {
        self.awaits_hosts.load(Ordering::SeqCst)
    }

    /// Ends that wait, also for later runs.
    pub(crate) async fn note_most_hosts_met(&self) -> Result<(), StorageError> {
        write_durably(&*self.storage, vec![(Space::Meta, disk::AWAITS_HOSTS, None)]).await?;
        self.awaits_hosts.store(false, Ordering::SeqCst);
        self.changed.notify();
        Ok(())
    }

    /// Notifies of changes of the view, the addresses, and the reasons not to serve.
    pub(crate) fn subscribe(&self) -> ChangeListener {
        self.changed.listen()
    }

    /// Merges `other` into the history. Returns whether it contained new entries, which are on disk
    /// then.
    pub(crate) async fn merge_history(&self, other: &History) -> Result<bool, HistoryError> {
        self.change_history(|_, history| history.merge(other).map_err(HistoryError::from)).await
    }

    /// Adds the entries that `make` returns for the current view, all of them or none. The view
    /// does not change meanwhile.
    pub(crate) async fn add_entries<E: From<HistoryError>>(
        &self,
        make: impl FnOnce(&View) -> Result<Vec<Entry>, E>,
    ) -> Result<Vec<Entry>, E> {
        let mut entries = Vec::new();
        self.change_history(|view, history| {
            entries = make(view)?;
            let added: Result<usize, dynkv_ring::HistoryError> =
                entries.iter().map(|entry| history.insert(entry.clone()).map(usize::from)).sum();
            let added = added.map_err(HistoryError::from)?;
            self.removed.lock().taken.add(history);
            Ok::<_, E>(added)
        })
        .await?;
        Ok(entries)
    }

    async fn change_history<E: From<HistoryError>>(
        &self,
        change: impl FnOnce(&View, &mut History) -> Result<usize, E>,
    ) -> Result<bool, E> {
        let mut stored = self.merging.lock().await;
        let view = self.view();
        if !view.membership.is_founded() {
            return Err(HistoryError::NotFounded.into());
        }
        let mut history = view.history.clone();
        if change(&view, &mut history)? == 0 {
            return Ok(false);
        }
        stored.store(&*self.storage, &view.history, &history).await.map_err(HistoryError::from)?;
        let grown = view.follow(history);
        // After the history, so that a level that was not stored leaves the way back open. If the
        // node crashes in between, its next start raises the format.
        self.raise_format(&grown).map_err(HistoryError::from)?;
        self.publish(grown);
        Ok(true)
    }

    /// Replaces the view. Its history, and the format for its level, must be on disk.
    pub(super) fn publish(&self, view: View) {
        tracing::info!(view = %view.digest, entries = view.history.len(), "the membership history has grown");
        self.removed.lock().taken.add(&view.history);
        // First, so that each partition of a founded cluster has a configuration.
        self.partitions.follow(&view.membership, view.are_regions_ready);
        if let Some(list) = self.revocations.get() {
            list.learn(&view.history);
        }
        *self.view.write() = Arc::new(view);
        self.check_features();
        self.changed.notify();
    }

    /// Stops serving if a feature is enabled that this version does not know, because it could then
    /// damage data. Features are never disabled, so only another version can serve again.
    fn check_features(&self) {
        let view = self.view();
        let unknown: Vec<String> =
            view.features.above(self.knows).map(ToString::to_string).collect();
        if !unknown.is_empty() && self.outdated.set(()).is_ok() {
            let reason = NotServing::Feature {
                node: self.me.id,
                cluster: self.name.clone(),
                version: self.me.version.clone(),
                features: unknown.join(", "),
            };
            tracing::error!(%reason, "this node serves nothing any more");
            self.refuse(reason);
        }
    }

    /// Serves no requests until the node is started again. The first reason stays.
    pub(crate) fn refuse(&self, reason: NotServing) {
        self.refused.get_or_init(|| reason);
        self.changed.notify();
    }

    /// The reason, if this run serves no requests until the node is started again.
    pub(crate) fn refused(&self) -> Option<&NotServing> {
        self.refused.get()
    }
}
