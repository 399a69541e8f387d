//! A state as clients see it.

use bytes::{Bytes, BytesMut};
use dynkv_proto::{ContextToken, Digest, GetReply, State, VersionHeader};
use dynkv_ring::{NodeId, Position};

/// The answer of one home replica to a get, and its body. Hides tombstones, and values that have
/// expired until `now_ms`, which is 0 for a state without expiry.
pub fn shown(
    state: &State,
    position: Position,
    now_ms: u64,
    fastest: Option<NodeId>,
    view: Digest,
) -> (GetReply, Bytes) {
    let visible = state.shown_at(now_ms);
    let body = match &visible[..] {
        [(_, only)] => only.value.clone(),
        several => {
            let mut body = BytesMut::with_capacity(
                several.iter().map(|(_, version)| version.value.len()).sum(),
            );
            several.iter().for_each(|(_, version)| body.extend_from_slice(&version.value));
            body.freeze()
        }
    };
    let token = ContextToken::new(position, state.context_at(now_ms), state.latest_time(), fastest);
    let expiries = visible.iter().map(|(_, version)| version.shown_expires_ms());
    let has_own_lifetime = state.has_own_lifetime();
    let header =
        |&(dot, version): &(_, _)| VersionHeader::for_client(dot, version, has_own_lifetime);
    let reply = GetReply {
        concurrent_delete: state.has_concurrent_delete(now_ms),
        expiry: (now_ms > 0).then(|| (now_ms, expiries.collect())),
        context: token.encode().into(),
        versions: visible.iter().map(header).collect(),
        replicas: 1,
        homes: 1,
        view,
        coordinator: None,
        trace: Vec::new(),
    };
    (reply, body)
}
