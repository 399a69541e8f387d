//! The gossip of one node: received messages, its own announcement, and suspected nodes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use dynkv_gossip::{Config, Effect, Gossip, GrowSet, Incarnation, Latest, Limits, VersionedMap};
use dynkv_net::slack::slack;
use dynkv_proto::{Announcement, Configuration, DecodeError, Level, NodeInfo, NodeLoad};
use dynkv_replica::env::Env;
use dynkv_ring::{Entry, History, NodeId, PartitionId};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use crate::{
    cluster::{Cluster, View},
    metrics::Metrics,
    peers::gossip::{
        compared::Compared,
        configurations::CarriedConfigurations,
        identity::Identity,
        inner::{Changes, Inner},
        screen::screen,
        wire::{self, HistoryEntry, Holders, Id},
    },
};

/// How often this node checks whether its load has changed enough to be published.
const LOAD_EVERY: Duration = Duration::from_secs(30);

/// The gossip state of one node, behind a lock.
pub(crate) struct GossipState {
    inner: Mutex<Inner>,
    cluster: Arc<Cluster>,
    metrics: Arc<Metrics>,
    started: Instant,
    /// Whether this run has stopped gossiping. The node is stopping, or another run with the same
    /// id has replaced this one.
    silent: AtomicBool,
    /// Notified when messages may have to be sent before the next round.
    pub(crate) due: Notify,
    /// Notified when gossip may have received new history entries, which must be stored.
    pub(crate) grown: Notify,
    /// Notified when gossip may have received new configurations, which must be adopted.
    pub(crate) configured: Notify,
    /// The latest node whose message had a new removal, and the notice that there is one.
    removal: (Mutex<Option<NodeId>>, Notify),
    compared: Mutex<Compared>,
}

/// What this node knows of the health of another.
#[derive(Clone, Debug, Default)]
pub(crate) struct Opinion {
    pub(crate) suspected: bool,
    pub(crate) phi: f64,
    /// Time since the last sign of life. `None` if there was none.
    pub(crate) silent: Option<Duration>,
    pub(crate) load: Option<NodeLoad>,
    /// The level that the other node knows, if it has announced it.
    pub(crate) level: Option<Level>,
}

