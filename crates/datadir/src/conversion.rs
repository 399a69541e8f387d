//! Copies the store of a stopped node into the layout of format 3.
//!
//! Invariant: the store is replaced only by a copy with the same entries. An interrupted copy would
//! break this if the node ran in between. So each start discards it, and both stores are compared.

use std::{fs, ops::ControlFlow, path::Path};

use bytes::Bytes;
use dynkv_store::{Filler, FjallOptions, FjallStorage, Purpose, Space, Storage, StorageError};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::folder::{DataDir, DataDirError};

/// Why a store was not converted. The node can start as before.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConvertError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The store cannot be read, or its copy cannot be written.
    #[error("the store was not converted, and the node can start as before: {0}")]
    Store(#[from] StorageError),
}

/// Converts the store in a data directory. Returns `false` if it has the latest layout already.
///
/// `progress` gets the bytes that are copied and the bytes of the store.
///
/// # Errors
/// [`ConvertError`]. Another call continues the work.
pub fn convert_store(
    path: &Path,
    mut progress: impl FnMut(u64, u64),
) -> Result<bool, ConvertError> {
    let mut data_dir = DataDir::open_existing(path)?;
    let options = small_options();
    let old = FjallStorage::open(&data_dir.store(), &options)?;
    let work = data_dir.begin_conversion()?;
    if old.has_blobs() {
        return Ok(false);
    }
    let mut new = Filler::new(FjallStorage::open(&work, &options).or_else(|_| {
        drop(fs::remove_dir_all(&work));
        FjallStorage::open(&work, &options)
    })?);
    let (mut copied, all) = (new.storage.stats().live_bytes, old.stats().live_bytes);
    for space in Space::ALL {
        // The last key in `meta` may be one of the new store's own.
        let from = new.storage.last_key(space)?.filter(|_| space != Space::Meta);
        scan(&old, space, &from.unwrap_or_default(), |key, value| {
            new.storage.check_space(Purpose::NewValue).map_err(|_| StorageError::Failed {
                reason: format!("the disk lacks room for a copy of {} MiB", all >> 20),
            })?;
            copied += (key.len() + value.len()) as u64;
            progress(copied.min(all), all);
            new.put(space, key, value)
        })?;
    }
    new.write()?;
    let is_equal = digest(&old)? == digest(&new.storage)?;
    drop((old, new));
    if !is_equal {
        drop(fs::remove_dir_all(&work));
        let reason = "its copy differs from it: check the disk, and try again".into();
        return Err(StorageError::Failed { reason }.into());
    }
    data_dir.end_conversion()?;
    Ok(true)
}

/// The options for work on the store of a stopped node. They fit the least memory of a node.
pub fn small_options() -> FjallOptions {
    FjallOptions { memtable_bytes: 12 << 20, ..Default::default() }.with_cache(8 << 20)
}

fn scan(
    storage: &FjallStorage,
    space: Space,
    from: &[u8],
    mut visit: impl FnMut(Bytes, Bytes) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut result = Ok(());
    storage.scan(space, &[], from, &mut |key, value| {
        if !FjallStorage::is_own(space, &key) {
            result = visit(key, value);
        }
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

fn digest(storage: &FjallStorage) -> Result<u128, StorageError> {
    let mut sum = 0;
    for space in Space::ALL {
        scan(storage, space, &[], |key, value| {
            sum ^= xxh3_128_with_seed(&value, xxh3_128_with_seed(&key, space as u64) as u64);
            Ok(())
        })?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use dynkv_store::FjallOptions;

    use super::*;

    /// Opens the store as a node of an older release does.
    fn start(path: &Path) -> Filler {
        let store = DataDir::open(path, "c", "n1".parse().unwrap(), 7).unwrap().store();
        FjallStorage::create_without_blobs(&store);
        Filler::new(FjallStorage::open(&store, &FjallOptions::default()).unwrap())
    }

    fn write(path: &Path, keys: u8, byte: u8) -> u128 {
        let mut store = start(path);
        for (space, key) in Space::ALL.into_iter().cycle().zip(0..keys) {
            store.put(space, vec![key].into(), vec![byte; 100_000].into()).unwrap();
        }
        store.write().unwrap();
        digest(&store.storage).unwrap()
    }

    #[test]
    fn interrupted_conversion_continues_unless_the_node_has_run() {
        for has_run in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path();
            assert!(convert_store(path, |_, _| ()).unwrap_err().to_string().contains("no store"));
            let mut expected = write(path, 60, 1);
            catch_unwind(|| convert_store(path, |done, _| assert!(done < 1_300_000))).unwrap_err();
            if has_run {
                expected = write(path, 1, 2);
            }
            let mut copied = 0;
            assert!(convert_store(path, |_, _| copied += 1).unwrap());
            assert_eq!(copied, if has_run { 60 } else { 50 });
            assert!(!convert_store(path, |_, _| ()).unwrap());
            assert_eq!(digest(&start(path).storage).unwrap(), expected);
            assert_eq!(fs::read_dir(path).unwrap().count(), 3, "node.json, lock and store");
        }
    }
}
