//! The steps of an emptying that delete keys and reset properties.

use std::collections::VecDeque;

use dynkv_client::proto::{
    BucketChange, BucketFlag, BucketQuorum, BucketQuota, BucketTtl, Conflict, FailureCode, Outcome,
};
use dynkv_client::ring::Change;
use dynkv_client::{Client, ClusterView, Error, Fetched};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::lease::Lease;
use super::tickets::{Stop, Tickets};
use super::{Emptying, Progress, is_forbidden};
use crate::error::AdminError;
use crate::nodes::{ANSWER_WITHIN, late_after_change};

/// A run stops after this many consecutive failures: the cause is the cluster, not the keys.
const FAILURES_IN_A_ROW_MAX: u32 = 50;

/// How often a conditional delete is repeated while its key keeps the value.
const REPETITIONS_MAX: u32 = 3;

/// Why a step has not taken effect, or may not have.
#[derive(Debug, thiserror::Error)]
pub(super) enum Hindrance {
    #[error(transparent)]
    Stop(#[from] Stop),
    #[error(transparent)]
    Request(#[from] Error),
}

/// An emptying that has begun.
pub(super) struct Run<'a> {
    pub(super) emptying: &'a Emptying,
    pub(super) client: &'a Client,
    pub(super) lease: Lease,
    pub(super) tickets: Tickets,
}

impl Run<'_> {
    /// Once there is a `reason`, the run cannot be complete. It then uses the bucket's quorums, so
    /// that no request waits for a node that is down. Also returns why it has stopped early.
    pub(super) async fn delete_all(
        &self,
        reason: &mut Option<String>,
        mut report: impl FnMut(&Progress),
    ) -> Result<(Progress, Option<Stop>), AdminError> {
        let Emptying { bucket, prefix, concurrency, timeout, .. } = self.emptying;
        let list = self.client.list(bucket).prefix(prefix.clone()).timeout(*timeout);
        let mut list = if reason.is_none() { list.all_replicas() } else { list };
        let mut keys = VecDeque::<Vec<u8>>::new();
        let mut deletes = FuturesUnordered::new();
        let mut progress = Progress::default();
        let mut is_listed = false;
        let mut failures = 0;
        while failures < FAILURES_IN_A_ROW_MAX {
            while deletes.len() < *concurrency.max(&1)
                && let Some(key) = keys.pop_front()
            {
                deletes.push(self.delete(key, reason.is_none()));
            }
            let problem = tokio::select! {
                Some(deleted) = deletes.next() => {
                    if let Err(Hindrance::Stop(stop)) = deleted {
                        return Ok((progress, Some(stop)));
                    }
                    progress.deleted += u64::from(matches!(deleted, Ok(true)));
                    progress.failed += u64::from(deleted.is_err());
                    failures = if deleted.is_ok() { 0 } else { failures + 1 };
                    report(&progress);
                    match deleted {
                        Ok(_) => continue,
                        Err(Hindrance::Request(error))
                            if is_forbidden(&error) && progress.deleted == 0 =>
                        {
                            return Err(self.emptying.refused()(error));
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
        Ok((progress, None))
    }

    /// Returns whether it has deleted a value.
    async fn delete(&self, key: Vec<u8>, asks_all: bool) -> Result<bool, Hindrance> {
        let Emptying { bucket, timeout, .. } = self.emptying;
        let get = self.client.get(bucket, key.clone()).timeout(*timeout);
        let get = if asks_all { get.all_but(0) } else { get };
        let read = get.clone().await?;
        if read.is_absent() {
            return Ok(false);
        }
        self.lease.check_after(self.client, &read).await?;
        self.tickets.check().await?;
        if self.client.view().buckets().get(bucket).conflict != Conflict::Lww {
            self.delete_request(&key, &read).await?;
            return Ok(true);
        }
        // A plain tombstone gets its timestamp on arrival, and would also beat a later put.
        if let Ok(map) = read.map() {
            self.client.change(bucket, key).context(&map.context).clear().timeout(*timeout).await?;
            return Ok(true);
        }
        let mut repetitions = 0;
        loop {
            let Err(error) = self.delete_request(&key, &read).if_tag(read.tag()).await else {
                return Ok(true);
            };
            let has_met_rival =
                error.code() == Some(FailureCode::Condition) || error.outcome() == Outcome::Unknown;
            if !has_met_rival || repetitions == REPETITIONS_MAX {
                return Err(error.into());
            }
            // The leader may only have lacked the value. This read then repairs its copy.
            if get.clone().await?.tag() != read.tag() {
                return Ok(error.outcome() == Outcome::Unknown);
            }
            repetitions += 1;
        }
    }

    fn delete_request(&self, key: &[u8], read: &Fetched) -> dynkv_client::Delete {
        let Emptying { bucket, timeout, .. } = self.emptying;
        let delete = self.client.delete(bucket, key.to_vec()).context(&read.context);
        match self.lease.times() {
            Some(times) => delete.attempt_times(times).timeout(*timeout),
            None => delete.timeout(*timeout),
        }
    }

    /// Gives the bucket the default properties.
    pub(super) async fn reset(&self) -> Result<(), Hindrance> {
        for change in resetting(&self.client.view(), &self.emptying.bucket) {
            self.lease.check(self.client).await?;
            self.tickets.check().await?;
            self.client.propose(change, vec![]).await?;
        }
        late_after_change(self.client, ANSWER_WITHIN).await;
        Ok(())
    }
}

/// Leaves out each entry that would change nothing, because the size of the history is limited.
fn resetting(view: &ClusterView, bucket: &str) -> Vec<Change> {
    let buckets = view.buckets();
    let mut changes = Vec::new();
    if buckets.ttl_ms(bucket).is_some() {
        changes.push(BucketTtl { bucket: bucket.into(), ttl_ms: None }.to_change());
    }
    for flag in BucketFlag::ALL.into_iter().filter(|it| buckets.has_flag(bucket, *it)) {
        changes.push(flag.to_change(bucket, false));
    }
    if buckets.quota_bytes(bucket).is_some() {
        changes.push(BucketQuota::new(bucket, None).to_change());
    }
    let default = buckets.quorum("");
    if buckets.quorum(bucket) != default {
        changes.push(BucketQuorum::new(bucket, default).to_change());
    }
    if buckets.is_set(bucket) {
        changes.push(BucketChange::dropping(bucket, view.membership().replicas()).to_change());
    }
    changes
}
