//! Waits for the hints that could bring keys back into an emptied bucket.

use std::time::Duration;

use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use tokio::time::{Instant, sleep};

use crate::nodes::answer_time;

const PAGE_HINTS: u32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long the oldest hint may stay. Nodes attempt the delivery every second.
const PATIENCE: Duration = Duration::from_secs(10);

/// The hints of some keys that `fallback` keeps for `target`.
pub(super) struct Kept<'a> {
    pub(super) client: &'a Client,
    pub(super) fallback: NodeId,
    pub(super) target: NodeId,
    pub(super) bucket: &'a str,
    pub(super) prefix: &'a [u8],
}

impl Kept<'_> {
    /// Waits until the present hints are delivered, or until the delivery stalls.
    ///
    /// Later hints do not count, so that steady writes cannot delay the end. Hints are told apart
    /// by their sequence, because their age depends on a clock.
    pub(super) async fn are_delivered(&self) -> Result<bool, Error> {
        let Some((mut first, last)) = self.range(None, u64::MAX).await? else { return Ok(true) };
        let mut give_up = Instant::now() + PATIENCE;
        while Instant::now() < give_up {
            sleep(POLL_INTERVAL).await;
            match self.range(first.checked_sub(1), first).await? {
                Some((oldest, _)) if oldest == first => {}
                Some((oldest, _)) if oldest <= last => {
                    (first, give_up) = (oldest, Instant::now() + PATIENCE);
                }
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// The first and the last sequence after `after`. Stops at the page with one from `until` on.
    async fn range(&self, mut after: Option<u64>, until: u64) -> Result<Option<(u64, u64)>, Error> {
        let mut range: Option<(u64, u64)> = None;
        loop {
            let ask = self.client.hints(self.fallback).target(self.target).limit(PAGE_HINTS);
            let ask = after.into_iter().fold(ask, dynkv_client::Hints::after);
            let page = ask.timeout(answer_time(self.client)).await?;
            for hint in &page.hints {
                if hint.bucket == self.bucket && hint.key.starts_with(self.prefix) {
                    range = Some((range.map_or(hint.sequence, |(first, _)| first), hint.sequence));
                }
            }
            after = page.hints.last().map(|hint| hint.sequence);
            if !page.more || after.is_none() || range.is_some_and(|(_, last)| last >= until) {
                return Ok(range);
            }
        }
    }
}
