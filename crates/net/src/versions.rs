//! Recognizes peers that speak another version of the protocol, and tells them so.

use dynkv_proto::ALPN;
use quinn::crypto::rustls::HandshakeData;

use crate::wire::close_code;

/// This release.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The protocols with which a node completes the handshake, its own first. It accepts the later
/// ones only to refuse them in words, which a TLS alert cannot carry.
pub(crate) fn handshake_protocols() -> Vec<Vec<u8>> {
    let later = (2..10).map(|number| format!("dynkv/{number}").into_bytes());
    std::iter::once(ALPN.to_vec()).chain(later).collect()
}

/// The protocol of a connection, unless it is ours.
pub(crate) fn foreign_protocol(connection: &quinn::Connection) -> Option<String> {
    let protocol = connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?;
    (protocol != ALPN).then(|| protocol.escape_ascii().to_string())
}

/// Closes the connection of a peer that speaks `theirs`. Peers show 96 characters of the reason.
pub(crate) fn refuse(connection: &quinn::Connection, theirs: &str) {
    let ours = ALPN.escape_ascii();
    let reason =
        format!("the node is dynkv {VERSION} ({ours}), its caller {theirs}: upgrade the older one");
    tracing::warn!(remote = %connection.remote_address(), "connection refused: {reason}");
    connection.close(close_code::PROTOCOL, reason.as_bytes());
}
