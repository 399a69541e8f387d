#![doc = include_str!("../README.md")]

pub mod address;
mod apart;
pub mod bucket;
mod bucket_names;
pub mod condition;
pub mod empty;
mod error;
pub mod export;
pub mod features;
pub mod hints;
pub mod hosts;
pub mod live;
pub mod load;
pub mod locate;
pub mod members;
pub mod merkle;
pub mod nodes;
pub mod problems;
mod quorum;
pub mod regions;
pub mod repairs;
mod report;
pub mod restart;
pub mod ring;
mod sides;
mod sizes;
pub mod snapshots;
pub mod status;
mod survey;
pub mod text;
pub mod transfers;
pub mod usage;

#[cfg(test)]
mod fixtures;

pub use error::AdminError;
pub use sizes::Sizes;
pub use survey::Survey;
