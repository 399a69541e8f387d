//! The place from which a watch continues.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use dynkv_proto::CursorToken;
use dynkv_ring::NodeId;
use thiserror::Error;
use tokio::time::Instant;

use crate::watch::source::RELIED_ON;

/// A cursor with more logs is long.
const SHORT_LOGS_MAX: usize = 100;

/// The time between two long cursors.
const LONG_PERIOD: Duration = Duration::from_secs(1);

/// How far a [`Watch`](crate::Watch) has come. Give it to [`Watch::cursor`](crate::Watch::cursor)
/// of a later watch of the same bucket and prefix, in any client.
///
/// Its text (`Display` and `FromStr`) is base64url: 28 characters, and some 26 more for each member
/// of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(pub(crate) CursorToken);

impl Cursor {
    /// Whether it names more than 100 nodes. A watch advances such a cursor only once a second.
    pub fn is_long(&self) -> bool {
        self.0.logs.len() > SHORT_LOGS_MAX
    }

    /// The nodes that may be the only ones with a delivered state.
    fn relied_on(&self) -> BTreeSet<NodeId> {
        let marked = self.0.logs.iter().filter(|(_, name, _)| name & RELIED_ON != 0);
        marked.map(|(node, ..)| *node).collect()
    }
}

/// Decides which cursors the consumer gets.
///
/// Invariant: a cursor is held back only if resuming from the previous one merely repeats changes.
/// So the cursor of a reset, which is short, and one that relies on a further node pass at once.
pub(super) struct Pacer {
    passed: Cursor,
    passed_at: Instant,
    is_behind: bool,
}

impl Pacer {
    pub(super) fn new(passed: Cursor, now: Instant) -> Pacer {
        Pacer { passed, passed_at: now, is_behind: false }
    }

    /// The latest cursor that has passed.
    pub(super) fn passed(&self) -> &Cursor {
        &self.passed
    }

    /// Lets `cursor` pass if it is new and due. Returns whether it has.
    pub(super) fn offer(&mut self, cursor: Cursor, now: Instant) -> bool {
        self.is_behind = cursor != self.passed;
        let waits = cursor.is_long()
            && self.passed.is_long()
            && now < self.passed_at + LONG_PERIOD
            && cursor.relied_on().is_subset(&self.passed.relied_on());
        let passes = self.is_behind && !waits;
        if passes {
            *self = Pacer::new(cursor, now);
        }
        passes
    }

    /// When to offer a cursor again, if one was held back.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.is_behind.then(|| self.passed_at + LONG_PERIOD)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64URL_NOPAD.encode(&self.0.encode()))
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Cursor, ParseCursorError> {
        let bytes = BASE64URL_NOPAD.decode(text.trim().as_bytes()).map_err(|_| ParseCursorError)?;
        CursorToken::decode(&bytes).map(Cursor).ok_or(ParseCursorError)
    }
}

/// A text is not a [`Cursor`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("this is not the cursor of a watch: give one unchanged, or watch without a cursor")]
#[non_exhaustive]
pub struct ParseCursorError;

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(nodes: usize, name: u64, position: u64) -> Cursor {
        let logs = (0..nodes).map(|node| (format!("n{node}").parse().unwrap(), name, position));
        Cursor(CursorToken { scope: 1, assignment: 0, logs: logs.collect() })
    }

    #[test]
    fn only_long_cursors_wait_for_a_second() {
        for (nodes, expected) in [(100, 25), (1000, 3)] {
            let start = Instant::now();
            let mut pacer = Pacer::new(cursor(0, 0, 0), start);
            let at = |step| start + Duration::from_millis(100 * step);
            let passed = (0..25).filter(|step| pacer.offer(cursor(nodes, 0, *step), at(*step)));
            assert_eq!(passed.count(), expected);
            assert_eq!(pacer.due_at(), (nodes == 1000).then(|| at(30)));
            assert_eq!(pacer.offer(cursor(nodes, 0, 24), at(30)), nodes == 1000);
            assert_eq!((pacer.passed(), pacer.due_at()), (&cursor(nodes, 0, 24), None));
        }
    }

    #[test]
    fn reliance_and_resets_never_wait() {
        let now = Instant::now();
        let mut pacer = Pacer::new(cursor(1000, 0, 0), now);
        assert!(pacer.offer(cursor(1000, RELIED_ON, 1), now));
        assert!(!pacer.offer(cursor(1000, RELIED_ON, 2), now));
        assert!(!pacer.offer(cursor(1000, 0, 3), now));
        assert!(pacer.offer(cursor(0, 0, 0), now));
    }
}
