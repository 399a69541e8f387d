//! `dyn delete`

use clap::Args;
use dynkv_admin::address::Address;
use dynkv_admin::with_quorum;
use dynkv_client::proto::Digest;
use dynkv_client::typed::parse_tag;
use dynkv_client::{Context, Trace};

use crate::commands::map::acknowledged;
use crate::commands::put::{print_failure, replace};
use crate::connection::block_on;
use crate::context::ContextArgument;
use crate::error::CliError;
use crate::exit::Exit;
use crate::keys::{Keys, Outcome};
use crate::quorum::{DataConnection, ReadQuorum, WriteQuorum};
use crate::trace::{self, TraceOption};
use crate::{json, output};

/// Delete keys
///
/// Reads the key first and deletes what it holds, siblings included. With --context it deletes
/// exactly what the context covers: values that were written since then stay, unless the bucket
/// has delete_wins or the Redis port has written them. `dyn bucket empty` deletes all keys of a
/// bucket, or those with a prefix.
///
/// With several keys, stderr names each one that was not deleted. The exit code is 5 if only some
/// have failed, and 1 if none has failed but one did not exist.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    context: ContextArgument,
    /// Delete only if the key is unchanged since the `get --json` that printed this tag; otherwise
    /// the exit code is 8
    #[arg(long, value_name = "TAG", value_parser = parse_tag)]
    if_tag: Option<Digest>,
    #[command(flatten)]
    read_quorum: ReadQuorum,
    #[command(flatten)]
    quorum: WriteQuorum,
    /// Print the result as JSON, or else {"error": ..., "exit_code": ...}
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    trace: TraceOption,
    #[command(flatten)]
    connection: DataConnection,
}

impl Delete {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let trace = self.trace.start();
        let of_one = [
            ("--context", self.context.is_given()),
            ("--if-tag", self.if_tag.is_some()),
            ("--trace", trace.is_some()),
        ];
        let only = self.keys.only(&of_one)?;
        if self.keys.is_dry_run() {
            return block_on(self.keys.preview(self.json));
        }
        let Some(address) = only else { return block_on(self.run_many()) };
        self.run_one(&address, trace).inspect_err(|error| print_failure(&address, error, self.json))
    }

    fn run_one(&self, address: &Address, trace: Option<Trace>) -> Result<Exit, CliError> {
        let given: Option<Context> = self.context.read()?;
        let ended = block_on(async {
            let client = self.connection.client().await?;
            let mut delete = client.delete(&address.bucket, address.key.clone());
            if let Some(tag) = self.if_tag {
                delete = delete.if_tag(tag);
            }
            if let Some(trace) = &trace {
                delete = delete.trace(trace);
            }
            let delete = with_quorum!(delete, self.quorum);
            let failed = CliError::of(format!("delete {address}"));
            let (stored, deleted) = match given {
                Some(context) => (delete.context(&context).await.map_err(failed)?, None),
                None => replace(delete.replacing(), self.read_quorum, "delete", address).await?,
            };

            if deleted.is_some_and(|deleted| deleted > 1) {
                output::note(format_args!("{address}: deleted {} siblings", deleted.unwrap_or(0)));
            }
            if self.json {
                let stored = json::stored(address, &stored, deleted);
                output::json(&trace::add(stored, trace.as_ref()))?;
            } else {
                output::confirm(format_args!("deleted {address}: {}", acknowledged(&stored)));
            }
            Ok(Exit::Ok)
        });
        if !self.json || ended.is_err() {
            trace::show(trace.as_ref());
        }
        ended
    }

    async fn run_many(&self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let Delete { read_quorum, quorum, json: as_json, .. } = *self;
        let delete = |address: Address| {
            let write = with_quorum!(client.delete(&address.bucket, address.key.clone()), quorum);
            async move {
                let deleted = replace(write.replacing(), read_quorum, "delete", &address).await;
                let (stored, count) = deleted.map_err(|error| match error {
                    // Without "nothing was deleted", which does not hold for the other keys.
                    CliError::NotFound(_) => {
                        CliError::NotFound(format!("{address} does not exist"))
                    }
                    other => other,
                })?;
                let line = as_json.then(|| format!("{}\n", json::stored(&address, &stored, count)));
                Ok(Outcome::new(Exit::Ok, line.unwrap_or_default()))
            }
        };
        self.keys.run(("deleted", true), as_json, delete).await
    }
}
