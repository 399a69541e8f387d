//! The lifetimes of values. `docs/internals/protocols/expiry.md` has the rules.

use dynkv_ring::Change;
use dynkv_vclock::HybridTime;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    DecodeError, FOREVER_MS,
    array::array,
    frame::{from_cbor, to_cbor},
};

/// The kind of the history entries that set the default lifetime of a bucket.
pub const BUCKET_TTL_KIND: u16 = Change::FIRST_OTHER_KIND + 4;

/// The longest lifetime, in milliseconds: 100 years.
pub const TTL_MS_MAX: u64 = 36_525 * 24 * 60 * 60 * 1000;

/// How long a value lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Lifetime {
    /// As long as the bucket's `ttl` says; for ever if it has none.
    #[default]
    #[serde(rename = "b")]
    OfBucket,
    /// For ever, whatever the bucket's `ttl`.
    #[serde(rename = "n")]
    Unlimited,
    /// This many milliseconds from the write.
    #[serde(rename = "f")]
    ForMs(u64),
    /// Until this time of the cluster, in milliseconds since 1970. It may have passed.
    #[serde(rename = "u")]
    UntilMs(u64),
    /// Like `UntilMs`, or until the later expiry of a value that the put replaces. An edit names
    /// the expiry that it has read in this way, so that it does not undo a touch.
    #[serde(rename = "k")]
    KeptMs(u64),
}

/// A lifetime is zero or too long. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "a value can live from 1 ms to 100 years, and expire from 1973 to 9999, counted in milliseconds since 1970: choose another lifetime, or none"
)]
#[non_exhaustive]
pub struct LifetimeError;

impl Lifetime {
    /// Checks the limits.
    ///
    /// # Errors
    /// [`LifetimeError`].
    pub fn check(self) -> Result<(), LifetimeError> {
        /// In 1973. A lower number is a present time in seconds, and would end the value at once.
        const START_MS: u64 = 100_000_000_000;
        /// Later dates have no common text.
        const END_MS: u64 = FOREVER_MS;
        const { assert!(END_MS < HybridTime::WALL_MS_MAX) };
        match self {
            Lifetime::ForMs(ms) if !(1..=TTL_MS_MAX).contains(&ms) => Err(LifetimeError),
            Lifetime::UntilMs(ms) | Lifetime::KeptMs(ms) if !(START_MS..END_MS).contains(&ms) => {
                Err(LifetimeError)
            }
            _ => Ok(()),
        }
    }
}

array! {
    /// A history entry that sets the lifetime of later puts into a bucket.
    exhaustive pub BucketTtl {
        /// The bucket.
        bucket: String,
        /// The lifetime in milliseconds; `None` for values that do not expire.
        ttl_ms: Option<u64>,
    }
}

impl BucketTtl {
    /// The change of the membership history that sets this lifetime.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_TTL_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_TTL_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketTtl, DecodeError> {
        from_cbor(payload)
    }
}
