//! A direct connection to one node, without the routing and the retries of a client.

use bytes::Bytes;
use dynkv_net::{Class, Connection, Endpoint};
use dynkv_proto::{Failure, Frame, Get, Hops, Message, Put, PutId, Request, kinds, value_hash};

use crate::wait::WAIT_MAX;

/// The time limit of a get or put. The node answers before [`WAIT_MAX`] has passed.
const TIMEOUT_MS: u32 = 30_000;

/// A connection to one node.
#[derive(Debug)]
pub struct Peer {
    connection: Connection,
    // Keeps the socket open.
    _endpoint: Endpoint,
}

impl Peer {
    /// Takes a connection, and the endpoint that has opened it.
    pub fn new(endpoint: Endpoint, connection: Connection) -> Peer {
        Peer { connection, _endpoint: endpoint }
    }

    /// The connection.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Sends a frame and returns the answer.
    ///
    /// # Panics
    /// If there is no answer.
    pub async fn call(&self, frame: Frame) -> Frame {
        let kind = frame.kind;
        let answer = self.connection.call(Class::Foreground, frame, WAIT_MAX).await;
        answer.unwrap_or_else(|error| panic!("no answer to a message of kind {kind}: {error}"))
    }

    /// Sends a request and returns the reply with its body.
    ///
    /// # Errors
    /// If the node answers with a [`Failure`].
    ///
    /// # Panics
    /// If there is no answer, or an unexpected one.
    pub async fn ask<R: Request>(
        &self,
        request: &R,
        body: Bytes,
    ) -> Result<(R::Reply, Bytes), Failure> {
        let frame = self.call(Frame::new(request, body)).await;
        if frame.kind == kinds::FAILURE {
            return Err(read(&frame));
        }
        Ok((read(&frame), frame.body))
    }
}

fn read<M: Message>(frame: &Frame) -> M {
    frame.message().expect("a node's answers can be read")
}

/// A get with the bucket's quorums.
pub fn get(bucket: &str, key: impl Into<Bytes>) -> Get {
    Get {
        bucket: bucket.into(),
        key: key.into().into(),
        r: None,
        pr: None,
        timeout_ms: TIMEOUT_MS,
        hops: Hops(0),
        trace: false,
    }
}

/// A put without a context, with the bucket's quorums. `value` must be sent as the body.
pub fn put(bucket: &str, key: impl Into<Bytes>, put_id: u128, value: &[u8]) -> Put {
    Put {
        bucket: bucket.into(),
        key: key.into().into(),
        context: Bytes::new().into(),
        put_id: PutId(put_id),
        retry: false,
        tombstone: false,
        content_type: String::new(),
        meta: Default::default(),
        hash: value_hash(value),
        w: None,
        dw: None,
        pw: None,
        timeout_ms: TIMEOUT_MS,
        hops: Hops(0),
        tried: None,
        attempt: 0,
        trace: false,
    }
}
