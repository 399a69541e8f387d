//! Answers the `dyn hints` commands: lists hints, and starts their delivery.

use bytes::Bytes;
use dynkv_proto::{
    DrainHints, DrainHintsReply, Failure, FailureCode, HintEntry, HintTotals, Hints, HintsReply,
};
use dynkv_replica::record::parse_record_key;
use dynkv_store::StorageError;

use crate::{repair::hints::delivery::HintDelivery, tasks};

/// Hints in one page at most: keeps a reply far below the longest header.
const PAGE_HINTS_MAX: u32 = 1000;

impl HintDelivery {
    /// Answers with the hints that this node keeps.
    pub(crate) fn list(&self, request: &Hints) -> Result<(HintsReply, Bytes), Failure> {
        let core = &self.core;
        let hints = &core.replica.hints;
        let now_ms = core.env.wall_ms();
        let failed = |error: StorageError| {
            Failure::not_done(FailureCode::Storage, format!("node {}: {error}", core.cluster.me.id))
        };
        let mut totals = Vec::new();
        for (target, kept) in hints.totals() {
            let (oldest, _) = hints.page(&target, None, 1, u64::MAX).map_err(failed)?;
            let reachable = core.peers.is_reachable(target);
            let of_connection = core.peers.status(target).last_error;
            totals.push(HintTotals {
                target,
                hints: kept.hints,
                bytes: kept.bytes,
                oldest_ms: oldest
                    .first()
                    .map_or(0, |oldest| now_ms.saturating_sub(oldest.since_ms)),
                reachable,
                // Nothing is delivered to an unreachable target, so the error of the connection is
                // the reason.
                last_error: match of_connection {
                    error if !reachable && !error.is_empty() => error,
                    _ => hints.outcome(&target),
                },
            });
        }
        let (mut entries, mut more) = (Vec::new(), false);
        if let Some(target) = request.target {
            let limit = request.limit.clamp(1, PAGE_HINTS_MAX) as usize;
            let (page, rest) =
                hints.page(&target, request.after, limit, u64::MAX).map_err(failed)?;
            more = rest;
            for queued in page {
                // Entries of another form were counted as damaged when the store was opened.
                let Some((bucket, key)) = parse_record_key(&queued.record_key) else { continue };
                entries.push(HintEntry {
                    sequence: queued.sequence,
                    bucket,
                    key: Bytes::copy_from_slice(&key).into(),
                    bytes: queued.bytes,
                    age_ms: now_ms.saturating_sub(queued.since_ms),
                });
            }
        }
        let reply = HintsReply {
            node: core.cluster.me.id,
            totals,
            hints: entries,
            more,
            limit_bytes: hints.limit_bytes,
            refused_full: core.replica.metrics.hints_refused_full.get(),
        };
        Ok((reply, Bytes::new()))
    }

    /// Starts delivery now, after a new attempt to connect to unreachable targets.
    pub(crate) fn drain(&self, request: &DrainHints) -> DrainHintsReply {
        let core = &self.core;
        let mut hints = 0;
        for (target, kept) in core.replica.hints.totals() {
            if request.target.is_none_or(|only| only == target) {
                hints += kept.hints;
                // An attempt may take seconds. The reply and the other targets do not wait for it.
                let core = core.clone();
                tasks::spawn(async move {
                    core.peers.ensure_connected(target).await;
                    core.replica.hints.wake.notify_one();
                });
            }
        }
        DrainHintsReply { hints }
    }
}
