//! `dyn get`

use std::fmt::Write;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use dynkv_admin::address::Address;
use dynkv_client::proto::Lifetime;
use dynkv_client::{Client, Fetched, Sibling};

use crate::commands::touch;
use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;
use crate::expiry::{self, time_left};
use crate::fields;
use crate::files::{self, Access};
use crate::keys::{Keys, Outcome, first_column};
use crate::quorum::{DataConnection, ReadQuorum};
use crate::trace::{self, TraceOption};
use crate::{json, output, text};

/// Read values
///
/// Prints the bytes of the value and nothing else. A key with siblings (values written at the same
/// time) prints no value: stderr lists them, and the exit code is 4. If the key does not exist, the
/// exit code is 1. If nothing is found while all home replicas of the key are down, the read fails
/// with exit code 3. Stderr tells when a value expires, and if it was deleted at the same time as
/// it was written. A map or a set is printed as by `dyn map get`.
///
/// With several keys or --stdin, each line begins with BUCKET/KEY and a tab. The value follows,
/// with the escapes of `printf %b` for control characters. A map, a set or a counter has a line for
/// each field instead, which continues as in `dyn map get`: with the field's name and, unless its
/// value is empty, a third column. Stderr names the keys that are absent, have siblings or have
/// failed, but tells no expiries. The exit code is 5 if only some keys have failed.
#[derive(Debug, Args)]
pub(crate) struct Get {
    #[command(flatten)]
    keys: Keys,
    /// Write the value to this file instead of stdout. An existing file keeps its owner, mode and
    /// ACL
    #[arg(short, long, value_name = "FILE", conflicts_with = "json")]
    output: Option<PathBuf>,
    /// Also let the key live at least this long from now, like `dyn touch`: give a time such as
    /// 30m, or the word `bucket` for the bucket's ttl
    #[arg(long, value_name = "TIME", value_parser = expiry::parse_limited)]
    touch: Option<Lifetime>,
    #[command(flatten)]
    quorum: ReadQuorum,
    /// With --touch: how many nodes must acknowledge [default: the bucket's]
    #[arg(short, value_name = "N", help_heading = "Quorum", requires = "touch",
        value_parser = crate::quorum::parse_count)]
    w: Option<u8>,
    /// Print all values and the context as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    trace: TraceOption,
    #[command(flatten)]
    connection: DataConnection,
}

fn absence(address: &Address, fetched: &Fetched) -> String {
    let replicas = text::count(fetched.replicas.into(), "replica");
    format!("{address} does not exist ({replicas} answered)")
}

impl Get {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let trace = self.trace.start();
        let of_one = [("--output", self.output.is_some()), ("--trace", trace.is_some())];
        let only = self.keys.only(&of_one)?;
        if self.keys.is_dry_run() {
            return block_on(self.keys.preview(self.json));
        }
        let Some(address) = only else { return block_on(self.run_many()) };
        let fetched = block_on(async {
            let mut get = self.request(&self.connection.client().await?, &address);
            if let Some(trace) = &trace {
                get = get.trace(trace);
            }
            get.await.map_err(touch::failure(format!("get {address}")))
        });
        if !self.json || fetched.is_err() {
            trace::show(trace.as_ref());
        }
        let fetched = fetched?;

        if self.json {
            output::json(&trace::add(json::fetched(&address, &fetched), trace.as_ref()))?;
        }
        if let Some(fields) = fields::of(&fetched) {
            match &self.output {
                _ if self.json => {}
                Some(path) => {
                    files::output(path, fields::lines(&fields).as_bytes(), Access::Public)?;
                }
                None => output::data(fields::lines(&fields).as_bytes())?,
            }
            if !self.json {
                expiry::note(&address, &fetched);
            }
            return Ok(Exit::Ok);
        }
        let ended = match (&fetched.siblings[..], &self.output) {
            ([], _) => {
                if !self.json {
                    output::note(format_args!("dyn: {}", absence(&address, &fetched)));
                }
                Ok(Exit::NotFound)
            }
            ([_], _) if self.json => Ok(Exit::Ok),
            ([only], Some(path)) => {
                files::output(path, &only.value, Access::Public).map(|()| Exit::Ok)
            }
            ([only], None) => {
                output::data(&only.value)?;
                output::data(line_end(&only.value, io::stdout().is_terminal()))?;
                Ok(Exit::Ok)
            }
            (_, _) => {
                if !self.json {
                    output::note(explain_siblings(&address, &fetched).trim_end());
                }
                Ok(Exit::Siblings)
            }
        };
        if !self.json {
            remarks(&fetched).for_each(|remark| output::note(format_args!("{address} {remark}")));
        }
        ended
    }

    fn request(&self, client: &Client, Address { bucket, key }: &Address) -> dynkv_client::Get {
        let get = self.quorum.apply(client.get(bucket, key.clone()));
        let get = self.touch.into_iter().fold(get, dynkv_client::Get::touch);
        self.w.into_iter().fold(get, dynkv_client::Get::w)
    }

    async fn run_many(&self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let (as_json, is_hex) = (self.json, self.keys.is_hex());
        let get = |address: Address| {
            let get = self.request(&client, &address);
            async move {
                let fetched =
                    get.await.map_err(|it| touch::failure(format!("get {address}"))(it))?;
                Ok(outcome(&address, &fetched, as_json, is_hex))
            }
        };
        self.keys.run(("read", self.touch.is_some()), as_json, get).await
    }
}

