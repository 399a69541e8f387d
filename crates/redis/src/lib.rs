#![doc = include_str!("../README.md")]

mod buckets;
mod command;
mod draft;
mod found;
mod glob;
mod health;
mod keyspace;
mod operation;
mod overlap;
mod plan;
mod queues;
mod rename;
mod reply;
mod request;
mod scan;
mod scope;
mod session;
mod sharing;
mod store;

#[doc(hidden)]
pub use request::read_in_pieces;
pub use session::Redis;
