//! The boolean properties of a bucket that have history entries of their own.

use dynkv_ring::Change;
use thiserror::Error;

use crate::{
    BUCKET_DELETE_WINS_KIND, BUCKET_LOCAL_DECISIONS_KIND, BUCKET_ONE_LIFE_KIND, BucketDeleteWins,
    BucketLocalDecisions, BucketOneLife, Level,
};

/// A boolean property of a bucket with its own kind of history entry. Its default is false.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketFlag {
    /// See [`Buckets::delete_wins`](crate::Buckets::delete_wins).
    DeleteWins,
    /// See [`Buckets::one_life`](crate::Buckets::one_life).
    OneLife,
    /// See [`Buckets::local_decisions`](crate::Buckets::local_decisions).
    LocalDecisions,
}

impl BucketFlag {
    /// All flags, in the order in which commands print them.
    pub const ALL: [BucketFlag; 3] =
        [BucketFlag::DeleteWins, BucketFlag::OneLife, BucketFlag::LocalDecisions];

    /// The name of the property in commands and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            BucketFlag::DeleteWins => "delete_wins",
            BucketFlag::OneLife => "one_life",
            BucketFlag::LocalDecisions => "local_decisions",
        }
    }

    /// The kind of the history entries that set the flag.
    pub fn kind(self) -> u16 {
        match self {
            BucketFlag::DeleteWins => BUCKET_DELETE_WINS_KIND,
            BucketFlag::OneLife => BUCKET_ONE_LIFE_KIND,
            BucketFlag::LocalDecisions => BUCKET_LOCAL_DECISIONS_KIND,
        }
    }

    /// The change of the membership history that sets the flag of `bucket` to `value`.
    pub fn to_change(self, bucket: &str, value: bool) -> Change {
        match self {
            BucketFlag::DeleteWins => BucketDeleteWins::new(bucket, value).to_change(),
            BucketFlag::OneLife => BucketOneLife::new(bucket, value).to_change(),
            BucketFlag::LocalDecisions => BucketLocalDecisions::new(bucket, value).to_change(),
        }
    }

    /// The flag that `change` sets, its bucket and its value. `None` for any other change, and for
    /// an unreadable one.
    pub fn set_by(change: &Change) -> Option<(BucketFlag, String, bool)> {
        let Change::Other { kind, payload } = change else { return None };
        match *kind {
            BUCKET_DELETE_WINS_KIND => {
                let entry = BucketDeleteWins::from_payload(payload).ok()?;
                Some((BucketFlag::DeleteWins, entry.bucket, entry.delete_wins))
            }
            BUCKET_ONE_LIFE_KIND => {
                let entry = BucketOneLife::from_payload(payload).ok()?;
                Some((BucketFlag::OneLife, entry.bucket, entry.one_life))
            }
            BUCKET_LOCAL_DECISIONS_KIND => {
                let entry = BucketLocalDecisions::from_payload(payload).ok()?;
                Some((BucketFlag::LocalDecisions, entry.bucket, entry.local_decisions))
            }
            _ => None,
        }
    }

    /// Checks that the history of a cluster with this level may have entries of the flag.
    ///
    /// # Errors
    /// [`FlagNeedsSafety`].
    pub fn check_level(self, level: Level) -> Result<(), FlagNeedsSafety> {
        if self == BucketFlag::LocalDecisions && level < Level::SAFETY {
            return Err(FlagNeedsSafety(self));
        }
        Ok(())
    }
}

/// A flag cannot be set, because the cluster is below [`Level::SAFETY`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "{} needs a feature that is not enabled: run `dyn cluster enable safety` once all nodes know \
     it (see `dyn cluster features`)",
    .0.name()
)]
pub struct FlagNeedsSafety(BucketFlag);
