//! Files of other programs: CSV, TSV, JSON, and the exports of DynamoDB and etcd.
//!
//! Each format yields rows of named cells, and the options say which cells become the key, the
//! value and the lifetime. The source is read twice. The first pass writes nothing, and stops at
//! the first ambiguity. The second pass yields the entries, which are new values.

mod columns;
mod date;
mod decode;
mod dynamodb;
mod file;
mod input;
mod known;
mod lifetime;
mod objects;
pub(crate) mod options;
mod pages;
mod proposal;
mod records;
mod repeats;
mod row;
mod scanner;
mod table;
mod trial;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use indicatif::ProgressBar;

use self::columns::Columns;
use self::decode::Reader;
pub(crate) use self::dynamodb::Manifests;
use self::file::{Format, RowFile};
use self::input::{CHANGED, Input, temporary};
use self::options::RowOptions;
use self::pages::Pages;
use self::repeats::{Found, Repeats};
use self::row::{Place, invalid, shown};
use super::{Entry, Item, ItemError, Items, Target, Version};
use dynkv_admin::text::quoted;

/// A source of rows, and the user's instructions for it.
pub(crate) struct Rows {
    inputs: Vec<Input>,
    options: RowOptions,
    /// The start of the command line, for messages that show the command to type.
    command: String,
    bucket: Option<String>,
    manifests: Option<Manifests>,
    /// The first path in the folder that is skipped because it is hidden.
    hidden: Option<String>,
    /// What the first pass has found: see [`Columns::has_exact_lifetime`].
    has_exact_lifetime: AtomicBool,
    /// Gets each proposed reading.
    note: fn(String),
}

impl Rows {
    /// The rows at `path`, which is a file or a folder unless they come from `pipe`.
    pub(crate) fn new(
        path: &Path,
        pipe: Option<Reader>,
        bucket: Option<String>,
        options: RowOptions,
        note: fn(String),
    ) -> io::Result<Arc<Rows>> {
        let ((inputs, hidden), manifests) = match pipe {
            Some(pipe) => ((vec![Input::pipe(pipe)?], None), None),
            None if path.is_dir() => (Input::below(path)?, Manifests::below(path)),
            None => ((vec![Input::file(path.into(), None)?], None), None),
        };
        let has_exact_lifetime = AtomicBool::new(false);
        let command = format!("dyn import {}", quoted(&path.to_string_lossy()));
        Ok(Arc::new(Rows {
            inputs,
            options,
            command,
            bucket,
            manifests,
            hidden,
            has_exact_lifetime,
            note,
        }))
    }

    /// The size of the source. That of a pipe is known after the check.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.inputs.iter().map(Input::bytes).sum()
    }

    /// Reads all rows. Returns remarks for the user, or the first ambiguity as an error.
    pub(crate) fn check(self: &Arc<Rows>, bar: &ProgressBar) -> io::Result<Vec<String>> {
        self.check_options()?;
        let mut pass = Pass::new(self, &self.options);
        let mut repeats = Repeats::new();
        while let Some(keyed) = pass.next()? {
            repeats.add(&keyed.key, pass.rows).map_err(temporary)?;
            bar.set_position(pass.read_bytes.load(Ordering::Relaxed));
        }
        if !pass.has_content && self.manifests.is_none() {
            return Err(invalid("it is empty: check the command that has written it"));
        }
        if let Found { rows, first: Some((later, earlier)) } =
            repeats.finish().map_err(temporary)?
        {
            return Err(self.repeated(earlier, later, rows)?);
        }
        let remarks = pass.columns.finish().map_err(invalid)?;
        self.has_exact_lifetime.store(pass.columns.has_exact_lifetime, Ordering::Relaxed);
        let hidden = self.hidden.iter().map(|path| {
            format!(
                "files and folders whose names begin with a dot are skipped (first: {})",
                shown(path)
            )
        });
        Ok(hidden.chain(pass.title).chain(remarks).collect())
    }

    /// The error for two rows with one key. Only their numbers are known, so they are read again.
    fn repeated(self: &Arc<Rows>, earlier: u64, later: u64, all: u64) -> io::Result<io::Error> {
        let mut pass = Pass::new(self, &self.options);
        let mut first = String::new();
        while let Some(Keyed { place, key, .. }) = pass.next()? {
            if pass.rows == earlier {
                first = pass.named(place);
            } else if pass.rows == later {
                let others = match all {
                    1 => String::new(),
                    _ => format!(", and {all} rows in all repeat a key"),
                };
                let joined = match self.options.key.len() {
                    0 => "",
                    1 => ", or add a second --key that tells the rows apart",
                    _ => ", add another --key, or choose a --key-separator that no cell contains",
                };
                return Ok(invalid(pass.named(format_args!(
                    "{place}: the key {} is also in {first}{others}: keep one row for each key{joined}",
                    shown(key)
                ))));
            }
        }
        Ok(invalid(CHANGED))
    }

    /// The entries, in the same order each time.
    pub(crate) fn items(self: &Arc<Rows>, target: Target) -> Items {
        let mut pass = Some(Pass::new(self, &self.options));
        Box::new(std::iter::from_fn(move || {
            let current = pass.as_mut()?;
            let next = current.next();
            let read_bytes = current.read_bytes.load(Ordering::Relaxed);
            let reason = match next {
                Ok(Some(Keyed { place, key, version })) => {
                    let entry = target.address(None, key).and_then(|address| {
                        target.check(&address, version.value.len() as u64)?;
                        Ok(Entry::new(address, version))
                    });
                    return Some(Item { place: current.named(place), read_bytes, entry });
                }
                Ok(None) => pass.take()?.missing()?,
                Err(error) => {
                    pass = None;
                    error.to_string()
                }
            };
            let entry = Err(ItemError::Incomplete { reason });
            Some(Item { place: "the end".into(), read_bytes, entry })
        }))
    }

    /// Fails if the bucket or the key is missing, and says what to type.
    fn check_options(self: &Arc<Rows>) -> io::Result<()> {
        if self.bucket.is_some() && !self.options.key.is_empty() {
            return Ok(());
        }
        for input in &self.inputs {
            let named = |error: io::Error| io::Error::new(error.kind(), input.named(error));
            let Some(file) = input.rows(&self.options).map_err(named)? else { continue };
            let problem = if !self.options.key.is_empty() {
                "name the bucket for its rows: add --bucket BUCKET".into()
            } else if file.format != Format::Etcd {
                proposal::propose(self, input, file).map_err(named)?
            } else if self.bucket.is_none() {
                format!(
                    "it is an export of etcd: name the bucket, for example `{} --bucket BUCKET --dry-run`",
                    self.command
                )
            } else {
                continue;
            };
            return Err(named(invalid(problem)));
        }
        Ok(())
    }
}

