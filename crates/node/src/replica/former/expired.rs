//! The expired versions that a write keeps, because another replica may have prolonged them.

use dynkv_proto::{State, Version};
use dynkv_vclock::Siblings;

/// Limits for these versions, and for their headers. A full map stays within both, and the merged
/// states of three replicas still fit into a frame.
const BYTES_MAX: usize = 4 * 1024 * 1024;
const HEADER_BYTES_MAX: usize = 1024 * 1024;

/// The versions that count towards the limits of a key.
pub(super) fn unexpired(state: &State, now_ms: u64) -> impl Iterator<Item = &Version> {
    state.siblings().values().filter(move |version| !version.expires_by(now_ms))
}

/// The bytes of the expired versions or of their headers, and the limit that they exceed.
pub(super) fn excess(state: &State, now_ms: u64) -> Option<(usize, usize)> {
    if unexpired(state, now_ms).count() == state.siblings().len() {
        return None;
    }
    let mut expired = Siblings::from(state.clone());
    expired.retain(|_, version| version.expires_by(now_ms));
    let encoded = State::from(expired).encode();
    let sizes = [(encoded.len(), BYTES_MAX), (State::header_bytes(&encoded), HEADER_BYTES_MAX)];
    sizes.into_iter().find(|(bytes, limit)| bytes > limit)
}
