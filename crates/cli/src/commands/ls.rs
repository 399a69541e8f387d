//! `dyn ls`

use std::io::{self, IsTerminal};

use clap::Args;
use dynkv_client::proto::{DEFAULT_BUCKET, check_bucket_name};
use serde_json::{Map, Value};

use crate::address::key_cell;
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::{json, output, text};

/// List the keys of a bucket
///
/// Prints the keys as they arrive, in no particular order. The last line, on stderr, says whether
/// the list is complete: whether enough replicas answered in every partition that no acknowledged
/// write can be missing. If not, the exit code is 5.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// The bucket
    #[arg(default_value = DEFAULT_BUCKET)]
    bucket: String,
    /// Only keys that begin with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Print keys in hexadecimal, as `get --key-hex` reads them
    #[arg(long)]
    key_hex: bool,
    /// Print each key as JSON: {"key": ...}, or {"key_hex": ...} for one that is not UTF-8
    #[arg(long, conflicts_with = "key_hex")]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Ls {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        check_bucket_name(&self.bucket)?;
        block_on(async {
            let client = self.connection.client().await?;
            let mut list = client.list(&self.bucket).prefix(self.prefix.clone());
            let (mut pages, mut keys, mut failed) = (0u64, 0u64, 0u64);
            let mut first_error = None;
            while let Some(page) = list.next().await {
                match page {
                    Ok(page) => {
                        pages += 1;
                        keys += page.keys.len() as u64;
                        // One write for a whole page: one for each key would take most of the time.
                        let lines: Vec<u8> =
                            page.keys.iter().flat_map(|key| self.line(key)).collect();
                        output::data(&lines)?;
                    }
                    Err(error) => {
                        failed += 1;
                        first_error.get_or_insert(error);
                    }
                }
            }
            let what = format!("ls {}", self.bucket);
            match first_error {
                None if list.is_complete() => {
                    output::note(format_args!("complete: {}", text::count(keys, "key")));
                    Ok(Exit::Ok)
                }
                None => Err(CliError::Unknown(format!(
                    "{what}: incomplete, with {}: too few replicas answered in some partitions; see `dyn diag`, then repeat",
                    text::count(keys, "key")
                ))),
                Some(source) if pages == 0 => Err(CliError::Request { what, source }),
                Some(source) => Err(CliError::Unknown(format!(
                    "{what}: incomplete, with {}: {} failed, the first one with: {source}",
                    text::count(keys, "key"),
                    text::count(failed, "partition")
                ))),
            }
        })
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
