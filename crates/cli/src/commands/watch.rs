//! `dyn watch`

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dynkv_admin::address::{Address, key_cell};
use dynkv_client::proto::{COUNTER_FIELD, DEFAULT_BUCKET, check_bucket_name};
use dynkv_client::{Cursor, Fetched, WatchEvent};
use dynkv_daemon::signals::Stop;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval};

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::{expiry, fields, json, output, text};

/// How often the cursor is saved. Each time costs a sync.
const SAVE_PERIOD: Duration = Duration::from_secs(1);

/// The characters of a value that a line shows.
const VALUE_CHARS_MAX: usize = 200;

/// Print the keys of a bucket, and then their changes
///
/// Prints `put BUCKET/KEY VALUE` or `gone BUCKET/KEY` until Ctrl-C, with tabs between them. The
/// latest state of each key arrives at least once; states in between may be left out. If changes
/// may have been missed, `reset` is printed, then all keys, then `synced`. A key that was not
/// printed between these two lines is gone. The value of a counter is its number. Stderr tells when
/// a key expires.
#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// The bucket
    #[arg(default_value = DEFAULT_BUCKET)]
    bucket: String,
    /// Watch this bucket, and print its keys without it, as `get --bucket` reads them
    #[arg(long = "bucket", value_name = "BUCKET", conflicts_with = "bucket")]
    bare: Option<String>,
    /// Only keys that begin with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Begin with the next change, without printing the existing keys
    #[arg(long)]
    skip_existing: bool,
    /// Continue from this cursor, which --json prints
    #[arg(long, value_name = "TOKEN")]
    cursor: Option<Cursor>,
    /// Continue from the cursor in this file if it exists, and keep the cursor there
    #[arg(long, value_name = "FILE", conflicts_with = "cursor")]
    cursor_file: Option<PathBuf>,
    /// Exit after this many changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print keys in hexadecimal, as `get --key-hex` reads them
    #[arg(long)]
    key_hex: bool,
    /// Print each event as JSON, with whole values and the cursor
    #[arg(long, conflicts_with = "key_hex")]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Watch {
    pub(crate) async fn run(mut self) -> Result<Exit, CliError> {
        if let Some(bucket) = &self.bare {
            self.bucket.clone_from(bucket);
        }
        check_bucket_name(&self.bucket)?;
        let mut saved = self.first_cursor()?;
        let client = self.connection.client().await?;
        let mut watch = client.watch(&self.bucket).prefix(self.prefix.clone());
        if let Some(cursor) = saved.clone() {
            watch = watch.cursor(cursor);
        }
        if self.skip_existing {
            watch = watch.skip_existing();
        }
        let (mut stop, mut left) = (Stop::listen()?, self.count.unwrap_or(u64::MAX));
        let mut save = interval(SAVE_PERIOD);
        save.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while left > 0 {
            let event = tokio::select! {
                biased;
                _ = stop.recv() => break,
                _ = save.tick(), if self.cursor_file.is_some() => {
                    self.save(watch.position(), &mut saved)?;
                    continue;
                }
                event = watch.next() => event,
            };
            let event = event.map_err(CliError::of(format!("watch {}", self.bucket)))?;
            left -= u64::from(matches!(event, WatchEvent::Change { .. }));
            if event == WatchEvent::Reset {
                self.save(watch.position(), &mut saved)?;
            }
            self.print(event, watch.position())?;
        }
        self.save(watch.position(), &mut saved).map(|()| Exit::Ok)
    }

    fn first_cursor(&self) -> Result<Option<Cursor>, CliError> {
        let Some(path) = &self.cursor_file else { return Ok(self.cursor.clone()) };
        match std::fs::read_to_string(path) {
            Ok(text) if text.trim().is_empty() => Ok(None),
            Ok(text) => text.parse().map(Some).map_err(|error| {
                CliError::Usage(format!("--cursor-file {}: {error}", path.display()))
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(CliError::file("read", path)(error)),
        }
    }

    fn save(&self, cursor: Option<&Cursor>, saved: &mut Option<Cursor>) -> Result<(), CliError> {
        if let (Some(path), Some(new)) = (&self.cursor_file, cursor)
            && cursor != saved.as_ref()
        {
            files::write(path, format!("{new}\n").as_bytes(), Access::Public)?;
            *saved = Some(new.clone());
        }
        Ok(())
    }

    fn print(&self, event: WatchEvent, cursor: Option<&Cursor>) -> Result<(), CliError> {
        let (name, more) = match event {
            WatchEvent::Change { key, fetched } if self.json => {
                let address = Address { bucket: self.bucket.clone(), key: key.into() };
                ("change", json::fetched(&address, &fetched))
            }
            WatchEvent::Change { key, fetched } => {
                let mut name = key_cell(&key, self.key_hex);
                if self.bare.is_none() {
                    name = format!("{}/{name}", self.bucket);
                }
                output::line(line(&name, &fetched))?;
                // A further column would look like a sibling.
                expiry::note(&Address { bucket: self.bucket.clone(), key: key.into() }, &fetched);
                return Ok(());
            }
            WatchEvent::Reset => ("reset", json!({})),
            WatchEvent::Synced => ("synced", json!({})),
            WatchEvent::Stalled { reason } if self.json => ("stalled", json!({"reason": reason})),
            WatchEvent::Stalled { reason } => {
                output::note(format_args!("dyn: the watch stalls: {}", text::one_line(&reason)));
                return Ok(());
            }
            _ if self.json => ("progress", json!({})),
            _ => return Ok(()),
        };
        if !self.json {
            return output::line(name);
        }
        let event = json::merged(json!({"event": name}), more);
        output::json(&json::merged(event, json!({"cursor": cursor.map(ToString::to_string)})))
    }
}

/// `put KEY VALUE`, with one column for each sibling, or `gone KEY`.
fn line(key: &str, fetched: &Fetched) -> String {
    let fields = fields::of(fetched).filter(|fields| fields.len() == 1);
    if let Some(count) = fields.and_then(|fields| fields.get(COUNTER_FIELD)?.quantity()) {
        return format!("put\t{key}\t{count}");
    }
    let mut line = format!("{}\t{key}", if fetched.is_absent() { "gone" } else { "put" });
    for sibling in &fetched.siblings {
        line.push('\t');
        line += &match (&sibling.element, str::from_utf8(&sibling.value)) {
            (Some(_), _) => return format!("put\t{key}\t(a map: see --json)"),
            (None, Ok(value)) => {
                let shown: String = value.chars().take(VALUE_CHARS_MAX).collect();
                text::printable(&shown) + if shown.len() < value.len() { "..." } else { "" }
            }
            (None, Err(_)) => format!("({}, not text)", text::bytes(sibling.value.len() as u64)),
        };
    }
    line
}
