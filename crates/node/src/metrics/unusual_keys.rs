//! Finds keys that an operator should know of: those with many requests, siblings or tallies.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use dynkv_proto::{TALLIES_MAX, Warning, WarningKind};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Of so many requests, one is a sample. A prime number: a client may repeat a few keys in turn.
const SAMPLE_EVERY: u64 = 17;

/// So many samples are compared.
const SAMPLES: usize = 200;

/// A key with this share of the requests is hot ...
const PERCENT_MIN: usize = 25;

/// ... if there are so many requests per second. A node answers fewer without effort.
const PER_SECOND_MIN: f64 = 200.0;

/// Clients that write at the same time leave fewer siblings than this.
const SIBLINGS_MAX: usize = 10;

/// For how long a read is remembered: the siblings may be merged through other nodes.
const REMEMBERED: Duration = Duration::from_secs(10 * 60);

/// The most characters of a key in a warning.
const NAME_MAX: usize = 100;

/// Notes about the latest requests.
#[derive(Default)]
pub(crate) struct UnusualKeys {
    requests: AtomicU64,
    /// Some of the latest requests: when they arrived, and for which key.
    samples: Mutex<VecDeque<(Instant, Name)>>,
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
    /// Counts a request.
    pub(crate) fn note_request(&self, bucket: &str, key: &[u8]) {
        if !self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLE_EVERY) {
            return;
        }
        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back((Instant::now(), (bucket.to_owned(), key.to_owned())));
    }

    /// Notes how many siblings a read has found.
    pub(crate) fn note_siblings(&self, bucket: &str, key: &[u8], count: usize) {
        note(&self.siblings, (bucket, key), count, SIBLINGS_MAX);
    }

    /// Notes how many tallies a key has after a write.
    pub(crate) fn note_tallies(&self, bucket: &str, key: &[u8], count: usize) {
        note(&self.tallies, (bucket, key), count, TALLIES_MAX / 2);
    }

    /// Warnings for operators.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let recent = |noted: &Noted| {
            let noted = noted.lock().clone().filter(|(at, ..)| at.elapsed() < REMEMBERED);
            noted.map(|(_, name, count)| (text(&name), count))
        };
        let siblings = recent(&self.siblings).map(|(key, count)| {
            let text = format!("many siblings: {count} at the latest read of the key {key}");
            Warning { kind: WarningKind::Siblings, key, text }
        });
        let tallies = recent(&self.tallies).map(|(key, count)| {
            let text = format!("many tallies: the map {key} has {count} of at most {TALLIES_MAX}");
            Warning { kind: WarningKind::Tallies, key, text }
        });
        self.hot_key().into_iter().chain(siblings).chain(tallies).collect()
    }

    /// The key that gets a large share of many requests.
    fn hot_key(&self) -> Option<Warning> {
        let samples = self.samples.lock();
        let seconds = samples.front()?.0.elapsed().as_secs_f64().max(0.001);
        let per_second = (samples.len() as u64 * SAMPLE_EVERY) as f64 / seconds;
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();
        for (_, name) in &*samples {
            *counts.entry(name).or_default() += 1;
        }
        let (name, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let percent = count * 100 / SAMPLES;
        (percent >= PERCENT_MIN && per_second >= PER_SECOND_MIN).then(|| {
            let key = text(name);
            let text = format!(
                "hot key: {percent} % of {per_second:.0} requests per second are for {key}"
            );
            Warning { kind: WarningKind::HotKey, key, text }
        })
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

/// The beginning of a key, as commands take it.
fn text((bucket, key): &Name) -> String {
    let name = format!("{bucket}/{}", String::from_utf8_lossy(key));
    match name.char_indices().nth(NAME_MAX) {
        Some((end, _)) => format!("{}...", &name[..end]),
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// The warnings after requests at an interval, of which one in `share` is for one key.
    async fn after_requests(share: u64, interval: Duration) -> Vec<String> {
        let keys = UnusualKeys::default();
        for number in 0..2 * SAMPLES as u64 * SAMPLE_EVERY {
            let key = if number.is_multiple_of(share) { 0 } else { number };
            keys.note_request("b", format!("k{key}").as_bytes());
            advance(interval).await;
        }
        keys.warnings().into_iter().map(|warning| warning.text).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn key_is_hot_with_a_large_share_of_many_requests() {
        let expected = "hot key: 50 % of 1000 requests per second are for b/k0";
        assert_eq!(after_requests(2, Duration::from_millis(1)).await, [expected]);
        assert!(after_requests(5, Duration::from_millis(1)).await.is_empty());
        assert!(after_requests(2, Duration::from_millis(10)).await.is_empty());
        assert!(UnusualKeys::default().warnings().is_empty());
    }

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
