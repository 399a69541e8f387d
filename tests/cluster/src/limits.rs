//! The time limits of the nodes and clients of a test.
//!
//! The limits that detect a failed node are so short that a busy machine passes them, too. So the
//! harness adds [`SLACK`] to them, unless a test [keeps the real ones](keep_real_limits).

use std::{
    cell::Cell,
    thread::{self, JoinHandle},
    time::Duration,
};

use dynkv_net::slack::{set_slack, slack};

/// A node may stall for this long without counting as silent or slow. The tests in Python have the
/// same value.
pub const SLACK: Duration = Duration::from_secs(3);

thread_local! {
    static IS_CHOSEN: Cell<bool> = const { Cell::new(false) };
}

/// Lets this test run with the limits that users have. It then needs a quick machine.
///
/// # Panics
/// If the test has already started a node or a command.
pub fn keep_real_limits() {
    assert!(slack().is_zero(), "call `keep_real_limits` at the beginning of the test");
    choose(Duration::ZERO);
}

/// Starts a thread with the limits of this test.
pub fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let slack = raise();
    thread::spawn(move || {
        choose(slack);
        work()
    })
}

/// Raises the limits of this thread, unless it keeps the real ones. Returns its slack.
pub(crate) fn raise() -> Duration {
    if !IS_CHOSEN.get() {
        choose(SLACK);
    }
    slack()
}

fn choose(slack: Duration) {
    IS_CHOSEN.set(true);
    set_slack(slack);
}
