//! Wide connections: those between far nodes, with large stream windows.
//!
//! A stream carries one window in each round trip. quinn fixes that window before the handshake,
//! when the distance is still unknown. So a node that has found a peer to be far connects again,
//! and marks the first connection id, which the peer can read before it chooses its windows.
//!
//! Invariant: each side holds a permit while a wide connection is open. Anything on the network can
//! send the mark, so the accepting side takes its permit after the handshake, and only for a node.

use std::sync::Arc;

use quinn::{ConnectionId, Incoming};
use quinn_proto::{ConnectionIdGenerator, RandomConnectionIdGenerator};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::options::{Options, STREAMS};

/// The window of each stream. It allows up to 26 MB/s at a round trip of 80 ms.
pub(crate) const WINDOW_BYTES: u32 = 2 * 1024 * 1024;

/// The most unread and unacknowledged bytes on one side of a connection.
const CONNECTION_BYTES: usize = (2 * STREAMS * WINDOW_BYTES) as usize;

const MARK: &[u8] = b"dynkwide";
const RANDOM_BYTES: usize = 12;

/// One permit for each wide connection that an endpoint may have.
pub(crate) fn permits(options: &Options) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(options.request_bytes_max / CONNECTION_BYTES))
}

/// Keeps `permit` until the connection is closed.
pub(crate) fn hold(permit: OwnedSemaphorePermit, connection: quinn::Connection) {
    tokio::spawn(async move {
        connection.closed().await;
        drop(permit);
    });
}

pub(crate) fn marked_id() -> ConnectionId {
    let random = RandomConnectionIdGenerator::new(RANDOM_BYTES).generate_cid();
    ConnectionId::new(&[MARK, &random].concat())
}

pub(crate) fn is_marked(incoming: &Incoming) -> bool {
    incoming.orig_dst_cid().starts_with(MARK)
}
