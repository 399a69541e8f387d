//! Saves the position of the slow scrub, so that it continues after a restart.

use bytes::Bytes;
use dynkv_store::{Space, Storage, write_durably};

use crate::repair::trees::scrub::Walk;

const KEY: Bytes = Bytes::from_static(b"scrub");

/// The position is saved after so many records. So a small store, whose scrub is short, is not
/// written while it is idle.
const RECORDS_MIN: usize = 4096;

/// The saved position, and the progress since.
pub(super) struct Bookmark {
    saved: Bytes,
    records: usize,
}

impl Bookmark {
    /// A missing or unreadable position is the beginning.
    pub(super) fn load(storage: &dyn Storage) -> (Bookmark, Walk) {
        let saved = storage.get(Space::Meta, &KEY).ok().flatten().unwrap_or_default();
        let walk = Walk::from_bytes(&saved);
        (Bookmark { saved, records: 0 }, walk)
    }

    /// Notes that the scrub has checked further `records`.
    pub(super) async fn advance(&mut self, storage: &dyn Storage, walk: &Walk, records: usize) {
        self.records += records;
        if self.records >= RECORDS_MIN {
            self.save(storage, walk).await;
        }
    }

    /// Notes that the scrub begins again.
    pub(super) async fn rewind(&mut self, storage: &dyn Storage) {
        self.records = 0;
        self.save(storage, &Walk::default()).await;
    }

    async fn save(&mut self, storage: &dyn Storage, walk: &Walk) {
        let position = walk.to_bytes();
        if position == self.saved {
            return;
        }
        self.records = 0;
        match write_durably(storage, vec![(Space::Meta, KEY, Some(position.clone()))]).await {
            Ok(()) => self.saved = position,
            Err(error) => tracing::debug!(%error, "the position of the scrub was not saved"),
        }
    }
}

#[cfg(test)]
mod tests {
    use dynkv_store::MemoryStorage;

    use super::*;

    #[tokio::test]
    async fn scrub_of_a_large_store_continues() {
        let storage = MemoryStorage::new();
        let loaded = || Bookmark::load(&storage).1.to_bytes();
        let (mut bookmark, _) = Bookmark::load(&storage);
        for position in [&[0, 1, 2][..], &[1, 0, 7], &[2]] {
            let (before, walk) = (loaded(), Walk::from_bytes(position));
            bookmark.advance(&storage, &walk, RECORDS_MIN - 1).await;
            assert_eq!(loaded(), before);
            bookmark.advance(&storage, &walk, 1).await;
            assert_eq!(loaded(), position);
        }
        bookmark.rewind(&storage).await;
        assert_eq!(loaded(), "");
    }
}
