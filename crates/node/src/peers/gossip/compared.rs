//! How far the configurations of this node have caught up with its history.
//!
//! Gossip brings configurations only between equal histories, so the history always arrives first.
//! Meanwhile, old configurations name disks that were replaced long ago.

use std::sync::Arc;

use dynkv_gossip::Config;

use crate::{
    cluster::{Cluster, View},
    peers::gossip::wire::{self, Message},
};

/// The history at the latest comparison of the configurations with a peer.
pub(super) struct Compared {
    /// Its length. Gossip has entries before they are stored, so no view may have all of them yet.
    pub(super) entries: usize,
    /// The latest view that is no longer than that.
    view: Option<Arc<View>>,
}

impl Compared {
    /// An admitted disk has stored its configurations, so a restart ends no report of a loss.
    pub(super) fn at_start(cluster: &Cluster) -> Compared {
        let view = cluster.is_admitted().then(|| cluster.view());
        Compared { entries: view.as_ref().map_or(0, |view| view.history.len()), view }
    }

    /// Takes the `present` view unless it has further entries. Returns the view that was compared.
    pub(super) fn advance(&mut self, present: Arc<View>) -> Option<Arc<View>> {
        if present.history.len() <= self.entries {
            self.view = Some(present);
        }
        self.view.clone()
    }
}

/// Whether this `answer` lets its exchange bring all later configurations of the peer: the
/// histories do not differ, and the limit of steps does not end the exchange.
pub(crate) fn allows_comparison(answer: &[u8]) -> bool {
    let Ok(Message::Exchange(exchange)) = wire::decode(answer) else { return false };
    exchange.payload.is_none_or(|(entries, _)| entries.is_none())
        && exchange.step < Config::default().steps_max - 1
}
