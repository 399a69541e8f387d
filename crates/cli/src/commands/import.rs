//! `dyn import`

use std::path::PathBuf;

use clap::Args;
use dynkv_client::proto::{Outcome, check_bucket_name};
use dynkv_daemon::signals::Stop;
use dynkv_import::{End, ImportOptions, Preview, Report, RowOptions, Tally};
use serde_json::json;

use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, text};

/// Import CSV, JSON, an export of dynkv, DynamoDB or etcd, or a folder of files
///
/// For CSV, TSV, JSON objects and the exports of DynamoDB, name the bucket and the key's column:
/// `dyn import products.csv --bucket products --key sku`. Each row becomes a JSON object, unless
/// --value names a column. The output of `etcdctl get -w json` needs only the bucket. Such a file
/// is checked first, and nothing is written if a row is ambiguous or a key is repeated. If the path
/// is a folder and --key is given, the rows of all its files are imported. Without --key, nothing
/// is imported: the command proposes options, and shows what each plausible reading would store.
///
/// Any other file is one that `dyn export` has written, or has one entry per line: {"key": ...,
/// "value": ...}, with "key_hex" or "value_base64" for binary data, and perhaps "bucket", and "ttl"
/// or "expires_ms". In a folder each file is an entry, and its relative path is the key. Entries
/// that are stored already are skipped, so an interrupted import continues when it is repeated.
/// Entries that are refused, for example because they are too large, are listed, and the import
/// goes on. A folder that contains a backup, a snapshot or a store of dynkv is refused: import the
/// output of `dyn export --from` instead.
///
/// The entries of an export never replace newer data: a key that was changed or deleted after the
/// export stays as it is, and older versions are replaced. If it is unknown which is newer, the key
/// stays, and the exit code is 5. An entry without times is a new value, replaces what the key
/// holds, and gets the lifetime of a new put. Buckets that were never set get the properties that
/// they had when they were exported. An admin can import exported keys that exceed the limits of
/// their bucket. Exported values expire when they would have, and those that have expired are left
/// out.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// A file, which may be compressed with gzip; - for standard input; or a folder
    path: PathBuf,
    /// The bucket for all entries, whatever bucket they name; not for an export of several
    /// buckets [default: the bucket of each entry, or `default`]
    #[arg(long, value_name = "BUCKET")]
    bucket: Option<String>,
    /// Also restore keys that were changed or deleted after the export
    #[arg(long)]
    replace_newer: bool,
    /// Also restore what the exporting cluster itself lacks now, unless it remembers a later change
    #[arg(long)]
    restore_missing: bool,
    /// How many entries to write at a time; fewer if they are large
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Then read everything back and compare
    #[arg(long)]
    verify: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    /// Check the source and show its first keys and values, without connecting to a cluster
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    rows: RowOptions,
    #[command(flatten)]
    connection: Connection,
}

