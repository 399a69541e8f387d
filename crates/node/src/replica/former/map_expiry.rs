//! Decides when the elements of a map expire (`docs/protocols/counters.md`).
//!
//! Invariant: a map expires as a whole. No change shortens a life, so new elements never get an
//! earlier expiry than the live ones.

use dynkv_proto::{Actor, FOREVER_MS, State, Version};
use dynkv_vclock::CausalContext;

use crate::{
    env::ClusterTime,
    planted::{self, Bug},
};

/// What a change says about the lifetime of its map. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapExpiry {
    /// New elements expire with the others, if those do.
    Kept,
    /// The map does not expire.
    Never,
    /// All elements live at least until then.
    Sliding(u64),
    /// New elements expire with the others. If none is alive, they begin a window that ends then.
    Window(u64),
}

impl MapExpiry {
    /// Prolongs the live elements of `state`, and returns the expiry of new ones. `covered` names
    /// the elements that the change removes. A change that `clears` the map begins a new life.
    pub(super) fn apply(
        self,
        state: &mut State,
        (covered, clears): (&CausalContext<Actor>, bool),
        now: ClusterTime,
    ) -> Option<u64> {
        let open = state.siblings().iter().filter(|(_, version)| is_open(version, now));
        let (mut latest_ms, mut keeps_expiring, mut keeps_lasting) = (None, false, false);
        for (dot, version) in open {
            let (expires_ms, stays) = (version.expires_ms(), !covered.contains(dot));
            keeps_expiring |= stays && expires_ms.is_some();
            keeps_lasting |= stays && expires_ms.is_none() && version.is_element();
            // A replaced element passes on its lifetime, but not the mark that it has none.
            latest_ms = latest_ms.max(if stays { expires_ms } else { version.shown_expires_ms() });
        }
        let until_ms = match self {
            // Concurrent changes may have left different expiries, or an element without one.
            MapExpiry::Kept if keeps_lasting => latest_ms.and(Some(FOREVER_MS))?,
            MapExpiry::Kept => latest_ms?,
            MapExpiry::Never => keeps_expiring.then_some(FOREVER_MS)?,
            MapExpiry::Window(until_ms) => {
                let end_ms = latest_ms.unwrap_or(until_ms);
                // No expiry is raised, but elements without one end with the window.
                state.touch(u64::MAX, end_ms, true);
                return Some(end_ms);
            }
            MapExpiry::Sliding(until_ms) if planted::is(Bug::MapExpiresInPieces) => until_ms,
            MapExpiry::Sliding(until_ms) if clears && !keeps_expiring => until_ms,
            MapExpiry::Sliding(until_ms) => until_ms.max(latest_ms.unwrap_or(0)),
        };
        state.touch(now.earliest_ms, until_ms, true);
        Some(until_ms)
    }
}

/// Whether an element is alive on all clocks. Otherwise a new element must not share its expiry.
pub(super) fn is_open(version: &Version, now: ClusterTime) -> bool {
    !version.is_expired(now.latest_ms)
}
