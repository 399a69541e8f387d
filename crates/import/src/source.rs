//! The source of an import: JSON lines in a file or on standard input, or a folder of files.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use walkdir::{DirEntry, WalkDir};

use super::ndjson::{Header, Lines, first_bucket, has_entries, read_header};
use super::packed::{Counted, is_packed, unpacked};
use super::{Entry, Item, ItemError, Items, Target, Version};

/// A source that is about to be read.
pub(crate) enum Opened {
    Ndjson {
        reader: Box<dyn BufRead + Send>,
        header: Option<Box<Header>>,
        /// The bytes read of a compressed file.
        packed_bytes: Option<Arc<AtomicU64>>,
    },
    Tree(PathBuf),
}

/// The content of a source, as its beginning shows it.
pub(crate) enum Content {
    Entries(Opened),
    /// The file of another program, from its beginning: see [`rows`](super::rows).
    Rows(Box<dyn Read + Send>),
}

/// What kind of source a path is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A file with one entry per line.
    Ndjson(PathBuf),
    /// The same on standard input.
    Stdin,
    /// A folder. Each file below it is an entry, and its relative path the key.
    Tree(PathBuf),
}

impl Source {
    pub(crate) fn of(path: &Path) -> io::Result<Source> {
        let path_buf = path.to_owned();
        Ok(if path == Path::new("-") {
            Source::Stdin
        } else if fs::metadata(path)?.is_dir() {
            Source::Tree(path_buf)
        } else {
            Source::Ndjson(path_buf)
        })
    }

    /// Whether a second pass would find the same entries. A pipe can be read only once.
    pub(crate) fn can_be_read_again(&self) -> bool {
        match self {
            Source::Ndjson(path) => fs::metadata(path).is_ok_and(|metadata| metadata.is_file()),
            Source::Stdin => false,
            Source::Tree(_) => true,
        }
    }

    /// The size of the source, for the progress bar. Unreadable files are not counted.
    pub(crate) fn total_bytes(&self) -> u64 {
        match self {
            Source::Ndjson(path) => fs::metadata(path).map_or(0, |metadata| metadata.len()),
            Source::Stdin => 0,
            Source::Tree(root) => walk(root)
                .filter_map(Result::ok)
                .filter(|found| found.file_type().is_file())
                .filter_map(|found| found.metadata().ok())
                .map(|metadata| metadata.len())
                .sum(),
        }
    }

    /// Opens the source at its beginning. With `has_rows`, a file is not searched for entries.
    pub(crate) fn content(&self, has_rows: bool) -> io::Result<Content> {
        let file: Box<dyn Read + Send> = match self {
            Source::Ndjson(path) => Box::new(File::open(path)?),
            Source::Stdin => Box::new(io::stdin()),
            Source::Tree(root) => return Ok(Content::Entries(Opened::Tree(root.clone()))),
        };
        if has_rows { Ok(Content::Rows(file)) } else { Content::of(file) }
    }

    /// Opens a source again in which [`Source::content`] has found entries.
    pub(crate) fn open(&self) -> io::Result<Opened> {
        self.content(false)?.entries()
    }
}

impl Content {
    /// Begins to read a file, which may be compressed with gzip.
    fn of(file: impl Read + Send + 'static) -> io::Result<Content> {
        let (is_packed, file) = is_packed(file)?;
        let count = Arc::<AtomicU64>::default();
        let text = unpacked(Counted(file, count.clone()))?;
        let (has_entries, text) = has_entries(BufReader::with_capacity(256 * 1024, text))?;
        if !has_entries {
            return Ok(Content::Rows(Box::new(text)));
        }
        let (header, rest) = read_header(text)?;
        let header = header.map(Box::new);
        let packed_bytes = is_packed.then_some(count);
        Ok(Content::Entries(Opened::Ndjson { reader: Box::new(rest), header, packed_bytes }))
    }

    fn entries(self) -> io::Result<Opened> {
        match self {
            Content::Entries(opened) => Ok(opened),
            Content::Rows(_) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "it has no entries any more: repeat the command",
            )),
        }
    }
}

impl Opened {
    /// The buckets of an export with their properties. `None` if the source is no export.
    pub(crate) fn header(&self) -> Option<&Header> {
        match self {
            Opened::Ndjson { header, .. } => header.as_deref(),
            Opened::Tree(_) => None,
        }
    }

