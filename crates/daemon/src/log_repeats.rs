//! Names the node in log lines, and leaves out lines that repeat.

use std::collections::HashMap;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dynkv_client::net::AUDIT_TARGET;
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::{Context, Filter};
use tracing_subscriber::registry::LookupSpan;

use crate::reload;

/// How often the same message is printed in each period. Its fields may differ.
const LINES_MAX: u32 = 3;
const PERIOD: Duration = Duration::from_secs(60);

/// With more messages than this, old ones are forgotten.
const MESSAGES_MAX: usize = 1000;

/// The messages of the latest period.
#[derive(Debug, Default)]
pub(crate) struct Repeats(Mutex<HashMap<String, Repeat>>);

#[derive(Debug)]
struct Repeat {
    since: Instant,
    printed: u32,
    /// The lines left out that no printed line has mentioned yet.
    left_out: u32,
}

impl Repeats {
    /// Whether to print `message` at `now`.
    fn admit(&self, message: String, now: Instant) -> bool {
        let mut messages = self.0.lock();
        if messages.len() >= MESSAGES_MAX {
            messages.retain(|_, repeat| now.saturating_duration_since(repeat.since) < PERIOD);
        }
        if messages.len() >= MESSAGES_MAX {
            messages.clear();
        }
        let new = Repeat { since: now, printed: 0, left_out: 0 };
        let repeat = messages.entry(message).or_insert(new);
        if now.saturating_duration_since(repeat.since) >= PERIOD {
            *repeat = Repeat { since: now, printed: 0, ..*repeat };
        }
        if repeat.printed >= LINES_MAX {
            repeat.left_out += 1;
            return false;
        }
        repeat.printed += 1;
        true
    }

    /// The number of lines with this message that were left out before the present one.
    fn take_left_out(&self, message: &str) -> u32 {
        let mut messages = self.0.lock();
        messages.get_mut(message).map_or(0, |repeat| std::mem::take(&mut repeat.left_out))
    }
}

/// The node that logs, if several share the process. Their threads are named `node ID`.
fn this_node() -> Option<String> {
    let thread = thread::current();
    let name = thread.name()?.strip_prefix("node ")?;
    name.split(' ').next().map(str::to_owned)
}

/// The message of an event, without its fields. Equal messages of two nodes do not repeat each
/// other.
fn message(event: &Event<'_>) -> String {
    struct Message(String);
    impl Visit for Message {
        fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
            if field.name() == "message" {
                // Writing to a string cannot fail.
                let _ = write!(self.0, "{value:?}");
            }
        }
    }
    let mut message = Message(this_node().unwrap_or_default());
    event.record(&mut message);
    message.0
}

/// Leaves out messages that repeat, except administrative changes, reloads, and the levels `debug`
/// and `trace`.
pub(crate) struct LimitRepeats(pub(crate) Arc<Repeats>);

impl<S> Filter<S> for LimitRepeats {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        *event.metadata().level() > Level::INFO
            || [AUDIT_TARGET, reload::LOG_TARGET].contains(&event.metadata().target())
            || self.0.admit(message(event), Instant::now())
    }
}

/// Adds to each line the node that logs, and how many equal lines were left out before it.
pub(crate) struct WithRepeats<F> {
    repeats: Arc<Repeats>,
    format: F,
    is_json: bool,
}

impl<F> WithRepeats<F> {
    pub(crate) fn text(repeats: Arc<Repeats>, format: F) -> WithRepeats<F> {
        WithRepeats { repeats, format, is_json: false }
    }

    pub(crate) fn json(repeats: Arc<Repeats>, format: F) -> WithRepeats<F> {
        WithRepeats { repeats, format, is_json: true }
    }
}

impl<S, N, F> FormatEvent<S, N> for WithRepeats<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let node = this_node();
        let left_out = match *event.metadata().level() {
            Level::DEBUG | Level::TRACE => 0,
            _ => self.repeats.take_left_out(&message(event)),
        };
        if self.is_json {
            let mut line = String::new();
            self.format.format_event(context, Writer::new(&mut line), event)?;
            writer.write_char('{')?;
            if let Some(node) = node {
                write!(writer, "\"this_node\":\"{node}\",")?;
            }
            if left_out > 0 {
                write!(writer, "\"lines_left_out\":{left_out},")?;
            }
            return writer.write_str(line.trim_start_matches('{'));
        }
        let node = node.map(|node| format!("{node}: ")).unwrap_or_default();
        if left_out > 0 {
            writeln!(writer, "{node}({left_out} lines like the next one were left out)")?;
        }
        writer.write_str(&node)?;
        self.format.format_event(context, writer, event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_message_is_counted() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        let admit = |message: &str, after| repeats.admit(message.to_owned(), start + after);
        let printed = (0..100).filter(|_| admit("refused", Duration::ZERO)).count();
        assert_eq!(printed, LINES_MAX as usize);
        assert!(admit("another", Duration::ZERO));
        assert!(!admit("refused", PERIOD - Duration::from_secs(1)));
        assert!(admit("refused", PERIOD));
        assert_eq!(repeats.take_left_out("refused"), 101 - LINES_MAX);
        assert_eq!(repeats.take_left_out("refused"), 0);
        (0..3 * MESSAGES_MAX).for_each(|n| assert!(admit(&n.to_string(), PERIOD)));
        assert!(repeats.0.lock().len() <= MESSAGES_MAX);
    }
}
