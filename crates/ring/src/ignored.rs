//! Entries of a history that have no effect.

use core::fmt;

use crate::{Entry, RingError};

/// A history entry without effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ignored {
    /// The entry.
    pub entry: Entry,
    /// Why it has no effect.
    pub reason: IgnoredReason,
}

/// Why an entry of a history has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum IgnoredReason {
    /// The entry comes before the founding.
    NotFounded,
    /// The cluster was founded by an earlier entry.
    AlreadyFounded,
    /// The node is not a member and never was.
    UnknownNode,
    /// The node left, was removed or was replaced.
    #[cfg_attr(feature = "serde", serde(alias = "gone"))]
    Departed,
    /// The node that should join is a member already.
    AlreadyMember,
    /// The node that should leave is leaving already.
    AlreadyLeaving,
    /// A node reports that it has left, but was not leaving.
    NotLeaving,
    /// The last active node cannot leave, since the partitions need a home.
    LastNode,
    /// The number of replicas would stay the same.
    SameReplicas,
    /// All of the zones have their region already.
    NamedAlready,
    /// A zone or a node would leave its region.
    OtherRegion,
}

impl IgnoredReason {
    /// The reason why the ring refuses a change. Entries have valid members only.
    pub(crate) fn of(error: RingError) -> Self {
        match error {
            RingError::LastNode { .. } => Self::LastNode,
            RingError::DuplicateNode { .. } => Self::AlreadyMember,
            RingError::UnknownNode { .. }
            | RingError::Unsorted { .. }
            | RingError::Id(_)
            | RingError::Member(_) => Self::UnknownNode,
        }
    }
}

impl fmt::Display for IgnoredReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotFounded => "the cluster was not founded yet",
            Self::AlreadyFounded => "the cluster was founded already",
            Self::UnknownNode => "there is no such member",
            Self::Departed => {
                "the node has departed, and its id cannot be used again; use a new id"
            }
            Self::AlreadyMember => "the node is a member already",
            Self::AlreadyLeaving => "the node is leaving already",
            Self::SameReplicas => "the cluster has this number of replicas already",
            Self::NamedAlready => "these zones belong to these regions already",
            Self::OtherRegion => {
                "zones and nodes keep their region for good; a node can move only to a zone of \
                 its region, and another region needs new zones and new nodes"
            }
            Self::NotLeaving => "the node was not leaving",
            Self::LastNode => "the node is the last one on the ring; let another node join first",
        })
    }
}

impl core::error::Error for IgnoredReason {}
