//! Notices from the probes of a connection that its route has become long. No I/O, no clock.
//!
//! quinn never raises the least round trip of a connection. Without this, a healthy node whose
//! route has grown would look silent at each request, until its connection is renewed.
//!
//! Invariant: a route counts as long only after a whole period without a quick probe, and without
//! a low estimate of QUIC. Either of these ends it. A stall must not pass for distance, or the next
//! stall would be noticed late. The answers after a stall arrive at once, so they fill no period.
//! And the estimate between two stalls is low, so these do not add up.

use std::time::Duration;

use crate::silence::SILENT_MIN;

/// A period ends when it has this many probes, and has lasted this long.
const PERIOD_PROBES: u32 = 64;
const PERIOD_MS: u32 = 2000;

/// The round trips of probes. Times are milliseconds of a clock that wraps around.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Route {
    /// The least round trip since the beginning of the latest complete period.
    least: Duration,
    period: Option<Period>,
}

/// A row of slow probes.
#[derive(Clone, Copy, Debug)]
struct Period {
    begun_ms: u32,
    probes: u32,
    least: Duration,
}

impl Route {
    /// Notes the answer to a probe.
    pub(crate) fn on_answer(&mut self, sent_ms: u32, now_ms: u32) {
        let round_trip = Duration::from_millis(now_ms.wrapping_sub(sent_ms).into());
        if round_trip < SILENT_MIN {
            *self = Route::default();
            return;
        }
        self.least = self.least.min(round_trip);
        let first = Period { begun_ms: now_ms, probes: 0, least: round_trip };
        let period = self.period.get_or_insert(first);
        period.probes += 1;
        period.least = period.least.min(round_trip);
        if period.probes >= PERIOD_PROBES && now_ms.wrapping_sub(period.begun_ms) >= PERIOD_MS {
            self.least = period.least;
            self.period = None;
        }
    }

    /// Notes QUIC's estimate of the round trip. Only it shows that a node without probes is quick.
    /// Returns the least round trip of a long route, and zero for any other.
    pub(crate) fn on_estimate(&mut self, rtt: Duration) -> Duration {
        if rtt < SILENT_MIN {
            *self = Route::default();
        }
        self.least.min(rtt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Sends a probe each 10 ms for ten seconds, across the wrap of the clock. Returns the route,
    /// and whether it was ever long.
    fn probed(answered_ms: impl Fn(u32) -> u32) -> (Route, bool) {
        let start = u32::MAX - 1000;
        let mut route = Route::default();
        let mut was_long = false;
        for sent_ms in (0..10_000).step_by(10) {
            route.on_answer(start.wrapping_add(sent_ms), start.wrapping_add(answered_ms(sent_ms)));
            was_long |= !route.on_estimate(SECOND).is_zero();
        }
        (route, was_long)
    }

    #[test]
    fn route_is_long_until_a_quick_answer() {
        let (mut route, _) = probed(|sent_ms| sent_ms + 150 + sent_ms % 70);
        assert_eq!(route.on_estimate(SECOND), Duration::from_millis(150));
        assert_eq!({ route }.on_estimate(Duration::from_millis(74)), Duration::ZERO);
        route.on_answer(0, 74);
        assert_eq!(route.on_estimate(SECOND), Duration::ZERO);
    }

    #[test]
    fn stalls_that_outlast_their_probes_do_not_add_up() {
        let mut route = Route::default();
        for begun_ms in [0, 60_000, 120_000] {
            route.on_estimate(Duration::from_millis(1));
            for sent_ms in (0..1000).step_by(10) {
                route.on_answer(begun_ms + sent_ms, begun_ms + 3000);
            }
            assert_eq!(route.on_estimate(SECOND), Duration::ZERO);
        }
    }

    #[test]
    fn stalls_of_any_length_are_no_long_route() {
        for stall_ms in [50, 100, 500, 2500, 5000] {
            let (_, was_long) = probed(|sent_ms| (sent_ms / stall_ms + 1) * stall_ms);
            assert!(!was_long, "{stall_ms}");
        }
    }
}