impl Import {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        if let Some(bucket) = &self.bucket {
            check_bucket_name(bucket)?;
        }
        let options = ImportOptions {
            path: self.path.clone(),
            bucket: self.bucket.clone(),
            rows: self.rows.clone(),
            replace_newer: self.replace_newer,
            restore_missing: self.restore_missing,
            verify: self.verify,
            concurrency: self.concurrency.into(),
            timeout: self.connection.timeout(),
            note: output::note,
            progress: output::progress,
        };
        let source = options.check()?;
        if self.dry_run {
            return self.show(&source.preview()?);
        }
        let _lock = source.lock()?;
        block_on(async {
            let client = self.connection.client().await?;
            source.set_properties(&client).await?;
            let mut stop = Stop::listen()?;
            let interrupt = async || _ = stop.recv().await;
            let report = source.import(&client, interrupt).await?;
            let exit = self.report(&report);
            report.failure.map_or(exit, |error| Err(error.into()))
        })
    }

    fn show(&self, preview: &Preview) -> Result<Exit, CliError> {
        preview.tally.advice().into_iter().for_each(output::note);
        if self.json {
            output::line(text::printable_json(&preview.json().to_string()))?;
        } else {
            output::data(preview.table().as_bytes())?;
            output::note(preview.summary());
        }
        Ok(exit(&preview.tally))
    }

    fn report(&self, &Report { ref tally, end, took, .. }: &Report) -> Result<Exit, CliError> {
        for (address, place) in &tally.different {
            output::note(format_args!(
                "{place}: {address} holds another value: another client may have written it; otherwise see `dyn status`"
            ));
        }
        if tally.missing > 0 {
            output::note(format_args!(
                "{} not restored: this cluster has exported what it lacks now, so that was deleted or has expired since; if it was lost instead, repeat with --restore-missing",
                text::count(tally.missing, "key")
            ));
        }
        let rate = tally.stored as f64 / took.as_secs_f64().max(0.001);
        if self.json {
            output::json(&json!({
                "bucket": self.bucket,
                "stored": tally.stored,
                "stored_bytes": tally.stored_bytes,
                "unchanged": tally.unchanged,
                "newer": tally.newer,
                "missing": tally.missing,
                "in_doubt": tally.in_doubt,
                "expired": tally.expired,
                "refused": tally.refused,
                "waiting": tally.waiting,
                "waiting_for": tally.awaited,
                "unknown": tally.unknown,
                "siblings_replaced": tally.siblings_replaced,
                "siblings_expired": tally.siblings_expired,
                "siblings_dropped": tally.siblings_dropped,
                "verified": self.verify.then_some(tally.verified),
                "different": tally.different.len(),
                "took_ms": took.as_millis() as u64,
                "finished": end == End::Finished && !tally.incomplete,
            }))?;
        } else {
            let (stored, bytes) =
                (text::count(tally.stored, "key"), text::bytes(tally.stored_bytes));
            let seconds = text::duration(took.as_millis() as u64);
            let mut line = format!(
                "stored {stored} ({bytes}) in {seconds}, {rate:.0} keys/s; unchanged {}",
                tally.unchanged
            );
            for (number, what) in [
                (tally.newer, "changed or deleted since the export"),
                (tally.in_doubt, "in doubt"),
                (tally.expired, "expired"),
                (tally.siblings_replaced, "siblings replaced"),
                (tally.siblings_expired, "siblings expired"),
                (tally.siblings_dropped, "siblings dropped"),
                (tally.refused, "refused"),
                (tally.unknown, "unknown"),
                (tally.different.len() as u64, "different when read back"),
            ] {
                if number > 0 {
                    line += &format!("; {what} {number}");
                }
            }
            if self.verify {
                line += &format!("; verified {}", tally.verified);
            }
            output::note(line);
        }
        if tally.waiting > 0 {
            output::note(format_args!(
                "{} with increments not imported: without an answer from {}, they could count twice. When `dyn diag` finds nothing wrong there, import these lines again: see \"While a member is down\" in docs/export.md",
                text::count(tally.waiting, "key"),
                text::join(&tally.awaited)
            ));
        }
        if tally.in_doubt > 0 {
            output::note(format_args!(
                "{} not imported: it is unknown whether a client or an earlier import has made the last change here. If the file should win, repeat with --replace-newer",
                text::count(tally.in_doubt, "key")
            ));
        }
        tally.advice().into_iter().for_each(output::note);
        let again = "repeat the command to continue";
        match end {
            End::Interrupted => {
                output::note(format_args!("dyn: interrupted: {again}"));
                Ok(Exit::Interrupted)
            }
            End::Aborted if tally.over_quota.is_some() => {
                let refusal = tally.over_quota.as_deref().unwrap_or_default();
                output::note(format_args!("dyn: stopped at {refusal}; then {again}"));
                Ok(exit(tally))
            }
            End::Aborted => {
                output::note(format_args!(
                    "dyn: stopped after too many failures: see `dyn status`, then {again}"
                ));
                Ok(if tally.disconnected { Exit::Connect } else { exit(tally) })
            }
            End::Finished => Ok(exit(tally)),
        }
    }
}

fn exit(tally: &Tally) -> Exit {
    match tally.worst() {
        None => Exit::Ok,
        Some(Outcome::NotDone) => Exit::Refused,
        Some(Outcome::Unknown) => Exit::Unknown,
    }
}
