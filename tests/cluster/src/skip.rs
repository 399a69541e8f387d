//! Tests that need a tool or a privilege.

use std::io::{self, Write};

/// Says that the calling test leaves out its checks, and why.
///
/// # Panics
/// If the variable `CI` is set and not empty: there, every test has to run.
#[track_caller]
pub fn skip(reason: &str) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "CI must not skip this test: {reason}. See docs/internals/testing.md");
    let line = format!("SKIPPED: {}: {reason}\n", std::thread::current().name().unwrap_or("test"));
    // The test harness would hide what `eprintln!` prints.
    io::stderr().write_all(line.as_bytes()).expect("stderr is open");
}
