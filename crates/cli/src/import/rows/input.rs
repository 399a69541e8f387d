//! The files with the rows, which an import reads several times.

use std::fmt::Display;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::SystemTime;

use parking_lot::Mutex;
use walkdir::WalkDir;

use super::decode::Reader;
use super::dynamodb::is_manifest;
use super::row::invalid;
use crate::import::packed::{Counted, unpacked};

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
    /// A pipe is copied to a temporary file while it is read for the first time.
    Pipe { unread: Mutex<Option<Reader>>, copy: File },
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
        Ok(Input::Pipe { unread: Mutex::new(Some(pipe)), copy })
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
            Input::Pipe { unread, copy } => {
                let mut copy = copy.try_clone()?;
                copy.rewind()?;
                match unread.lock().take() {
                    Some(pipe) => Box::new(Tee { pipe, copy }),
                    None => Box::new(copy),
                }
            }
        };
        unpacked(Counted(file, count.clone()))
    }

    /// Its size so far.
    pub(super) fn bytes(&self) -> u64 {
        let metadata = match self {
            Input::File { path, .. } => path.metadata(),
            Input::Pipe { copy, .. } => copy.metadata(),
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

struct Tee {
    pipe: Reader,
    copy: File,
}

impl Read for Tee {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.pipe.read(buffer)?;
        self.copy.write_all(&buffer[..read]).map_err(temporary)?;
        Ok(read)
    }
}

/// The error for a temporary file that cannot be used.
pub(super) fn temporary(error: io::Error) -> io::Error {
    invalid(format!(
        "a temporary file in {} has failed ({error}): set TMPDIR to a folder with free space",
        std::env::temp_dir().display()
    ))
}
