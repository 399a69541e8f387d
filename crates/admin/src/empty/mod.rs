//! Empties or drops a bucket, by ordinary deletes.
//!
//! Invariant: after a complete run, every put that was acknowledged before its start is deleted.
//! Such a put is in a hint, on a home replica, or on a former one. So a run waits for the hints,
//! lists and reads *all* home replicas, and is complete only if no partition has moved.

mod hints;
mod lease;
mod run;
mod tickets;

use std::time::Duration;

use dynkv_client::proto::{AttemptTimes, Basis, Digest, FailureCode, check_bucket_name};
use dynkv_client::{Client, ClusterView, Error};
use futures_util::future::join_all;
use serde::Serialize;

use self::lease::Lease;
use self::run::{Hindrance, Run};
#[doc(hidden)]
pub use self::tickets::{Stop, Tickets};
use crate::error::AdminError;
use crate::nodes::{NodeAnswer, answer_time, ask_each, check_founded, member_ids};

const OVERTAKEN_DROP: &str = "a later emptying is complete, so the present properties stay: change them with `dyn bucket set`, because a repetition would also delete the keys written since";

/// The keys to delete, and how.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Emptying {
    /// The bucket.
    pub bucket: String,
    /// Only keys that begin with these bytes are deleted. Default: all keys.
    pub prefix: Vec<u8>,
    /// Whether a complete run also resets `ttl` and all properties but `conflict`. Default: no.
    pub drops: bool,
    /// The number of keys that are deleted at a time. Default: 16.
    pub concurrency: usize,
    /// The time limit of each request. Default: 30 s.
    pub timeout: Duration,
    /// For a gateway: when its caller gives up waiting for the first sign of progress, which the
    /// gateway then sends each second. The run stops if it stands still for about so long.
    pub times: Option<AttemptTimes>,
}

/// How far a run has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// The keys that were deleted.
    pub deleted: u64,
    /// The keys that could not be read or deleted.
    pub failed: u64,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Emptied {
    /// Whether every put that was acknowledged before the start is deleted.
    pub complete: bool,
    /// The number of keys.
    #[serde(flatten)]
    pub progress: Progress,
    /// Whether the properties were reset.
    pub dropped: bool,
    /// The first reason why the run is not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Emptied {
    /// Whether a later emptying has kept this run from resetting the properties. A repetition
    /// would then delete keys that were written after that emptying.
    pub fn is_overtaken_drop(&self) -> bool {
        self.reason.as_deref() == Some(OVERTAKEN_DROP)
    }
}

impl Emptying {
    /// For all keys of `bucket`.
    pub fn new(bucket: impl Into<String>) -> Emptying {
        let (bucket, timeout) = (bucket.into(), Duration::from_secs(30));
        Emptying { bucket, prefix: Vec::new(), drops: false, concurrency: 16, timeout, times: None }
    }

    /// Checks the request, and deletes nothing. The client must be a writer of all buckets, because
    /// it lists hints. To drop a bucket, it must be an admin.
    ///
    /// # Errors
    /// [`AdminError`] if [`run`](Emptying::run) would be refused.
    pub async fn check(&self, client: &Client) -> Result<(), AdminError> {
        check_bucket_name(&self.bucket).map_err(|error| AdminError::Invalid(error.to_string()))?;
        if self.drops && !self.prefix.is_empty() {
            let message = "only a whole bucket can be dropped: leave out the prefix, or empty it";
            return Err(AdminError::Invalid(message.into()));
        }
        let view = client.refresh().await.map_err(self.refused())?;
        check_founded(client)?;
        let (members, limit) = (member_ids(&view), answer_time(client));
        // Only an admin may hasten the delivery of hints, so this fails before the first delete.
        let errors: Vec<Error> = match self.drops {
            true => errors(
                ask_each(client, &members, |node| client.drain_hints(node).timeout(limit)).await,
            ),
            false => errors(crate::hints::ask_all(client, &members).await),
        };
        errors.into_iter().find(is_forbidden).map(self.refused()).map_or(Ok(()), Err)
    }

