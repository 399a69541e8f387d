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
use std::time::Duration;

use dynkv_proto::Frame;
use parking_lot::Mutex;

use crate::call_stream::{CallStream, CallStreams};
use crate::wire::{Lane, StreamError};

/// How often a node shows that it is alive while a request waits for room. QUIC would acknowledge
/// the requests behind it within this time.
const ALIVE_PERIOD: Duration = Duration::from_millis(25);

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

/// Takes the requests of a stream and passes them on, until the stream ends.
///
/// When the future ends or is dropped, the remaining and later requests fail as not sent.
pub(crate) async fn read<F: Future<Output = Result<(), StreamError>>>(
    caller: &CallStream,
    pass_on: impl Fn(u64, Frame) -> F,
) -> StreamError {
    let _closes = Closes(caller);
    while let Some((id, frame)) = caller.take_request().await {
        let show_life = async {
            loop {
                tokio::time::sleep(ALIVE_PERIOD).await;
                caller.show_life();
            }
        };
        tokio::select! {
            biased;
            passed = pass_on(id, frame) => if let Err(error) = passed { return error },
            () = show_life => {}
        }
        tokio::task::coop::consume_budget().await;
    }
    StreamError::Ended
}

struct Closes<'a>(&'a CallStream);

impl Drop for Closes<'_> {
    fn drop(&mut self) {
        self.0.close("the node takes no further requests");
    }
}

fn secret(quinn: &quinn::Connection) -> Option<Secret> {
    let mut secret = Secret::default();
    quinn.export_keying_material(&mut secret, b"EXPERIMENTAL dynkv direct", b"").ok()?;
    Some(secret)
}
