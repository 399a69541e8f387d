//! The founding of a cluster, and its id.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::num::NonZeroU64;
use core::str::FromStr;

use crate::{Member, PartitionCount};

/// The founding of a cluster: the settings that never change, and the first members.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Founding {
    /// Tells this founding from any other of the same cluster name.
    pub id: FoundingId,
    /// The cluster's name, 1 to 64 bytes.
    pub cluster: String,
    /// The number of partitions, fixed for ever.
    pub partitions: PartitionCount,
    /// The number of replicas of each partition, 1 to 16 (the paper's N).
    pub replicas: u8,
    /// The first members, 1 to 4,096, each id once.
    pub members: Vec<Member>,
}

impl Founding {
    /// The longest name of a cluster, in bytes.
    pub(crate) const MAX_CLUSTER_LEN: usize = 64;
    /// The greatest number of replicas.
    pub const MAX_REPLICAS: u8 = 16;
    /// The greatest number of founding members; more can join later.
    pub const MAX_MEMBERS: usize = 4096;
}

/// The random number of a founding, never 0. As text it has 16 hexadecimal digits.
///
/// Histories with different foundings cannot be merged, because the same key has other replicas in
/// each of them.
///
/// ```
/// use dynkv_ring::FoundingId;
///
/// let id = FoundingId::new(0x3f2a_91c4);
/// assert_eq!(id.to_string(), "000000003f2a91c4");
/// assert_eq!(id.to_string().parse(), Ok(id));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FoundingId(NonZeroU64);

impl FoundingId {
    /// The id for a random number. 0 and 1 give the same id.
    #[must_use]
    pub const fn new(random: u64) -> Self {
        match NonZeroU64::new(random) {
            Some(number) => Self(number),
            None => Self(NonZeroU64::MIN),
        }
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl From<NonZeroU64> for FoundingId {
    fn from(number: NonZeroU64) -> Self {
        Self(number)
    }
}

impl FromStr for FoundingId {
    type Err = InvalidFoundingId;

    fn from_str(text: &str) -> Result<Self, InvalidFoundingId> {
        let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| is_hex);
        number.and_then(NonZeroU64::new).map(Self).ok_or(InvalidFoundingId)
    }
}

impl fmt::Display for FoundingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for FoundingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FoundingId({self})")
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for FoundingId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for FoundingId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A text is not a [`FoundingId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidFoundingId;

impl fmt::Display for InvalidFoundingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a founding's id has 16 hexadecimal digits and is not 0")
    }
}

impl core::error::Error for InvalidFoundingId {}
