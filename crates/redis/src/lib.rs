#![doc = include_str!("../README.md")]

mod attempt;
mod before_safety;
mod buckets;
mod command;
mod draft;
mod flush;
mod found;
mod glob;
mod health;
mod job;
mod keyspace;
mod operation;
mod overlap;
mod plan;
mod queues;
mod refusals;
mod rename;
mod reply;
mod request;
mod scan;
mod scope;
mod script;
mod session;
mod sharing;
mod store;
mod turn;

#[doc(hidden)]
pub use request::read_in_pieces;
pub use session::{Redis, buckets_of};
