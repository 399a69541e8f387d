//! Why a replica has not carried out a write.

use dynkv_proto::{AttemptTimes, FailureCode};
use dynkv_state::{MapError, ReadFirst, Refusal};
use dynkv_store::StorageError;
use dynkv_vclock::HybridTime;
use thiserror::Error;

use crate::{
    Metrics, hints::HintError, put_ids::Superseded, sizes::OverQuota, store::damaged_value,
};

/// Why no version was written.
#[derive(Clone, Debug, Error)]
pub enum WriteError {
    /// The rules of the key refuse the operation.
    #[error("{refusal}{}", command_for(.refusal))]
    Refused {
        /// The rule.
        refusal: Refusal,
        /// Whether an earlier attempt was applied, of which nothing is left.
        was_applied: bool,
    },
    /// The bucket has reached its quota.
    #[error("{over}")]
    Quota {
        /// The quota and its use.
        over: OverQuota,
        /// Whether an earlier attempt was applied.
        was_applied: bool,
    },
    /// A later attempt of the put is under way.
    #[error("another node carries out a later attempt of this put")]
    Superseded,
    /// The leader asks for promises, and tries again.
    #[error("another node leads a conditional write of this key: try again")]
    Unpromised,
    /// The coordinator asks other replicas for their copies, and tries again.
    #[error("this node lacks what other replicas may have: try again")]
    Unread(ReadFirst),
    /// The coordinator asks other replicas for a repetition, and tries again.
    #[error("this node has a write from after a possible repetition: try again")]
    MayBeLate(AttemptTimes, HybridTime),
    /// The coordinator waits for the memory, and tries again.
    #[error("the key has {0} bytes, for which this node has no memory now: try again")]
    Large(usize),
    /// The partition has moved away.
    #[error("this node does not hold partition {partition} any more")]
    NotHeld {
        /// The partition of the key.
        partition: u32,
    },
    /// This node is a fallback, and cannot store the hint.
    #[error("this node keeps hints for the home replicas of this key: {0}")]
    Hint(HintError),
    /// The store failed.
    #[error("the local replica: {0}")]
    Storage(#[from] StorageError),
}

impl From<Superseded> for WriteError {
    fn from(Superseded: Superseded) -> WriteError {
        WriteError::Superseded
    }
}

impl From<HintError> for WriteError {
    fn from(error: HintError) -> WriteError {
        match error {
            HintError::Storage(error) => WriteError::Storage(error),
            refused => WriteError::Hint(refused),
        }
    }
}

/// The command that helps with a refusal, as the end of its message.
fn command_for(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::Map(MapError::Bytes { .. }) => " value_bytes_max with `dyn bucket set`",
        Refusal::Map(
            MapError::Tallies(_) | MapError::Entries(_) | MapError::Changes | MapError::NoTime,
        )
        | Refusal::ExpiredBytes { .. }
        | Refusal::MarkLimit { .. } => " (see `dyn status`)",
        _ => "",
    }
}

impl WriteError {
    pub(super) fn refused(refusal: Refusal, was_applied: bool) -> WriteError {
        match refusal {
            Refusal::Damaged => damaged_value().into(),
            refusal => WriteError::Refused { refusal, was_applied },
        }
    }

    /// The code that the client gets.
    pub fn code(&self) -> FailureCode {
        match self {
            WriteError::Refused { refusal, .. } => match refusal {
                Refusal::SiblingLimit { .. } | Refusal::SiblingBytes { .. } => {
                    FailureCode::SiblingLimit
                }
                Refusal::ContextLimit { .. } | Refusal::MarkLimit { .. } => FailureCode::TooLarge,
                Refusal::Forgotten | Refusal::Joined => FailureCode::Context,
                // `Condition` would tell the client that no earlier attempt was applied.
                Refusal::Map(MapError::Ended | MapError::Changed) => FailureCode::Context,
                Refusal::ExpiredBytes { .. } => FailureCode::Quorum,
                Refusal::Condition => FailureCode::Condition,
                Refusal::Counter => FailureCode::Overloaded,
                Refusal::Map(MapError::IsValue) => FailureCode::Invalid,
                Refusal::Map(MapError::NoTime) | Refusal::MissingAttempt => FailureCode::Stale,
                Refusal::Map(MapError::BelowFloor { .. }) => FailureCode::ChangeTime,
                Refusal::Map(MapError::Busy) => FailureCode::MapBusy,
                Refusal::Map(MapError::Overflow(_)) => FailureCode::Overflow,
                Refusal::Map(_) => FailureCode::MapFull,
                _ => FailureCode::Invalid,
            },
            WriteError::Unread(_)
            | WriteError::MayBeLate(..)
            | WriteError::Unpromised
            | WriteError::Hint(HintError::Refused(_)) => FailureCode::Stale,
            WriteError::Quota { .. } => FailureCode::Quota,
            WriteError::Superseded => FailureCode::NoAnswer,
            WriteError::NotHeld { .. } => FailureCode::NotHome,
            WriteError::Large(_)
            | WriteError::Hint(_)
            | WriteError::Storage(StorageError::Busy { .. }) => FailureCode::Overloaded,
            WriteError::Storage(_) => FailureCode::Storage,
        }
    }

    /// Counts the error, if it comes from a limit or a condition.
    pub(super) fn count(&self, metrics: &Metrics) {
        let counter = match self.code() {
            FailureCode::SiblingLimit => &metrics.puts_refused_siblings,
            FailureCode::TooLarge => &metrics.puts_refused_context_entries,
            FailureCode::Quorum => &metrics.writes_refused_expired,
            FailureCode::Condition => &metrics.puts_refused_condition,
            FailureCode::MapFull => &metrics.map_changes_refused_full,
            FailureCode::Quota => &metrics.writes_refused_quota,
            _ => return,
        };
        counter.inc();
    }
}
