//! Finds keys that an operator should know of: those with many siblings or tallies.

use std::time::Duration;

use dynkv_proto::{Warning, WarningKind};
use dynkv_state::Receipt;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Clients that write at the same time leave fewer siblings than this.
const SIBLINGS_MAX: usize = 10;

/// For how long a read is remembered: the siblings may be merged through other nodes.
const REMEMBERED: Duration = Duration::from_secs(10 * 60);

/// The most characters of a key in a warning.
const NAME_MAX: usize = 100;

/// Notes about the latest requests.
#[derive(Default)]
pub(crate) struct UnusualKeys {
    /// The latest read that found too many siblings: when, of which key, and how many.
    siblings: Noted,
    /// The same for the latest change of a map that has used half of its tallies.
    tallies: Noted,
}

/// A bucket and a key.
type Name = (String, Vec<u8>);

/// When a count was too high, for which key, and the count.
type Noted = Mutex<Option<(Instant, Name, usize)>>;

impl UnusualKeys {
    /// Notes how many siblings a read has found.
    pub(crate) fn note_siblings(&self, bucket: &str, key: &[u8], count: usize) {
        note(&self.siblings, (bucket, key), count, SIBLINGS_MAX);
    }

    /// Notes how many tallies a key has after a write.
    pub(crate) fn note_tallies(&self, bucket: &str, key: &[u8], receipt: &Receipt) {
        note(&self.tallies, (bucket, key), receipt.tallies, receipt.tallies_max / 2);
    }

    /// Warnings for operators.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let recent = |noted: &Noted| {
            let noted = noted.lock().clone().filter(|(at, ..)| at.elapsed() < REMEMBERED);
            noted.map(|(_, (bucket, key), count)| (key_text(&bucket, &key), count))
        };
        let siblings = recent(&self.siblings).map(|(key, count)| {
            let text = format!("many siblings: {count} at the latest read of the key {key}");
            Warning { kind: WarningKind::Siblings, key, text }
        });
        let tallies = recent(&self.tallies).map(|(key, count)| {
            let text = format!("many tallies: the map {key} has {count}, over half of its limit");
            Warning { kind: WarningKind::Tallies, key, text }
        });
        siblings.into_iter().chain(tallies).collect()
    }
}

/// Notes a count above `usual_max`, and forgets the note when the key is back below it.
fn note(noted: &Noted, (bucket, key): (&str, &[u8]), count: usize, usual_max: usize) {
    let mut noted = noted.lock();
    if count > usual_max {
        *noted = Some((Instant::now(), (bucket.to_owned(), key.to_owned()), count));
    } else if noted.as_ref().is_some_and(|(_, (b, k), _)| b == bucket && k == key) {
        *noted = None;
    }
}

/// The beginning of a key, as commands take it. Characters that can control a terminal are escaped.
pub(super) fn key_text(bucket: &str, key: &[u8]) -> String {
    let name = format!("{bucket}/{}", String::from_utf8_lossy(key));
    let mut text = String::new();
    for (at, c) in name.chars().enumerate() {
        match c {
            _ if at == NAME_MAX => return text + "...",
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => text.extend(c.escape_default()),
            _ if c.is_control() => text.extend(c.escape_default()),
            _ => text.push(c),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn siblings_are_reported_until_they_are_merged() {
        let keys = UnusualKeys::default();
        keys.note_siblings("b", b"k", SIBLINGS_MAX);
        assert!(keys.warnings().is_empty());
        keys.note_siblings("b", "é".repeat(200).as_bytes(), 12);
        assert!(keys.warnings()[0].key.ends_with("é..."));
        keys.note_siblings("b", b"k", 11);
        keys.note_siblings("b", b"other", 1);
        let text = "many siblings: 11 at the latest read of the key b/k".into();
        assert_eq!(
            keys.warnings(),
            [Warning { kind: WarningKind::Siblings, key: "b/k".into(), text }]
        );
        keys.note_siblings("b", b"k", 1);
        assert!(keys.warnings().is_empty());
        keys.note_siblings("b", b"k", 11);
        advance(REMEMBERED).await;
        assert!(keys.warnings().is_empty());
    }
}
