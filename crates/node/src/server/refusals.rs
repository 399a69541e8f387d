//! The refusals that the Redis ports report, for `dyn diag`. Gateways repeat their reports.

use std::collections::VecDeque;
use std::time::Duration;

use dynkv_net::{PeerName, Right};
use dynkv_proto::{Refusals, RefusalsReply, RefusedCommand};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Beyond this number, the entry with the oldest report is forgotten.
const ENTRIES_MAX: usize = 200;

/// Gateways report every 10 s.
const KEPT_TIME: Duration = Duration::from_secs(30);

/// Each entry with the time of its report, the oldest first.
#[derive(Default)]
pub(crate) struct ReportedRefusals(Mutex<VecDeque<(RefusedCommand, Instant)>>);

impl ReportedRefusals {
    pub(super) fn answer(&self, peer: &PeerName, request: Refusals) -> RefusalsReply {
        let mut entries = self.0.lock();
        entries.retain(|(_, reported)| reported.elapsed() < KEPT_TIME);
        let mut reply = RefusalsReply::default();
        if request.refused.is_empty() && peer.check(Right::Inspect).is_ok() {
            reply.refused = entries.iter().map(|(entry, _)| entry.clone()).collect();
        }
        for new in request.refused.into_iter().take(ENTRIES_MAX) {
            let texts = [&new.bucket, &new.command, &new.code, &new.reason];
            let fits = texts.iter().all(|text| text.len() <= RefusedCommand::TEXT_BYTES_MAX);
            if !fits || peer.check(Right::Read(&new.bucket)).is_err() {
                continue;
            }
            entries.retain(|(entry, _)| !entry.counts_same(&new));
            if entries.len() == ENTRIES_MAX {
                entries.pop_front();
            }
            entries.push_back((new, Instant::now()));
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use dynkv_net::Role;

    use super::*;

    fn report(list: &ReportedRefusals, peer: &PeerName, bucket: &str, count: u64) {
        let mut entry = RefusedCommand::default();
        entry.bucket = bucket.into();
        entry.count = count;
        let mut request = Refusals::default();
        request.refused = vec![entry];
        assert_eq!(list.answer(peer, request).refused, []);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_need_rights_and_are_bounded() {
        let list = ReportedRefusals::default();
        let full = PeerName::client("c", "full", Role::Reader).unwrap();
        let limited = full.clone().limited_to(["own"]).unwrap();
        let counts = |peer| {
            let reply = list.answer(peer, Refusals::default());
            Vec::from_iter(reply.refused.iter().map(|it| it.count))
        };
        report(&list, &limited, "own", 1);
        report(&list, &limited, "own", 2);
        report(&list, &limited, "other", 3);
        report(&list, &full, &"a".repeat(1000), 4);
        assert_eq!([counts(&full), counts(&limited)], [vec![2], vec![]]);
        (0..ENTRIES_MAX).for_each(|number| report(&list, &full, &number.to_string(), 5));
        assert_eq!(counts(&full), [5; ENTRIES_MAX]);
        tokio::time::advance(KEPT_TIME).await;
        assert!(counts(&full).is_empty());
    }
}
