//! The error for wrong settings of a bucket. It is in this crate because parsing a [`Conflict`]
//! returns it.

use std::str::FromStr;

use thiserror::Error;

use crate::Conflict;

/// Why a bucket or a property is refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum BucketError {
    /// The property does not exist.
    #[error("there is no bucket property '{property}': use one of {}, ttl, delete_wins, one_life, local_decisions, quota, quorum", BucketError::PROPERTIES.join(", "))]
    Property {
        /// The unknown name.
        property: String,
    },
    /// The property cannot have this value.
    #[error("the bucket property {property} cannot be '{value}': it takes {wanted}")]
    Value {
        /// The property.
        property: String,
        /// The invalid value.
        value: String,
        /// The values that are possible.
        wanted: &'static str,
    },
    /// A quorum is too high, for example above the number of replicas, or too low.
    #[error(
        "{name} = {value} is {}: choose a value from {least} to {limit}",
        if value > limit { format!("above {limit_name} = {limit}") } else { format!("below {least}") }
    )]
    Quorum {
        /// The name of the quorum.
        name: &'static str,
        /// The invalid value.
        value: u8,
        /// The name of its upper limit.
        limit_name: &'static str,
        /// The highest possible value.
        limit: u8,
        /// The lowest possible value.
        least: u8,
    },
    /// A bucket cannot have this name.
    #[error(
        "'{bucket}' cannot name a bucket: a name has 1 to {} bytes and neither '/' nor control characters",
        BucketError::NAME_BYTES_MAX
    )]
    Name {
        /// The invalid name.
        bucket: String,
    },
    /// The property `conflict` cannot change any more.
    #[error(
        "bucket '{bucket}' keeps conflict = {current}, fixed when it was first set: use another bucket for {wanted}"
    )]
    ConflictFixed {
        /// The bucket.
        bucket: String,
        /// The current value.
        current: Conflict,
        /// The requested value.
        wanted: Conflict,
    },
    /// A bucket cannot have both `delete_wins` and `conflict = lww`.
    #[error(
        "bucket '{bucket}' cannot have both delete_wins and conflict = lww, in which the later write wins: use a bucket with conflict = siblings"
    )]
    DeleteWinsInLww {
        /// The bucket.
        bucket: String,
    },
}

impl BucketError {
    #[doc(hidden)]
    pub const NAME_BYTES_MAX: usize = 64;
    #[doc(hidden)]
    pub const PROPERTIES: [&'static str; 11] = [
        "r",
        "w",
        "dw",
        "pr",
        "pw",
        "conflict",
        "key_bytes_max",
        "value_bytes_max",
        "siblings_max",
        "grace_ms",
        "require_context",
    ];
}

impl FromStr for Conflict {
    type Err = BucketError;
    fn from_str(text: &str) -> Result<Conflict, BucketError> {
        match text {
            "siblings" => Ok(Conflict::Siblings),
            "lww" => Ok(Conflict::Lww),
            _ => Err(BucketError::Value {
                property: "conflict".into(),
                value: text.into(),
                wanted: "siblings or lww",
            }),
        }
    }
}
