//! Connections beyond the limit, on which probes are answered and other requests are refused.
//!
//! Only its request shows that a connection is a probe. So a full listener goes on accepting, and
//! keeps each further connection for one request.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};

use crate::limits::CONNECTIONS_MAX;
use crate::problem::Problem;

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
}

impl Spare {
    /// The mark, and the signal that closes the connection after its first request.
    pub(crate) fn new() -> (Spare, watch::Receiver<()>) {
        let (close, closed) = watch::channel(());
        (Spare { close }, closed)
    }

    /// Refuses a request that is no probe. In any case, the connection takes no further request.
    pub(crate) fn admit(&self, path: &str) -> Result<(), Problem> {
        self.close.send_replace(());
        if PROBES.contains(&path) {
            return Ok(());
        }
        let limit = *CONNECTIONS_MAX;
        Err(Problem::overloaded(format!("this gateway serves {limit} connections already")))
    }
}

/// The spare connections of a listener.
pub(crate) struct Spares {
    tasks: JoinSet<()>,
    is_full: watch::Sender<bool>,
}

impl Spares {
    pub(crate) fn new() -> Spares {
        Spares { tasks: JoinSet::new(), is_full: watch::Sender::new(false) }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.tasks.len() >= CONNECTIONS_MAX.div_ceil(8)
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
