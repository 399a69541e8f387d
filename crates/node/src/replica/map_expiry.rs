//! Decides when the elements of a map expire (`docs/protocols/counters.md`).

use dynkv_proto::{State, Version};

use crate::env::ClusterTime;

/// What a change says about the lifetime of its map. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapExpiry {
    /// New elements expire with the others, if those do.
    Kept,
    /// New elements do not expire.
    Never,
    /// All elements live at least until then.
    Sliding(u64),
    /// New elements expire with the others. If none is alive, they begin a window that ends then.
    Window(u64),
}

impl MapExpiry {
    /// Drops the expired elements of `state`, and prolongs the others if the lifetime slides.
    /// Returns the expiry of new elements.
    pub(super) fn apply(self, state: &mut State, now: ClusterTime) -> Option<u64> {
        state.drop_expired(now.earliest_ms);
        let open = state.siblings().values().filter(|version| is_open(version, now));
        let latest_ms = open.filter_map(Version::expires_ms).max();
        match self {
            MapExpiry::Kept => latest_ms,
            MapExpiry::Never => None,
            MapExpiry::Window(until_ms) => {
                let end_ms = latest_ms.unwrap_or(until_ms);
                // No expiry is raised, but elements without one end with the window.
                state.touch(u64::MAX, end_ms, true);
                Some(end_ms)
            }
            MapExpiry::Sliding(until_ms) => {
                state.touch(now.earliest_ms, until_ms, true);
                Some(until_ms)
            }
        }
    }
}

/// Whether an element is alive on all clocks. Otherwise a new element must not share its expiry.
pub(super) fn is_open(version: &Version, now: ClusterTime) -> bool {
    !version.is_expired(now.latest_ms)
}
