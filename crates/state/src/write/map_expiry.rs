//! Decides when the elements of a map expire (`docs/internals/protocols/counters.md`).
//!
//! Invariant: a map expires as a whole. No change shortens a life, so new elements never get an
//! earlier expiry than the live ones.

use dynkv_vclock::CausalContext;

use crate::{Actor, COUNTER_FIELD, FOREVER_MS, Now, State, Version};

/// Bounds of the time that are further apart come from a wrong clock, not from a slow network.
const DOUBT_MS_MAX: u64 = 1000;

/// What a change says about the lifetime of its map. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MapExpiry {
    /// The map keeps its expiry, or keeps having none.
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
        now: Now,
    ) -> Option<u64> {
        let open = state.siblings().iter().filter(|(_, version)| is_open(version, now));
        let (mut latest_ms, mut keeps_expiring, mut keeps_lasting) = (None, false, false);
        for (dot, version) in open {
            let (expires_ms, stays) = (version.expires_ms(), !covered.contains(dot));
            keeps_expiring |= stays && expires_ms.is_some();
            keeps_lasting |= stays && expires_ms.is_none() && version.is_element();
            // A replaced element passes on its expiry, unless that is `FOREVER_MS`.
            latest_ms = latest_ms.max(if stays { expires_ms } else { version.shown_expires_ms() });
        }
        // Increments without an expiry have only missed the one that their counter was given.
        let is_counter =
            state.elements().all(|it| it.field().is_some_and(|it| it == COUNTER_FIELD));
        let until_ms = match self {
            // Concurrent changes may have left different expiries, or an element without one.
            MapExpiry::Kept if keeps_lasting && !is_counter => latest_ms.and(Some(FOREVER_MS))?,
            MapExpiry::Kept => latest_ms?,
            MapExpiry::Never => keeps_expiring.then_some(FOREVER_MS)?,
            MapExpiry::Window(until_ms) => {
                let end_ms = latest_ms.unwrap_or(until_ms);
                // No expiry is raised, but elements without one end with the window.
                state.touch(u64::MAX, end_ms, true);
                return Some(end_ms);
            }
            MapExpiry::Sliding(until_ms) if clears && !keeps_expiring => until_ms,
            MapExpiry::Sliding(until_ms) => until_ms.max(latest_ms.unwrap_or(0)),
        };
        state.touch(now.earliest_ms, until_ms, true);
        Some(until_ms)
    }
}

/// Whether an element is alive on all clocks. Otherwise a new element must not share its expiry.
pub(super) fn is_open(version: &Version, now: Now) -> bool {
    !version.is_expired(now.latest_ms)
}

/// The time at which the answer to a change counts, if its new elements have this expiry.
///
/// Elements that are no longer [open](is_open) pass on no expiry, so a lasting counter may have
/// begun. Its first answer must leave them out, or its writer would never give it a lifetime.
pub(super) fn counted_at_ms(expires_ms: Option<u64>, now: Now) -> u64 {
    match expires_ms {
        Some(_) => now.earliest_ms,
        None => now.latest_ms.min(now.earliest_ms.saturating_add(DOUBT_MS_MAX)),
    }
}

/// When the last visible version of `state` expires. `None` if one of them lasts, or there is none.
pub(super) fn last_expiry_ms(state: &State, now_ms: u64) -> Option<u64> {
    let mut last_ms = None;
    for (_, version) in state.visible_at(now_ms) {
        last_ms = last_ms.max(Some(version.shown_expires_ms()?));
    }
    last_ms
}
