#![doc = include_str!("../README.md")]
//!
//! # Where to begin
//!
//! | to | see |
//! |---|---|
//! | find the nodes of a key | [`Ring::replicas`], [`Ring::preference_list`], [`Position`] |
//! | name a node, and give it a zone or a weight | [`NodeId`], [`Member`] |
//! | work partition by partition | [`PartitionCount`], [`PartitionId`], [`Ring::homes`] |
//! | save a ring, and agree on it | [`History`], [`Entry`], [`Change`], [`Membership::fold`] |
//! | see what a change moves | [`Ring::diff`], [`Plan`] |

#![no_std]

extern crate alloc;

mod change;
mod codec;
mod decode_error;
mod diff;
mod fallbacks;
mod founding;
#[cfg(feature = "gossip")]
mod gossip_impls;
mod history;
mod host;
mod id;
mod ignored;
mod layout;
mod member;
mod membership;
mod plan;
mod position;
mod regions;
mod ring;
mod spread;

pub use change::{Change, Entry};
pub use founding::{Founding, FoundingId};
pub use history::History;
pub use id::NodeId;
pub use member::Member;
pub use membership::Membership;
pub use plan::Plan;
pub use position::{PartitionCount, PartitionId, Position};
pub use ring::Ring;

// The modules keep rarely needed items off the front page. Every item has a short path, too.
#[doc(no_inline)]
pub use self::{errors::*, moves::*, status::*, topology::*};

/// Why an input or a change is refused.
pub mod errors {
    pub use crate::change::InvalidChange;
    pub use crate::decode_error::DecodeError;
    pub use crate::diff::IncomparableRings;
    pub use crate::founding::InvalidFoundingId;
    pub use crate::history::HistoryError;
    pub use crate::id::InvalidNodeId;
    pub use crate::member::InvalidMember;
    pub use crate::plan::{ParsePlanIdError, PlanError};
    pub use crate::position::InvalidPartitionCount;
    pub use crate::ring::RingError;
}

/// What [`Ring::diff`] and a [`Plan`] report.
pub mod moves {
    pub use crate::diff::{PartitionChange, RingDiff, Transfer};
    pub use crate::plan::{PlanId, PlannedMove, PlannedShare, Warning};
}

/// What a [`Membership`] reports about nodes and entries.
pub mod status {
    pub use crate::ignored::{Ignored, IgnoredReason};
    pub use crate::membership::{Departure, MemberState, Status};
}

/// Hosts and regions, and how the replicas are spread over them.
pub mod topology {
    pub use crate::host::{HostId, most_hosts};
    pub use crate::layout::Layout;
    pub use crate::regions::Regions;
    pub use crate::ring::Load;
    pub use crate::spread::Spread;
}
