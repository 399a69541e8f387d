//! The events of a run, in simulated time.

use std::{cell::Cell, fmt, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::history::Key;

/// Simulated time since the run began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Time(Duration);

thread_local! {
    /// When the run in this thread began.
    static BEGIN: Cell<Option<Instant>> = const { Cell::new(None) };
}

impl Time {
    /// The current time of the run in this thread.
    pub fn now() -> Time {
        Time(BEGIN.get().map(|begin| begin.elapsed()).unwrap_or_default())
    }

    /// In whole milliseconds.
    pub fn as_ms(self) -> u64 {
        self.0.as_millis() as u64
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>5}.{:06}", self.0.as_secs(), self.0.subsec_micros())
    }
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Time of the event.
    pub at: Time,
    /// The key concerned; `None` for faults and other events that may concern all keys.
    pub key: Option<Key>,
    /// What happened.
    pub text: String,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.at, self.text)
    }
}

/// The events of a run. Clones share them.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<Vec<Line>>>);

impl Log {
    /// An empty log of a run that begins now in this thread.
    pub fn begin() -> Log {
        BEGIN.set(Some(Instant::now()));
        Log::default()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Line>> {
        self.0.lock()
    }

    /// Records an event that may concern all keys.
    pub fn note(&self, text: impl Into<String>) {
        self.push(None, text.into());
    }

    /// Records an event that concerns `key` only.
    pub fn note_key(&self, key: &Key, text: impl Into<String>) {
        self.push(Some(key.clone()), text.into());
    }

    fn push(&self, key: Option<Key>, text: String) {
        tracing::info!("{text}");
        self.lock().push(Line { at: Time::now(), key, text });
    }

    /// All events so far.
    pub fn lines(&self) -> Vec<Line> {
        self.lock().clone()
    }
}
