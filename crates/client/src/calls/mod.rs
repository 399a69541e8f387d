//! Takes a request to the nodes: chooses them, connects, waits, and tries again.

pub(crate) mod attempts;
mod call;
pub(crate) mod health;
pub(crate) mod hosts;
pub(crate) mod open_attempts;
pub(crate) mod pool;
pub(crate) mod redirects;
mod refresh;
pub(crate) mod request;
pub(crate) mod restore;
mod scope;
#[cfg(test)]
mod specification;
pub(crate) mod trace;
pub(crate) mod turn;
pub(crate) mod waiting;
pub(crate) mod write;
