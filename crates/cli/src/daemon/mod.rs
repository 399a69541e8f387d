//! What a process that serves needs: its nodes, its gateway, its configuration and its logs.

pub(crate) mod config;
pub(crate) mod environment;
pub(crate) mod hosting;
pub(crate) mod http;
mod log_repeats;
pub(crate) mod logging;
pub(crate) mod reload;
#[cfg(feature = "otel")]
pub(crate) mod traces;
