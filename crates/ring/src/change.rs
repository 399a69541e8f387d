//! Membership changes, and the history entries that record them.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;

use crate::member::{check_domains, check_weight};
use crate::{DecodeError, Founding, InvalidMember, Layout, Member, NodeId, codec};

/// One change of the membership.
///
/// [`Membership::fold`](crate::Membership::fold) applies it, and
/// [`IgnoredReason`](crate::IgnoredReason) lists the cases without effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
pub enum Change {
    /// The cluster is founded. A history has at most one founding.
    Create(Founding),
    /// A new node takes its share of the replicas.
    Join(Member),
    /// A node gives up its replicas and is drained; it stays a member until it has
    /// [`Left`](Self::Left).
    Leave(NodeId),
    /// A leaving node has handed over all its data and departs.
    Left(NodeId),
    /// A dead node is removed. It departs at once.
    Remove(NodeId),
    /// A new node takes over the replicas of another node, which departs.
    Replace {
        /// The node that departs.
        old: NodeId,
        /// The node that joins.
        new: Member,
    },
    /// A node gets another weight.
    Weight {
        /// The node.
        node: NodeId,
        /// Its new weight, 1 to 100.
        weight: u32,
    },
    /// A node has another zone or host.
    Place {
        /// The node.
        node: NodeId,
        /// Its zone.
        zone: String,
        /// Its host.
        host: String,
    },
    /// A node stores its data on another disk.
    Disk {
        /// The node.
        node: NodeId,
        /// The disk's id.
        disk: u64,
    },
    /// A change that the ring keeps in order and does not interpret: one of the application, or one
    /// that only a newer version of this crate understands. The exception is a [`Layout`].
    Other {
        /// The kind. Applications use [`Change::FIRST_OTHER_KIND`] and above; the kinds below
        /// are this crate's.
        kind: u16,
        /// Opaque bytes, at most [`Change::MAX_OTHER_LEN`].
        payload: Vec<u8>,
    },
}

impl Change {
    /// The first kind of [`Change::Other`] that is free for applications. The kinds below belong to
    /// this crate and its later versions.
    pub const FIRST_OTHER_KIND: u16 = 256;
    /// The longest payload of a [`Change::Other`], in bytes.
    pub const MAX_OTHER_LEN: usize = 64 * 1024;

    /// The node that the change is about, if there is one; for a replacement, the old node.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Self::Create(_) | Self::Other { .. } => None,
            Self::Join(member) => Some(member.id),
            Self::Leave(node) | Self::Left(node) | Self::Remove(node) => Some(*node),
            Self::Replace { old, .. } => Some(*old),
            Self::Weight { node, .. } | Self::Place { node, .. } | Self::Disk { node, .. } => {
                Some(*node)
            }
        }
    }

    /// Checks every limit.
    ///
    /// # Errors
    ///
    /// If a number, a length or a kind is out of its range, or a founding names a node twice.
    pub fn validate(&self) -> Result<(), InvalidChange> {
        match self {
            Self::Create(founding) => validate_founding(founding),
            Self::Join(member) | Self::Replace { new: member, .. } => Ok(member.validate()?),
            Self::Leave(_) | Self::Left(_) | Self::Remove(_) | Self::Disk { .. } => Ok(()),
            Self::Weight { node, weight } => Ok(check_weight(*node, *weight)?),
            Self::Place { node, zone, host } => Ok(check_domains(*node, zone, host)?),
            Self::Other { .. } if Layout::of(self).is_some() => Ok(()),
            Self::Other { kind, .. } if *kind < Self::FIRST_OTHER_KIND => {
                Err(InvalidChange::ReservedKind { kind: *kind })
            }
            Self::Other { payload, .. } if payload.len() > Self::MAX_OTHER_LEN => {
                Err(InvalidChange::Payload { len: payload.len() })
            }
            Self::Other { .. } => Ok(()),
        }
    }
}

fn validate_founding(founding: &Founding) -> Result<(), InvalidChange> {
    let Founding { id: _, cluster, partitions: _, replicas, members } = founding;
    if cluster.is_empty() || cluster.len() > Founding::MAX_CLUSTER_LEN {
        return Err(InvalidChange::Cluster { len: cluster.len() });
    }
    if !(1..=Founding::MAX_REPLICAS).contains(replicas) {
        return Err(InvalidChange::Replicas { replicas: *replicas });
    }
    if members.is_empty() || members.len() > Founding::MAX_MEMBERS {
        return Err(InvalidChange::Members { count: members.len() });
    }
    let mut seen = BTreeSet::new();
    for member in members {
        member.validate()?;
        if !seen.insert(member.id) {
            return Err(InvalidChange::DuplicateMember { node: member.id });
        }
    }
    Ok(())
}

