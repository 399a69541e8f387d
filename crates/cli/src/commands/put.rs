//! `dyn put`

use clap::Args;
use dynkv_admin::address::Address;
use dynkv_admin::with_quorum;
use dynkv_client::proto::{Buckets, Digest, Lifetime};
use dynkv_client::typed::{parse_tag, parse_ttl};
use dynkv_client::{Context, Error, Replace, ReplaceError, Stored};

use crate::commands::map::acknowledged;
use crate::connection::block_on;
use crate::context::ContextArgument;
use crate::error::CliError;
use crate::exit::Exit;
use crate::quorum::{DataConnection, ReadQuorum, WriteQuorum};
use crate::trace::{self, TraceOption};
use crate::value::ValueArgument;
use crate::{json, output};

/// Write a value
///
/// Reads the key first and replaces what it holds, siblings included. If another client writes the
/// key at the same moment, both values are kept, as siblings. With --context the value replaces
/// exactly what the context covers, with --blind it replaces nothing.
///
/// If the condition of --if-absent or --if-tag does not hold, nothing is written, and the exit code
/// is 8. If several such puts race, only one succeeds. Without a majority of the key's home
/// replicas, they are refused with exit code 3.
#[derive(Debug, Args)]
pub(crate) struct Put {
    /// BUCKET/KEY, separated by the first slash; without a slash the bucket is `default`
    key: String,
    #[command(flatten)]
    pub(crate) value: ValueArgument,
    #[command(flatten)]
    context: ContextArgument,
    /// Do not read the key first: the value becomes a sibling of the existing values
    #[arg(long, conflicts_with_all = ["context", "context_file"])]
    blind: bool,
    /// Write only if the key has no value
    #[arg(long, conflicts_with_all = ["blind", "if_tag"])]
    if_absent: bool,
    /// Write only if the key is unchanged since the `get --json` that printed this tag
    #[arg(long, value_name = "TAG", value_parser = parse_tag, conflicts_with = "blind")]
    if_tag: Option<Digest>,
    /// Let the value expire after this time, for example 30m or 7d, or never with the word `none`
    /// [default: the bucket's]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Lifetime>,
    /// A MIME type to store with the value
    #[arg(long, value_name = "TYPE", default_value = "", hide_default_value = true)]
    content_type: String,
    /// Metadata to store with the value; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_meta)]
    meta: Vec<(String, String)>,
    #[command(flatten)]
    read_quorum: ReadQuorum,
    #[command(flatten)]
    quorum: WriteQuorum,
    /// The key is written in hexadecimal
    #[arg(long)]
    key_hex: bool,
    /// Print what was stored as JSON, or else {"error": ..., "exit_code": ...}
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    trace: TraceOption,
    #[command(flatten)]
    connection: DataConnection,
}

impl Put {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        let address = Address::parse(&self.key, self.key_hex)?;
        self.write(&address).inspect_err(|error| print_failure(&address, error, self.json))
    }

    fn write(&self, address: &Address) -> Result<Exit, CliError> {
        let given: Option<Context> = self.context.read()?;
        let source = self.value.open()?;
        let trace = self.trace.start();
        let ended = block_on(async {
            let client = self.connection.client().await?;
            let limit = client.view().buckets().get(&address.bucket).value_bytes_max;
            let value = source.read(&address.bucket, u64::from(limit))?;
            let if_tag = self.if_tag.or(self.if_absent.then(Digest::default));
            let mut put = client
                .put(&address.bucket, address.key.clone(), value)
                .content_type(&self.content_type)
                .lifetime(self.ttl.unwrap_or_default());
            if let Some(tag) = if_tag {
                put = put.if_tag(tag);
            }
            if let Some(context) = &given {
                put = put.context(context);
            }
            if let Some(trace) = &trace {
                put = put.trace(trace);
            }
            for (name, value) in &self.meta {
                put = put.meta(name, value);
            }
            let put = with_quorum!(put, self.quorum);
            // A conditional write replaces all values without a context.
            let (stored, replaced) = if given.is_some() || self.blind || if_tag.is_some() {
                (put.await.map_err(CliError::of(format!("put {address}")))?, None)
            } else {
                check_may_read_anew(client.view().buckets(), &address.bucket)?;
                replace(put.replacing(), self.read_quorum, "put", address).await?
            };

            if let Some(count @ 2..) = replaced {
                output::note(format_args!("{address}: replaced {count} siblings with this value"));
            }
            if self.json {
                let tag = serde_json::json!({"tag": stored.tag().to_string()});
                let stored = json::merged(json::stored(address, &stored, replaced), tag);
                output::json(&trace::add(stored, trace.as_ref()))?;
            } else {
                output::confirm(format_args!("stored {address}: {}", acknowledged(&stored)));
            }
            Ok(Exit::Ok)
        });
        if !self.json || ended.is_err() {
            trace::show(trace.as_ref());
        }
        ended
    }
}

/// A put that reads the key itself could bring back a deleted session.
fn check_may_read_anew(buckets: &Buckets, bucket: &str) -> Result<(), CliError> {
    if buckets.delete_wins(bucket) && buckets.get(bucket).require_context {
        return Err(CliError::Usage(format!(
            "bucket '{bucket}' has delete_wins and require_context, so a put must say what it replaces: add --context or --if-tag from `dyn get --json`, or --if-absent for a new key"
        )));
    }
    Ok(())
}

/// Runs a write that reads first. Also returns the number of values that it has replaced.
pub(crate) async fn replace(
    write: Replace,
    quorum: ReadQuorum,
    command: &str,
    address: &Address,
) -> Result<(Stored, Option<usize>), CliError> {
    let replaced =
        quorum.set(write, Replace::r, Replace::pr).await.map_err(|error| match error {
            ReplaceError::Read(mut source) => {
                if let Error::NotDone { message, .. } = &mut source {
                    *message = message.replace("read with a smaller -r", "use a smaller -w and -r");
                }
                let what = format!(
                    "{address}: nothing was changed in this key, because reading it failed"
                );
                CliError::Request { what, source }
            }
            ReplaceError::Absent(_) => {
                CliError::NotFound(format!("{address} does not exist: nothing was deleted"))
            }
            ReplaceError::Unmet(_) => CliError::Refused(format!("{address}: {error}")),
            ReplaceError::Write { error, .. } => {
                CliError::of(format!("{command} {address}"))(*error)
            }
        })?;
    Ok((replaced.stored, Some(replaced.values)))
}

/// Prints the error of a write as its result, if that is JSON. Stderr gets the message in any case.
pub(crate) fn print_failure(address: &Address, error: &CliError, as_json: bool) {
    if as_json {
        // A closed stdout must not replace the exit code of the write.
        let _ = output::json(&json::failure(Some(address), error));
    }
}

fn parse_meta(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.into(), value.into())),
        _ => Err("write NAME=VALUE".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_split_at_the_first_equals_sign() {
        assert_eq!(parse_meta("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert_eq!(parse_meta("a="), Ok(("a".into(), String::new())));
        assert!(parse_meta("a").is_err() && parse_meta("=b").is_err());
    }
}
