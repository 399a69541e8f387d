//! What all subsystems of a node use.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use dynkv_datadir::folder::DataDir;
use dynkv_proto::{Recoveries, Warning, WarningKind};
use dynkv_replica::{
    Replica,
    env::{ClusterTime, Env},
    partitions::Partitions,
};
use dynkv_ring::{FoundingId, NodeId};
use dynkv_store::{Apply, Durability, ReadFor, StorageError, Transaction, read_apart};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    background::{Background, Work},
    cluster::{Cluster, neighbours},
    metrics::{Load, Metrics, UnusualKeys},
    peers::{Peers, expiry_warnings, gossip::GossipState},
};

/// This node, its cluster and its peers. Each field has its own locks, and no lock is held while
/// another field is used.
pub(crate) struct Core {
    /// This node's identity, and what it knows of its cluster.
    pub(crate) cluster: Arc<Cluster>,
    /// This node's part in each partition.
    pub(crate) partitions: Arc<Partitions>,
    /// The state of gossip: what this node has received, and what it announces.
    pub(crate) gossip: Arc<GossipState>,
    /// Connections to the other nodes.
    pub(crate) peers: Peers,
    /// The records of this node.
    pub(crate) replica: Arc<Replica>,
    /// Limits the work that no client waits for.
    pub(crate) background: Background,
    pub(crate) metrics: Arc<Metrics>,
    /// The buckets and keys that clients use most.
    pub(crate) load: Load,
    /// Keys with many siblings or tallies.
    pub(crate) unusual_keys: UnusualKeys,
    /// The clock and the random numbers.
    pub(crate) env: Arc<Env>,
    /// Whether the latest attempt to renew the certificates has failed.
    pub(crate) renewal_failed: Mutex<bool>,
    /// Why the node would not start with its present files.
    pub(crate) settings_error: Mutex<Option<String>>,
    /// The seeds at which no node has answered, although all members were connected.
    pub(crate) outdated_seeds: Mutex<Vec<String>>,
    /// Where this process answers HTTPS with the certificate of this node.
    pub(crate) https: Mutex<Option<IpAddr>>,
    /// All nodes of this process, in the order of their start.
    pub(crate) neighbours: Mutex<Vec<NodeId>>,
    /// The last field, because fields are dropped in order, and the store must be closed before the
    /// lock on the directory is released. `None` after an orderly stop.
    pub(crate) data_dir: Arc<Mutex<Option<DataDir>>>,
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

