//! Gossip with other nodes: rounds, seeds, and connections that stay open.

mod removals;
mod revocations;
mod rounds;
mod seeds;
mod service;
mod upkeep;

pub(crate) use self::{revocations::catch_up, rounds::others, service::Gossip};
