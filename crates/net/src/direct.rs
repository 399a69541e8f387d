//! Connects the two ends of a connection in memory, if both are in this process.
//!
//! The QUIC connection is made as always. It still decides who the caller is, and it still ends
//! with a revocation or a shutdown. Only the requests and answers take the shorter way: the node
//! takes them from the caller's queue, and passes the answers to the waiting calls.
//!
//! The ends recognise each other by a secret of their TLS session (RFC 5705). So a node never takes
//! the requests of another connection, whatever its address or certificate is.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::call_stream::{CallStream, CallStreams};
use crate::wire::Lane;

type Secret = [u8; 32];

/// The streams of the connections that are being opened, and wish to be served directly.
static OFFERS: Mutex<BTreeMap<Secret, CallStreams>> = Mutex::new(BTreeMap::new());

/// Offers the streams of a new connection to its other end, until it is dropped.
///
/// A node looks for the offer before it accepts a stream. So a stream that was accepted and not
/// [taken](take) belongs to another process.
pub(crate) struct Offer(Secret);

impl Offer {
    pub(crate) fn new(quinn: &quinn::Connection, streams: &CallStreams) -> Option<Offer> {
        let secret = secret(quinn)?;
        OFFERS.lock().insert(secret, streams.clone());
        Some(Offer(secret))
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        OFFERS.lock().remove(&self.0);
    }
}

/// Takes the caller's end of a stream, if the caller is in this process and offers it.
pub(crate) fn take(quinn: &quinn::Connection, lane: Lane) -> Option<Arc<CallStream>> {
    let secret = secret(quinn)?;
    let stream = OFFERS.lock().get(&secret)?[usize::from(lane.byte())].clone();
    stream.set_direct();
    Some(stream)
}

fn secret(quinn: &quinn::Connection) -> Option<Secret> {
    let mut secret = Secret::default();
    quinn.export_keying_material(&mut secret, b"EXPERIMENTAL dynkv direct", b"").ok()?;
    Some(secret)
}
