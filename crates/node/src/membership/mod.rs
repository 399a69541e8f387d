//! Changes the membership history: founds the cluster, lets nodes join and leave, and enables
//! features.

mod create;
pub(crate) mod features;
mod founding;
mod join;
mod leave;
mod propose;
mod search;
mod service;

pub use self::join::JoinError;
pub(crate) use self::service::MembershipChanges;
