#![doc = include_str!("../README.md")]
// A problem is the answer to a request. It is passed on only a few times, so its size costs little.
#![allow(clippy::result_large_err)]

mod access;
mod address;
mod admin;
mod console;
mod cors;
mod gateway;
pub mod grpc;
mod headers;
mod http2;
pub mod json;
mod kv;
mod lapse;
mod late;
mod limits;
mod listener;
mod metrics;
mod playground;
pub mod port;
mod probes;
mod problem;
mod router;
mod sites;
mod viewers;
mod watchers;

pub use admin::reports::report;
pub use gateway::{Gateway, MakeReport, Options, Report, ReportError};
pub use listener::Listener;
pub use listener::tls::Certificates;
pub use playground::Playground;
