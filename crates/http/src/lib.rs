#![doc = include_str!("../README.md")]
// A problem is the answer to a request. It is passed on only a few times, so its size costs little.
#![allow(clippy::result_large_err)]

mod access;
mod activity;
mod address;
mod admin;
mod console;
mod cors;
mod drain;
mod gateway;
pub mod grpc;
mod headers;
mod http2;
mod inbox;
pub mod json;
mod kv;
mod lapse;
mod late;
mod limits;
mod listener;
mod metrics;
mod owner;
mod paced;
mod places;
mod playground;
pub mod port;
mod probes;
mod problem;
mod reply;
mod router;
mod sites;
mod socket;
mod spare;
mod threads;
mod tls;
mod viewers;
mod watchers;

pub use admin::reports::report;
pub use gateway::{Gateway, MakeReport, Options, Report, ReportError};
pub use listener::Listener;
pub use playground::Playground;
pub use tls::Certificates;
