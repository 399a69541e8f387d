//! Empties or drops a bucket, by ordinary deletes.
//!
//! Invariant: after a complete run, every put that was acknowledged before its start is deleted.
//! Such a put is in a hint, on a home replica, or on a former one. So a run waits for the hints,
//! lists and reads *all* home replicas, and is complete only if no partition has moved.

mod hints;
mod lease;

use std::collections::VecDeque;
use std::time::Duration;

use dynkv_client::proto::{
    AttemptTimes, BUCKET_CHANGE_KIND, BUCKET_DELETE_WINS_KIND, BUCKET_ONE_LIFE_KIND,
    BUCKET_QUORUM_KIND, BUCKET_QUOTA_KIND, BUCKET_TTL_KIND, BucketChange, BucketDeleteWins,
    BucketOneLife, BucketQuorum, BucketQuota, BucketTtl, FailureCode, Feature, FeatureDisabled,
    check_bucket_name,
};
use dynkv_client::ring::Change;
use dynkv_client::{Client, ClusterView, Error};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;

use self::lease::Lease;
use crate::error::AdminError;
use crate::nodes::{
    ANSWER_WITHIN, NodeAnswer, answer_time, ask_each, check_founded, late_after_change, member_ids,
};

/// A run stops after this many consecutive failures: the cause is the cluster, not the keys.
const FAILURES_IN_A_ROW_MAX: u32 = 50;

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
        if !view.features().is_enabled(Feature::Data) {
            return Err(AdminError::Invalid(
                FeatureDisabled { feature: Feature::Data }.to_string(),
            ));
        }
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
    /// future stops the run; repeating it also deletes the puts since.
    ///
    /// # Errors
    /// [`AdminError`] if the run is refused. Nothing was deleted then.
    pub async fn run(
        &self,
        client: &Client,
        mut report: impl FnMut(&Progress),
    ) -> Result<Emptied, AdminError> {
        self.check(client).await?;
        let lease = Lease::new(self.times);
        let begun_ms = lease.check(client).await.map_err(self.refused())?;
        let mut progress = Progress::default();
        let report = |latest: &Progress| {
            progress.clone_from(latest);
            report(latest);
        };
        tokio::select! {
            biased;
            () = lease.until_ended(client, begun_ms) => {}
            emptied = self.run_under(&lease, client, report) => return emptied,
        }
        let reason = Some("the run has stood still beyond the deadline of its caller".into());
        Ok(Emptied { complete: false, progress, dropped: false, reason })
    }

    async fn run_under(
        &self,
        lease: &Lease,
        client: &Client,
        report: impl FnMut(&Progress),
    ) -> Result<Emptied, AdminError> {
        let before = client.view();
        let mut reason = match why_moving(client).await {
            None => self.wait_for_hints(client).await,
            reason => reason,
        };
        let progress = self.delete_all(client, lease, &mut reason, report).await?;
        if reason.is_none() {
            reason = why_moving(client).await;
        }
        if reason.is_none() {
            reason = match client.refresh().await {
                Ok(after) if member_entries(&after) == member_entries(&before) => None,
                Ok(_) => Some("the members or their disks have changed meanwhile".into()),
                Err(error) => Some(format!("the members may have changed meanwhile: {error}")),
            };
        }
        if reason.is_none() && self.drops {
            let reset = self.reset(client, lease).await.err();
            reason =
                reset.map(|error| format!("the bucket may still have its properties: {error}"));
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

    /// Once there is a `reason`, the run cannot be complete. It then uses the bucket's quorums, so
    /// that no request waits for a node that is down.
    async fn delete_all(
        &self,
        client: &Client,
        lease: &Lease,
        reason: &mut Option<String>,
        mut report: impl FnMut(&Progress),
    ) -> Result<Progress, AdminError> {
        let list = client.list(&self.bucket).prefix(self.prefix.clone()).timeout(self.timeout);
        let mut list = if reason.is_none() { list.all_replicas() } else { list };
        let (mut keys, mut deletes) = (VecDeque::<Vec<u8>>::new(), FuturesUnordered::new());
        let (mut progress, mut is_listed, mut failures) = (Progress::default(), false, 0);
        while failures < FAILURES_IN_A_ROW_MAX {
            while deletes.len() < self.concurrency.max(1)
                && let Some(key) = keys.pop_front()
            {
                deletes.push(self.delete(client, lease, key, reason.is_none()));
            }
            let problem = tokio::select! {
                Some(deleted) = deletes.next() => {
                    progress.deleted += u64::from(matches!(deleted, Ok(true)));
                    progress.failed += u64::from(deleted.is_err());
                    failures = if deleted.is_ok() { 0 } else { failures + 1 };
                    report(&progress);
                    match deleted {
                        Ok(_) => continue,
                        Err(error) if is_forbidden(&error) && progress.deleted == 0 => {
                            return Err(self.refused()(error));
                        }
                        Err(error) => format!("a key may be left: {error}"),
                    }
                }
                page = list.next(), if !is_listed && keys.is_empty() => match page {
                    None => {
                        is_listed = true;
                        continue;
                    }
                    Some(Ok(page)) => {
                        keys.extend(page.keys.into_iter().map(Vec::from));
                        if page.complete {
                            continue;
                        }
                        format!("a home replica of partition {} did not answer", page.partition)
                    }
                    Some(Err(error)) => {
                        failures += 1;
                        format!("a partition could not be listed: {error}")
                    }
                },
                else => break,
            };
            reason.get_or_insert(problem);
        }
        Ok(progress)
    }

    /// Returns whether the key had a value.
    async fn delete(
        &self,
        client: &Client,
        lease: &Lease,
        key: Vec<u8>,
        asks_all: bool,
    ) -> Result<bool, Error> {
        let get = client.get(&self.bucket, key.clone()).timeout(self.timeout);
        let read = if asks_all { get.all_but(0) } else { get }.await?;
        if read.is_absent() {
            return Ok(false);
        }
        lease.check_after(client, &read).await?;
        let mut delete = client.delete(&self.bucket, key).context(&read.context);
        // In an `lww` bucket, the delete takes its timestamp only at its coordinator.
        if let Some(times) = lease.times() {
            delete = delete.attempt_times(times);
        }
        delete.timeout(self.timeout).await?;
        Ok(true)
    }

    /// Adds no entry to the history that would change nothing: its size is limited.
    async fn reset(&self, client: &Client, lease: &Lease) -> Result<(), Error> {
        lease.check(client).await?;
        let view = client.view();
        if view.buckets().ttl_ms(&self.bucket).is_some() {
            let change = BucketTtl { bucket: self.bucket.clone(), ttl_ms: None };
            client.propose(change.to_change(), vec![]).await?;
        }
        if view.buckets().delete_wins(&self.bucket) {
            let change = BucketDeleteWins::new(&*self.bucket, false);
            client.propose(change.to_change(), vec![]).await?;
        }
        if view.buckets().one_life(&self.bucket) {
            client.propose(BucketOneLife::new(&*self.bucket, false).to_change(), vec![]).await?;
        }
        if view.buckets().quota_bytes(&self.bucket).is_some() {
            client.propose(BucketQuota::new(&*self.bucket, None).to_change(), vec![]).await?;
        }
        let default = view.buckets().quorum("");
        if view.buckets().quorum(&self.bucket) != default {
            client.propose(BucketQuorum::new(&*self.bucket, default).to_change(), vec![]).await?;
        }
        if view.buckets().is_set(&self.bucket) {
            let change = BucketChange::dropping(&*self.bucket, view.membership().replicas());
            client.propose(change.to_change(), vec![]).await?;
        }
        late_after_change(client, ANSWER_WITHIN).await;
        Ok(())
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

/// The number of entries in the history that are not about buckets. Entries are never removed.
fn member_entries(view: &ClusterView) -> usize {
    let is_of_bucket = |change: &Change| {
        matches!(
            change,
            Change::Other {
                kind: BUCKET_CHANGE_KIND
                    | BUCKET_TTL_KIND
                    | BUCKET_DELETE_WINS_KIND
                    | BUCKET_ONE_LIFE_KIND
                    | BUCKET_QUOTA_KIND
                    | BUCKET_QUORUM_KIND,
                ..
            }
        )
    };
    view.history().entries().filter(|entry| !is_of_bucket(entry.change())).count()
}
