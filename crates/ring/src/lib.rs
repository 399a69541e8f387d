#![doc = include_str!("../README.md")]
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

pub use change::{Change, Entry, InvalidChange};
pub use decode_error::DecodeError;
pub use diff::{IncomparableRings, PartitionChange, RingDiff, Transfer};
pub use founding::{Founding, FoundingId, InvalidFoundingId};
pub use history::{History, HistoryError};
pub use host::{HostId, most_hosts};
pub use id::{InvalidNodeId, NodeId};
pub use ignored::{Ignored, IgnoredReason};
pub use layout::Layout;
pub use member::{InvalidMember, Member};
pub use membership::{Departure, MemberState, Membership, Status};
pub use plan::{ParsePlanIdError, Plan, PlanError, PlanId, PlannedMove, PlannedShare, Warning};
pub use position::{InvalidPartitionCount, PartitionCount, PartitionId, Position};
pub use regions::Regions;
pub use ring::{Load, Ring, RingError};
pub use spread::Spread;
