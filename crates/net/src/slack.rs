//! More time for peers in tests on a busy machine.
//!
//! The limits that detect a failed node are short, so a starved process can pass them, too. A test
//! of logic therefore adds a *slack* to them. Outside tests, the slack is zero.
//!
//! Each thread has its own slack, because one process runs tests with and without it at once.

use std::cell::Cell;
use std::sync::LazyLock;
use std::time::Duration;

/// The environment variable with the slack of all threads of a process, in milliseconds.
///
/// Only a build with debug assertions reads it, because it switches the quick failover off.
pub const VARIABLE: &str = "DYNKV_TEST_SLACK_MS";

static OF_PROCESS: LazyLock<Duration> = LazyLock::new(|| {
    if !cfg!(debug_assertions) {
        return Duration::ZERO;
    }
    let ms: Option<u16> = std::env::var(VARIABLE).ok().and_then(|text| text.parse().ok());
    Duration::from_millis(ms.unwrap_or(0).into())
});

thread_local! {
    static OF_THREAD: Cell<Duration> = Cell::new(*OF_PROCESS);
}

/// The slack of the nodes and clients that run on this thread.
pub fn slack() -> Duration {
    OF_THREAD.get()
}

/// Sets the slack of this thread.
pub fn set_slack(slack: Duration) {
    OF_THREAD.set(slack);
}
