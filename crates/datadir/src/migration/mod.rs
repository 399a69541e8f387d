//! Brings the stores of earlier releases to the floor of this one. No record or hint changes.
//!
//! A store needs a migration if its history lacks a feature up to [`Level::FLOOR`]. The number of
//! its format does not tell that. The migration adds the missing entries: to assume them would not
//! do, because nodes and clients of the last release read them.
//!
//! Invariants:
//!
//! - All nodes add the same entry for a feature, whenever they migrate. A node that has missed an
//!   operator's enabling adds a second entry for that feature, which has no further effect.
//! - A migration is one batch, so a kill leaves either the old store or the new one.
//! - A store that lacks nothing is not written, so the last release can still open it.
//!
//! A founding that a node has only accepted needs no migration. No later run commits it: the node
//! learns the history from a founded member, or takes part in a new attempt.
//!
//! [`Level::FLOOR`]: dynkv_proto::Level::FLOOR

mod first_format;
mod placement;

use bytes::Bytes;
use dynkv_proto::{BelowFloor, Features};
use dynkv_ring::{Change, Entry, History, HistoryError};
use dynkv_store::{Space, Storage};

use crate::{
    LoadError,
    history::{HISTORY, merge_piece, pieces},
};

/// The issuer of the added entries. It is no member: the founder may have been removed, and nodes
/// take no new entry of a removed one. [`dynkv_proto::FormerQuorums`] also needs it to differ.
const ISSUER: &str = "dynkv-migration";

type Writes = Vec<(Space, Bytes, Option<Bytes>)>;

/// What a store lacks, and the batch that adds it.
pub struct Migration {
    /// The features that the store lacks.
    pub cause: BelowFloor,
    /// The batch, which must be written as a whole.
    pub writes: Writes,
}

impl Migration {
    /// Only reads the store. `None` if it needs no migration.
    pub fn of(storage: &dyn Storage) -> Result<Option<Migration>, LoadError> {
        let unreadable = |reason| LoadError::History { reason };
        let pieces = pieces(storage)?;
        let mut history = History::new();
        for (_, piece) in &pieces {
            merge_any_piece(&mut history, piece).map_err(unreadable)?;
        }
        let Some(founding) = history.founding() else { return Ok(None) };
        let Err(cause) = Features::fold(&history).check_floor() else {
            return Ok(None);
        };
        let mut writes = Writes::new();
        if pieces.iter().any(|(_, piece)| History::from_bytes(piece).is_err()) {
            writes = first_format::convert_configurations(storage, founding)?;
        }
        complete(&mut history).map_err(|error| unreadable(error.to_string()))?;
        let parts = pieces.into_iter().filter(|(key, _)| *key != HISTORY);
        writes.extend(parts.map(|(key, _)| (Space::Meta, key, None)));
        writes.push((Space::Meta, HISTORY, Some(history.to_bytes().into())));
        Ok(Some(Migration { cause, writes }))
    }
}

/// Like [`merge_piece`], for a piece of any format.
pub(crate) fn merge_any_piece(history: &mut History, piece: &[u8]) -> Result<(), String> {
    merge_piece(history, piece).or_else(|reason| {
        *history = first_format::convert_history(piece).ok_or(reason)?;
        Ok(())
    })
}

/// Adds the features that `history` lacks, dated just after its founding.
pub(crate) fn complete(history: &mut History) -> Result<(), HistoryError> {
    let founding = history.entries().find(|entry| matches!(entry.change(), Change::Create(_)));
    let Some(founded_at) = founding.map(Entry::time) else { return Ok(()) };
    let issuer = ISSUER.parse().expect("the issuer is a valid id");
    for feature in Features::fold(history).missing() {
        let entry = Entry::new(founded_at.saturating_add(1), issuer, feature.to_change());
        history.insert(entry.expect("a feature fits into an entry"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dynkv_proto::Level;
    use dynkv_ring::{Founding, FoundingId, Member, PartitionCount};
    use dynkv_store::{MemoryStorage, write_durably};

    use super::*;

    /// The history of a cluster that has enabled `level`.
    fn founded(level: Level) -> History {
        let node = "n1".parse().unwrap();
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "test".into(),
            partitions: PartitionCount::MIN,
            replicas: 1,
            members: vec![Member::new(node)],
        };
        let mut history = History::new();
        history.insert(Entry::new(0, node, Change::Create(founding)).unwrap()).unwrap();
        for feature in level.features() {
            let entry = Entry::new(feature.number.into(), node, feature.to_change());
            history.insert(entry.unwrap()).unwrap();
        }
        history
    }

    /// The history of a store that had `pieces`, after its migration. `None` if it needs none.
    async fn migrated(pieces: &[(&'static str, &History)]) -> Option<History> {
        let storage = MemoryStorage::default();
        let stored = |(key, piece): &(&'static str, &History)| {
            (Space::Meta, Bytes::from(*key), Some(piece.to_bytes().into()))
        };
        write_durably(&storage, pieces.iter().map(stored).collect()).await.unwrap();
        let migration = Migration::of(&storage).unwrap()?;
        write_durably(&storage, migration.writes).await.unwrap();
        assert!(Migration::of(&storage).unwrap().is_none());
        let [(_, base)] = &super::pieces(&storage).unwrap()[..] else { panic!("parts are left") };
        Some(History::from_bytes(base).unwrap())
    }

    #[tokio::test]
    async fn complete_or_empty_store_needs_no_migration() {
        assert_eq!(migrated(&[]).await, None);
        let old = founded(Level(7));
        let all = founded(Level::FLOOR);
        assert_eq!(migrated(&[("history", &all)]).await, None);
        assert_eq!(
            migrated(&[("history", &old), ("history/0", &all.missing_from(&old))]).await,
            None
        );
    }

    #[tokio::test]
    async fn late_node_adds_only_features_that_it_has_missed() {
        let behind = founded(Level(7));
        let ahead = founded(Level(8));
        let part = ahead.missing_from(&behind);
        let first = migrated(&[("history", &behind), ("history/0", &part)]).await.unwrap();
        assert!(ahead.missing_from(&first).is_empty());
        assert_eq!(migrated(&[("history", &ahead)]).await.as_ref(), Some(&first));
        let late = migrated(&[("history", &behind)]).await.unwrap();
        assert_eq!(late.missing_from(&first).len(), 1);
        for history in [first, late] {
            assert_eq!(Features::fold(&history).level(), Level::FLOOR);
        }
    }
}
