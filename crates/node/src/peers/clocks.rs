//! Compares this node's clock with those of the other members.

use std::collections::BTreeMap;

use dynkv_ring::NodeId;
use parking_lot::Mutex;

use crate::env::CLOCK_ERROR_MS_MAX;

/// By how many milliseconds this node's clock is ahead of each other one, as last heard; negative
/// if it is behind.
#[derive(Debug, Default)]
pub(crate) struct Clocks(Mutex<BTreeMap<NodeId, i64>>);

impl Clocks {
    /// Notes the time at `other`, as it was heard just now.
    pub(crate) fn observe(&self, other: NodeId, their_ms: u64, own_ms: u64) {
        // Both are below 2^48 unless a clock is absurd, and then the difference is, too.
        let ahead_ms = own_ms.cast_signed().saturating_sub(their_ms.cast_signed());
        self.0.lock().insert(other, ahead_ms);
    }

    /// By how many milliseconds this clock is ahead of those of most other `members` (negative:
    /// behind), if it differs from them by more than [`CLOCK_ERROR_MS_MAX`].
    pub(crate) fn error_ms(&self, is_member: impl Fn(&NodeId) -> bool) -> Option<i64> {
        let heard = self.0.lock();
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