impl GossipState {
    pub(crate) fn new(cluster: Arc<Cluster>, env: &Env, metrics: Arc<Metrics>) -> GossipState {
        let NodeInfo { id, address, boot, disk, version } = cluster.me.clone();
        // 0 is the nonce of placeholders.
        let nonce = env.random().max(1);
        let level = cluster.knows;
        let announcement =
            Announcement { address, disk, version, load: NodeLoad::default(), level };
        // QUIC carries longer messages than the datagrams for which the defaults are made.
        let mut limits = Limits::default();
        limits.message_bytes_max = 64 * 1024;
        let mut entries = GrowSet::with_limits(limits);
        for entry in cluster.view().history.entries() {
            // The set has room for as many entries as the history.
            let _ = entries.insert(entry.clone().into());
        }
        let run = Incarnation { boot, nonce };
        let mut configurations = CarriedConfigurations::default();
        configurations.map = VersionedMap::with_limits(limits);
        for Configuration { partition, epoch, members } in cluster.partitions.all() {
            // The map has room for all partitions.
            let _ = configurations
                .map
                .insert(partition, Latest { version: epoch, value: Holders(members) });
        }
        let mut config = Config::default();
        config.message_bytes_max = limits.message_bytes_max;
        config.detector.pause += slack();
        let gossip = Gossip::new(config, Id(id), run, [], (entries, configurations));
        let identity = Identity::new(nonce);
        let inner = Inner { gossip, outbox: Vec::new(), identity, announcement, loaded: None };
        let gossiper = GossipState {
            inner: Mutex::new(inner),
            metrics,
            started: Instant::now(),
            silent: AtomicBool::new(false),
            due: Notify::new(),
            grown: Notify::new(),
            configured: Notify::new(),
            removal: Default::default(),
            compared: Mutex::new(Compared::at_start(&cluster)),
            cluster,
        };
        gossiper.lock().announce();
        gossiper.introduce(gossiper.cluster.addresses.all());
        gossiper
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// The time on the clock of gossip, which begins at the node's start.
    pub(crate) fn now(&self) -> Duration {
        self.time_of(Instant::now())
    }

    pub(crate) fn time_of(&self, instant: Instant) -> Duration {
        instant.saturating_duration_since(self.started)
    }

    /// Stops gossip: nothing more is sent, and received messages have no effect. Without this, a
    /// late answer to this run could make it reject its successor.
    pub(crate) fn stop(&self) {
        self.silent.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.silent.load(Ordering::SeqCst)
    }

    /// Adds nodes that an operator has named, or that this node has stored. Their own announcements
    /// replace this information.
    pub(crate) fn introduce(&self, infos: Vec<NodeInfo>) {
        let now = self.now();
        let mut inner = self.lock();
        for NodeInfo { id, address, disk, version, boot } in infos {
            let known = Announcement {
                address,
                disk,
                version,
                load: NodeLoad::default(),
                level: Level::default(),
            };
            inner.gossip.introduce(Id(id), boot, wire::encode_announcement(&known), now);
        }
    }

    /// Spreads an entry of the history.
    pub(crate) fn carry(&self, entry: Entry) {
        let entry = entry.into();
        let mut inner = self.lock();
        if !inner.gossip.payload().0.contains(&entry) {
            // The set has room for as many entries as the history.
            let _ = inner.gossip.payload_mut().0.insert(entry);
            self.due.notify_one();
        }
    }

    /// Waits for a message with a new removal, and returns its sender.
    pub(crate) async fn sender_of_removal(&self) -> NodeId {
        loop {
            self.removal.1.notified().await;
            if let Some(sender) = self.removal.0.lock().take() {
                return sender;
            }
        }
    }

    /// Receives all entries of a history at once, so that they are also stored together.
    pub(crate) fn take_history(&self, history: &History) {
        let entries = Vec::from_iter(history.entries().cloned().map(HistoryEntry::from));
        let mut inner = self.lock();
        for entry in entries {
            if !inner.gossip.payload().0.contains(&entry) {
                // The set has room for as many entries as the history.
                let _ = inner.gossip.payload_mut().0.insert(entry);
            }
        }
        self.due.notify_one();
        self.grown.notify_one();
    }

    /// Spreads a configuration.
    pub(crate) fn carry_configuration(&self, configuration: Configuration) {
        let Configuration { partition, epoch, members } = configuration;
        let mut inner = self.lock();
        let known = inner.gossip.payload().1.map.get(&partition);
        if known.is_none_or(|known| known.version < epoch) {
            let latest = Latest { version: epoch, value: Holders(members) };
            let carried = match self.cluster.view().is_large() {
                true => inner.gossip.payload_mut_quietly(),
                false => inner.gossip.payload_mut(),
            };
            let _ = carried.1.map.insert(partition, latest);
            self.due.notify_one();
        }
    }

    /// The configurations that gossip has received, and this node has not adopted.
    pub(crate) fn later_configurations(&self) -> Vec<Configuration> {
        let adopted = |partition| self.cluster.partitions.members(PartitionId(partition)).epoch;
        self.lock().gossip.payload_mut_quietly().1.later(adopted)
    }

    /// Whether gossip has brought a later configuration of a partition than that of `epoch`.
    pub(crate) fn knows_later(&self, partition: PartitionId, epoch: u64) -> bool {
        self.lock().gossip.payload().1.map.get(&partition.0).is_some_and(|it| it.version > epoch)
    }

    /// The number of history entries, if the configurations were not compared since it has grown.
    pub(crate) fn uncompared_entries(&self) -> Option<usize> {
        let entries = self.lock().gossip.payload().0.len();
        (entries > self.compared.lock().entries).then_some(entries)
    }

    /// Notes that this node has taken the configurations of a peer with the same `entries`.
    pub(crate) fn note_compared(&self, entries: usize) {
        let mut compared = self.compared.lock();
        compared.entries = compared.entries.max(entries);
        compared.advance(self.cluster.view());
    }

    /// The latest view with which the configurations have caught up.
    pub(crate) fn compared_view(&self) -> Option<Arc<View>> {
        self.compared.lock().advance(self.cluster.view())
    }

    /// Sets the published number of hints on this node, and the age of the oldest in seconds.
    pub(crate) fn set_hints(&self, hints: u64, oldest_hint_s: Option<u64>) {
        let mut inner = self.lock();
        inner.announcement.load =
            NodeLoad { hints, oldest_hint_s, ..inner.announcement.load.clone() };
    }

    /// The load of this node, before rounding.
    pub(crate) fn own_load(&self) -> NodeLoad {
        self.lock().announcement.load.clone()
    }

    /// The first message of an exchange.
    pub(crate) fn open(&self) -> Bytes {
        self.lock().gossip.open().to_bytes().into()
    }

    /// The messages that are due, with their receivers. Also returns when the next ones are due,
    /// unless [`due`](Self::due) is notified before. Only `eligible` nodes are asked unasked.
    pub(crate) fn tick(
        &self,
        eligible: impl Fn(&NodeId) -> bool,
    ) -> (Vec<(NodeId, Bytes)>, Instant) {
        let now = self.now();
        let mut inner = self.lock();
        let effects = inner.gossip.tick_among(now, |id| eligible(&id.0));
        let send = |effect| match effect {
            Effect::Send { to: Id(to), message } => Some((to, message)),
            _ => None,
        };
        let mut messages = std::mem::take(&mut inner.outbox);
        messages.extend(effects.into_iter().filter_map(send));
        let next = self.started + inner.gossip.next_tick();
        drop(inner);
        (messages.into_iter().map(|(to, message)| (to, message.to_bytes().into())).collect(), next)
    }

    /// Handles a message from another node, or from another run of this one. Returns the answer, if
    /// the exchange continues.
    ///
    /// # Errors
    /// If the message cannot be decoded. Then nothing has changed.
    pub(crate) fn handle(
        &self,
        from: NodeId,
        message: &[u8],
    ) -> Result<Option<Bytes>, DecodeError> {
        let mut message = wire::decode(message)?;
        if self.is_silent() {
            return Ok(None);
        }
        let now = self.now();
        let (answer, changes) = {
            let mut inner = self.lock();
            inner.gossip.payload_mut_quietly().1.is_quiet = self.cluster.view().is_large();
            if screen(&self.cluster, &inner.gossip.payload().0, from, &mut message) {
                *self.removal.0.lock() = Some(from);
                self.removal.1.notify_one();
            }
            let known = inner.gossip.payload().1.map.digest();
            let handled = inner.handle(from, message, now, &self.metrics);
            if inner.gossip.payload().1.map.digest() != known {
                self.configured.notify_one();
            }
            if !inner.outbox.is_empty() || inner.gossip.next_tick() <= now {
                self.due.notify_one();
            }
            handled
        };
        self.apply(changes);
        if self.is_silent() {
            return Ok(None);
        }
        Ok(answer.map(|answer| answer.to_bytes().into()))
    }

    fn apply(&self, changes: Changes) {
        let Changes { infos, grown, boot, refused } = changes;
        if let Some(reason) = refused {
            tracing::error!(%reason, "this node stops serving");
            self.stop();
            self.cluster.refuse(reason);
        }
        if let Some(boot) = boot {
            self.cluster.addresses.set_own_boot(boot);
        }
        self.cluster.addresses.update(infos);
        if grown {
            self.grown.notify_one();
            self.configured.notify_one();
        }
    }

    /// Checks whether another run still supersedes this one, whether the load has changed, and
    /// whether entries still have to be stored. To be called regularly.
    pub(crate) fn review(&self, load: impl FnOnce() -> (u64, u64)) {
        let now = self.now();
        let changes = {
            let mut inner = self.lock();
            let mut changes = Changes::default();
            inner.judge(now, &self.metrics, &mut changes);
            if inner.loaded.is_none_or(|at| now.saturating_sub(at) >= LOAD_EVERY) {
                inner.loaded = Some(now);
                let (records, disk_bytes) = load();
                inner.announcement.load.records = records;
                inner.announcement.load.disk_bytes = disk_bytes;
                inner.announce();
                self.due.notify_one();
            }
            changes.grown = inner.gossip.payload().0.len() > self.cluster.view().history.len();
            changes
        };
        self.apply(changes);
    }

    /// The entries that gossip has received and `history` lacks.
    pub(crate) fn entries_missing_in(&self, history: &History) -> History {
        let inner = self.lock();
        let mut missing = History::new();
        for HistoryEntry { entry, .. } in inner.gossip.payload().0.iter() {
            if !history.contains(entry) {
                // The set has no more entries than a history has room for.
                let _ = missing.insert(entry.clone());
            }
        }
        missing
    }

    /// Notes the end of an exchange with another node.
    pub(crate) fn contacted(&self) {
        let now = self.now();
        self.lock().identity.contacted(now);
    }

    /// Whether this run has been in contact with the cluster long enough to have heard of any older
    /// run of its node.
    pub(crate) fn is_settled(&self) -> bool {
        let now = self.now();
        self.lock().identity.is_settled(now)
    }

    /// Notes that `node` has answered a call at `at`.
    pub(crate) fn call_succeeded(&self, node: NodeId, at: Duration) {
        self.lock().gossip.call_succeeded(&Id(node), at);
    }

    /// Notes that `node` was unreachable, or has not answered in a reasonable time.
    pub(crate) fn call_failed(&self, node: NodeId) {
        let now = self.now();
        self.lock().gossip.call_failed(&Id(node), now);
    }

    /// Whether `node` has not denied a suspicion in time, and has not started again since.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.lock().gossip.is_down(&Id(node))
    }

    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        let now = self.now();
        self.lock().gossip.is_suspect(&Id(node), now)
    }

    pub(crate) fn opinion(&self, node: NodeId) -> Opinion {
        let now = self.now();
        let inner = self.lock();
        let (gossip, id) = (&inner.gossip, Id(node));
        let (Some(phi), Some(last_sign)) = (gossip.phi(&id, now), gossip.last_alive(&id)) else {
            return Opinion::default();
        };
        let announcement = inner.announcement_of(&node);
        Opinion {
            suspected: gossip.is_suspect(&id, now),
            phi,
            silent: inner.is_heard(&node).then(|| now.saturating_sub(last_sign)),
            load: announcement.as_ref().map(|announcement| announcement.load.clone()),
            level: announcement.map(|announcement| announcement.level),
        }
    }

    /// The latest announcement of `node`, received directly or through other nodes. `None` if none
    /// has arrived since this node started.
    pub(crate) fn announcement_of(&self, node: &NodeId) -> Option<Announcement> {
        self.lock().announcement_of(node)
    }
}
