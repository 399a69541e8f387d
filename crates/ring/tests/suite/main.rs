//! Tests of the public interface.

mod codec;
mod common;
mod history;
#[cfg(all(feature = "gossip", feature = "merkle", feature = "vclock"))]
mod joined;
mod layout;
mod load_balance;
mod membership;
mod placement;
mod plan;
