//! Adds changes to the membership history.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use dynkv_net::Expect;
use dynkv_proto::{
    BUCKET_CHANGE_KIND, BUCKET_DELETE_WINS_KIND, BUCKET_LOCAL_DECISIONS_KIND, BUCKET_ONE_LIFE_KIND,
    BUCKET_QUORUM_KIND, BUCKET_QUOTA_KIND, BUCKET_TTL_KIND, Blob, BucketChange, BucketDeleteWins,
    BucketError, BucketFlag, BucketLocalDecisions, BucketOneLife, BucketQuorum, BucketQuota,
    BucketTtl, Conflict, Digest, FEATURE_CHANGE_KIND, Failure, FailureCode,
    HISTORY_FILL_OF_BUCKETS, Lifetime, NodeInfo, Propose, ProposeReply, RECOVERY_CHANGE_KIND,
    REVOCATION_CHANGE_KIND, RecoveryChange, Revocation, check_bucket_name, history_fill,
};
use dynkv_ring::{Change, Entry, Layout, Plan};
use dynkv_store::{DiskProblem, Space, write_durably};
use dynkv_vclock::HybridTime;
use tokio::time::timeout;

use crate::{
    cluster::{HistoryError, NotServing, View},
    core::Core,
    membership::{
        features::{self, invalid},
        service::MembershipChanges,
    },
    placement::losses::{Fate, fate},
};

/// Shorter than the time for which a joining node waits for the answer.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);

/// How often a proposal that waits for the disk looks whether the disk has stalled.
const DISK_POLL: Duration = Duration::from_millis(100);

/// A key that is never stored. Deleting it is a write without effect.
const NO_KEY: Bytes = Bytes::from_static(b"none");

impl MembershipChanges {
    /// Adds proposed changes to the history, all or none.
    ///
    /// `expect` is compared with the history of this node only. Another node may accept other
    /// changes at the same time. Then the histories merge, and both take effect.
    pub(crate) async fn answer(&self, request: Propose) -> Result<ProposeReply, Failure> {
        let Propose { entry, nodes, more, expect } = request;
        if more.len() >= Propose::CHANGES_MAX {
            return Err(invalid(format!(
                "{} changes at once are too many: propose at most {}",
                more.len() + 1,
                Propose::CHANGES_MAX
            )));
        }
        let change = |blob: &Blob| match Entry::from_bytes(blob) {
            Ok(proposed) => Ok(proposed.change().clone()),
            Err(error) => Err(invalid(error.to_string())),
        };
        let changes = std::iter::once(&entry).chain(&more).map(change);
        let changes = changes.collect::<Result<Vec<Change>, Failure>>()?;
        let core = &self.core;
        if let ([.., Change::Join(member)], [node]) = (&changes[..], &nodes[..])
            && member.id == node.id
            && Entry::from_bytes(&entry).is_ok_and(|entry| entry.issuer() == node.id)
        {
            check_address(core, node).await?;
        }
        check_disk(core).await?;
        let added = self.commit(&changes, |view| {
            check_expected(view, expect)?;
            check(core, view, &changes)?;
            core.cluster.addresses.merge(nodes.clone());
            core.gossip.introduce(nodes);
            Ok(())
        });
        let mut entries = added.await?.into_iter().map(|entry| Blob::from(entry.to_bytes()));
        // There is one entry for each change, and at least one change.
        let entry = entries.next().unwrap_or_default();
        Ok(ProposeReply { entry, view: core.cluster.view().digest, more: entries.collect() })
    }

