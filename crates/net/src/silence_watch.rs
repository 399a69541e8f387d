//! The watch of a single request, which probes only when its owner says so.

use std::time::Duration;

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep_until},
};

use crate::connection::Connection;

/// Watches whether a node reacts to a request at all.
///
/// A node acknowledges a request as soon as it arrives, however long the answer takes. So a node
/// from which nothing arrives is down, paused or cut off.
///
/// Prefer [`Connection::watch`], whose probes all requests share.
pub struct SilenceWatch {
    connection: Connection,
    begun_at: Instant,
    /// The signs of life of the node before the request.
    heard: u64,
    check_at: Instant,
    /// Ends when the node has answered the probe.
    probe: Option<JoinHandle<()>>,
}

impl SilenceWatch {
    /// Begins to watch. Call it before the request is sent.
    pub fn new(connection: &Connection) -> SilenceWatch {
        let connection = connection.clone();
        let begun_at = Instant::now();
        let heard = signs_of_life(&connection);
        let check_at = begun_at + interval(&connection);
        SilenceWatch { connection, begun_at, heard, check_at, probe: None }
    }

    /// Waits for the next check. Returns whether the node has been silent since the request.
    pub async fn check(&mut self) -> bool {
        loop {
            sleep_until(self.check_at).await;
            let now = Instant::now();
            let interval = interval(&self.connection);
            let was_late = now - self.check_at > interval / 4;
            self.check_at = now + interval;
            // If this process was busy or paused, datagrams may have arrived that it has not read.
            if !was_late {
                return self.is_silent();
            }
        }
    }

    /// Whether nothing has arrived since the request, or the latest probe has no answer yet.
    pub fn is_silent(&self) -> bool {
        signs_of_life(&self.connection) == self.heard
            || self.probe.as_ref().is_some_and(|probe| !probe.is_finished())
    }

    /// Waits until the node is found silent. Returns for how long.
    pub async fn silent(&mut self) -> Duration {
        while !self.check().await {}
        self.elapsed()
    }

    /// Like [`silent`](SilenceWatch::silent), but [probes](SilenceWatch::probe) the node after each
    /// check. Returns the time since the request, or since the latest probe.
    pub async fn falls_silent(&mut self) -> Duration {
        while !self.check().await {
            self.probe();
        }
        self.elapsed()
    }

    /// Watches anew, and sends a request that a node answers at once. Until it does, it counts as
    /// silent: it may have failed after it has acknowledged the request, or be unable to receive.
    pub fn probe(&mut self) {
        let connection = self.connection.clone();
        *self = SilenceWatch::new(&connection);
        self.probe = Some(tokio::spawn(async move { _ = connection.ping().await }));
    }

    /// The time since the request.
    pub fn elapsed(&self) -> Duration {
        self.begun_at.elapsed()
    }
}

fn interval(connection: &Connection) -> Duration {
    connection.signs().silent_after()
}

fn signs_of_life(connection: &Connection) -> u64 {
    let signs = connection.signs();
    signs.answers + signs.acks
}