    /// Deletes the keys, and calls `report` after each one. Later puts may stay. Dropping the
    /// future stops the run; repeating it also deletes the puts since. Once a run is complete, no
    /// run that has begun earlier, with this prefix or a longer one, deletes a later write.
    ///
    /// # Errors
    /// [`AdminError`] if the run is refused. Nothing was deleted then.
    pub async fn run(
        &self,
        client: &Client,
        mut report: impl FnMut(&Progress),
    ) -> Result<Emptied, AdminError> {
        // The tickets precede the check of the deadline, after which the caller may repeat the run.
        let (checked, tickets) = tokio::join!(self.check(client), Tickets::take(client, self));
        checked?;
        let tickets = tickets.map_err(self.refused())?;
        let run = Run { emptying: self, client, lease: Lease::new(self.times), tickets };
        let begun_ms = run.lease.check(client).await.map_err(self.refused())?;
        let mut progress = Progress::default();
        let report = |latest: &Progress| {
            progress.clone_from(latest);
            report(latest);
        };
        tokio::select! {
            biased;
            () = run.lease.until_ended(client, begun_ms) => {}
            emptied = self.carry_out(&run, report) => return emptied,
        }
        let reason = Some("the run has stood still beyond the deadline of its caller".into());
        Ok(Emptied { complete: false, progress, dropped: false, reason })
    }

    async fn carry_out(
        &self,
        run: &Run<'_>,
        report: impl FnMut(&Progress),
    ) -> Result<Emptied, AdminError> {
        let client = run.client;
        let before = client.view();
        let mut reason = match why_moving(client).await {
            None => self.wait_for_hints(client).await,
            reason => reason,
        };
        let (progress, stop) = run.delete_all(&mut reason, report).await?;
        match stop {
            // That run began after this one, so it has done all that this one had to do.
            Some(Stop::Overtaken) => reason = client.refresh().await.err().map(|it| it.to_string()),
            Some(stop) => reason = Some(stop.to_string()),
            None if reason.is_none() => reason = why_changed(client, &before).await,
            None => {}
        }
        if reason.is_none() && self.drops {
            reason = run.reset().await.err().map(|hindrance| match hindrance {
                Hindrance::Stop(Stop::Overtaken) => OVERTAKEN_DROP.into(),
                other => format!("the bucket may still have its properties: {other}"),
            });
        }
        if reason.is_none() {
            reason = run.tickets.end().await;
        }
        let complete = reason.is_none();
        Ok(Emptied { complete, progress, dropped: complete && self.drops, reason })
    }

    fn refused(&self) -> impl FnOnce(Error) -> AdminError {
        AdminError::of(format!("nothing in bucket {} was deleted", self.bucket))
    }

    /// Returns why hints of the keys may be left.
    async fn wait_for_hints(&self, client: &Client) -> Option<String> {
        let mut waits = Vec::new();
        for row in crate::hints::ask_all(client, &member_ids(&client.view())).await {
            let fallback = row.node;
            let Ok(reply) = row.answer else { return Some(format!("{fallback} did not answer")) };
            waits.extend(reply.totals.into_iter().map(|totals| async move {
                let (target, bucket, prefix) = (totals.target, &*self.bucket, &*self.prefix);
                match (hints::Kept { client, fallback, target, bucket, prefix })
                    .are_delivered()
                    .await
                {
                    Ok(true) => None,
                    Ok(false) => Some(format!("{fallback} still keeps hints for {target}")),
                    Err(error) => Some(format!("{fallback} may still keep hints: {error}")),
                }
            }));
        }
        join_all(waits).await.into_iter().flatten().next()
    }
}

fn errors<T>(rows: Vec<NodeAnswer<T>>) -> Vec<Error> {
    rows.into_iter().filter_map(|row| row.answer.err()).collect()
}

fn is_forbidden(error: &Error) -> bool {
    error.code() == Some(FailureCode::Forbidden)
}

/// Why a node that is no home replica may have the only copy of a put.
async fn why_moving(client: &Client) -> Option<String> {
    let members = member_ids(&client.view());
    Box::pin(client.holdings(&members, answer_time(client))).await.is_at_rest().objection()
}

/// Why a partition may have moved since the view `before`.
async fn why_changed(client: &Client, before: &ClusterView) -> Option<String> {
    if let Some(why) = why_moving(client).await {
        return Some(why);
    }
    match client.refresh().await {
        Ok(after) if members_of(&after) == members_of(before) => None,
        Ok(_) => Some("the members or their disks have changed meanwhile".into()),
        Err(error) => Some(format!("the members may have changed meanwhile: {error}")),
    }
}

/// Changes if the members or their disks do.
fn members_of(view: &ClusterView) -> Digest {
    Basis::of(view.history(), view.buckets()).members
}