    /// Adds changes to the history if `check` accepts them in the current view, and tells the other
    /// members.
    pub(crate) async fn commit(
        &self,
        changes: &[Change],
        check: impl FnOnce(&View) -> Result<(), Failure>,
    ) -> Result<Vec<Entry>, Failure> {
        let core = &self.core;
        let added = core.cluster.add_entries(|view| {
            check(view)?;
            Ok(stamp(core, view, changes)?)
        });
        let entries = added.await.map_err(|error| match error {
            Refusal::Failure(failure) => failure,
            Refusal::History(error @ HistoryError::Entries(_)) => invalid(error.to_string()),
            Refusal::History(HistoryError::NotFounded) => {
                NotServing::NotFounded(core.cluster.unfounded()).into()
            }
            Refusal::History(error) => Failure::unknown(
                FailureCode::Storage,
                format!("node {}: {error}", core.cluster.me.id),
            ),
        })?;
        for entry in &entries {
            core.gossip.carry(entry.clone());
        }
        self.gossip.exchange_with_all();
        Ok(entries)
    }
}

/// Why changes were not added to the history.
enum Refusal {
    Failure(Failure),
    History(HistoryError),
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        Refusal::Failure(failure)
    }
}

impl From<HistoryError> for Refusal {
    fn from(error: HistoryError) -> Refusal {
        Refusal::History(error)
    }
}

fn stamp(core: &Core, view: &View, changes: &[Change]) -> Result<Vec<Entry>, Failure> {
    // The date is for people. A wrong one would stay in the history for ever.
    let wall_ms = match core.clock_error_ms() {
        Some(_) => 0,
        None => core.env.wall_ms(),
    };
    let mut latest = view.history.latest_time();
    let stamped = changes.iter().map(|change| {
        let time = next_time(latest, wall_ms);
        latest = Some(time);
        Entry::new(time, core.cluster.me.id, change.clone())
            .map_err(|error| invalid(error.to_string()))
    });
    stamped.collect()
}

/// The time of a new entry: that of the clock, or one above the latest entry if that is later.
///
/// Only the order matters. So changes take effect whatever time the history contains, for example
/// after a node with a wrong clock has changed it.
fn next_time(latest: Option<u64>, wall_ms: u64) -> u64 {
    // Half of the range is left for later entries, even if a clock is absurd.
    let clock = HybridTime::from_parts(wall_ms.min(HybridTime::WALL_MS_MAX / 2), 0).as_u64();
    latest.map_or(clock, |latest| latest.saturating_add(1).max(clock))
}

/// Connects to a node that asks to join. Its own request proves nothing about its address, and a
/// member that cannot be reached would stall its transfers.
async fn check_address(
    core: &Core,
    NodeInfo { id, address, .. }: &NodeInfo,
) -> Result<(), Failure> {
    let dialled = timeout(DIAL_TIMEOUT, core.peers.dial(address, Expect::Node(*id))).await;
    dialled.unwrap_or_else(|_| Err("no connection in time".into())).map(drop).map_err(|error| {
        invalid(format!(
            "{id} cannot be reached at its address {address} ({error}): correct `advertise`, or open this UDP port"
        ))
    })
}

/// Makes sure that the disk completes writes. A proposal cannot be repeated, so a node with a
/// hanging disk must leave it to another node before it has begun.
async fn check_disk(core: &Core) -> Result<(), Failure> {
    let storage = &*core.replica.storage;
    let mut written = pin!(write_durably(storage, vec![(Space::Meta, NO_KEY, None)]));
    let problem = loop {
        match (timeout(DISK_POLL, &mut written).await, storage.problem()) {
            (Ok(Ok(())), _) => return Ok(()),
            (Ok(Err(error)), _) => break error.to_string(),
            (Err(_), Some(problem @ DiskProblem::Stalled { .. })) => break problem.to_string(),
            (Err(_), _) => {}
        }
    };
    Err(Failure::not_done(FailureCode::Storage, format!("node {}: {problem}", core.cluster.me.id)))
}

fn check_expected(view: &View, expect: Option<Digest>) -> Result<(), Failure> {
    match expect {
        Some(expected) if expected != view.digest => Err(Failure {
            view: view.digest,
            ..Failure::not_done(
                FailureCode::HistoryMoved,
                format!(
                    "the change was planned for the history {expected}, and here it is {}: see what has changed with `dyn cluster history`, then plan again",
                    view.digest
                ),
            )
        }),
        _ => Ok(()),
    }
}

