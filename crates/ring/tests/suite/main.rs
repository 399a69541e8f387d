//! Tests of the public interface.

mod codec;
mod common;
mod history;
mod layout;
mod load_balance;
mod membership;
mod placement;
mod plan;
