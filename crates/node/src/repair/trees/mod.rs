//! Upkeep of the Merkle trees, and verification of all stored data.

mod admin;
mod bookmark;
mod scrub;
mod service;
mod upkeep;
mod verification;
mod verify;

pub(crate) use self::service::TreeUpkeep;