fn check(core: &Core, view: &View, changes: &[Change]) -> Result<(), Failure> {
    check_room(view, changes)?;
    match changes {
        [Change::Other { kind: BUCKET_CHANGE_KIND, payload }] => {
            let change =
                BucketChange::from_proposal(payload).map_err(|error| invalid(error.to_string()))?;
            let n = view.membership.replicas();
            view.buckets.preview(&change, n).map(drop).map_err(|error| invalid(error.to_string()))
        }
        [Change::Other { kind: BUCKET_TTL_KIND, payload }] => {
            check_ttl(payload).map_err(|error| invalid(error.to_string()))
        }
        [Change::Other { kind: BUCKET_DELETE_WINS_KIND, payload }] => {
            check_delete_wins(view, payload).map_err(|error| invalid(error.to_string()))
        }
        [Change::Other { kind: BUCKET_ONE_LIFE_KIND, payload }] => {
            check_one_life(payload).map_err(|error| invalid(error.to_string()))
        }
        [Change::Other { kind: BUCKET_LOCAL_DECISIONS_KIND, payload }] => {
            check_local_decisions(view, payload).map_err(|error| invalid(error.to_string()))
        }
        [Change::Other { kind: BUCKET_QUOTA_KIND, payload }] => {
            check_quota(payload).map_err(|error| invalid(error.to_string()))
        }
        [Change::Other { kind: BUCKET_QUORUM_KIND, payload }] => check_quorum(view, payload),
        [Change::Other { kind: FEATURE_CHANGE_KIND, payload }] => {
            features::check_enabling(core, view, payload)
        }
        [change @ Change::Other { kind: RECOVERY_CHANGE_KIND, .. }] => check_loss(view, change),
        [change @ Change::Other { kind: REVOCATION_CHANGE_KIND, .. }] => {
            check_revocation(core, change)
        }
        changes => check_members(core, view, changes),
    }
}

/// Keeps the last part of the history for members, disks, features and revocations.
fn check_room(view: &View, changes: &[Change]) -> Result<(), Failure> {
    const OF_BUCKETS: [u16; 7] = [
        BUCKET_CHANGE_KIND,
        BUCKET_TTL_KIND,
        BUCKET_DELETE_WINS_KIND,
        BUCKET_ONE_LIFE_KIND,
        BUCKET_LOCAL_DECISIONS_KIND,
        BUCKET_QUOTA_KIND,
        BUCKET_QUORUM_KIND,
    ];
    let is_of_bucket = matches!(changes, [Change::Other { kind, .. }] if OF_BUCKETS.contains(kind));
    if is_of_bucket && history_fill(&view.history) >= HISTORY_FILL_OF_BUCKETS {
        return Err(invalid(format!(
            "the history of the cluster is {:.0}% full, and the rest is kept for members and disks, so buckets keep their properties: to change them, move the data to a new cluster with `dyn export` and `dyn import`",
            HISTORY_FILL_OF_BUCKETS * 100.0
        )));
    }
    Ok(())
}

fn check_ttl(payload: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let BucketTtl { bucket, ttl_ms } = BucketTtl::from_payload(payload)?;
    check_bucket_name(&bucket)?;
    Ok(ttl_ms.map_or(Lifetime::Unlimited, Lifetime::ForMs).check()?)
}

fn check_quota(payload: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    Ok(BucketQuota::from_payload(payload)?.check()?)
}

fn check_quorum(view: &View, payload: &[u8]) -> Result<(), Failure> {
    let change = BucketQuorum::from_payload(payload).map_err(|it| invalid(it.to_string()))?;
    // The empty name sets the default quorum.
    if !change.bucket.is_empty() {
        check_bucket_name(&change.bucket).map_err(|error| invalid(error.to_string()))?;
    }
    if change.quorum.is_regional() { view.check_regions_ready() } else { Ok(()) }
}

fn check_delete_wins(view: &View, payload: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let BucketDeleteWins { bucket, delete_wins, .. } = BucketDeleteWins::from_payload(payload)?;
    check_bucket_name(&bucket)?;
    match view.buckets.get(&bucket).conflict {
        Conflict::Lww if delete_wins => Err(BucketError::DeleteWinsInLww { bucket }.into()),
        _ => Ok(()),
    }
}

