//! Opens the store of a data directory, for a start or for a migration.

use std::path::Path;

use dynkv_datadir::{
    LoadError,
    conversion::small_options,
    disk,
    folder::{DataDir, DataDirError},
    history,
    migration::Migration,
    salvage, torn,
};
use dynkv_proto::Level;
use dynkv_replica::env::Env;
use dynkv_store::{FjallOptions, FjallStorage, Storage, write_durably};

use crate::node::config::StartError;

fn open_store(
    data_dir: &mut DataDir,
    options: &FjallOptions,
    env: &Env,
) -> Result<FjallStorage, StartError> {
    let opened = salvage::open(data_dir, options, env.random())?;
    let storage = opened.map_err(|error| StartError::Store { path: data_dir.store(), error })?;
    data_dir.remove_copies()?;
    Ok(storage)
}

/// Opens the store, and makes it fit to serve.
pub(super) async fn prepare_store(
    data_dir: &mut DataDir,
    options: &FjallOptions,
    env: &Env,
) -> Result<FjallStorage, StartError> {
    // Opening may replay a journal and block for a while. No other task runs on this runtime
    // yet.
    let mut storage = open_store(data_dir, options, env)?;
    torn::note(&data_dir.store(), data_dir.boot, &storage).await.map_err(LoadError::from)?;
    if let Some(Migration { cause, .. }) = Migration::of(&storage)? {
        return Err(StartError::Migration { path: data_dir.path().into(), cause });
    }
    data_dir.raise_format(Level::FLOOR)?;
    if disk::is_old(&storage).map_err(LoadError::from)? {
        let carried = history::carried_over(&storage).map_err(LoadError::from)?;
        storage.close();
        drop(storage);
        let aside = data_dir.set_aside(env.random())?;
        tracing::warn!(store = %aside.display(), "the store is an old copy and was set aside; the other replicas will fill an empty one");
        storage = open_store(data_dir, options, env)?;
        write_durably(&storage, carried).await.map_err(LoadError::from)?;
    }
    Ok(storage)
}

/// Migrates the data directory of a stopped node, whose start would fail with
/// [`StartError::Migration`]. Returns the names of the features that this has enabled. There are
/// none if the directory needs no migration.
///
/// It cannot be undone. The features reach the other members when the node starts.
///
/// # Errors
/// [`StartError`] if the directory or its store cannot be opened or written. It can be repeated.
pub async fn migrate_store(path: &Path) -> Result<Vec<String>, StartError> {
    let mut data_dir = match DataDir::open_existing(path) {
        // The node has lost its store, and is refilled at its next start.
        Err(DataDirError::NoStore { .. }) if path.join("node.json").exists() => {
            return Ok(Vec::new());
        }
        opened => opened?,
    };
    let storage = open_store(&mut data_dir, &small_options(), &Env::system())?;
    torn::note(&data_dir.store(), data_dir.boot, &storage).await.map_err(LoadError::from)?;
    let Some(Migration { cause, writes }) = Migration::of(&storage)? else { return Ok(Vec::new()) };
    // First, so that no version opens the store that would misread it.
    data_dir.raise_format(Level::FLOOR)?;
    write_durably(&storage, writes).await.map_err(LoadError::from)?;
    Ok(cause.missing)
}