/// The outcome for one of several keys.
fn outcome(address: &Address, fetched: &Fetched, as_json: bool, is_hex: bool) -> Outcome {
    let (fields, count) = (fields::of(fetched), fetched.siblings.len());
    let exit = match count {
        0 => Exit::NotFound,
        2.. if fields.is_none() => Exit::Siblings,
        _ => Exit::Ok,
    };
    let json_line = as_json.then(|| format!("{}\n", json::fetched(address, fetched)));
    if let Some(line) = json_line {
        return Outcome::new(exit, line);
    }
    let key = first_column(address, is_hex);
    let line = |value: &str| format!("{key}\t{value}\n");
    match (fields, fetched.value()) {
        (Some(fields), _) => Outcome::new(exit, fields::lines(&fields).lines().map(line).collect()),
        (_, Some(value)) => Outcome::new(exit, line(&text::escaped(value))),
        _ if count == 0 => Outcome::note(exit, absence(address, fetched)),
        _ => Outcome::note(exit, format!("{address} has {count} siblings: --json prints them")),
    }
}

fn remarks(fetched: &Fetched) -> impl Iterator<Item = String> {
    let expiry = match &fetched.siblings[..] {
        [_] => expiry::describe(fetched),
        _ => None,
    };
    let deleted = "was also deleted, by a delete that its writer had not seen: delete it again if the delete should win";
    expiry.into_iter().chain(fetched.concurrent_delete.then(|| deleted.to_owned()))
}

/// A line break after the value at a terminal, so that the prompt does not follow the value.
/// Pipes get exactly the value.
fn line_end(value: &[u8], terminal: bool) -> &'static [u8] {
    if terminal && !value.ends_with(b"\n") { b"\n" } else { b"" }
}

fn explain_siblings(address: &Address, fetched: &Fetched) -> String {
    let count = fetched.siblings.len();
    let mut text = format!("dyn: {address} has {count} siblings, values written concurrently:\n");
    let mut siblings: Vec<&Sibling> = fetched.siblings.iter().collect();
    siblings.sort_by_key(|sibling| sibling.time);
    for sibling in siblings {
        let Sibling { value, dot, time, .. } = sibling;
        let size = text::bytes(value.len() as u64);
        let left = time_left(sibling).map(|left| format!("  expires {left}")).unwrap_or_default();
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "  {}  {}  {size}  {dot}{left}",
            preview(value),
            text::utc(time.wall_ms())
        );
    }
    text + "to resolve them: `get --json` prints all values and a context; merge the values, then `put` the result with --context TOKEN"
}

/// The beginning of a value, on one line.
fn preview(value: &[u8]) -> String {
    const CHARS_MAX: usize = 40;
    match str::from_utf8(value) {
        Ok(text) => {
            let shown: String = text.chars().take(CHARS_MAX).collect();
            let more = if shown.len() < text.len() { "..." } else { "" };
            format!("\"{}{more}\"", text::printable(&shown))
        }
        Err(_) => "(not text)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previews_are_short_and_on_one_line() {
        assert_eq!(preview(b"2 apples\n"), "\"2 apples\\n\"");
        assert_eq!(preview(&[0xff]), "(not text)");
        assert_eq!(preview("é".repeat(41).as_bytes()), format!("\"{}...\"", "é".repeat(40)));
    }

    #[test]
    fn only_a_terminal_gets_a_line_break() {
        assert_eq!(
            (line_end(b"2 apples", true), line_end(b"2 apples", false)),
            (&b"\n"[..], &b""[..])
        );
        assert_eq!(line_end(b"2 apples\n", true), b"");
    }
}
