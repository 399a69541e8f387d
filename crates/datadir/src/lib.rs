#![doc = include_str!("../README.md")]

pub mod conversion;
pub mod disk;
pub mod folder;
pub mod history;
mod load_error;
pub mod migration;
pub mod salvage;
pub mod snapshot;
pub mod torn;

pub use self::load_error::LoadError;
