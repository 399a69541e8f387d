//! `dyn bucket empty` and `dyn bucket drop`

use std::io::{self, BufRead, IsTerminal, Read};
use std::time::Instant;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use dynkv_admin::empty::{Emptying, Progress};
use dynkv_daemon::signals::Stop;
use serde_json::json;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::{json, output, text};

/// Longer than any name of a bucket.
const ANSWER_BYTES_MAX: u64 = 1024;

/// Delete all keys of a bucket, or those with a prefix
///
/// The last line says "complete" if every put that was acknowledged before is deleted. That needs
/// all members, and no partition may move. Otherwise it says "incomplete" and why, and the exit
/// code is 5. Puts during the command may stay; repeating it deletes them, too. Needs the
/// certificate of a writer of all buckets.
#[derive(Debug, Args)]
pub(crate) struct Empty {
    /// Delete only keys that begin with this text
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    #[command(flatten)]
    deletion: Deletion,
}

#[derive(Debug, Args)]
pub(crate) struct Deletion {
    /// The bucket
    bucket: String,
    /// The name of the bucket again [default: ask at the terminal]
    #[arg(long, value_name = "BUCKET")]
    confirm: Option<String>,
    /// How many keys to delete at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Empty {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        self.deletion.run(self.prefix.unwrap_or_default(), false).await
    }
}

impl Deletion {
    pub(super) async fn run(self, prefix: String, drops: bool) -> Result<Exit, CliError> {
        dynkv_client::proto::check_bucket_name(&self.bucket)?;
        let file = self.connection.file()?;
        self.confirm(&prefix, &file.cluster)?;
        let mut emptying = Emptying::new(&self.bucket);
        (emptying.prefix, emptying.drops) = (prefix.into(), drops);
        emptying.concurrency = self.concurrency.into();
        emptying.timeout = self.connection.timeout().unwrap_or(emptying.timeout);
        let client = self.connection.client_of(&file).await?;
        let (mut stop, started) = (Stop::listen()?, Instant::now());
        let bar = output::progress(0, "{spinner} {pos} keys deleted, {per_sec:0}");
        bar.tick();
        let report = |progress: &Progress| bar.set_position(progress.deleted);
        let ended = tokio::select! {
            ended = emptying.run(&client, report) => Some(ended),
            _ = stop.recv() => None,
        };
        let deleted = text::count(bar.position(), "key");
        bar.finish_and_clear();
        let Some(emptied) = ended.transpose()? else {
            output::note(format_args!(
                "dyn: incomplete: interrupted after {deleted}: repeat the command to continue"
            ));
            return Ok(Exit::Interrupted);
        };
        let took_ms = started.elapsed().as_millis() as u64;
        if self.json {
            let head = json!({"bucket": self.bucket, "took_ms": took_ms});
            output::json(&json::merged(head, json!(emptied)))?;
        }
        if let Some(reason) = &emptied.reason {
            let advice = if emptied.is_overtaken_drop() {
                ""
            } else {
                ": see `dyn diag`, then repeat the command"
            };
            return Err(CliError::Unknown(format!(
                "incomplete: deleted {deleted} of bucket {}, but {reason}{advice}",
                self.bucket
            )));
        }
        if !self.json {
            let reset = if drops { ", and reset its properties" } else { "" };
            output::note(format_args!(
                "complete: deleted {deleted} of bucket {} in {}{reset}",
                self.bucket,
                text::duration(took_ms)
            ));
        }
        Ok(Exit::Ok)
    }

    fn confirm(&self, prefix: &str, cluster: &str) -> Result<(), CliError> {
        let bucket = &self.bucket;
        let keys = match prefix {
            "" => "all keys".to_owned(),
            prefix => format!("the keys that begin with {prefix:?}"),
        };
        let what = format!("deletes {keys} of bucket {bucket} in cluster {cluster} for good");
        let answer = match &self.confirm {
            Some(name) => name.clone(),
            None if io::stdin().is_terminal() => {
                output::note(format_args!("This {what}. To go on, type the name of the bucket:"));
                let mut line = String::new();
                let read = io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut line);
                read.map_err(CliError::file("read", "stdin"))?;
                line.trim_end_matches(['\r', '\n']).to_owned()
            }
            None => {
                return Err(CliError::Usage(format!(
                    "this {what}: add --confirm with the name of the bucket"
                )));
            }
        };
        match answer == *bucket {
            true => Ok(()),
            false => Err(CliError::Usage(format!(
                "nothing was deleted: confirm with the name of the bucket, '{bucket}', not '{answer}'"
            ))),
        }
    }
}
