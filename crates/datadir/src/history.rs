//! The membership history in the store: a base, and a *part* for each later change.
//!
//! Invariant: the history is the union of the base and all parts. The founding writes the base.

use std::ops::ControlFlow;

use bytes::Bytes;
use dynkv_ring::History;
use dynkv_store::{Space, Storage, StorageError, write_durably};

use crate::LoadError;

/// The key of the base. The keys of the parts begin with it, too.
pub const HISTORY: Bytes = Bytes::from_static(b"history");

/// The prefix of the keys of parts. The number of the part follows, as a `u64` in big-endian order.
const PARTS: &[u8] = b"history/";

/// The key of the addresses and boot counters of all known nodes.
pub const NODES: Bytes = Bytes::from_static(b"nodes");

/// Writes the changes of the history.
pub struct StoredHistory {
    /// Advances only after a successful write, so that the next change overwrites a failed one.
    next_part: u64,
}

impl StoredHistory {
    /// Reads the history. It is empty before the founding.
    pub fn load(storage: &dyn Storage) -> Result<(StoredHistory, History), LoadError> {
        let (mut history, mut next_part) = (History::new(), 0);
        for (key, value) in pieces(storage)? {
            merge_piece(&mut history, &value).map_err(|reason| LoadError::History { reason })?;
            if let Some(Ok(number)) = key.strip_prefix(PARTS).map(<[u8; 8]>::try_from) {
                next_part = u64::from_be_bytes(number).saturating_add(1);
            }
        }
        // A store that was rebuilt after damage may have lost its base.
        let history = if history.founding().is_some() { history } else { History::new() };
        Ok((StoredHistory { next_part }, history))
    }

    /// Stores `grown`, which contains the `stored` history.
    pub async fn store(
        &mut self,
        storage: &dyn Storage,
        stored: &History,
        grown: &History,
    ) -> Result<(), StorageError> {
        let key = [PARTS, &self.next_part.to_be_bytes()].concat().into();
        let part = grown.missing_from(stored).to_bytes().into();
        write_durably(storage, vec![(Space::Meta, key, Some(part))]).await?;
        self.next_part += 1;
        Ok(())
    }
}

/// The keys and values of the base and the parts, in this order.
pub(crate) fn pieces(storage: &dyn Storage) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
    let mut pieces = Vec::new();
    storage.scan(Space::Meta, &HISTORY, &HISTORY, &mut |key, value| {
        pieces.push((key, value));
        ControlFlow::Continue(())
    })?;
    Ok(pieces)
}

/// Adds the entries of the base or of a part to `history`. The error says why they are unreadable.
pub(crate) fn merge_piece(history: &mut History, piece: &[u8]) -> Result<(), String> {
    let piece = History::from_bytes(piece).map_err(|error| error.to_string())?;
    history.merge(&piece).map(drop).map_err(|error| error.to_string())
}

/// What an empty store may take over from an old copy that is set aside: the membership history and
/// the addresses of the nodes.
pub fn carried_over(
    storage: &dyn Storage,
) -> Result<Vec<(Space, Bytes, Option<Bytes>)>, StorageError> {
    let nodes = storage.get(Space::Meta, &NODES)?.map(|value| (NODES, value));
    let carried = pieces(storage)?.into_iter().chain(nodes);
    Ok(carried.map(|(key, value)| (Space::Meta, key, Some(value))).collect())
}
