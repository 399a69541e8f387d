//! The state of gossip and of failure detection. It does no I/O: `membership::gossip` sends the
//! messages.

mod compared;
mod configurations;
mod identity;
mod inner;
mod screen;
mod state;
#[cfg(test)]
mod tests;
mod wire;

pub(crate) use self::{
    compared::allows_comparison,
    state::{GossipState, Opinion},
};

/// For the fuzzer: decodes an announcement and a message, and encodes the message again.
#[doc(hidden)]
pub fn reencode_gossip(bytes: &[u8]) -> Option<Vec<u8>> {
    let _ = wire::decode_announcement(bytes);
    wire::decode(bytes).ok().map(|message| message.to_bytes())
}
