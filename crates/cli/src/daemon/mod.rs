//! What a process that serves needs: its nodes, its gateway, its configuration and its logs.

pub(crate) mod config;
mod error;
pub(crate) mod files;
pub(crate) mod hosting;
pub(crate) mod http;
mod log_repeats;
pub(crate) mod logging;
pub(crate) mod messages;
pub(crate) mod reload;
mod runtime;
#[cfg(feature = "otel")]
pub(crate) mod traces;

pub(crate) use self::error::DaemonError;
pub(crate) use self::runtime::block_on;
