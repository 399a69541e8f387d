//! Changes the membership history: founds the cluster, lets nodes join and leave, and enables
//! features.
//!
//! Each part uses only parts in lower rows. `*` stands for the other files.
//!
//! ```text
//! *
//! gossip
//! ```

mod create;
pub(crate) mod features;
mod founding;
pub(crate) mod gossip;
mod join;
mod leave;
mod propose;
mod search;
mod service;

pub use self::join::JoinError;
pub(crate) use self::service::MembershipChanges;
