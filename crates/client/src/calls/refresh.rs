//! How the client keeps its view of the cluster up to date.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dynkv_net::Class;
use dynkv_proto::{Digest, FailureCode, Frame, PackedHistory, View, ViewReply};
use dynkv_ring::NodeId;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout, timeout_at};

use crate::Error;
use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Routing, Target, Tier, read_reply};
use crate::calls::waiting::Time;
use crate::inner::Inner;

/// The time that the first node may take to send its view. Each further one has twice as long, up
/// to the maximum. Requests may wait for a refresh, so a dead node must not delay it.
const VIEW_TIMEOUT_FIRST: Duration = Duration::from_millis(100);
const VIEW_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// The shortest time between two refreshes for the same digest, or for lost connections.
///
/// While a change spreads, answers contain old and new digests in turn, and a node that goes down
/// breaks many connections at once.
const REFRESH_PAUSE: Duration = Duration::from_secs(1);

fn view_timeout(attempts: &Attempts, deadline: Instant) -> Duration {
    let limit = VIEW_TIMEOUT_FIRST * 2u32.saturating_pow(attempts.count().min(8));
    limit.min(VIEW_TIMEOUT_MAX).min(deadline.saturating_duration_since(Instant::now()))
}

impl Inner {
    /// Refreshes the view in the background if `node` has sent the digest of another view.
    pub(crate) fn note_digest(&self, node: NodeId, digest: Digest) {
        if digest == Digest::default() || digest == self.view().digest() {
            return;
        }
        let now = Instant::now();
        {
            let mut cause = self.refresh_cause.lock();
            if cause.is_some_and(|(known, at)| {
                known == digest && now.saturating_duration_since(at) < REFRESH_PAUSE
            }) {
                return;
            }
            *cause = Some((digest, now));
        }
        if let Some(client) = self.weak_self.upgrade() {
            self.pool.runtime().spawn(async move {
                let deadline = Instant::now() + client.options.timeout;
                if let Err(error) = client.refresh(Some(node), deadline).await {
                    tracing::debug!(%error, "the view was not refreshed");
                }
            });
        }
    }

    /// Merges another node's view into ours. Asks `first`, then the other nodes, then the seeds.
    ///
    /// Concurrent callers share one refresh. Fails if no node answers.
    pub(crate) async fn refresh(
        &self,
        first: Option<NodeId>,
        deadline: Instant,
    ) -> Result<(), Error> {
        // Boxed, so that the future of each get and put stays small.
        Box::pin(self.ask_for_view(first, deadline)).await
    }

    async fn ask_for_view(&self, first: Option<NodeId>, deadline: Instant) -> Result<(), Error> {
        let before = self.refreshed.load(Ordering::Acquire);
        let expired = || {
            Error::refused(
                FailureCode::Timeout,
                "no node sent its view of the cluster in time: allow a longer timeout",
            )
        };
        let _one_at_a_time =
            timeout_at(deadline, self.refreshing.lock()).await.map_err(|_| expired())?;
        if self.refreshed.load(Ordering::Acquire) != before {
            return Ok(());
        }
        let routing = Routing {
            target: Target::Any,
            preferred: first,
            retry: RetryPolicy::Read,
            class: Class::Foreground,
            deadline,
            repeat_after: None,
            trace: None,
        };
        let view = self.view();
        let mut attempts = Attempts::new(RetryPolicy::Read);
        for (node, _) in self.candidates(&view, &routing, Tier::Direct) {
            let limit = view_timeout(&attempts, deadline);
            attempts.begin();
            let answered = async {
                let connection = self.connect(&view, node, &routing, limit).await?;
                let request = Frame::new(&View { view: view.digest() }, PackedHistory::ACCEPTED);
                let limit = limit + connection.distance();
                self.ask(connection, node, &routing, limit, request).await
            };
            match answered.await.and_then(|frame| self.merge_view(node, &frame)) {
                Ok(()) => return Ok(()),
                Err(error) => {
                    self.note_error(node, &error, Time::of(limit, Duration::ZERO));
                    attempts.record(node, error);
                }
            }
        }
        // All known nodes may have moved. The seeds may be names that lead to their new addresses.
        let seeds = self.seeds.read().clone();
        for seed in &seeds {
            let limit = view_timeout(&attempts, deadline);
            attempts.begin();
            if self.ask_seed(seed, limit).await.is_ok() {
                return Ok(());
            }
        }
        Err(attempts.into_error())
    }

    /// Merges the view of the node at the address `seed` into ours.
    pub(crate) async fn ask_seed(&self, seed: &str, limit: Duration) -> Result<(), String> {
        let is_founded = || self.view().membership().is_founded();
        let was_founded = is_founded();
        let asked = async {
            let (node, connection) = self.pool.connection_at(seed).await?;
            // A seed that falls silent holds the others up only briefly.
            let _turn = timeout(VIEW_TIMEOUT_FIRST.min(limit / 4), self.asking_seed.lock()).await;
            if !was_founded && is_founded() {
                // Another seed has sent the view meanwhile.
                return Ok(());
            }
            let request = Frame::new(&View { view: self.view().digest() }, PackedHistory::ACCEPTED);
            let frame = connection
                .call(Class::Foreground, request, limit)
                .await
                .map_err(|error| error.to_string())?;
            self.merge_view(node, &frame).map_err(|error| error.to_string())
        };
        let late = || format!("no answer within {} ms", limit.as_millis());
        let asked = timeout(limit, asked).await;
        asked.unwrap_or_else(|_| Err(self.pool.pending_lookup(seed).unwrap_or_else(late)))
    }

    /// Merges the view in an answer of `node` into ours.
    fn merge_view(&self, node: NodeId, frame: &Frame) -> Result<(), AttemptError> {
        let mut reply: ViewReply = read_reply(frame)?;
        if let Some(sender) = reply.nodes.iter().find(|info| info.id == node) {
            sender.check_release().map_err(|error| AttemptError::NoAnswer(error.to_string()))?;
        }
        if !frame.body.is_empty() {
            let history = PackedHistory(frame.body.clone()).unpack().map_err(|error| {
                AttemptError::NoAnswer(format!("its history cannot be unpacked ({error})"))
            })?;
            reply.history = Some(history.into());
        }
        let merged = self.update_view(|view| view.merged(reply));
        merged.map_err(|error| AttemptError::NoAnswer(error.to_string()))?;
        self.refreshed.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// Starts the task that refreshes the view periodically, and after a connection was lost,
    /// because the node may have moved. The task ends when the last client is dropped.
    pub(crate) fn start_refreshing(&self) {
        let weak_self = self.weak_self.clone();
        let every = self.options.refresh_interval.max(Duration::from_millis(1));
        let lost = self.pool.lost();
        let task = self.pool.runtime().spawn(async move {
            let mut ticks = interval(every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            // The first tick comes at once, but the view is still fresh.
            ticks.tick().await;
            loop {
                let earliest = Instant::now() + REFRESH_PAUSE;
                tokio::select! {
                    // In a fixed order, so that simulations are deterministic.
                    biased;
                    _ = ticks.tick() => {}
                    () = async { lost.notified().await; sleep_until(earliest).await } => {}
                }
                let Some(client) = weak_self.upgrade() else { return };
                client.pool.probe_far_nodes();
                let deadline = Instant::now() + client.options.timeout;
                if let Err(error) = client.refresh(None, deadline).await {
                    tracing::debug!(%error, "the view was not refreshed");
                }
            }
        });
        self.refresher.get_or_init(|| task.abort_handle());
    }
}
