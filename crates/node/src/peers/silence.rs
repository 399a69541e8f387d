//! Tells a silent peer from one whose answers are merely slow.
//!
//! All requests that wait for a peer share one probe, so a slow disk causes little further traffic.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use dynkv_net::{Class, Connection, SilenceWatch};
use dynkv_proto::{Clock, Frame};
use dynkv_ring::NodeId;

use crate::{
    peers::{peer::Peer, table::Peers},
    support::tasks,
};

const PROBE_LIMIT: Duration = Duration::from_secs(1);

impl Peers {
    /// Sends the next probe to `node`, unless one is under way. Returns whether the node has a
    /// connection, and has reacted to the latest probe.
    ///
    /// Silence shows after 75 ms or four round trips. So a request that waits for the node calls
    /// this again and again.
    pub(crate) fn probe(&self, node: NodeId) -> bool {
        let peer = self.peer(node);
        let Some(connection) = peer.connected() else { return false };
        let is_silent = peer.is_silent.load(Ordering::Relaxed);
        if !peer.is_probed.swap(true, Ordering::Relaxed) {
            tasks::spawn(send_probe(peer, connection));
        }
        !is_silent
    }
}

/// Sends a request that a node answers without its disk.
async fn send_probe(peer: Arc<Peer>, connection: Connection) {
    let mut watch = SilenceWatch::new(&connection);
    let frame = Frame::new(&Clock { partition: 0 }, Bytes::new());
    let mut call = pin!(connection.call(Class::Foreground, frame, PROBE_LIMIT));
    let answer = tokio::select! {
        biased;
        answer = &mut call => answer,
        // A node that only sends shows signs of life, so these do not count.
        _ = watch.check() => {
            peer.is_silent.store(true, Ordering::Relaxed);
            call.await
        }
    };
    peer.is_silent.store(answer.is_err(), Ordering::Relaxed);
    peer.is_probed.store(false, Ordering::Relaxed);
}
