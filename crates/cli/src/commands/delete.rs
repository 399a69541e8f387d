//! `dyn delete`

use clap::Args;
use dynkv_client::Context;
use dynkv_client::proto::Digest;
use dynkv_client::typed::parse_tag;

use crate::address::Address;
use crate::commands::put::{note_duplicate, read_current};
use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;
use crate::quorum::{DataConnection, WriteQuorum, with_quorum};
use crate::trace::{self, TraceOption};
use crate::value::context_text;
use crate::{json, output, text};

/// Delete a key
///
/// Reads the key first and deletes what it holds, siblings included. With --context it deletes
/// exactly what the context covers: values that were written since then stay, unless the bucket
/// has delete_wins.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// BUCKET/KEY, separated by the first slash; without a slash the bucket is `default`
    key: String,
    /// Delete exactly what this context covers; `get --json` and `put --json` print it. @FILE
    /// reads it from a file
    #[arg(long, value_name = "TOKEN", value_parser = context_text)]
    context: Option<String>,
    /// Delete only if the key is unchanged since the `get --json` that printed this tag; otherwise
    /// the exit code is 3
    #[arg(long, value_name = "TAG", value_parser = parse_tag)]
    if_tag: Option<Digest>,
    #[command(flatten)]
    quorum: WriteQuorum,
    /// The key is written in hexadecimal
    #[arg(long)]
    key_hex: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    trace: TraceOption,
    #[command(flatten)]
    connection: DataConnection,
}

impl Delete {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let address = Address::parse(&self.key, self.key_hex)?;
        let given: Option<Context> = self.context.as_deref().map(str::parse).transpose()?;
        let trace = self.trace.start();
        let ended = block_on(async {
            let client = self.connection.client().await?;
            let (context, deleted) = match given {
                Some(context) => (context, None),
                None => {
                    let get = client.get(&address.bucket, address.key.clone()).before_delete();
                    let current = read_current(get, &address, trace.as_ref()).await?;
                    if current.is_absent() && current.homes > 0 && self.if_tag.is_none() {
                        // Otherwise a slow edit would bring back a session that has just expired.
                        if client.view().buckets().delete_wins(&address.bucket)
                            && current.has_open_life()
                        {
                            let delete = client.delete(&address.bucket, address.key.clone());
                            with_quorum!(delete.context(&current.context), self.quorum)
                                .await
                                .map_err(CliError::of(format!("delete {address}")))?;
                        }
                        return Err(CliError::NotFound(format!(
                            "{address} does not exist: nothing was deleted"
                        )));
                    }
                    (current.context, Some(current.siblings.len()))
                }
            };
            let mut delete = client.delete(&address.bucket, address.key.clone()).context(&context);
            if let Some(tag) = self.if_tag {
                delete = delete.if_tag(tag);
            }
            if let Some(trace) = &trace {
                delete = delete.trace(trace);
            }
            let stored = with_quorum!(delete, self.quorum)
                .await
                .map_err(CliError::of(format!("delete {address}")))?;

            if deleted.is_some_and(|deleted| deleted > 1) {
                output::note(format_args!("{address}: deleted {} siblings", deleted.unwrap_or(0)));
            }
            if stored.possible_duplicate {
                note_duplicate(&address);
            }
            if self.json {
                let stored = json::stored(&address, &stored, deleted);
                output::json(&trace::add(stored, trace.as_ref()))?;
            } else {
                let (nodes, disks) = (text::count(stored.replicas.into(), "node"), stored.durable);
                output::confirm(format_args!(
                    "deleted {address}: acknowledged by {nodes} ({disks} from disk)"
                ));
            }
            Ok(Exit::Ok)
        });
        if !self.json || ended.is_err() {
            trace::show(trace.as_ref());
        }
        ended
    }
}
