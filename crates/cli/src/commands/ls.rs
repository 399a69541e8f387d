//! `dyn ls`

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use data_encoding::HEXLOWER_PERMISSIVE;
use dynkv_admin::address::{check_bare, key_cell, key_in, show_key};
use dynkv_client::proto::{DEFAULT_BUCKET, check_bucket_name};
use dynkv_client::{Client, List};
use serde_json::json;
use tokio::time::timeout;

use crate::error::CliError;
use crate::exit::Exit;
use crate::quorum::DataConnection;
use crate::{json, output, text};

/// How long an empty list waits for the names of other buckets.
const BUCKETS_WITHIN: Duration = Duration::from_secs(2);

/// List the keys of a bucket
///
/// Prints each key as BUCKET/KEY, which is how `get` and `delete` read it. The keys come in no
/// particular order unless you give --ordered or a range. The last line, on stderr, says whether
/// the list is complete: whether enough replicas answered in every partition that no acknowledged
/// write can be missing. If not, the exit code is 5.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// BUCKET, or BUCKET/PREFIX
    #[arg(default_value = DEFAULT_BUCKET)]
    bucket: String,
    /// List this bucket, and print its keys without it, as `get --bucket` reads them
    #[arg(long = "bucket", value_name = "BUCKET", conflicts_with = "bucket")]
    bare: Option<String>,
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
    /// Continue a list that --limit has cut off: give its last key as it was printed, and ask for
    /// the same order
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Print keys in hexadecimal, as `get --key-hex` reads them. The keys of --from, --before and
    /// --after are then hexadecimal, too
    #[arg(long)]
    key_hex: bool,
    /// End each key with a zero byte, for `xargs -0` and `--stdin -0`
    #[arg(short = '0', long, conflicts_with = "json")]
    null: bool,
    /// Print each key as JSON: {"bucket": ..., "key": ...}, with "key_hex" for a key that is not
    /// UTF-8
    #[arg(long, conflicts_with = "key_hex")]
    json: bool,
    #[command(flatten)]
    connection: DataConnection,
}

impl Ls {
    pub(crate) async fn run(mut self) -> Result<Exit, CliError> {
        if let Some(bucket) = &self.bare {
            self.bucket.clone_from(bucket);
        } else {
            self.read_addresses()?;
        }
        let is_raw = !self.json && !self.key_hex && !io::stdout().is_terminal();
        check_bucket_name(&self.bucket)?;
        let client = self.connection.client().await?;
        let mut list = self.select(client.list(&self.bucket))?;
        let (limit, mut is_whole, mut last) = (self.limit.unwrap_or(u64::MAX), true, None);
        let (mut pages, mut keys, mut failed) = (0u64, 0u64, 0u64);
        let (mut first_error, mut left_out) = (None, 0);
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
                    let mut lines = Vec::new();
                    for key in &page.keys {
                        if is_raw && self.breaks_line(key) {
                            left_out += 1;
                        } else {
                            lines.extend(self.line(key, is_raw));
                        }
                    }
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
            None if left_out > 0 => Err(CliError::Unknown(format!(
                "{what}: incomplete, without {} that would look like several: add {}",
                text::count(left_out, "key"),
                if self.null { "--key-hex" } else { "-0 or --key-hex" }
            ))),
            None if is_whole && keys == limit => {
                let count = text::count(keys, "key");
                let after = self.after_option(&last.unwrap_or_default());
                output::note(format_args!("complete up to {count}; continue with {after}"));
                Ok(Exit::Ok)
            }
            None if list.is_complete() => {
                if keys == 0 && self.may_mean_another_bucket() {
                    self.name_other_buckets(&client).await;
                }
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
    }

    /// Takes the prefix out of `BUCKET/PREFIX`, and the bucket out of `--after`.
    fn read_addresses(&mut self) -> Result<(), CliError> {
        if let Some((bucket, prefix)) = self.bucket.clone().split_once('/') {
            if !prefix.is_empty() && !self.prefix.is_empty() {
                return Err(CliError::Usage("give the prefix once: leave out --prefix".into()));
            }
            self.bucket = bucket.into();
            self.prefix += prefix;
        }
        for bound in self.from.iter().chain(&self.before) {
            let advice = "give --from and --before without the bucket, or list with --bucket";
            check_bare(&self.bucket, bound.as_bytes(), advice)?;
        }
        if let Some(after) = self.after.as_mut().filter(|after| !after.is_empty()) {
            let Some(key) = key_in(&self.bucket, after.as_bytes()) else {
                return Err(CliError::Usage(format!(
                    "--after '{}' is not in the bucket: write {}/KEY, as the list has printed it",
                    show_key(after.as_bytes()),
                    self.bucket
                )));
            };
            *after = String::from_utf8_lossy(key).into_owned();
        }
        Ok(())
    }

    /// Whether an empty list suggests a forgotten or mistyped bucket. A script that names its
    /// bucket is spared the search for others.
    fn may_mean_another_bucket(&self) -> bool {
        let has_range = self.from.is_some() || self.before.is_some() || self.after.is_some();
        let is_whole = self.prefix.is_empty() && !has_range;
        is_whole && (self.bucket == DEFAULT_BUCKET || io::stderr().is_terminal())
    }

    async fn name_other_buckets(&self, client: &Client) {
        let search = client.list_buckets().timeout(BUCKETS_WITHIN / 2);
        let names = timeout(BUCKETS_WITHIN, search).await.ok().and_then(Result::ok);
        let names = names.unwrap_or_default();
        let others = names.buckets.iter().filter(|name| **name != self.bucket);
        let advice = match text::some(others.map(|name| text::printable(name))) {
            others if !others.is_empty() => format!("try `dyn ls BUCKET` with one of: {others}"),
            _ if names.complete => return,
            _ => "`dyn bucket list` shows the other buckets".into(),
        };
        output::note(format_args!("bucket '{}' has no keys; {advice}", self.bucket));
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
        let start = self.line_start();
        let is_plain = |text: &&str| !text.contains(|c: char| c.is_control() || c == '\'');
        match str::from_utf8(key).ok().filter(is_plain) {
            Some(key) if !self.key_hex => {
                format!("--after='{}{key}'", start.replace('\'', r"'\''"))
            }
            _ => {
                let has_text = !self.key_hex && (self.from.is_some() || self.before.is_some());
                let range = if has_text { ", and the range in hexadecimal" } else { "" };
                let after = text::quoted(&(start + &key_cell(key, true)));
                format!("--key-hex --after={after}{range}")
            }
        }
    }

    /// Whether a part of the key could be taken for another key.
    fn breaks_line(&self, key: &[u8]) -> bool {
        key.iter().any(|byte| *byte == 0 || !self.null && b"\n\r".contains(byte))
    }

    /// The text before each key.
    fn line_start(&self) -> String {
        if self.bare.is_some() { String::new() } else { format!("{}/", self.bucket) }
    }

    /// A raw key keeps its control characters.
    fn line(&self, key: &[u8], is_raw: bool) -> Vec<u8> {
        if self.json {
            return format!("{}\n", json::of_key(&self.bucket, key, json!({}))).into_bytes();
        }
        let mut line = self.line_start().into_bytes();
        line.extend(if is_raw { key.to_vec() } else { key_cell(key, self.key_hex).into_bytes() });
        line.push(if self.null { 0 } else { b'\n' });
        line
    }
}
