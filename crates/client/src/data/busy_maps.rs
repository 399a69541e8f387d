//! The maps that have refused an id lately. Their changes go without one at once.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_ring::Position;
use tokio::time::Instant;

/// After this time, the client offers a map an id again.
const REMEMBERED: Duration = Duration::from_secs(5);

/// Limit for the maps remembered. Each change of a further one takes two requests.
const MAPS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct BusyMaps(BTreeMap<Position, Instant>);

impl BusyMaps {
    pub(crate) fn contains(&self, map: Position) -> bool {
        self.0.get(&map).is_some_and(|since| since.elapsed() < REMEMBERED)
    }

    pub(crate) fn insert(&mut self, map: Position) {
        if self.0.len() >= MAPS_MAX {
            self.0.retain(|_, since| since.elapsed() < REMEMBERED);
        }
        if self.0.len() < MAPS_MAX {
            self.0.insert(map, Instant::now());
        }
    }
}
