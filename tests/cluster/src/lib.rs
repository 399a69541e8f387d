#![doc = include_str!("../README.md")]

pub mod browser;
pub mod cluster;
pub mod files;
pub mod grpc;
pub mod http;
pub mod limits;
pub mod peer;
pub mod process;
mod skip;
pub mod tls;
pub mod wait;

pub use skip::skip;
