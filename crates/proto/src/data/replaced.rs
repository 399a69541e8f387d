//! What a new state has replaced on its coordinator.

use crate::{Digest, array::array};

array! {
    /// A state with a single value, which a write has replaced. A replica whose index has the same
    /// digest need not read that state from its disk.
    pub ReplacedState {
        /// The digest of the state.
        digest: Digest,
        /// The length of the encoded state.
        state_bytes: u64,
        /// The bytes with which the value counts in the size of its bucket.
        value_bytes: u64,
        /// When the value expires, in ms since 1970; `u64::MAX` if it never does.
        expires_ms: u64,
    }
}

impl ReplacedState {
    /// Takes the fields in their order.
    pub fn new(digest: Digest, state_bytes: u64, value_bytes: u64, expires_ms: u64) -> Self {
        ReplacedState { digest, state_bytes, value_bytes, expires_ms }
    }
}
