//! Compares this node's clock with those of the other members, and finds the time of the cluster.

use std::collections::BTreeMap;

use dynkv_ring::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::env::CLOCK_ERROR_MS_MAX;

/// The clocks of the other members, as last heard.
#[derive(Debug)]
pub(crate) struct Clocks {
    /// By how many milliseconds this node's clock is ahead of each; negative if it is behind.
    ahead_ms: Mutex<BTreeMap<NodeId, i64>>,
    /// Samples refer to this instant, so that a jump of this node's wall clock leaves them valid.
    start: Instant,
    samples: Mutex<Samples>,
}

/// Bounds of what the other clocks showed at [`Clocks::start`], in milliseconds since 1970.
#[derive(Debug, Default)]
struct Samples {
    of_node: BTreeMap<NodeId, (u64, u64)>,
    /// All lower bounds and all upper bounds, sorted.
    earliest: Vec<u64>,
    latest: Vec<u64>,
}

/// Bounds of the present time, in milliseconds since 1970. They hold if at most one clock is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterTime {
    /// The lower median of the clocks: values that expire until then are hidden.
    pub(crate) earliest_ms: u64,
    /// The upper median: lifetimes count from then.
    pub(crate) latest_ms: u64,
}

impl Default for Clocks {
    fn default() -> Clocks {
        Clocks { ahead_ms: Mutex::default(), start: Instant::now(), samples: Mutex::default() }
    }
}

impl Clocks {
    /// Notes that the clock of `other` showed `their_ms` between `asked` and now. Forgets the
    /// clocks of nodes that are no members.
    pub(crate) fn sample(
        &self,
        other: NodeId,
        their_ms: u64,
        asked: Instant,
        is_member: impl Fn(&NodeId) -> bool,
    ) {
        let at_start = |at: Instant| their_ms.saturating_sub(self.since_start_ms(at));
        let samples = &mut *self.samples.lock();
        samples.of_node.insert(other, (at_start(Instant::now()), at_start(asked)));
        samples.of_node.retain(|node, _| is_member(node));
        (samples.earliest, samples.latest) = samples.of_node.values().copied().unzip();
        samples.earliest.sort_unstable();
        samples.latest.sort_unstable();
    }

    /// The medians of this node's clock and the others. `None` if no other clock was heard.
    pub(crate) fn now(&self, own_ms: u64) -> Option<ClusterTime> {
        let passed_ms = self.since_start_ms(Instant::now());
        // The element at `rank` if the own clock were sorted in.
        let ranked = |sorted: &[u64], rank: usize| {
            let at = |index: usize| Some(sorted.get(index)?.saturating_add(passed_ms));
            let below = rank.checked_sub(1).and_then(at);
            own_ms.max(below.unwrap_or(0)).min(at(rank).unwrap_or(u64::MAX))
        };
        let samples = self.samples.lock();
        let others = samples.earliest.len();
        (others > 0).then(|| ClusterTime {
            earliest_ms: ranked(&samples.earliest, others / 2),
            latest_ms: ranked(&samples.latest, others.div_ceil(2)),
        })
    }

    fn since_start_ms(&self, at: Instant) -> u64 {
        (at - self.start).as_millis() as u64
    }

    /// Notes the time at `other`, as it was heard just now.
    pub(crate) fn observe(&self, other: NodeId, their_ms: u64, own_ms: u64) {
        // Both are below 2^48 unless a clock is absurd, and then the difference is, too.
        let ahead_ms = own_ms.cast_signed().saturating_sub(their_ms.cast_signed());
        self.ahead_ms.lock().insert(other, ahead_ms);
    }

    /// By how many milliseconds this clock is ahead of those of most other `members` (negative:
    /// behind), if it differs from them by more than [`CLOCK_ERROR_MS_MAX`].
    pub(crate) fn error_ms(&self, is_member: impl Fn(&NodeId) -> bool) -> Option<i64> {
        let heard = self.ahead_ms.lock();
        let heard = heard.iter().filter(|(node, _)| is_member(node));
        let mut ahead_ms: Vec<i64> = heard.map(|(_, ahead_ms)| *ahead_ms).collect();
        ahead_ms.sort_unstable();
        let len = ahead_ms.len();
        // More than half of the others differ by at least the median closer to 0.
        let lower = *ahead_ms.get(len.checked_sub(1)? / 2)?;
        let upper = *ahead_ms.get(len / 2)?;
        let median = if lower.signum() == upper.signum() {
            if lower.unsigned_abs() < upper.unsigned_abs() { lower } else { upper }
        } else {
            0
        };
        (median.unsigned_abs() > CLOCK_ERROR_MS_MAX).then_some(median)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_wrong_clock_is_never_early() {
        const NOW: u64 = 1_000_000;
        let now = |own_ms: u64, others_ms: &[u64]| {
            let clocks = Clocks::default();
            for (number, their_ms) in others_ms.iter().enumerate() {
                let node = format!("n{number}").parse().expect("a good id");
                clocks.sample(node, *their_ms, Instant::now(), |_| true);
            }
            clocks.now(own_ms).map(|now| (now.earliest_ms, now.latest_ms))
        };
        assert_eq!(now(NOW, &[]), None);
        for wrong in [0, u64::MAX] {
            let wide = Some((NOW.min(wrong), NOW.max(wrong)));
            assert_eq!((now(wrong, &[NOW]), now(NOW, &[wrong])), (wide, wide));
            for others in [&[NOW, NOW][..], &[NOW, NOW, NOW]] {
                assert_eq!(now(wrong, others), Some((NOW, NOW)));
                assert_eq!(now(NOW, &[&others[1..], &[wrong]].concat()), Some((NOW, NOW)));
            }
        }
        // A slow answer widens the bounds, and samples age with the monotonic clock.
        let (clocks, asked) = (Clocks::default(), Instant::now());
        tokio::time::advance(std::time::Duration::from_secs(2)).await;
        for node in ["n1", "n2"] {
            clocks.sample(node.parse().expect("a good id"), NOW, asked, |_| true);
        }
        tokio::time::advance(std::time::Duration::from_secs(1)).await;
        let expected = ClusterTime { earliest_ms: NOW + 1000, latest_ms: NOW + 3000 };
        assert_eq!(clocks.now(0), Some(expected));
    }

    #[test]
    fn clock_is_wrong_if_it_differs_from_most_others() {
        let check = |others_min: &[i64], expected_min: Option<i64>| {
            let clocks = Clocks::default();
            let own_ms: u64 = 10_000_000_000;
            for (number, minutes) in others_min.iter().enumerate() {
                let node = format!("n{number}").parse().expect("a good id");
                clocks.observe(node, own_ms.saturating_add_signed(minutes * 60_000), own_ms);
            }
            let error = clocks.error_ms(|_| true).map(|error_ms| error_ms / 60_000);
            assert_eq!(error, expected_min, "{others_min:?}");
            assert_eq!(clocks.error_ms(|_| false), None);
        };
        check(&[], None);
        check(&[0, 0], None);
        check(&[60], Some(-60));
        check(&[-60], Some(60));
        check(&[60, 0], None);
        check(&[60, 50], Some(-50));
        check(&[60, -60], None);
        check(&[60, 60, 0], Some(-60));
        check(&[60, 0, 0], None);
    }
}
