//! An import from its beginning to its end: the checks of its source, and its passes.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dynkv_admin::{AdminError, text};
use dynkv_client::{Client, Error};
use indicatif::ProgressBar;

use super::ndjson::Header;
use super::origin::origin;
use super::pass::{self, End, Limits, Processed};
use super::preview::{self, Preview};
use super::replicas::{Replicas, homes};
use super::room::Room;
use super::rows::options::RowOptions;
use super::rows::{Manifests, Rows};
use super::source::{Content, Opened, Source};
use super::tally::{Imported, Tally};
use super::write::Writer;
use super::{Entry, ImportError, ItemError, Items, Target, backup, lock, properties};

/// The default time limit of a request. It is long, because an import keeps the nodes busy.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Limit for the bytes of values in flight, whatever the number of entries. If too many large
/// values were sent at once, all of them would reach their time limit.
const IN_FLIGHT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Reads the items of a source from its beginning.
type ReadItems = Box<dyn FnMut(Target) -> io::Result<Items>>;

/// A source that has passed the checks which need no cluster.
pub struct Checked<'a> {
    options: &'a ImportOptions,
    /// The first line of an export.
    header: Option<Header>,
    total_bytes: u64,
    items: ReadItems,
}

/// What to import, and how.
#[derive(Debug)]
pub struct ImportOptions {
    /// A file, a folder, or `-` for standard input.
    pub path: PathBuf,
    /// The bucket for all entries, whatever bucket they name.
    pub bucket: Option<String>,
    /// How to read the source, if it consists of rows.
    pub rows: RowOptions,
    /// Also restores keys that were changed or deleted after the export.
    pub replace_newer: bool,
    /// Also restores the keys that the exporting cluster itself lacks now.
    pub restore_missing: bool,
    /// Reads everything back afterwards, and compares it.
    pub verify: bool,
    /// How many entries to write at a time.
    pub concurrency: usize,
    /// The time limit of each request, if the user has chosen one.
    pub timeout: Option<Duration>,
    /// Gets each message for the user.
    pub note: fn(String),
    /// Makes a progress bar with this length and this template.
    pub progress: fn(u64, &str) -> ProgressBar,
}

/// The result of an import that has begun to write.
#[derive(Debug)]
pub struct Report {
    /// The counts of its entries.
    pub tally: Tally,
    /// How its last pass has ended.
    pub end: End,
    /// The time of the pass that writes.
    pub took: Duration,
    /// Why the buckets did not get their former limits or their quotas afterwards.
    pub failure: Option<ImportError>,
}

impl Checked<'_> {
    /// Reads all entries without a cluster.
    pub fn preview(mut self) -> Result<Preview, AdminError> {
        let items = self.items(Target::of_export(self.options.bucket.clone()))?;
        Ok(preview::of(items, self.options.note))
    }

    /// Waits for other imports of the same file. Later ones wait until the result is dropped.
    pub fn lock(&self) -> Result<Option<File>, AdminError> {
        let ImportOptions { path, note, .. } = self.options;
        lock::take(path, *note).map_err(AdminError::file("lock", path))
    }

    /// Gives the buckets the properties that an export names. This precedes the import.
    pub async fn set_properties(&self, client: &Client) -> Result<(), AdminError> {
        let Some(header) = &self.header else { return Ok(()) };
        properties::set(client, header, self.options.bucket.is_some(), self.options.note).await
    }

    /// Writes the entries, and verifies them if the options say so. A pass ends early when its call
    /// of `interrupt` returns.
    pub async fn import(
        mut self,
        client: &Client,
        mut interrupt: impl AsyncFnMut(),
    ) -> Result<Report, AdminError> {
        let options = self.options;
        let header = self.header.take();
        let target = match header {
            Some(_) => Target::of_export(options.bucket.clone()),
            None => Target::new(options.bucket.clone(), client.view().buckets()),
        };
        let started = Instant::now();
        let mut tally = Tally::default();
        let bar = &(options.progress)(
            self.total_bytes,
            "{bar:30} {bytes}/{total_bytes} {msg}, {binary_bytes_per_sec}, {eta} left",
        );
        let room = Room::new(options.note);
        let exported_by = header.as_ref().and_then(|header| header.origin.as_ref());
        let is_origin = exported_by.is_some_and(|it| Some(it) == origin(&client.view()).as_ref());
        let writer = Writer {
            client,
            replicas: Replicas::default(),
            room: header.is_some().then_some(&room),
            timeout: options.timeout.unwrap_or(TIMEOUT),
            replace_newer: options.replace_newer,
            is_origin,
            missing_is_deleted: is_origin && !options.replace_newer && !options.restore_missing,
            export_ms: header.as_ref().map_or(0, Header::data_ms),
            started,
        };
        let entries = self.items(target.clone())?;
        let mut end = options.write_all(&writer, entries, bar, &mut tally, interrupt()).await;
        let took = started.elapsed();
        let restored = room.restore(client).await;
        let has_all_keys = end == End::Finished && tally.refused + tally.unknown == 0;
        if options.verify && end == End::Finished {
            bar.reset();
            let entries = self.items(target)?;
            end = options.verify_all(&writer, entries, bar, &mut tally, interrupt()).await;
        }
        bar.finish_and_clear();
        let quotas_set = match &header {
            Some(header) => {
                properties::set_quotas(client, header, has_all_keys, options.note).await
            }
            None => Ok(()),
        };
        let failure = restored.err().or(quotas_set.err().map(ImportError::from));
        Ok(Report { tally, end, took, failure })
    }

    fn items(&mut self, target: Target) -> Result<Items, AdminError> {
        (self.items)(target).map_err(AdminError::file("read", self.options.name()))
    }
}

