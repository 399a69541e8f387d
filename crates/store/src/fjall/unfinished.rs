//! Removes the files that a stopped or failed merge or flush has left. The engine does so only when
//! it opens, and it may need their space for that.
//!
//! Invariant: a file is removed only if its writer has ended, and no manifest names it. The engine
//! keeps the manifest of each version that a snapshot still reads.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use bytes::{Buf, TryGetError};
use fjall::AbstractTree;

use crate::{
    Space,
    durable::sync_folder,
    fjall::{merges::Levels, rewrite::files_in},
};

impl Levels {
    /// Removes the unfinished files of a key space. The caller must hold no lock of a level.
    pub(super) fn remove_unfinished(&self, space: Space) {
        match self.try_to_remove_unfinished(space) {
            Ok(0) => {}
            Ok(files) => tracing::info!(files, "removed unfinished files"),
            Err(error) => {
                tracing::warn!(%error, "unfinished files stay until the next start");
            }
        }
    }

    fn try_to_remove_unfinished(&self, space: Space) -> io::Result<usize> {
        let keyspace = self.engine.keyspace(space);
        // List first. Once the present writers have ended, a manifest names each of these files, or
        // none ever will.
        let mut files = files_in(keyspace)?;
        self.wait_for_writers(space)?;
        let version = keyspace.tree.current_version();
        let mut named = {
            // The engine writes and deletes manifests only under this lock.
            let _unchanged = keyspace.tree.get_version_history_lock();
            named_files(keyspace.path())?
        };
        // A damaged manifest must not cost a file that is in use.
        named.extend(version.iter_tables().map(|table| table.path.to_path_buf()));
        named.extend(version.blob_files.iter().map(|file| file.path().to_owned()));
        files.retain(|file| !named.contains(file));
        let mut removed = 0;
        for file in &files {
            match fs::remove_file(file) {
                Ok(()) => removed += 1,
                // The engine has deleted a merged file since the listing.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        // A power cut must not bring the files back, because a start needs some of their space.
        let folders = BTreeSet::from_iter(files.iter().filter_map(|file| file.parent()));
        folders.into_iter().try_for_each(sync_folder)?;
        Ok(removed)
    }
}

/// The tables and blob files that the manifests in the folder of a key space name.
pub(super) fn named_files(folder: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let current = fs::read(folder.join("current"))?.as_slice().try_get_u64_le()?;
    let mut named = BTreeSet::new();
    add_named(folder, current, &mut named)?;
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix('v')?.parse().ok());
        // A manifest after the current one is itself unfinished. No start reads it.
        if let Some(older) = number.filter(|number| *number < current) {
            add_named(folder, older, &mut named)?;
        }
    }
    Ok(named)
}

fn add_named(folder: &Path, manifest: u64, named: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    let path = folder.join(format!("v{manifest}"));
    let unreadable = || io::Error::other(format!("{} is unreadable", path.display()));
    let archive = sfa::Reader::new(&path).map_err(|_| unreadable())?;
    let sections: [(&str, &str, Parse); 2] =
        [("tables", "tables", table_numbers), ("blob_files", "blobs", blob_numbers)];
    for (section, subfolder, parse) in sections {
        let section = archive.toc().section(section.as_bytes()).ok_or_else(unreadable)?;
        let mut bytes = Vec::new();
        io::copy(&mut section.reader(&path)?, &mut bytes)?;
        let mut rest = &bytes[..];
        let numbers = parse(&mut rest)?;
        if !rest.is_empty() {
            return Err(unreadable());
        }
        named.extend(numbers.iter().map(|number| folder.join(subfolder).join(number.to_string())));
    }
    Ok(())
}

type Parse = fn(&mut &[u8]) -> Result<Vec<u64>, TryGetError>;

/// `levels: u8`, for each level `runs: u8`, and for each run a list. A table has a checksum of 17
/// bytes and a sequence number after its own number.
fn table_numbers(bytes: &mut &[u8]) -> Result<Vec<u64>, TryGetError> {
    let mut numbers = Vec::new();
    for _level in 0..bytes.try_get_u8()? {
        for _run in 0..bytes.try_get_u8()? {
            numbers.extend(list::<25>(bytes)?);
        }
    }
    Ok(numbers)
}

/// One list. A blob file has a checksum of 17 bytes after its number.
fn blob_numbers(bytes: &mut &[u8]) -> Result<Vec<u64>, TryGetError> {
    list::<17>(bytes)
}

/// `files: u32`, and for each file `number: u64` and `SKIPPED` further bytes, in little-endian.
fn list<const SKIPPED: usize>(bytes: &mut &[u8]) -> Result<Vec<u64>, TryGetError> {
    let mut numbers = Vec::new();
    for _ in 0..bytes.try_get_u32_le()? {
        numbers.push(bytes.try_get_u64_le()?);
        bytes.try_copy_to_slice(&mut [0; SKIPPED])?;
    }
    Ok(numbers)
}
