//! Buckets in which a delete wins. `docs/protocols/delete-wins.md` has the rules.
//!
//! A key has one *life* after another, and each value names the life that its writer has read. A
//! delete ends a life, and a merge drops the values of ended lives.

use dynkv_ring::Change;
use dynkv_vclock::CausalContext;

use crate::{
    Actor, DecodeError, Version,
    array::array,
    frame::{from_cbor, to_cbor},
};

/// The kind of the history entries that set the property `delete_wins` of a bucket.
pub const BUCKET_DELETE_WINS_KIND: u16 = Change::FIRST_OTHER_KIND + 6;

/// The actors whose counters hold [`Lives`]. No node reaches these births, and no change has them.
const BEGUN: Actor = Actor(0, u64::MAX - 1);
const ENDED: Actor = Actor(0, u64::MAX);

/// The name under which a value's metadata has its life, unless that is 0.
const LIFE: &str = "\0life";

/// What a context knows about the lives of its key.
///
/// The numbers are two entries of the context. So they merge with it, and every client carries
/// them from its read to its write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lives {
    /// The number of the latest life.
    pub begun: u64,
    /// All lives with a lower number have ended.
    pub ended: u64,
}

impl Lives {
    /// The lives that `context` knows.
    pub fn of(context: &CausalContext<Actor>) -> Lives {
        Lives { begun: context.counter(&BEGUN), ended: context.counter(&ENDED) }
    }

    /// Whether the counter of `actor` is a number of a life, and counts no versions.
    pub fn is_entry(actor: &Actor) -> bool {
        *actor == BEGUN || *actor == ENDED
    }

    /// The life of a value that is written with this knowledge: the latest one, or the next one if
    /// the latest has ended.
    pub fn present(self) -> u64 {
        self.begun.max(self.ended)
    }

    /// A number above that of every known life.
    pub fn next(self) -> u64 {
        self.begun.saturating_add(1).max(self.ended)
    }

    /// Adds these numbers to `context`.
    pub fn add_to(self, context: &mut CausalContext<Actor>) {
        context.merge(&CausalContext::from_parts([(BEGUN, self.begun), (ENDED, self.ended)], []));
    }
}

impl Version {
    /// The life to which the value belongs; 0 if its bucket had no `delete_wins` yet.
    pub fn life(&self) -> u64 {
        self.meta.get(LIFE).and_then(|life| life.parse().ok()).unwrap_or(0)
    }

    /// Sets the life. A version that has a dot must not be changed.
    pub fn set_life(&mut self, life: u64) {
        match life {
            0 => self.meta.remove(LIFE),
            life => self.meta.insert(LIFE.into(), life.to_string()),
        };
    }
}

array! {
    /// A history entry that says whether later deletes in a bucket win over concurrent writes.
    #[non_exhaustive]
    pub BucketDeleteWins {
        /// The bucket.
        bucket: String,
        /// The new value of the property.
        delete_wins: bool,
    }
}

impl BucketDeleteWins {
    /// Creates the entry.
    pub fn new(bucket: impl Into<String>, delete_wins: bool) -> BucketDeleteWins {
        BucketDeleteWins { bucket: bucket.into(), delete_wins }
    }

    /// The change of the membership history that sets the property.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_DELETE_WINS_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_DELETE_WINS_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketDeleteWins, DecodeError> {
        from_cbor(payload)
    }
}
