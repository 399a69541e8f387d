//! The amount and rate of data moved between this node and a peer.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// A rate is the average over this time, counted in steps.
const WINDOW: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_secs(1);

/// The data moved between this node and a peer.
pub(super) struct Meter {
    /// The time of the latest progress.
    pub(super) moved_at: Instant,
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// The beginning of each of the last few steps, and its bytes.
    steps: VecDeque<(Instant, u64)>,
    /// The number of partitions, and of those already copied, at the last review.
    pub(super) counted: (usize, usize),
    pub(super) error: Option<(Instant, String)>,
}

impl Meter {
    pub(super) fn new(now: Instant) -> Meter {
        let steps = VecDeque::new();
        Meter { moved_at: now, records: 0, bytes: 0, steps, counted: (0, 0), error: None }
    }

    pub(super) fn moved(&mut self, now: Instant, records: u64, bytes: u64) {
        self.records += records;
        self.bytes += bytes;
        self.moved_at = now;
        self.error = None;
        match self.steps.back_mut() {
            Some((begun, sum)) if now.duration_since(*begun) < STEP => *sum += bytes,
            _ => self.steps.push_back((now, bytes)),
        }
        while self.steps.front().is_some_and(|(begun, _)| now.duration_since(*begun) >= WINDOW) {
            self.steps.pop_front();
        }
    }

    pub(super) fn rate(&self, now: Instant) -> u64 {
        let recent = || self.steps.iter().filter(|(begun, _)| now.duration_since(*begun) < WINDOW);
        let Some((begun, _)) = recent().next() else { return 0 };
        let took = now.duration_since(*begun).max(STEP).as_millis();
        let bytes: u64 = recent().map(|(_, bytes)| bytes).sum();
        (u128::from(bytes) * 1000 / took) as u64
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn rate_covers_the_last_ten_seconds() {
        let mut meter = Meter::new(Instant::now());
        assert_eq!(meter.rate(Instant::now()), 0);
        for _ in 0..30 {
            meter.moved(Instant::now(), 1, 100);
            meter.moved(Instant::now(), 1, 100);
            advance(S).await;
        }
        assert_eq!((meter.records, meter.bytes), (60, 6000));
        assert!(
            (200..=230).contains(&meter.rate(Instant::now())),
            "{}",
            meter.rate(Instant::now())
        );
        advance(5 * S).await;
        assert!((80..=120).contains(&meter.rate(Instant::now())), "{}", meter.rate(Instant::now()));
        advance(5 * S).await;
        assert_eq!(meter.rate(Instant::now()), 0);
        assert!(meter.steps.len() <= 11);
    }
}