/// A converted row.
struct Keyed {
    place: Place,
    key: Vec<u8>,
    version: Version,
}

/// One reading of all files.
struct Pass {
    source: Arc<Rows>,
    options: RowOptions,
    /// The index of the current input.
    at: usize,
    file: Option<RowFile>,
    columns: Columns,
    rows: u64,
    read_bytes: Arc<AtomicU64>,
    /// Whether a file had more than empty lines.
    has_content: bool,
    pages: Pages,
    /// The remark about the first skipped title.
    title: Option<String>,
}

impl Pass {
    fn new(source: &Arc<Rows>, options: &RowOptions) -> Pass {
        let mut columns = Columns::new(options.clone());
        columns.has_exact_lifetime = source.has_exact_lifetime.load(Ordering::Relaxed);
        Pass {
            source: source.clone(),
            options: options.clone(),
            at: 0,
            file: None,
            columns,
            rows: 0,
            read_bytes: Arc::default(),
            has_content: false,
            pages: Pages::default(),
            title: None,
        }
    }

    fn named(&self, text: impl std::fmt::Display) -> String {
        self.source.inputs.get(self.at).map_or_else(|| text.to_string(), |it| it.named(&text))
    }

    fn next(&mut self) -> io::Result<Option<Keyed>> {
        self.advance().map_err(|error| io::Error::new(error.kind(), self.named(error)))
    }

    fn advance(&mut self) -> io::Result<Option<Keyed>> {
        while self.at < self.source.inputs.len() {
            if self.file.is_none() {
                self.file = self.open()?;
            }
            if let Some(file) = &mut self.file {
                while let Some(row) = file.next()? {
                    self.rows += 1;
                    let converted = self.columns.convert(&row, file.format);
                    if let Some((key, version)) = converted.map_err(|it| row.place.error(it))? {
                        return Ok(Some(Keyed { place: row.place, key, version }));
                    }
                }
                if let Some(has_more) = file.has_more() {
                    self.pages
                        .add(self.source.inputs[self.at].name().unwrap_or_default(), has_more);
                }
            }
            (self.file, self.at) = (None, self.at + 1);
        }
        Ok(None)
    }

    fn open(&mut self) -> io::Result<Option<RowFile>> {
        let reader = self.source.inputs[self.at].open(&self.read_bytes)?;
        let Some(file) = RowFile::open(reader, &self.options)? else { return Ok(None) };
        self.has_content = true;
        if let (None, Some(header)) = (&self.title, file.header_below_title()) {
            let remark = format!("the header is in {header}, and the lines above it are skipped");
            self.title = Some(self.named(remark));
        }
        Ok(Some(file))
    }

    /// After the last row: why the source lacks rows.
    fn missing(&self) -> Option<String> {
        let manifests = self.source.manifests.as_ref();
        manifests.and_then(|it| it.missing(self.rows)).or_else(|| self.pages.missing())
    }
}

/// For the fuzzer: the number of rows in a file that have a key in the column `key`.
pub(super) fn count_rows(file: &[u8]) -> io::Result<usize> {
    let options = RowOptions {
        key: vec!["key".into()],
        expires_column: file.windows(7).any(|it| it == b"expires").then(|| "expires".into()),
        ..RowOptions::default()
    };
    let reader = Box::new(io::Cursor::new(file.to_vec()));
    let Some(mut file) = RowFile::open(reader, &options)? else { return Ok(0) };
    let (mut columns, mut rows) = (Columns::new(options), 0);
    while let Some(row) = file.next()? {
        rows += usize::from(columns.convert(&row, file.format).is_ok());
    }
    Ok(rows)
}
