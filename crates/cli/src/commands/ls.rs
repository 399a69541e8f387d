//! `dyn ls`

use std::io::{self, IsTerminal};

use clap::Args;
use data_encoding::HEXLOWER_PERMISSIVE;
use dynkv_client::List;
use dynkv_client::proto::{DEFAULT_BUCKET, check_bucket_name};
use serde_json::{Map, Value};

use crate::address::key_cell;
use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;
use crate::quorum::DataConnection;
use crate::{json, output, text};

/// List the keys of a bucket
///
/// Prints the keys as they arrive, in no particular order unless you give --ordered or a range. The
/// last line, on stderr, says whether the list is complete: whether enough replicas answered in
/// every partition that no acknowledged write can be missing. If not, the exit code is 5.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// The bucket
    #[arg(default_value = DEFAULT_BUCKET)]
    bucket: String,
    /// Only keys that begin with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Sort the keys by their bytes
    #[arg(long)]
    ordered: bool,
    /// Only this key and greater ones, in order
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// Only keys that are less than this one, in order
    #[arg(long, value_name = "KEY")]
    before: Option<String>,
    /// Print at most this many keys
    #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Continue a list that --limit has cut off: give its last key, and ask for the same order
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Print keys in hexadecimal, as `get --key-hex` reads them. The keys of --from, --before and
    /// --after are then hexadecimal, too
    #[arg(long)]
    key_hex: bool,
    /// Print each key as JSON: {"key": ...}, or {"key_hex": ...} for one that is not UTF-8
    #[arg(long, conflicts_with = "key_hex")]
    json: bool,
    #[command(flatten)]
    connection: DataConnection,
}

impl Ls {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        check_bucket_name(&self.bucket)?;
        block_on(async {
            let client = self.connection.client().await?;
            let mut list = self.select(client.list(&self.bucket))?;
            let (limit, mut is_whole, mut last) = (self.limit.unwrap_or(u64::MAX), true, None);
            let (mut pages, mut keys, mut failed) = (0u64, 0u64, 0u64);
            let mut first_error = None;
            while keys < limit
                && let Some(page) = list.next().await
            {
                match page {
                    Ok(mut page) => {
                        page.keys.truncate(usize::try_from(limit - keys).unwrap_or(usize::MAX));
                        is_whole &= page.complete;
                        pages += 1;
                        keys += page.keys.len() as u64;
                        // One write for a whole page: one for each key would take most of the time.
                        let lines: Vec<u8> =
                            page.keys.iter().flat_map(|key| self.line(key)).collect();
                        output::data(&lines)?;
                        last = page.keys.pop().or(last);
                    }
                    Err(error) => {
                        failed += 1;
                        first_error.get_or_insert(error);
                    }
                }
            }
            let what = format!("ls {}", self.bucket);
            match first_error {
                None if is_whole && keys == limit => {
                    let count = text::count(keys, "key");
                    let after = self.after_option(&last.unwrap_or_default());
                    output::note(format_args!("complete up to {count}; continue with {after}"));
                    Ok(Exit::Ok)
                }
                None if list.is_complete() => {
                    output::note(format_args!("complete: {}", text::count(keys, "key")));
                    Ok(Exit::Ok)
                }
                None => Err(CliError::Unknown(format!(
                    "{what}: incomplete, with {}: too few replicas answered in some partitions; see `dyn diag`, then repeat",
                    text::count(keys, "key")
                ))),
                Some(source) if pages == 0 => Err(CliError::Request { what, source }),
                Some(source) if self.is_ordered() => Err(CliError::Unknown(format!(
                    "{what}: ended early, after {}: {source}",
                    text::count(keys, "key")
                ))),
                Some(source) => Err(CliError::Unknown(format!(
                    "{what}: incomplete, with {}: {} failed, the first one with: {source}",
                    text::count(keys, "key"),
                    text::count(failed, "partition")
                ))),
            }
        })
    }

    fn is_ordered(&self) -> bool {
        self.ordered || self.from.is_some() || self.before.is_some()
    }

    /// Applies the options to a list.
    fn select(&self, list: List) -> Result<List, CliError> {
        let key = |text: &Option<String>| match text.as_deref() {
            Some(text) if self.key_hex => {
                HEXLOWER_PERMISSIVE.decode(text.as_bytes()).map_err(|_| {
                    let advice = "with --key-hex, write two hexadecimal digits for each byte";
                    CliError::Usage(format!("'{text}' is not a key: {advice}"))
                })
            }
            text => Ok(text.unwrap_or_default().into()),
        };
        let mut list = list.prefix(self.prefix.clone()).after(key(&self.after)?);
        if self.is_ordered() {
            list = list.ordered().from(key(&self.from)?).before(key(&self.before)?);
        }
        if let Some(limit) = self.limit {
            list = list.page_keys(u32::try_from(limit).unwrap_or(u32::MAX));
        }
        // One partition after the other, so that --after can continue the list.
        Ok(if self.limit.is_some() || self.after.is_some() { list.concurrency(1) } else { list })
    }

    /// The option that continues a list after `key`, as a shell reads it.
    fn after_option(&self, key: &[u8]) -> String {
        let is_plain = |text: &&str| !text.contains(|c: char| c.is_control() || c == '\'');
        match str::from_utf8(key).ok().filter(is_plain) {
            Some(text) if !self.key_hex => format!("--after='{text}'"),
            _ => {
                let has_text = !self.key_hex && (self.from.is_some() || self.before.is_some());
                let range = if has_text { ", and the range in hexadecimal" } else { "" };
                format!("--key-hex --after={}{range}", HEXLOWER_PERMISSIVE.encode(key))
            }
        }
    }

    fn line(&self, key: &[u8]) -> Vec<u8> {
        let mut line = if self.json {
            let mut object = Map::new();
            json::add_key(&mut object, key);
            Value::from(object).to_string().into_bytes()
        } else if self.key_hex || io::stdout().is_terminal() {
            key_cell(key, self.key_hex).into_bytes()
        } else {
            // A pipe gets the key as it is, control characters included.
            key.to_vec()
        };
        line.push(b'\n');
        line
    }
}
