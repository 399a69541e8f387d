//! Connections to the other nodes, and what this node thinks of them.

mod certificates;
pub(crate) mod clocks;
mod connect;
mod dials;
mod distance;
mod error;
pub(crate) mod gossip;
mod health;
mod lag;
mod peer;
mod table;

pub(crate) use self::{
    certificates::{expiry_s, expiry_warnings},
    error::PeerError,
    table::{Patience, Peers},
};
