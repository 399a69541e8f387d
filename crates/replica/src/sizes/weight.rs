//! The share of one record in the size of its bucket, and whether a new one fits into the quota.

use bytesize::ByteSize;
use dynkv_proto::{State, Version};
use thiserror::Error;

/// The expiry of values that have none.
pub(super) const NEVER: u64 = u64::MAX;

/// An increment has a fixed size, so that a counter does not grow with its digits.
const INCREMENT_BYTES: usize = 8;

/// Bytes that expire at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) expires_ms: u64,
    pub(super) bytes: u64,
}

/// The size of a record, without its key. The default stands for no record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Weight {
    pub(crate) is_tombstone: bool,
    /// The values that expire last, and the key with them.
    pub(super) last: Option<Part>,
    /// The other values. Most records have none, so that weighing them allocates nothing.
    pub(super) earlier: Vec<Part>,
    /// The latest expiry of a hollow version; 0 if there is none.
    pub(super) hollow_ms: u64,
}

impl Weight {
    /// The weight of a stored state. A state without a context stands for no record.
    pub fn of(state: &State) -> Weight {
        let mut weight = Weight::default();
        for version in state.siblings().values().filter(|it| !it.tombstone && !it.is_setting()) {
            let mut part = part_of(version);
            if version.is_hollow() {
                weight.hollow_ms = weight.hollow_ms.max(part.expires_ms);
                // It has expired, whatever the clock says.
                part.expires_ms = 0;
            }
            match &mut weight.last {
                None => weight.last = Some(part),
                Some(last) if last.expires_ms == part.expires_ms => last.bytes += part.bytes,
                Some(last) if last.expires_ms > part.expires_ms => weight.earlier.push(part),
                Some(last) => weight.earlier.push(std::mem::replace(last, part)),
            }
        }
        weight.is_tombstone = weight.last.is_none() && !state.context().is_empty();
        weight
    }

    /// The weight of a record with one value.
    pub(crate) fn of_single(bytes: u64, expires_ms: u64) -> Weight {
        Weight { last: Some(Part { expires_ms, bytes }), ..Weight::default() }
    }

    /// The bytes and the expiry from which [`of_single`](Weight::of_single) makes this weight.
    pub(crate) fn single(&self) -> Option<(u64, u64)> {
        let Part { bytes, expires_ms } = self.last?;
        (*self == Weight::of_single(bytes, expires_ms)).then_some((bytes, expires_ms))
    }

    /// Each part, with the number of keys that expire with it. The last one includes the key.
    pub(super) fn parts(&self, key_bytes: u64) -> impl Iterator<Item = (Part, u64)> {
        let last = self.last.map(|last| (Part { bytes: last.bytes + key_bytes, ..last }, 1));
        last.into_iter().chain(self.earlier.iter().map(|part| (*part, 0)))
    }

    /// The bytes that have not expired at `now_ms`.
    pub(super) fn live_bytes(&self, key_bytes: u64, now_ms: u64) -> u64 {
        let live = self.parts(key_bytes).filter(|(part, _)| part.expires_ms > now_ms);
        live.map(|(part, _)| part.bytes).sum()
    }
}

fn part_of(version: &Version) -> Part {
    let bytes = version.value.len() + version.content_type.len();
    if version.meta.is_empty() {
        return Part { expires_ms: NEVER, bytes: bytes as u64 };
    }
    let bytes = if version.is_increment() { INCREMENT_BYTES } else { bytes };
    let meta: usize = version.user_meta().map(|(name, text)| name.len() + text.len()).sum();
    let bytes = bytes + meta + version.field().map_or(0, String::len);
    Part { expires_ms: version.expires_ms().unwrap_or(NEVER), bytes: bytes as u64 }
}

/// The quota of a key's bucket, as a transaction has found it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota<'a> {
    pub(super) bucket: &'a [u8],
    pub(super) key_bytes: u64,
    pub(super) used_bytes: u64,
    pub(super) quota_bytes: u64,
    /// The time at which `used_bytes` had not expired.
    pub(super) now_ms: u64,
}

/// A write would take its bucket beyond its quota.
#[derive(Clone, Debug, Error)]
#[error(
    "bucket '{bucket}' holds {} ({used_bytes} bytes) of its quota of {} ({quota_bytes} bytes), and this write would add {added_bytes} bytes: delete keys, or raise the quota with `dyn bucket set`",
    ByteSize(*used_bytes),
    ByteSize(*quota_bytes)
)]
pub struct OverQuota {
    bucket: String,
    used_bytes: u64,
    quota_bytes: u64,
    added_bytes: u64,
}

impl Quota<'_> {
    /// Checks that the key does not grow, or that the bucket has room for its growth.
    pub(crate) fn check(self, before: &Weight, after: &Weight) -> Result<(), OverQuota> {
        let Quota { bucket, key_bytes, used_bytes, quota_bytes, now_ms } = self;
        let [before, after] = [before, after].map(|weight| weight.live_bytes(key_bytes, now_ms));
        let added_bytes = after.saturating_sub(before);
        if added_bytes == 0 || used_bytes.saturating_add(added_bytes) <= quota_bytes {
            return Ok(());
        }
        let bucket = String::from_utf8_lossy(bucket).into_owned();
        Err(OverQuota { bucket, used_bytes, quota_bytes, added_bytes })
    }
}