    /// Makes the header of an export describe `bucket`, into which all its entries go.
    pub(crate) fn into_bucket(self, bucket: &str) -> io::Result<Opened> {
        let Opened::Ndjson { reader, header: Some(header), packed_bytes } = self else {
            return Ok(self);
        };
        let (exported, rest) = first_bucket(reader)?;
        let header = Some(Box::new(header.renamed(exported.as_deref(), bucket)));
        Ok(Opened::Ndjson { reader: Box::new(rest), header, packed_bytes })
    }

    /// Whether the source is a file without a single byte.
    pub(crate) fn is_empty(&mut self) -> io::Result<bool> {
        match self {
            Opened::Ndjson { reader, header: None, .. } => Ok(reader.fill_buf()?.is_empty()),
            _ => Ok(false),
        }
    }

    /// The items, in the same order each time.
    pub(crate) fn items(self, target: Target) -> Items {
        match self {
            Opened::Ndjson { reader, header, packed_bytes } => {
                Box::new(Lines::new(reader, target, header.is_some()).map(move |mut item| {
                    if let Some(count) = &packed_bytes {
                        item.read_bytes = count.load(Ordering::Relaxed);
                    }
                    item
                }))
            }
            Opened::Tree(root) => {
                let mut read_bytes = 0;
                Box::new(
                    walk(&root)
                        .filter_map(move |found| tree_item(&root, &target, &mut read_bytes, found)),
                )
            }
        }
    }
}

fn walk(root: &Path) -> impl Iterator<Item = Result<DirEntry, walkdir::Error>> + Send + use<> {
    // The root may be a link. Links below it are not followed: they could lead out of the folder or
    // in circles.
    WalkDir::new(root).min_depth(1).follow_root_links(true).sort_by_file_name().into_iter()
}

/// The item for one path below the root; `None` for a folder.
fn tree_item(
    root: &Path,
    target: &Target,
    read_bytes: &mut u64,
    found: Result<DirEntry, walkdir::Error>,
) -> Option<Item> {
    let unreadable = |error: &dyn std::fmt::Display| ItemError::Read { reason: error.to_string() };
    let (place, entry) = match found {
        Err(error) => {
            let place = error.path().unwrap_or(root).display().to_string();
            // Without the path, which walkdir's message repeats.
            let reason = error.io_error().map_or_else(|| error.to_string(), ToString::to_string);
            (place, Err(ItemError::Read { reason }))
        }
        Ok(found) if found.file_type().is_dir() => return None,
        Ok(found) => {
            let place = found.path().display().to_string();
            let entry = if found.file_type().is_file() {
                found.metadata().map_err(|error| unreadable(&error)).and_then(|metadata| {
                    *read_bytes += metadata.len();
                    let key = key_of(found.path().strip_prefix(root).unwrap_or(found.path()));
                    let address = target.address(None, key)?;
                    target.check(&address, metadata.len())?;
                    let value = read_limited(found.path(), target.limits(&address.bucket).value)?;
                    Ok(Entry::new(address, Version { value, ..Version::default() }))
                })
            } else {
                let kind = if found.file_type().is_symlink() { "link" } else { "special file" };
                Err(ItemError::NoFile { kind })
            };
            (place, entry)
        }
    };
    Some(Item { place, read_bytes: *read_bytes, entry })
}

/// Reads a value and checks its length again: the file may have grown since.
fn read_limited(path: &Path, limit: u64) -> Result<Vec<u8>, ItemError> {
    let mut value = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(limit.saturating_add(1)).read_to_end(&mut value));
    match read {
        Err(error) => Err(ItemError::Read { reason: error.to_string() }),
        Ok(read) if read as u64 > limit => Err(ItemError::Value { bytes: read as u64, limit }),
        Ok(_) => Ok(value),
    }
}

