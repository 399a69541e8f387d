//! The checks with which a gateway stops a late attempt
//! (`docs/internals/protocols/late-attempts.md`).
//!
//! Invariant: no check that lets an attempt remove data rests on this machine's clocks alone. A
//! pause can stop them, and the estimate of the time is then behind.

use std::collections::BTreeSet;
use std::time::Duration;

use dynkv_proto::{AttemptTimes, ContextToken, FailureCode, TrackEmptying, TrackEmptyingReply};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use crate::calls::attempts::RetryPolicy;
use crate::calls::request::Target;
use crate::inner::deadline;
use crate::operators::admin::Recipient;
use crate::operators::maintenance::ask_node;
use crate::{Client, Error, Fetched};

/// How long the nodes may take to tell the time.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);

/// A timestamp that is further ahead of the estimate raises a doubt about it.
const AHEAD_MS_MAX: u64 = 250;

impl Client {
    /// For a gateway: checks that the caller has not given up an attempt with these `times`. It
    /// uses [the estimate](Client::time_ms) of the time, and sends no request.
    ///
    /// # Errors
    /// [`FailureCode::Late`] if its deadline has certainly passed.
    pub fn check_attempt(&self, times: Option<AttemptTimes>) -> Result<(), Error> {
        times.map_or(Ok(()), |_| check(times, self.time_ms()))
    }

    /// Like [`check_attempt`](Client::check_attempt), but it first asks the nodes of two hosts for
    /// the time, if the attempt has a deadline. Returns the time, if they have told it.
    ///
    /// # Errors
    /// [`FailureCode::Late`] if the deadline has certainly passed.
    pub async fn confirm_attempt(&self, times: Option<AttemptTimes>) -> Result<Option<u64>, Error> {
        if times.is_none_or(|times| times.deadline_ms.is_none()) {
            return Ok(None);
        }
        // Boxed, so that the future of a write stays small.
        let confirmed_ms = Box::pin(self.confirm_time()).await;
        check(times, confirmed_ms.max(self.time_ms())).map(|()| confirmed_ms)
    }

    /// Like [`check_attempt`](Client::check_attempt), for an attempt that will replace what this
    /// `read` has found. A later write tells the time, so only an unexpected timestamp makes it
    /// [ask the nodes](Client::confirm_attempt).
    ///
    /// # Errors
    /// [`FailureCode::Late`] if the deadline has passed by the estimate, or by a timestamp that
    /// the nodes do not contradict.
    pub async fn check_attempt_after(
        &self,
        times: Option<AttemptTimes>,
        read: &Fetched,
    ) -> Result<(), Error> {
        let Some(deadline_ms) = times.and_then(|times| times.deadline_ms) else { return Ok(()) };
        // The context also has the timestamps of deletes.
        let token = ContextToken::decode(read.context.as_bytes());
        let met_ms = token.map_or(0, |token| token.time.wall_ms());
        let expected_ms = self.time_ms().map_or(u64::MAX, |now_ms| now_ms + AHEAD_MS_MAX);
        if met_ms >= deadline_ms.min(expected_ms) && self.confirm_attempt(times).await?.is_none() {
            check(times, Some(met_ms))?;
        }
        self.check_attempt(times)
    }

    /// Tells a node of the beginning or the end of an emptying, or asks whether it may go on.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`.
    pub async fn track_emptying(
        &self,
        node: NodeId,
        request: &TrackEmptying,
        timeout: Duration,
    ) -> Result<TrackEmptyingReply, Error> {
        let until = deadline(&self.inner, Some(timeout));
        ask_node(&self.inner, &Recipient::Node(node), until, RetryPolicy::Read, request).await
    }

    /// Asks all members for the time, and corrects the estimate if it is behind. Returns as soon as
    /// two hosts have told it, or the only one. The clocks of one host may have stood still.
    async fn confirm_time(&self) -> Option<u64> {
        let view = self.view();
        let members = || view.membership().members().map(|state| &state.member);
        let needed = BTreeSet::from_iter(members().map(|member| member.host_id())).len().min(2);
        let deadline = Instant::now() + CONFIRMED_WITHIN;
        let mut answers = FuturesUnordered::new();
        for member in members() {
            let reply = self.inner.ask_clock(Target::Node(member.id), PartitionId(0), deadline);
            answers.push(async move { (member.host_id(), reply.await) });
        }
        let mut hosts = BTreeSet::new();
        let mut latest_ms = None;
        while hosts.len() < needed {
            let (host, reply) = answers.next().await?;
            if let Some(passed_ms) = reply.ok().and_then(|reply| reply.passed_ms) {
                self.inner.note_passed(passed_ms);
                hosts.insert(host);
                latest_ms = latest_ms.max(Some(passed_ms));
            }
        }
        latest_ms
    }
}

fn check(times: Option<AttemptTimes>, now_ms: Option<u64>) -> Result<(), Error> {
    let deadline_ms = times.and_then(|times| times.deadline_ms);
    let Some(late_ms) = deadline_ms.and_then(|ms| now_ms?.checked_sub(ms)) else { return Ok(()) };
    let message = format!("the Attempt-Deadline passed {late_ms} ms ago, so nothing was changed");
    Err(Error::refused(FailureCode::Late, message))
}
