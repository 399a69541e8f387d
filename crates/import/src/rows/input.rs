//! The files with the rows, which an import reads several times.

use std::fmt::Display;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::SystemTime;

use parking_lot::Mutex;
use walkdir::WalkDir;

use super::decode::Reader;
use super::dynamodb::is_manifest;
use super::file::RowFile;
use super::options::RowOptions;
use super::row::invalid;
use crate::packed::{Counted, unpacked};

pub(super) const CHANGED: &str =
    "it has changed during the import: repeat the command when the file is complete";

/// One file of the source.
pub(super) enum Input {
    File {
        path: PathBuf,
        /// Its path below the folder that is imported.
        name: Option<String>,
        stamp: Stamp,
    },
    Pipe(Arc<Mutex<Spool>>),
}

/// A pipe, and a temporary file with the bytes that it has yielded so far.
pub(super) struct Spool {
    /// `None` after its end.
    pipe: Option<Reader>,
    copy: File,
}

/// The length of a file, and the time of its last change.
type Stamp = (u64, Option<SystemTime>);

fn stamp_of(metadata: &Metadata) -> Stamp {
    (metadata.len(), metadata.modified().ok())
}

impl Input {
    pub(super) fn file(path: PathBuf, name: Option<String>) -> io::Result<Input> {
        Ok(Input::File { stamp: stamp_of(&path.metadata()?), path, name })
    }

    pub(super) fn pipe(pipe: Reader) -> io::Result<Input> {
        let copy = tempfile::tempfile().map_err(temporary)?;
        Ok(Input::Pipe(Arc::new(Mutex::new(Spool { pipe: Some(pipe), copy }))))
    }

    /// The files below `root`, except hidden ones and the manifests of a DynamoDB export. Also
    /// returns the first hidden path.
    pub(super) fn below(root: &Path) -> io::Result<(Vec<Input>, Option<String>)> {
        let walk = WalkDir::new(root).min_depth(1).follow_links(true).sort_by_file_name();
        let relative = |path: &Path| path.strip_prefix(root).unwrap_or(path).display().to_string();
        let (mut inputs, mut hidden) = (Vec::new(), None);
        for found in walk.into_iter().filter_entry(|found| {
            let name = found.file_name().to_string_lossy();
            if name.starts_with('.') {
                hidden.get_or_insert_with(|| relative(found.path()));
            }
            !name.starts_with('.') && !is_manifest(&name)
        }) {
            let found = found?;
            let name = relative(found.path());
            if found.file_type().is_file() {
                inputs.push(Input::file(found.into_path(), Some(name))?);
            } else if !found.file_type().is_dir() {
                return Err(invalid(format!("{name} is not a file: move it out of the folder")));
            }
        }
        Ok((inputs, hidden))
    }

    /// Opens the file at its beginning. Adds the bytes that are read to `count`.
    pub(super) fn open(&self, count: &Arc<AtomicU64>) -> io::Result<Reader> {
        let file: Reader = match self {
            Input::File { path, stamp, .. } => Box::new(Unchanged(File::open(path)?, *stamp)),
            Input::Pipe(spool) => Box::new(Replay { spool: spool.clone(), position: 0 }),
        };
        unpacked(Counted(file, count.clone()))
    }

    /// Opens the file for a look at its rows, which does not count as progress.
    pub(super) fn rows(&self, options: &RowOptions) -> io::Result<Option<RowFile>> {
        RowFile::open(self.open(&Arc::default())?, options)
    }

    /// Its size so far.
    pub(super) fn bytes(&self) -> u64 {
        let metadata = match self {
            Input::File { path, .. } => path.metadata(),
            Input::Pipe(spool) => spool.lock().copy.metadata(),
        };
        metadata.map_or(0, |metadata| metadata.len())
    }

    /// Its path below the folder that is imported, if that is the source.
    pub(super) fn name(&self) -> Option<&str> {
        let Input::File { name, .. } = self else { return None };
        name.as_deref()
    }

    /// `text`, after the name of the file if the source has several.
    pub(super) fn named(&self, text: impl Display) -> String {
        self.name().map_or_else(|| text.to_string(), |name| format!("{name}: {text}"))
    }
}

/// Fails as soon as its file changes, so that an import writes only the rows that it has checked.
struct Unchanged(File, Stamp);

impl Read for Unchanged {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        match stamp_of(&self.0.metadata()?) == self.1 {
            true => Ok(read),
            false => Err(invalid(CHANGED)),
        }
    }
}

/// Reads a pipe from its beginning, however far other readers have come.
struct Replay {
    spool: Arc<Mutex<Spool>>,
    position: u64,
}

impl Read for Replay {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let spool = &mut *self.spool.lock();
        spool.copy.seek(SeekFrom::Start(self.position)).map_err(temporary)?;
        let mut read = spool.copy.read(buffer).map_err(temporary)?;
        if read == 0
            && !buffer.is_empty()
            && let Some(pipe) = &mut spool.pipe
        {
            read = pipe.read(buffer)?;
            spool.copy.write_all(&buffer[..read]).map_err(temporary)?;
            if read == 0 {
                spool.pipe = None;
            }
        }
        self.position += read as u64;
        Ok(read)
    }
}

/// The error for a temporary file that cannot be used.
pub(super) fn temporary(error: io::Error) -> io::Error {
    invalid(format!(
        "a temporary file in {} has failed ({error}): set TMPDIR to a folder with free space",
        tempfile::env::temp_dir().display()
    ))
}
