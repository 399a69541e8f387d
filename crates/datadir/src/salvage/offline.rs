//! The keys in one node's files, for an export without a cluster.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use dynkv_proto::{Buckets, State};
use dynkv_replica::{
    hints::layout::{HINTS, Hint, record_key_of},
    record::{Record, parse_record_key},
};
use dynkv_ring::{History, Membership};
use dynkv_store::{FjallStorage, Remains, Space, StorageError};

use crate::{history::HISTORY, migration::merge_any_piece, snapshot::snapshot_entries};

enum Source {
    Store(Remains),
    Snapshot(PathBuf),
}

/// A data directory, a store or a snapshot. It is only read.
pub struct NodeCopy {
    source: Source,
    buckets: Option<Buckets>,
}

impl NodeCopy {
    /// Opens `path`. For a store, `scratch` is an empty folder, which must outlive the copy.
    ///
    /// # Errors
    /// If the path is something else, is in use, or cannot be opened.
    pub fn open(path: &Path, scratch: &Path) -> Result<NodeCopy, StorageError> {
        let is_store = |folder: &PathBuf| !FjallStorage::is_missing(folder).unwrap_or(false);
        let source = if !path.is_dir() {
            Source::Snapshot(path.into())
        } else if let Some(store) = [path.join("store"), path.into()].into_iter().find(is_store) {
            Source::Store(Remains::open(&store, &scratch.join("store"))?)
        } else {
            let reason = "it holds no store itself; a host with several nodes has a folder for each node, so name one of those";
            return Err(StorageError::Failed { reason: reason.into() });
        };
        let (mut history, mut is_readable) = (History::new(), true);
        source.scan::<StorageError>(Space::Meta, |key, value| {
            if key.starts_with(&HISTORY) {
                is_readable &= merge_any_piece(&mut history, &value).is_ok();
            }
            Ok(())
        })?;
        let buckets = (is_readable && history.founding().is_some())
            .then(|| Buckets::fold(&Membership::fold(&history)));
        Ok(NodeCopy { source, buckets })
    }

    /// The properties of the buckets, if they are readable.
    pub fn buckets(&self) -> Option<&Buckets> {
        self.buckets.as_ref()
    }

    /// Visits each bucket and key with the merged state of its record and hints. Returns whether
    /// everything was readable. The hints are in memory meanwhile.
    ///
    /// # Errors
    /// Those of `visit`, and those of the operating system.
    pub fn scan<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(String, Bytes, State) -> Result<(), E>,
    ) -> Result<bool, E> {
        let buckets = self.buckets.clone().unwrap_or_default();
        let mut hinted: BTreeMap<(String, Bytes), State> = BTreeMap::new();
        let mut all_decoded = true;
        let hints = self.source.scan::<E>(Space::Hints, |key, value| {
            let record = Hint::decode(value).map(|hint| hint.record);
            match record_key_of(&key).ok().and_then(|key| decode(&key, record)) {
                Some((name, state)) => {
                    let conflict = buckets.get(&name.0).conflict;
                    hinted.entry(name).or_default().merge(state, conflict);
                }
                None => all_decoded &= !key.starts_with(HINTS),
            }
            Ok(())
        })?;
        let records = self.source.scan(Space::Records, |key, value| {
            let Some((name, mut state)) = decode(&key, Record::decode(value)) else {
                all_decoded = false;
                return Ok(());
            };
            if let Some(hint) = hinted.remove(&name) {
                state.merge(hint, buckets.get(&name.0).conflict);
            }
            visit(name.0, name.1, state)
        })?;
        hinted.into_iter().try_for_each(|((bucket, key), state)| visit(bucket, key, state))?;
        Ok(hints && records && all_decoded)
    }
}

fn decode(key: &Bytes, record: Result<Record, StorageError>) -> Option<((String, Bytes), State)> {
    parse_record_key(key).zip(record.ok()?.decode_state().ok().filter(State::is_intact))
}

impl Source {
    /// Returns whether all entries were readable.
    fn scan<E: From<StorageError>>(
        &self,
        space: Space,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), E>,
    ) -> Result<bool, E> {
        let entries = match self {
            Source::Store(store) => return Ok(store.scan(space, visit)? && !store.lacks_batches()),
            Source::Snapshot(path) => snapshot_entries(path),
        };
        for entry in entries.map_err(|error| StorageError::Failed { reason: error.to_string() })? {
            match entry {
                Ok((found, key, value)) if found == space => visit(key, value)?,
                Ok(_) => {}
                Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }
}
