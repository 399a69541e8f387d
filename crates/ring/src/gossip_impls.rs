//! The `gossip` feature: ids travel in gossip messages, and a history is a payload.

use alloc::string::String;
use alloc::vec::Vec;

use dynkv_gossip::{Codec, GrowSet, Payload, Reply};

use crate::{Entry, History, NodeId};

/// The bytes of the id as a `String`. Needs the feature `gossip`.
impl Codec for NodeId {
    fn encode(&self, to: &mut Vec<u8>) {
        String::from(*self).encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        String::decode(from)?.try_into().ok()
    }
}

/// Gossip spreads a history until all nodes have the same ring. Needs the feature `gossip`.
///
/// Equal histories exchange only their digests. While two histories differ, they reconcile like
/// [`GrowSet`]s with the default limits, and each message takes time in proportion to the length of
/// the history. Histories with different [foundings](History::founding) ignore each other, and a
/// full history ignores new entries.
impl Payload for History {
    /// The id of the sender's founding, the digest of its history, and a step of the
    /// reconciliation, which an opening lacks.
    type Message = (Option<u64>, [u8; 16], Option<<GrowSet<Vec<u8>> as Payload>::Message>);

    fn open(&mut self) -> Self::Message {
        (founding_id(self), self.digest(), None)
    }

    fn handle(&mut self, (founding, digest, step): Self::Message) -> Reply<Self::Message> {
        // Entries arrive in batches, and only one batch has the founding that `insert` checks.
        let is_foreign = founding_id(self).zip(founding).is_some_and(|(own, other)| own != other);
        if is_foreign || digest == self.digest() {
            return Reply::default();
        }

        let before = self.len();
        for (_, bytes) in step.iter().flat_map(|step| &step.values) {
            if let Ok(entry) = Entry::from_bytes(bytes.get()) {
                // If the history is full, the set below is full too, and ends the exchange.
                let _ = self.insert(entry);
            }
        }

        let mut set = GrowSet::new();
        for entry in self.entries() {
            // A set has room for as many entries as a history.
            let _ = set.insert(entry.to_bytes());
        }
        let next = match step {
            Some(step) => set.handle(step).answer,
            None => Some(set.open()),
        };
        let answer = next.map(|step| (founding_id(self), self.digest(), Some(step)));
        Reply { answer, changes: self.len() - before }
    }
}

fn founding_id(history: &History) -> Option<u64> {
    history.founding().map(|founding| founding.id.get())
}
