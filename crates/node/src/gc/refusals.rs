//! Lets a pass wait while a change of the history spreads.
//!
//! During that time, members refuse each batch as soon as it arrives. Without a pause, the pass
//! would use up its batches, and their keys would wait for the next pass.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(200);

/// If more batches are refused in a row, the cause is a lasting one. Further pauses would only
/// delay the partitions that it does not concern.
const PAUSES_MAX: u32 = 5;

/// The batches of a pass that were refused in a row.
#[derive(Default)]
pub(super) struct Refusals(AtomicU32);

impl Refusals {
    /// Takes note of the end of a batch. May pause if all its rounds were refused.
    pub(super) async fn after_batch(&self, are_all_refused: bool) {
        if !are_all_refused {
            self.0.store(0, Ordering::Relaxed);
        } else if self.0.fetch_add(1, Ordering::Relaxed) < PAUSES_MAX {
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_refusals_in_a_row_pause() {
        let refusals = Refusals::default();
        let begun = Instant::now();
        for _ in 0..1000 {
            refusals.after_batch(true).await;
        }
        refusals.after_batch(false).await;
        assert_eq!(begun.elapsed(), Duration::from_secs(1));
        refusals.after_batch(true).await;
        assert_eq!(begun.elapsed(), Duration::from_millis(1200));
    }
}
