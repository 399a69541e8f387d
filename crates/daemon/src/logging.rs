//! Logs on stderr.

use std::io;
use std::sync::{Arc, OnceLock};

use clap::{Args, ValueEnum};
use tracing_subscriber::filter::{FilterExt, LevelFilter, ParseError, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{Format, JsonFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use crate::DaemonError;
use crate::log_repeats::{LimitRepeats, Repeats, WithRepeats};
use crate::messages;

/// The environment variable that holds the filter.
const VARIABLE: &str = "DYN_LOG";

/// In a filter, `dynkv_node` stands for all these.
const NODE_CRATES: [&str; 4] = ["dynkv_node", "dynkv_replica", "dynkv_datadir", "dynkv_store"];

/// The filter of the running log.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// The option of commands that run for long.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct LogOptions {
    /// How log lines are written to stderr
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,
}

/// How log lines and messages are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    #[default]
    Text,
    /// Each line is a JSON object
    Json,
}

/// Sends logs to stderr, filtered by `DYN_LOG`, or by `default` if that is unset.
pub fn start(default: &str, format: LogFormat) -> Result<(), DaemonError> {
    let filter = match variable() {
        Some(wanted) => parse(VARIABLE, &wanted)?,
        None => parse("the default", default)?,
    };
    let (filter, handle) = reload::Layer::new(filter);
    let repeats = Arc::<Repeats>::default();
    let lines = lines(format, repeats.clone(), io::stderr, messages::colours());
    let lines = lines.with_filter(filter.and(LimitRepeats(repeats)));
    // Not an `Option` of a layer: with `None`, all spans of all libraries would be kept for it.
    let layers: Vec<Box<dyn Layer<Registry> + Send + Sync>> = vec![Box::new(lines)];
    #[cfg(feature = "otel")]
    let layers = {
        let mut layers = layers;
        if let Some(traces) = crate::traces::layer::<Registry>()? {
            layers.push(Box::new(traces));
        }
        layers
    };
    let subscriber = tracing_subscriber::registry().with(layers);
    if format == LogFormat::Json {
        messages::write_messages_as_json();
    }
    // Fails only if a subscriber is set already. That one stays.
    if tracing::subscriber::set_global_default(subscriber).is_ok() {
        FILTER.get_or_init(|| handle);
    }
    if log::set_logger(&EngineLog).is_ok() {
        log::set_max_level(log::LevelFilter::Warn);
    }
    Ok(())
}

/// Forwards the warnings and errors of the storage engine. Only they say why a compaction failed.
struct EngineLog;

impl log::Log for EngineLog {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        ["fjall", "lsm_tree"].iter().any(|engine| metadata.target().starts_with(engine))
    }

    fn log(&self, record: &log::Record<'_>) {
        match record.level() {
            _ if !self.enabled(record.metadata()) => {}
            log::Level::Error => tracing::error!(target: "dynkv_node::engine", "{}", record.args()),
            // After a flush, the engine tries to move tables that a merge of the store has taken.
            _ if record.args().to_string().contains("contained hidden tables") => {}
            _ => tracing::warn!(target: "dynkv_node::engine", "{}", record.args()),
        }
    }

    fn flush(&self) {}
}

/// Writes log lines to `writer`.
fn lines(
    format: LogFormat,
    repeats: Arc<Repeats>,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
    colours: bool,
) -> Box<dyn Layer<Registry> + Send + Sync> {
    let lines = fmt::layer().with_writer(writer);
    match format {
        LogFormat::Text => {
            let format = WithRepeats::text(repeats, Format::default());
            lines.with_ansi(colours).event_format(format).boxed()
        }
        LogFormat::Json => {
            let format = Format::default().json().flatten_event(true).with_current_span(false);
            let format = WithRepeats::json(repeats, format);
            lines.fmt_fields(JsonFields::new()).event_format(format).boxed()
        }
    }
}

/// The value of `DYN_LOG`, if it is set.
pub(crate) fn variable() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|filter| !filter.is_empty())
}

