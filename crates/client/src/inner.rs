//! The state that all clones of a client share.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dynkv_net::slack::slack;
use dynkv_proto::{ClockReply, Digest, PutId, Quorum};
use dynkv_ring::{NodeId, PartitionId};
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::Options;
use crate::calls::health::Health;
use crate::calls::pool::Pool;
use crate::calls::redirects::Redirects;
use crate::calls::restore::Restore;
use crate::data::busy_maps::BusyMaps;
use crate::time::estimate::Sample;
use crate::view::ClusterView;

/// Where a client runs.
#[derive(Clone)]
pub(crate) enum Location {
    Unknown,
    Region(Arc<str>),
    Beside(NodeId),
}

pub(crate) struct Inner {
    shared: Arc<Shared>,
    /// `None` for the quorum of each bucket.
    pub(crate) quorum: Option<Quorum>,
    pub(crate) location: Location,
    /// Whether listings ask for all writes of their bucket.
    pub(crate) lists_all_writes: bool,
    /// Keeps `weak_self` valid while only derived clients are left.
    _root: Option<Arc<Inner>>,
}

impl Deref for Inner {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// The part that clients with another quorum or region share, too.
pub(crate) struct Shared {
    /// For background tasks, which must not keep an unused client alive.
    pub(crate) weak_self: Weak<Inner>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) options: Options,
    pub(crate) cluster: String,
    pub(crate) seeds: RwLock<Vec<String>>,
    view: RwLock<Arc<ClusterView>>,
    /// Held while a new view is computed from the old one.
    updating: Mutex<()>,
    /// Held during a refresh: there is one at a time.
    pub(crate) refreshing: tokio::sync::Mutex<()>,
    /// Held while a seed sends its view, so that the other seeds need not send the history, too.
    pub(crate) asking_seed: tokio::sync::Mutex<()>,
    /// Counts successful refreshes.
    pub(crate) refreshed: AtomicU64,
    /// The digest that last caused a refresh, and when.
    pub(crate) refresh_cause: Mutex<Option<(Digest, Instant)>>,
    pub(crate) health: Mutex<Health>,
    pub(crate) redirects: Mutex<Redirects>,
    /// What nodes have said about the time, and when: for one partition, or under `None` for all.
    pub(crate) told: Mutex<BTreeMap<Option<PartitionId>, (ClockReply, Instant)>>,
    pub(crate) time: Mutex<Sample>,
    pub(crate) busy_maps: Mutex<BusyMaps>,
    /// Whether `Client::close` was called. Ends watches, which would otherwise keep trying.
    pub(crate) is_closed: AtomicBool,
    /// Each watch that is listing holds a clone, so the count tells how many there are.
    pub(crate) listings: Arc<()>,
    random: Mutex<StdRng>,
    /// Aborts the task that refreshes the view periodically.
    pub(crate) refresher: OnceLock<AbortHandle>,
}

impl Inner {
    pub(crate) fn new(
        pool: Arc<Pool>,
        cluster: String,
        seeds: Vec<String>,
        options: Options,
        location: Location,
    ) -> Arc<Inner> {
        let random = match options.seed {
            Some(seed) => StdRng::seed_from_u64(seed),
            None => rand::make_rng(),
        };
        let shared = |weak_self: &Weak<Inner>| Shared {
            weak_self: weak_self.clone(),
            pool,
            options,
            cluster,
            seeds: RwLock::new(seeds),
            view: RwLock::new(Arc::new(ClusterView::new())),
            updating: Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
            asking_seed: tokio::sync::Mutex::default(),
            refreshed: AtomicU64::new(0),
            refresh_cause: Mutex::default(),
            health: Mutex::default(),
            redirects: Mutex::default(),
            told: Mutex::default(),
            time: Mutex::default(),
            busy_maps: Mutex::default(),
            is_closed: AtomicBool::new(false),
            listings: Arc::default(),
            random: Mutex::new(random),
            refresher: OnceLock::new(),
        };
        Arc::new_cyclic(|weak_self| Inner {
            shared: Arc::new(shared(weak_self)),
            quorum: None,
            location,
            lists_all_writes: false,
            _root: None,
        })
    }

    pub(crate) fn derive(&self, quorum: Option<Quorum>, location: Location) -> Arc<Inner> {
        let shared = self.shared.clone();
        Arc::new(Inner {
            shared,
            quorum,
            location,
            lists_all_writes: false,
            _root: self.weak_self.upgrade(),
        })
    }

    /// The same client for listings of all writes. `quorum` must not be regional.
    pub(crate) fn listing_all_writes(&self, quorum: Quorum) -> Arc<Inner> {
        Arc::new(Inner {
            shared: self.shared.clone(),
            quorum: Some(quorum),
            location: self.location.clone(),
            lists_all_writes: true,
            _root: self.weak_self.upgrade(),
        })
    }

    pub(crate) fn new_put_id(&self) -> PutId {
        PutId(self.random.lock().random())
    }

    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.view.read().clone()
    }

    /// Replaces the view with the result of `change`, unless that is `None`. Returns whether the
    /// view was replaced.
    pub(crate) fn update_view<E>(
        &self,
        change: impl FnOnce(&ClusterView) -> Result<Option<ClusterView>, E>,
    ) -> Result<bool, E> {
        let _one_at_a_time = self.updating.lock();
        let Some(view) = change(&self.view())? else { return Ok(false) };
        if let Some(founding) = view.membership().founding() {
            self.pool.set_founding(founding.id);
        }
        self.pool.set_restore(Restore::of(&view));
        self.pool.endpoint().revocations().learn(view.history());
        *self.view.write() = Arc::new(view);
        Ok(true)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(refresher) = self.refresher.get() {
            refresher.abort();
        }
    }
}

/// The deadline of a request with this `timeout`, or with the client's default.
pub(crate) fn deadline(inner: &Inner, timeout: Option<Duration>) -> Instant {
    let now = Instant::now();
    let timeout = timeout.unwrap_or(inner.options.timeout).saturating_add(slack());
    // An `Instant` cannot express "never". A day is long enough.
    now.checked_add(timeout).unwrap_or(now + Duration::from_secs(24 * 60 * 60))
}
