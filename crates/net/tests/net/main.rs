//! Tests of endpoints with each other, with hostile peers, and over a simulated network.

mod direct;
mod hostile;
mod rpc;
mod security;
mod simulated;
mod support;