/// Why a [`Change`] cannot enter a history.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidChange {
    /// A member is invalid.
    Member(InvalidMember),
    /// The cluster's name is empty or too long.
    Cluster {
        /// The name's length in bytes.
        len: usize,
    },
    /// The number of replicas is out of range.
    Replicas {
        /// The number.
        replicas: u8,
    },
    /// A founding has no members, or too many.
    Members {
        /// Their number.
        count: usize,
    },
    /// A founding names a node twice.
    DuplicateMember {
        /// The node.
        node: NodeId,
    },
    /// The kind of a [`Change::Other`] belongs to this crate.
    ReservedKind {
        /// The kind.
        kind: u16,
    },
    /// The payload of a [`Change::Other`] is too long.
    Payload {
        /// Its length in bytes.
        len: usize,
    },
    /// The names or the number of zones in a [`Layout::Regions`] are outside their limits.
    Regions,
}

impl fmt::Display for InvalidChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(error) => error.fmt(f),
            Self::Cluster { len } => {
                write!(f, "a cluster name of {len} bytes is not possible; use 1 to 64")
            }
            Self::Replicas { replicas } => {
                write!(f, "{replicas} replicas are not possible; use 1 to 16")
            }
            Self::Members { count } => write!(
                f,
                "a cluster cannot be founded with {count} members; use 1 to 4096; more can join \
                 later"
            ),
            Self::DuplicateMember { node } => write!(
                f,
                "node {node} is listed twice among the founding members; list each node once"
            ),
            Self::ReservedKind { kind } => {
                write!(f, "kind {kind} is reserved for the ring; use 256 or above")
            }
            Self::Regions => f.write_str(
                "name the regions of 1 to 256 zones at once; the name of a region has 1 to 32 \
                 letters, digits, '-' and '_', and that of a zone 1 to 64 bytes",
            ),
            Self::Payload { len } => {
                write!(f, "a payload of {len} bytes is too long; use at most 65536")
            }
        }
    }
}

impl core::error::Error for InvalidChange {}

impl From<InvalidMember> for InvalidChange {
    fn from(error: InvalidMember) -> Self {
        Self::Member(error)
    }
}

/// A change with its time and its issuer: an element of a [`History`](crate::History).
///
/// Entries are ordered by time, then issuer, then the bytes of the change, so only equal entries
/// compare as equal.
///
/// The time is opaque here, but it must be *causal*: a node gives each new entry a later time than
/// that of every entry it has seen. A hybrid logical clock above
/// [`History::latest_time`](crate::History::latest_time) does that.
///
/// # Examples
///
/// ```
/// use dynkv_ring::{Change, Entry, Member};
///
/// let issuer = "node-1".parse()?;
/// let entry = Entry::new(7, issuer, Change::Join(Member::new("node-2".parse()?)))?;
/// assert_eq!(Entry::from_bytes(&entry.to_bytes())?, entry);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(try_from = "UncheckedEntry")
)]
pub struct Entry {
    time: u64,
    issuer: NodeId,
    change: Change,
}

impl Entry {
    /// An entry with this change, if the change is valid.
    ///
    /// # Errors
    ///
    /// As [`Change::validate`].
    pub fn new(time: u64, issuer: NodeId, change: Change) -> Result<Self, InvalidChange> {
        change.validate()?;
        Ok(Self { time, issuer, change })
    }

    /// An entry from the decoder, which does its own checks and admits kinds of newer versions.
    pub(crate) fn decoded(time: u64, issuer: NodeId, change: Change) -> Self {
        Self { time, issuer, change }
    }

    /// The causal time.
    #[must_use]
    pub fn time(&self) -> u64 {
        self.time
    }

    /// The node that recorded the change.
    #[must_use]
    pub fn issuer(&self) -> NodeId {
        self.issuer
    }

    /// The change.
    #[must_use]
    pub fn change(&self) -> &Change {
        &self.change
    }

    /// The founding, if the entry is one.
    pub(crate) fn founding(&self) -> Option<&Founding> {
        match &self.change {
            Change::Create(founding) => Some(founding),
            _ => None,
        }
    }

    /// The canonical bytes; for the layout see
    /// [`History`](crate::History).
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        codec::entry_to_bytes(self)
    }

    /// Reads what [`to_bytes`](Self::to_bytes) wrote.
    ///
    /// # Errors
    ///
    /// If the bytes are not exactly one canonical entry within the limits.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::entry_from_bytes(bytes)
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.time, self.issuer).cmp(&(other.time, other.issuer)).then_with(|| {
            if self.change == other.change {
                return Ordering::Equal;
            }
            codec::change_to_bytes(&self.change).cmp(&codec::change_to_bytes(&other.change))
        })
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(feature = "serde")]
#[derive(serde::Deserialize)]
struct UncheckedEntry {
    time: u64,
    issuer: NodeId,
    change: Change,
}

#[cfg(feature = "serde")]
impl TryFrom<UncheckedEntry> for Entry {
    type Error = InvalidChange;

    fn try_from(entry: UncheckedEntry) -> Result<Self, InvalidChange> {
        let UncheckedEntry { time, issuer, change } = entry;
        // A newer version's change is kept, as the canonical bytes keep it.
        if !codec::is_foreign(&change) {
            change.validate()?;
        }
        Ok(Self::decoded(time, issuer, change))
    }
}
