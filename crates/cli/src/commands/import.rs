//! `dyn import`

use std::io::{self, Read};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use dynkv_client::Error;
use dynkv_client::proto::check_bucket_name;
use indicatif::ProgressBar;
use serde_json::json;

use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::import::ndjson::Header;
use crate::import::origin::origin;
use crate::import::pass::{self, End, Limits, Processed};
use crate::import::replicas::{Replicas, homes};
use crate::import::room::Room;
use crate::import::rows::options::RowOptions;
use crate::import::rows::{Manifests, Rows};
use crate::import::source::{Content, Opened, Source};
use crate::import::tally::{Imported, Tally};
use crate::import::write::Writer;
use crate::import::{Entry, ItemError, Items, Target, backup, lock, preview, properties};
use crate::signals::Stop;
use crate::{output, text};

/// The default time limit of a request. It is long, because an import keeps the nodes busy.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Limit for the bytes of values in flight, whatever the number of entries. If too many large
/// values were sent at once, all of them would reach their time limit.
const IN_FLIGHT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Reads the items of a source from its beginning.
type ReadItems = Box<dyn FnMut(Target) -> io::Result<Items>>;

/// A source that has passed the checks which need no cluster.
struct Checked {
    /// The first line of an export.
    header: Option<Header>,
    total_bytes: u64,
    items: ReadItems,
}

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
        let read = || CliError::file("read", self.name());
        let source = Source::of(&self.path).map_err(read())?;
        if let Source::Tree(root) = &source {
            backup::check_folder(root).map_err(CliError::file("import", root))?;
        }
        let has_rows = self.rows.is_given();
        let Checked { header, total_bytes, mut items } = match source
            .content(has_rows)
            .map_err(read())?
        {
            Content::Rows(pipe) if !source.can_be_read_again() => self.check_rows(Some(pipe))?,
            Content::Entries(opened) if !has_rows => self.check_entries(source, opened)?,
            _ => self.check_rows(None)?,
        };
        if self.dry_run {
            let items = items(Target::of_export(self.bucket.clone())).map_err(read())?;
            return preview::run(items, self.json);
        }
        let _lock = lock::take(&self.path).map_err(CliError::file("lock", &self.path))?;
        let (header, is_export) = (header.as_ref(), header.is_some());
        block_on(async {
            let client = self.connection.client().await?;
            if let Some(header) = header {
                properties::set(&client, header, self.bucket.is_some()).await?;
            }
            let target = match is_export {
                true => Target::of_export(self.bucket.clone()),
                false => Target::new(self.bucket.clone(), client.view().buckets()),
            };
            let mut stop = Stop::listen()?;
            let started = Instant::now();
            let mut tally = Tally::default();
            let bar = output::progress(
                total_bytes,
                "{bar:30} {bytes}/{total_bytes} {msg}, {binary_bytes_per_sec}, {eta} left",
            );
            let room = Room::default();
            let exported_by = header.and_then(|header| header.origin.as_ref());
            let is_origin =
                exported_by.is_some_and(|it| Some(it) == origin(&client.view()).as_ref());
            let writer = Writer {
                client: &client,
                replicas: Replicas::default(),
                room: is_export.then_some(&room),
                timeout: self.connection.timeout().unwrap_or(TIMEOUT),
                replace_newer: self.replace_newer,
                is_origin,
                missing_is_deleted: is_origin && !self.replace_newer && !self.restore_missing,
                export_ms: header.map_or(0, Header::data_ms),
                started,
            };
            let entries = items(target.clone()).map_err(read())?;
            let mut end = self.write_all(&writer, entries, &bar, &mut tally, &mut stop).await;
            let took = started.elapsed();
            let restored = room.restore(&client).await;
            let has_all_keys = end == End::Finished && tally.refused + tally.unknown == 0;
            if self.verify && end == End::Finished {
                bar.reset();
                let entries = items(target).map_err(read())?;
                end = self.verify_all(&writer, entries, &bar, &mut tally, &mut stop).await;
            }
            bar.finish_and_clear();
            let quotas_set = match header {
                Some(header) => properties::set_quotas(&client, header, has_all_keys).await,
                None => Ok(()),
            };
            restored.and(quotas_set).and(self.report(&tally, end, took))
        })
    }

    /// The source, for messages.
    fn name(&self) -> PathBuf {
        if self.path.as_os_str() == "-" { "standard input".into() } else { self.path.clone() }
    }

    fn check_rows(&self, pipe: Option<Box<dyn Read + Send>>) -> Result<Checked, CliError> {
        let import = || CliError::file("import", self.name());
        let rows = Rows::new(&self.path, pipe, self.bucket.clone(), self.rows.clone());
        let rows = rows.map_err(import())?;
        let bar = output::progress(rows.total_bytes(), "{bar:30} {bytes} checked");
        let remarks = rows.check(&bar);
        bar.finish_and_clear();
        for remark in remarks.map_err(import())? {
            output::note(text::printable(&remark));
        }
        let total_bytes = rows.total_bytes();
        let items = Box::new(move |target| Ok(rows.items(target)));
        Ok(Checked { header: None, total_bytes, items })
    }

    fn check_entries(&self, source: Source, mut opened: Opened) -> Result<Checked, CliError> {
        let name = self.name();
        let read = || CliError::file("read", &name);
        if self.verify && !source.can_be_read_again() {
            return Err(CliError::Usage(format!(
                "--verify reads the source twice, and {} can be read only once: save it to a file, or leave out --verify",
                name.display()
            )));
        }
        if opened.is_empty().map_err(read())? {
            return Err(CliError::Usage(format!(
                "{} is empty: check the command that has written it",
                name.display()
            )));
        }
        let is_export = opened.header().is_some();
        if is_export && self.bucket.is_some() && source.can_be_read_again() {
            for item in source.open().map_err(read())?.items(Target::of_export(self.bucket.clone()))
            {
                if let Err(error @ ItemError::Merged { .. }) = item.entry {
                    return Err(CliError::Usage(error.to_string()));
                }
            }
        }
        if let Some(bucket) = &self.bucket {
            opened = opened.into_bucket(bucket).map_err(read())?;
        }
        if matches!(&source, Source::Tree(root) if Manifests::below(root).is_some()) {
            output::note(
                "this folder is an export of DynamoDB, and each file becomes one value: to import its items instead, add --key ATTRIBUTE",
            );
        }
        let (header, total_bytes) = (opened.header().cloned(), source.total_bytes());
        let mut unread = Some(opened);
        let items =
            move |target| Ok(unread.take().map_or_else(|| source.open(), Ok)?.items(target));
        Ok(Checked { header, total_bytes, items: Box::new(items) })
    }

    fn limits(&self) -> Limits {
        Limits { entries: self.concurrency.into(), bytes: IN_FLIGHT_BYTES_MAX }
    }

    async fn write_all(
        &self,
        writer: &Writer<'_>,
        items: Items,
        bar: &ProgressBar,
        tally: &mut Tally,
        stop: &mut Stop,
    ) -> End {
        let write = |entry: Entry| writer.write(entry);
        let report = |processed: Processed<Result<Imported, Error>>| {
            bar.set_position(processed.read_bytes.max(bar.position()));
            let problem = tally.count_write(processed);
            bar.set_message(text::count(tally.stored + tally.unchanged + tally.newer, "key"));
            if let Some(problem) = problem {
                bar.suspend(|| output::note(problem));
            }
            tally.check_failures()
        };
        let interrupted = async {
            stop.recv().await;
        };
        pass::run(items, self.limits(), write, report, interrupted).await
    }

    async fn verify_all(
        &self,
        writer: &Writer<'_>,
        items: Items,
        bar: &ProgressBar,
        tally: &mut Tally,
        stop: &mut Stop,
    ) -> End {
        // Skipped: these entries were not accepted, so the keys may hold anything.
        let not_written = std::mem::take(&mut tally.not_written);
        let awaited = &tally.awaited.clone();
        let read_back = |entry: Entry| {
            let is_refused = not_written.contains(&entry.address);
            async move {
                let skip = is_refused
                    || entry.has_increments()
                        && !awaited.is_empty()
                        && !awaited.is_disjoint(&homes(writer.client, &entry.address).await);
                if skip { Ok(None) } else { writer.read_back(entry).await }
            }
        };
        let report = |processed: Processed<Result<Option<bool>, Error>>| {
            bar.set_position(processed.read_bytes.max(bar.position()));
            let problem = tally.count_verified(processed);
            bar.set_message(format!("{} verified", text::count(tally.verified, "key")));
            if let Some(problem) = problem {
                bar.suspend(|| output::note(problem));
            }
            tally.check_failures()
        };
        let interrupted = async {
            stop.recv().await;
        };
        let end = pass::run(items, self.limits(), read_back, report, interrupted).await;
        tally.not_written = not_written;
        end
    }

    fn report(&self, tally: &Tally, end: End, took: Duration) -> Result<Exit, CliError> {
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
                Ok(tally.exit())
            }
            End::Aborted => {
                output::note(format_args!(
                    "dyn: stopped after too many failures: see `dyn status`, then {again}"
                ));
                Ok(if tally.disconnected { Exit::Connect } else { tally.exit() })
            }
            End::Finished => Ok(tally.exit()),
        }
    }
}
