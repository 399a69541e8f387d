#![doc = include_str!("../README.md")]

pub mod authority;
pub mod config;
pub mod cores;
pub mod dev;
mod error;
pub mod files;
pub mod hosting;
pub mod http;
mod log_repeats;
pub mod logging;
pub mod messages;
pub mod reload;
mod runtime;
pub mod signals;
#[cfg(feature = "otel")]
pub mod traces;

pub use self::error::DaemonError;
pub use self::runtime::block_on;
