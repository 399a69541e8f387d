//! What the viewers of `/v1/events` share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

/// The viewers that are served at once.
pub(crate) const VIEWERS_MAX: usize = 64;

/// The latest events, by name.
#[derive(Clone, Default)]
pub(crate) struct Latest {
    pub(crate) events: BTreeMap<&'static str, Bytes>,
    /// The listener stops, and so do the streams.
    pub(crate) has_ended: bool,
}

/// The sampler, if it runs, and the places for viewers.
pub(crate) struct Events {
    pub(crate) sampler: Mutex<Weak<watch::Sender<Latest>>>,
    pub(crate) viewers: Arc<Semaphore>,
}

impl Events {
    pub(crate) fn new() -> Events {
        Events { sampler: Mutex::default(), viewers: Arc::new(Semaphore::new(VIEWERS_MAX)) }
    }

    /// The number of viewers.
    pub(crate) fn viewers(&self) -> usize {
        VIEWERS_MAX - self.viewers.available_permits()
    }

    /// Ends all streams. Otherwise a listener that stops would wait for them.
    pub(crate) fn end(&self) {
        let sampler = self.sampler.lock().upgrade();
        if let Some(sampler) = sampler {
            sampler.send_modify(|latest| latest.has_ended = true);
        }
    }
}