fn check_one_life(payload: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    Ok(check_bucket_name(&BucketOneLife::from_payload(payload)?.bucket)?)
}

fn check_local_decisions(view: &View, payload: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    BucketFlag::LocalDecisions.check_level(view.features.level())?;
    Ok(check_bucket_name(&BucketLocalDecisions::from_payload(payload)?.bucket)?)
}

/// A revocation must not reach far into the future. Otherwise not even the CA could issue a working
/// certificate for that name.
fn check_revocation(core: &Core, change: &Change) -> Result<(), Failure> {
    const AHEAD_S_MAX: u64 = 5 * 60;
    match Revocation::from_change(change) {
        Some(Revocation::Client { until_s, .. } | Revocation::Node { until_s, .. })
            if until_s > core.env.wall_ms() / 1000 + AHEAD_S_MAX =>
        {
            Err(invalid(format!(
                "the revocation is dated more than {AHEAD_S_MAX} s after the clock of node {}: correct the clocks, or revoke by file or serial number",
                core.cluster.me.id
            )))
        }
        Some(_) => Ok(()),
        None => Err(invalid("this version cannot read the revocation: upgrade the node".into())),
    }
}

/// Only a missing disk can be given up. Otherwise a later loss would be accepted in advance.
fn check_loss(view: &View, change: &Change) -> Result<(), Failure> {
    let Some(RecoveryChange::LossAccepted(disks)) = RecoveryChange::from_change(change) else {
        return Err(invalid("only the node itself can record this change".into()));
    };
    match disks.iter().find(|disk| matches!(fate(view, disk), Fate::Present | Fate::Returned)) {
        Some(disk) => Err(invalid(format!("{} has this disk: see `dyn diag` again", disk.node))),
        None => Ok(()),
    }
}

fn check_members(core: &Core, view: &View, changes: &[Change]) -> Result<(), Failure> {
    for change in changes {
        match change {
            Change::Join(_)
            | Change::Leave(_)
            | Change::Remove(_)
            | Change::Replace { .. }
            | Change::Weight { .. }
            | Change::Place { .. } => {}
            _ if Layout::of(change).is_some() => {}
            Change::Left(_) | Change::Disk { .. } => {
                return Err(invalid("only the node itself can record this change".into()));
            }
            Change::Create(_)
            | Change::Other {
                kind:
                    BUCKET_CHANGE_KIND
                    | BUCKET_TTL_KIND
                    | BUCKET_DELETE_WINS_KIND
                    | BUCKET_ONE_LIFE_KIND
                    | BUCKET_LOCAL_DECISIONS_KIND
                    | BUCKET_QUOTA_KIND
                    | BUCKET_QUORUM_KIND
                    | FEATURE_CHANGE_KIND
                    | REVOCATION_CHANGE_KIND,
                ..
            } => {
                return Err(invalid(
                    "propose changes of buckets and features one by one, and revocations too; only `dyn cluster create` founds a cluster".into(),
                ));
            }
            Change::Other { .. } => {
                return Err(invalid(
                    "this version does not know this kind of change: upgrade the node".into(),
                ));
            }
        }
    }
    let plan = Plan::from_membership(&view.membership, &view.history, changes.to_vec())
        .map_err(|error| invalid(error.to_string()))?;
    view.buckets.check_plan(&plan).map_err(|error| invalid(error.to_string()))?;
    features::check_newcomers(core, view, changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_entry_is_later_than_all_others() {
        assert!(next_time(None, 5) < next_time(None, 6));
        let hour_ahead = next_time(None, 3_600_000);
        assert_eq!(next_time(Some(hour_ahead), 0), hour_ahead + 1);
        assert!(next_time(Some(hour_ahead), 3_600_001) > hour_ahead + 1);
        let absurd = next_time(None, u64::MAX);
        assert!(next_time(Some(absurd), 0) > absurd);
    }
}
