//! Stores whose journal was cut at an unreadable page, although intact batches followed it.
//!
//! These batches may have been acknowledged. The store keeps its data and its disk id, but vouches
//! for no key until it has been refilled.

use std::{
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use dynkv_proto::{Warning, WarningKind};
use dynkv_store::{Space, Storage, StorageError, write_durably};

use crate::disk::{REFILLING, TORN};

/// The extension of the file in which the store has kept the batches.
const NEW: &str = "unreadable";

/// The extension of such a file once its refill has begun.
const NOTED: &str = "kept";

fn files(store: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(store).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

/// All files in which the store has kept batches behind a tear, whatever its cause.
pub fn all_files(store: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(store).into_iter().flatten().flatten();
    let torn = entries.filter(|entry| entry.file_name().to_string_lossy().contains(".torn-"));
    torn.map(|entry| entry.path()).collect()
}

/// Begins a refill if the store has such batches that no earlier start has noticed.
pub async fn note(store: &Path, boot: u64, storage: &dyn Storage) -> Result<(), StorageError> {
    for file in files(store, NEW) {
        let mark = (Space::Meta, REFILLING, Some(Bytes::from_static(TORN)));
        write_durably(storage, vec![mark]).await?;
        // The same page may fail again, so the name tells the start.
        if let Err(error) = fs::rename(&file, file.with_extension(format!("{boot}.{NOTED}"))) {
            tracing::warn!(%error, file = %file.display(), "the next start refills the store again");
        }
    }
    Ok(())
}

/// Names such a file, until an operator has deleted them all.
pub fn warning(store: &Path) -> Option<Warning> {
    let text = format!(
        "its journal had an unreadable page, and it has set the later writes aside: {}",
        files(store, NOTED).into_iter().min()?.display()
    );
    Some(Warning::new(WarningKind::Torn, text))
}
