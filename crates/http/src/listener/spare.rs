//! Connections beyond the limit, on which probes are answered and other requests are refused.
//!
//! Only its request shows that a connection is a probe. So a full listener goes on accepting, and
//! keeps each further connection for one request.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};

use crate::{
    listener::{activity::Activity, places::Place},
    problem::Problem,
};

/// The paths that a spare connection serves. Their answers are short, and wait for no change.
const PROBES: [&str; 5] =
    ["/livez", "/readyz", "/removable", "/metrics", "/grpc.health.v1.Health/Check"];

/// How long a spare connection lasts at most.
const LIFE_TIME: Duration = Duration::from_secs(10);

/// How long it lasts while all places are taken, so that silent clients do not keep probes out.
const CROWDED_TIME: Duration = Duration::from_millis(500);

/// Marks the requests of a spare connection.
#[derive(Clone)]
pub(crate) struct Spare {
    close: watch::Sender<()>,
    connections_max: usize,
}

impl Spare {
    /// The mark, and a place that closes the connection after its first request.
    pub(crate) fn new(connections_max: usize) -> (Spare, Place) {
        let (close, closing) = watch::channel(());
        (Spare { close, connections_max }, Place { activity: Activity::new(), closing })
    }

    /// Refuses a request that is no probe. In any case, the connection takes no further request.
    pub(crate) fn admit(&self, path: &str) -> Result<(), Problem> {
        self.close.send_replace(());
        if PROBES.contains(&path) {
            return Ok(());
        }
        let limit = self.connections_max;
        Err(Problem::overloaded(format!("this gateway serves {limit} connections already")))
    }
}

/// The spare connections of a listener.
pub(crate) struct Spares {
    max: usize,
    tasks: JoinSet<()>,
    is_full: watch::Sender<bool>,
}

impl Spares {
    pub(crate) fn new(connections_max: usize) -> Spares {
        let max = connections_max.div_ceil(8);
        Spares { max, tasks: JoinSet::new(), is_full: watch::Sender::new(false) }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.tasks.len() >= self.max
    }

    /// Runs `connection` until it ends or its time is over.
    pub(crate) fn spawn(&mut self, connection: impl Future<Output = ()> + Send + 'static) {
        let mut is_full = self.is_full.subscribe();
        let displaced = async move {
            sleep(CROWDED_TIME).await;
            let _ = is_full.wait_for(|is_full| *is_full).await;
        };
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = connection => {}
                _ = timeout(LIFE_TIME, displaced) => {}
            }
        });
        self.is_full.send_replace(self.is_full());
    }

    /// Waits until a connection has ended. `None` if there is none.
    pub(crate) async fn join_next(&mut self) -> Option<Result<(), JoinError>> {
        let ended = self.tasks.join_next().await;
        self.is_full.send_replace(self.is_full());
        ended
    }
}
