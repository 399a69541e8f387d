//! Messages on stderr. They share it with the log, and therefore follow its format.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use dynkv_admin::text::one_line;
use serde_json::json;

/// Whether messages are JSON, because log lines are.
static MESSAGES_ARE_JSON: AtomicBool = AtomicBool::new(false);

/// Writes all further messages as JSON, so that programs can read all of stderr.
pub(crate) fn write_messages_as_json() {
    MESSAGES_ARE_JSON.store(true, Ordering::Relaxed);
}

/// Writes a message to stderr, in one piece: several commands may share a terminal. A closed stderr
/// is no reason to fail.
pub fn note(text: impl fmt::Display) {
    match MESSAGES_ARE_JSON.load(Ordering::Relaxed) {
        true => json_message("INFO", &text.to_string()),
        false => message(text),
    }
}

fn message(text: impl fmt::Display) {
    let _ = io::stderr().lock().write_all(format!("{text}\n").as_bytes());
}

/// Writes a message with the members of a log line.
fn json_message(level: &str, text: &str) {
    let time = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
    message(json!({"timestamp": time, "level": level, "message": text}));
}

/// Writes an error on one line.
pub fn error(error: &impl fmt::Display) {
    let text = one_line(&error.to_string());
    if MESSAGES_ARE_JSON.load(Ordering::Relaxed) {
        json_message("ERROR", &text);
    } else if colours() {
        message(format_args!("\x1b[1;31mdyn:\x1b[0m {text}"));
    } else {
        message(format_args!("dyn: {text}"));
    }
}

/// Whether stderr shows colours.
pub(crate) fn colours() -> bool {
    io::stderr().is_terminal() && may_colour()
}

/// Whether stdout shows colours.
pub fn stdout_colours() -> bool {
    io::stdout().is_terminal() && may_colour()
}

fn may_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}