/// Reads a filter. `source` names it in errors.
pub(crate) fn parse(source: &str, filter: &str) -> Result<Targets, DaemonError> {
    let invalid = |reason: String| {
        DaemonError::Usage(format!(
            "{source} is not a valid filter ({reason}): use error, warn, info, debug or trace, or for example dynkv_node=debug"
        ))
    };
    let level = |text: &str| {
        let text = text.trim();
        if text.eq_ignore_ascii_case("warning") { "warn" } else { text }.parse::<LevelFilter>()
    };
    let mut parts = Vec::new();
    for part in filter.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (target, text) = part.rsplit_once('=').unwrap_or(("", part));
        let (target, level) = match (target.trim(), level(text)) {
            (target, Ok(level)) => (target, level),
            // Any other word would be taken for a module, and then nothing else would be logged.
            ("", Err(_)) if is_module(part) => (part, LevelFilter::TRACE),
            _ => return Err(invalid(format!("{text:?} is no level"))),
        };
        match target {
            "" => parts.push(level.to_string()),
            "dynkv_node" => parts.extend(NODE_CRATES.map(|name| format!("{name}={level}"))),
            _ => parts.push(format!("{target}={level}")),
        }
    }
    parts.join(",").parse().map_err(|error: ParseError| invalid(error.to_string()))
}

/// Whether a word names a module that logs.
fn is_module(word: &str) -> bool {
    let is_path = word.chars().all(|c| c.is_ascii_alphanumeric() || "_:".contains(c));
    let crates = ["dynkv", "quinn", "h2", "hyper", "tonic", "axum", "tower", "opentelemetry"];
    is_path && crates.iter().any(|name| word.starts_with(name))
}

/// Changes the filter of the running log.
pub(crate) fn set_filter(filter: Targets) {
    if let Some(running) = FILTER.get() {
        // Fails only if the log has ended.
        let _ = running.reload(filter);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use serde_json::Value;
    use tracing::{Dispatch, dispatcher};

    use super::*;

    /// The line of a thread that says that its disk is full.
    fn logged(thread: &str, format: LogFormat) -> String {
        let (reader, writer) = io::pipe().unwrap();
        let repeats = Arc::<Repeats>::default();
        let lines = lines(format, repeats.clone(), Arc::new(writer), false);
        let lines = lines.with_filter(LimitRepeats(repeats));
        let log = Dispatch::new(tracing_subscriber::registry().with(lines));
        let run = move || {
            dispatcher::with_default(&log, || tracing::warn!(free = 5, "the disk is full"));
        };
        thread::Builder::new().name(thread.into()).spawn(run).unwrap().join().unwrap();
        io::read_to_string(reader).unwrap()
    }

    #[test]
    fn unknown_levels_are_refused() {
        for (typed, meant) in [
            ("warning", "warn"),
            (
                "WARNING, dynkv_node = Debug,dynkv_store=off,",
                "warn,dynkv_node=debug,dynkv_replica=debug,dynkv_datadir=debug,dynkv_store=off",
            ),
            ("off,quinn=warning", "off,quinn=warn"),
            ("dynkv_node::gc", "dynkv_node::gc=trace"),
            ("dynkv_node::moves::reconfig::copy=info", "dynkv_node::moves::reconfig::copy=info"),
        ] {
            assert_eq!(parse("log", typed).unwrap(), meant.parse().unwrap(), "{typed}");
        }
        for typed in ["verbose", "info,inof", "dynkv_node=loud", "dynkv_node:debug x"] {
            assert!(parse("log", typed).unwrap_err().to_string().contains("no level"), "{typed}");
        }
    }

    #[test]
    fn lines_name_the_node_if_several_share_the_process() {
        let text = |thread| logged(thread, LogFormat::Text);
        assert!(text("node n1").starts_with("n1: 20"), "{}", text("node n1"));
        assert!(text("node n1 disk").starts_with("n1: 20"), "{}", text("node n1 disk"));
        assert!(text("main").starts_with("20"), "{}", text("main"));
        let json =
            |thread| -> Value { serde_json::from_str(&logged(thread, LogFormat::Json)).unwrap() };
        assert_eq!(json("node n1")["this_node"], "n1");
        assert_eq!(json("node n1")["message"], "the disk is full");
        assert_eq!(json("main").get("this_node"), None);
    }
}