/// A relative path as a key, with `/` between its parts on every system.
fn key_of(path: &Path) -> Vec<u8> {
    let parts: Vec<&[u8]> =
        path.components().map(|part| part.as_os_str().as_encoded_bytes()).collect();
    parts.join(&b'/')
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn target() -> Target {
        Target::with_limits("b", 16, 8)
    }

    #[test]
    fn folder_gives_one_entry_per_file() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(root.join("a/b/two"), "2").unwrap();
        fs::write(root.join("a/one"), [0xff]).unwrap();
        fs::write(root.join("big"), "123456789").unwrap();
        fs::write(root.join("a-key-that-is-too-long"), "").unwrap();
        #[cfg(unix)]
        std::os::unix::fs::symlink(root.join("big"), root.join("link")).unwrap();

        let source = Source::of(root).unwrap();
        assert_eq!(source, Source::Tree(root.into()));
        let items: Vec<Item> = source.open().unwrap().items(target()).collect();
        let shown: Vec<String> = items
            .iter()
            .map(|item| match &item.entry {
                Ok(Entry { address, versions, .. }) => {
                    format!("{}={:?}", String::from_utf8_lossy(&address.key), versions[0].value)
                }
                Err(error) => error.to_string(),
            })
            .collect();
        let mut expected = vec![
            "a/b/two=[50]",
            "a/one=[255]",
            "the key has 22 bytes, the limit is 16",
            "the value has 9 bytes, the limit is 8",
        ];
        if cfg!(unix) {
            expected.push("is not a file but a link");
        }
        assert_eq!(shown, expected);
        assert!(source.can_be_read_again());
        assert_eq!(source.total_bytes(), 11);
        assert_eq!(items.last().unwrap().read_bytes, 11);
    }

    #[test]
    fn ordinary_files_read_like_clean_ones() {
        let read = |bytes: Vec<u8>| {
            let opened = Content::of(Cursor::new(bytes)).and_then(Content::entries);
            let opened = opened.map_err(|error| error.to_string())?;
            let is_export = opened.header().is_some();
            let entries = opened.items(target()).map(|item| item.entry);
            let entries: Result<Vec<Entry>, _> = entries.collect();
            Ok::<_, String>((is_export, entries.map_err(|error| error.to_string())?))
        };
        let gzip = |text: &str| {
            let mut packed = Vec::new();
            let mut encoder = flate2::read::GzEncoder::new(text.as_bytes(), Default::default());
            encoder.read_to_end(&mut packed).map(|_| packed).unwrap()
        };
        let entry = r#"{"key":"k","value":"v"}"#;
        let clean = format!("{{\"dynkv_export\":1}}\n{entry}\n{{\"complete\":true}}\n");
        let expected = read(clean.clone().into()).unwrap();
        assert_eq!((expected.0, expected.1.len()), (true, 1));
        let (first, last) =
            (r#"{ "buckets": [], "dynkv_export": 1}"#, r#"{"a":1,"complete":true}"#);
        for bytes in [
            format!("\u{feff}\r\n{first}\r\n{entry}\r\n{last}").into(),
            gzip(&clean),
            [gzip(&clean[..9]), gzip(&clean[9..])].concat(),
        ] {
            assert_eq!(read(bytes).unwrap(), expected);
        }
        let mut cut = gzip(entry);
        cut.pop();
        assert!(read(cut).is_err());
        for (bytes, cause) in [
            (clean.encode_utf16().flat_map(u16::to_le_bytes).collect(), "UTF-16"),
            (clean.replace('\n', "\r").into(), "carriage return"),
            (format!("[{first},{entry}]").into(), "array"),
            (format!("[{entry}]").into(), "no entries"),
            (format!("{first}\n{entry}").into(), "last line is missing"),
        ] {
            assert!(read(bytes).unwrap_err().contains(cause), "{cause}");
        }
    }

    #[test]
    fn file_gives_one_entry_per_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("entries.ndjson");
        fs::write(&path, "{\"key\": \"k\", \"value\": \"v\"}\n").unwrap();
        let source = Source::of(&path).unwrap();
        assert_eq!(source, Source::Ndjson(path.clone()));
        let items: Vec<Item> = source.open().unwrap().items(target()).collect();
        assert!(
            source.can_be_read_again() && !Source::Ndjson("/dev/null".into()).can_be_read_again()
        );
        let entry = items[0].entry.as_ref().unwrap();
        assert_eq!((&entry.address.key[..], &entry.versions[0].value[..]), (&b"k"[..], &b"v"[..]));
        assert_eq!((items.len(), items[0].read_bytes), (1, source.total_bytes()));
        fs::remove_file(&path).unwrap();
        assert!(source.open().is_err() && Source::of(&path).is_err());
    }
}