    /// Runs `apply` as a transaction, and returns its result when the transaction is on disk.
    pub(crate) async fn transact<T: Send + 'static>(
        self: &Arc<Self>,
        apply: impl FnOnce(&Core, &mut Transaction<'_>) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        let (core, (sender, done)) = (self.clone(), oneshot::channel());
        let apply: Apply = Box::new(move |tx| {
            let result = apply(&core, tx);
            Box::new(move |outcome| drop(sender.send(outcome.map(|()| result))))
        });
        self.replica.storage.submit(Durability::Disk, apply)?;
        done.await.unwrap_or(Err(StorageError::Closed))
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

    /// Notes the present id of the disk in the data directory. It changes when a disk returns.
    pub(crate) fn note_disk(&self) {
        let mut data_dir = self.data_dir.lock();
        if let Some(dir) = &mut *data_dir
            && self.cluster.view().recoveries != Recoveries::default()
            && let Err(error) = dir.set_disk(self.cluster.me.disk)
        {
            tracing::warn!(%error, "the id of the disk was not noted in the data directory");
        }
    }

    /// The time of the cluster. `None` until this node has heard the clock of another machine,
    /// unless all members run on this one.
    pub(crate) fn now(&self) -> Option<ClusterTime> {
        let own_ms = self.env.wall_ms();
        let own = ClusterTime { earliest_ms: own_ms, latest_ms: own_ms };
        let is_alone = || self.cluster.view().membership.members().nth(1).is_none();
        self.peers.clocks.now(own_ms).or_else(|| is_alone().then_some(own))
    }

    /// The time that dates a write: this node's clock, kept within the time of the cluster. A clock
    /// that is ahead must not let the write beat later ones. One that is behind must not shorten
    /// the grace period of a tombstone.
    pub(crate) fn dating_ms(&self, now: Option<ClusterTime>) -> u64 {
        let own_ms = self.env.wall_ms();
        now.map_or(own_ms, |now| own_ms.min(now.latest_ms).max(now.earliest_ms))
    }

    /// A time that has certainly passed; 0 if this node does not know the time yet.
    pub(crate) fn passed_ms(&self) -> u64 {
        self.now().map_or(0, |now| now.earliest_ms)
    }

    /// A time that has passed on most machines of the cluster. `None` until this node has heard so
    /// many.
    pub(crate) fn passed_for_majority_ms(&self) -> Option<u64> {
        let own_ms = self.env.wall_ms();
        let is_alone = self.cluster.view().membership.members().nth(1).is_none();
        if is_alone { Some(own_ms) } else { self.peers.clocks.passed_for_majority_ms(own_ms) }
    }

    /// By how many milliseconds this node's clock is ahead of those of most other members
    /// (negative: behind), if that is a problem.
    pub(crate) fn clock_error_ms(&self) -> Option<i64> {
        self.peers.clocks.error_ms(self.env.wall_ms())
    }

    /// Warnings for operators about other foundings, removed nodes, and this node's host, clock,
    /// certificates and journals.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let mut certificates = expiry_warnings(&self.peers.identity(), self.env.wall_ms());
        if *self.renewal_failed.lock() {
            let text =
                "its certificate was not reloaded, and the old one stays in use: see its log";
            certificates.push(Warning::new(WarningKind::Certificate, text.into()));
        }
        let clock = self.clock_warning().map(|text| Warning::new(WarningKind::Clock, text));
        let foundings = self.peers.other_foundings().into_iter();
        let foundings = foundings.map(|text| Warning::new(WarningKind::Other, text));
        let journals = self.replica.storage.journals().warning();
        let journals = journals.map(|text| Warning::new(WarningKind::Journals, text));
        let clocks = clock.into_iter().chain(self.floor_warning());
        let nodes = self.neighbours.lock().clone();
        let host =
            neighbours::warnings(&self.cluster.view().membership, self.cluster.me.id, &nodes);
        let host = host.into_iter().map(|text| Warning::new(WarningKind::Host, text));
        let others = foundings.chain(self.cluster.removal_warnings());
        let others = others.chain(self.settings_warning());
        let others = others.chain(self.seeds_warning()).chain(self.https_warning());
        let torn = self
            .data_dir
            .lock()
            .as_ref()
            .and_then(|dir| dynkv_datadir::torn::warning(&dir.store()));
        others.chain(host).chain(clocks).chain(certificates).chain(journals).chain(torn).collect()
    }

    fn settings_warning(&self) -> Option<Warning> {
        let error = self.settings_error.lock().clone()?;
        let text = format!("it runs on its former settings, and would not start again: {error}");
        Some(Warning::new(WarningKind::Settings, text))
    }

    fn seeds_warning(&self) -> Option<Warning> {
        let seeds = Some(self.outdated_seeds.lock().join(", ")).filter(|it| !it.is_empty())?;
        Some(Warning::new(WarningKind::Seeds, format!("its settings have outdated seeds: {seeds}")))
    }

    /// Names cannot be judged, because they may lead to a proxy.
    pub(crate) fn https_warning(&self) -> Option<Warning> {
        let listening = (*self.https.lock())?;
        let advertised = self.cluster.me.address.parse().ok().map(|it: SocketAddr| it.ip());
        let own = if listening.is_unspecified() { advertised? } else { listening };
        let hosts = self.peers.identity().hosts();
        let named = Vec::from_iter(hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok()));
        let fits = named.iter().any(|it| *it == own || Some(*it) == advertised)
            || named.iter().all(|it| *it == Ipv4Addr::LOCALHOST || *it == Ipv6Addr::LOCALHOST);
        let text =
            format!("its HTTPS certificate is for {}, but it runs at {own}", hosts.join(", "));
        (!fits).then(|| Warning::new(WarningKind::Https, text))
    }

    /// A floor in the future shows that all clocks were ahead during garbage collection.
    fn floor_warning(&self) -> Option<Warning> {
        let ahead_ms =
            self.replica.partitions.latest_floor_ms().checked_sub(self.now()?.latest_ms)?;
        let text = format!(
            "garbage collection has run while all clocks were ahead: for another {} s, some maps forget no changes, and values from that time expire late",
            ahead_ms.div_ceil(1000)
        );
        Some(Warning::new(WarningKind::ClocksWereAhead, text))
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