impl ImportOptions {
    /// Opens the source, and makes the checks that need no cluster.
    pub fn check(&self) -> Result<Checked<'_>, AdminError> {
        let read = || AdminError::file("read", self.name());
        let source = Source::of(&self.path).map_err(read())?;
        if let Source::Tree(root) = &source {
            backup::check_folder(root).map_err(AdminError::file("import", root))?;
        }
        let has_rows = self.rows.is_given();
        match source.content(has_rows).map_err(read())? {
            Content::Rows(pipe) if !source.can_be_read_again() => self.check_rows(Some(pipe)),
            Content::Entries(opened) if !has_rows => self.check_entries(source, opened),
            _ => self.check_rows(None),
        }
    }

    /// The source, for messages.
    fn name(&self) -> PathBuf {
        if self.path.as_os_str() == "-" { "standard input".into() } else { self.path.clone() }
    }

    fn check_rows(&self, pipe: Option<Box<dyn Read + Send>>) -> Result<Checked<'_>, AdminError> {
        let import = || AdminError::file("import", self.name());
        let rows = Rows::new(&self.path, pipe, self.bucket.clone(), self.rows.clone(), self.note);
        let rows = rows.map_err(import())?;
        let bar = (self.progress)(rows.total_bytes(), "{bar:30} {bytes} checked");
        let remarks = rows.check(&bar);
        bar.finish_and_clear();
        for remark in remarks.map_err(import())? {
            (self.note)(text::printable(&remark));
        }
        let total_bytes = rows.total_bytes();
        let items = Box::new(move |target| Ok(rows.items(target)));
        Ok(Checked { options: self, header: None, total_bytes, items })
    }

    fn check_entries(&self, source: Source, mut opened: Opened) -> Result<Checked<'_>, AdminError> {
        let name = self.name();
        let read = || AdminError::file("read", &name);
        if self.verify && !source.can_be_read_again() {
            return Err(AdminError::Invalid(format!(
                "--verify reads the source twice, and {} can be read only once: save it to a file, or leave out --verify",
                name.display()
            )));
        }
        if opened.is_empty().map_err(read())? {
            return Err(AdminError::Invalid(format!(
                "{} is empty: check the command that has written it",
                name.display()
            )));
        }
        let is_export = opened.header().is_some();
        if is_export && self.bucket.is_some() && source.can_be_read_again() {
            for item in source.open().map_err(read())?.items(Target::of_export(self.bucket.clone()))
            {
                if let Err(error @ ItemError::Merged { .. }) = item.entry {
                    return Err(AdminError::Invalid(error.to_string()));
                }
            }
        }
        if let Some(bucket) = &self.bucket {
            opened = opened.into_bucket(bucket).map_err(read())?;
        }
        if matches!(&source, Source::Tree(root) if Manifests::below(root).is_some()) {
            (self.note)(
                "this folder is an export of DynamoDB, and each file becomes one value: to import its items instead, add --key ATTRIBUTE".into(),
            );
        }
        let (header, total_bytes) = (opened.header().cloned(), source.total_bytes());
        let mut unread = Some(opened);
        let items =
            move |target| Ok(unread.take().map_or_else(|| source.open(), Ok)?.items(target));
        Ok(Checked { options: self, header, total_bytes, items: Box::new(items) })
    }

    fn limits(&self) -> Limits {
        Limits { entries: self.concurrency, bytes: IN_FLIGHT_BYTES_MAX }
    }

    async fn write_all(
        &self,
        writer: &Writer<'_>,
        items: Items,
        bar: &ProgressBar,
        tally: &mut Tally,
        interrupt: impl Future<Output = ()>,
    ) -> End {
        let write = |entry: Entry| writer.write(entry);
        let report = |processed: Processed<Result<Imported, Error>>| {
            bar.set_position(processed.read_bytes.max(bar.position()));
            let problem = tally.count_write(processed);
            bar.set_message(text::count(tally.stored + tally.unchanged + tally.newer, "key"));
            if let Some(problem) = problem {
                bar.suspend(|| (self.note)(problem));
            }
            tally.check_failures()
        };
        pass::run(items, self.limits(), write, report, interrupt).await
    }

    async fn verify_all(
        &self,
        writer: &Writer<'_>,
        items: Items,
        bar: &ProgressBar,
        tally: &mut Tally,
        interrupt: impl Future<Output = ()>,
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
                bar.suspend(|| (self.note)(problem));
            }
            tally.check_failures()
        };
        let end = pass::run(items, self.limits(), read_back, report, interrupt).await;
        tally.not_written = not_written;
        end
    }
}
