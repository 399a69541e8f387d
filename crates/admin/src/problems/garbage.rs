//! Problems of deleted and expired keys: garbage that is overdue, and a grace period that is long.

use dynkv_client::proto::{Buckets, DiskUseReply, OverdueCause};
use dynkv_client::ring::Ring;

use super::Severity::{Advice, Warning};
use super::{Problem, waiting};
use crate::nodes::NodeAnswer;
use crate::text;
use crate::usage::Usage;

/// A node searches every ten minutes, so younger garbage proves nothing.
const OVERDUE_MS_MAX: u64 = 30 * 60 * 1000;

/// Garbage that cannot go is a problem at once if a disk fills within this time.
const FULL_SOON_S: u64 = 6 * 60 * 60;

/// The shortest grace period that outlasts the repetitions of a write.
pub const SHORT_GRACE_MS: u64 = 2 * 60 * 1000;

/// About the bytes of a record without its key and its value, and those of a tombstone.
const RECORD_BYTES: u64 = 200;
const TOMBSTONE_BYTES: u64 = 240;

/// Fewer tombstones are not worth a shorter grace period.
const TOMBSTONES_MIN: u64 = 10_000;

/// One problem for the most overdue garbage, with the disk that fills first.
pub(super) fn of_overdue(ring: &Ring, rows: &[NodeAnswer<DiskUseReply>]) -> Option<Problem> {
    let answers = rows.iter().filter_map(NodeAnswer::answered);
    let overdue = answers.filter_map(|(_, reply)| reply.overdue.as_ref());
    let overdue = overdue.max_by_key(|overdue| overdue.overdue_ms)?;
    let disks = waiting::of_all(ring, rows).into_iter();
    let first = disks.min_by_key(|disk| disk.full_in_s.unwrap_or(u64::MAX))?;
    let is_pressing = overdue.cause() == Some(OverdueCause::Member)
        && first.full_in_s.is_some_and(|seconds| seconds < FULL_SOON_S);
    if overdue.overdue_ms <= OVERDUE_MS_MAX && !is_pressing {
        return None;
    }
    let (cause, help) = match overdue.cause() {
        Some(OverdueCause::Backlog) => (
            "there is more of it than the nodes have removed so far",
            "wait; if the time keeps growing, delete fewer keys a second, or add nodes",
        ),
        Some(OverdueCause::Member) => (
            "garbage collection waits for a member",
            "`dyn status` names the member: start it, or replace it",
        ),
        Some(OverdueCause::Difference) => (
            "the replicas of these keys differ",
            "`dyn repair start` makes them equal, and `dyn hints list` shows hints that wait",
        ),
        Some(OverdueCause::Clock) => {
            ("the clock of a member is behind", "correct the clock that `dyn status` names")
        }
        _ => (
            "a member refuses garbage collection, or does not answer in time",
            "see `dyn status` for a node whose disk is slow, or whose history differs",
        ),
    };
    let text = format!(
        "the oldest garbage is {} overdue, because {cause}; on {}, {}",
        text::duration(overdue.overdue_ms),
        first.node,
        first.forecast()
    );
    Some(Problem::of(Warning, "gc_overdue", None, text, help))
}

/// The buckets whose tombstones take more space than their live keys, because they wait long.
pub(super) fn of_tombstones(buckets: &Buckets, usage: &Usage) -> Vec<Problem> {
    let heavy = usage.buckets.iter().filter(|(name, size)| {
        size.tombstones >= TOMBSTONES_MIN
            && size.tombstones * TOMBSTONE_BYTES > size.bytes + size.keys * RECORD_BYTES
            && buckets.get(name).grace_ms > SHORT_GRACE_MS
    });
    let advice = heavy.map(|(name, size)| {
        let text = format!(
            "bucket '{name}' has {} for {}, because each stays for {}",
            text::count(size.tombstones, "tombstone"),
            text::count(size.keys, "live key"),
            text::duration(buckets.get(name).grace_ms)
        );
        // Other names would need quotes in a shell.
        let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
        let name = if is_plain && !name.starts_with('-') { name } else { "BUCKET" };
        let help = format!("for sessions, a cache or a queue: `dyn bucket set {name} grace_ms=2m`. \"Short-lived keys\" in docs/data.md says what that gives up");
        Problem::of(Advice, "tombstones", None, text, help)
    });
    advice.collect()
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::Overdue;

    use super::*;
    use crate::fixtures::{answer, no_answer};

    #[test]
    fn overdue_garbage_is_named_before_a_disk_is_full() {
        let ring = Ring::new(["n1", "n2", "n3"], 3).unwrap();
        let found = |minutes: u64, cause, full_in_h: u64| {
            let mut late = DiskUseReply::default();
            late.overdue = Some(Overdue::new(minutes * 60_000, cause));
            let mut filling = DiskUseReply::default();
            filling.free_bytes = Some(full_in_h * 3_600);
            filling.growth_bytes_per_s = Some(1);
            let rows = [answer("n1", late), answer("n2", filling), no_answer("n3")];
            of_overdue(&ring, &rows).map(|problem| problem.text)
        };
        assert_eq!(found(30, OverdueCause::Backlog, 1), None);
        assert_eq!(found(1, OverdueCause::Member, 6), None);
        assert!(found(1, OverdueCause::Member, 5).unwrap().contains("waits for a member"));
        assert_eq!(
            found(31, OverdueCause::Clock, 9).unwrap(),
            "the oldest garbage is 31m overdue, because the clock of a member is behind; on n2, its data grows by 1 B a second, and the disk of its host is full in 9h"
        );
    }
}
