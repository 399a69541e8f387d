//! Moves partitions to the nodes that the ring assigns them to.
//!
//! Each partition has a sequence of configurations, numbered by epochs. The members of one agree on
//! the next. The ring tells where data should be ([`target`]), the configuration where it is.
//! docs/internals/protocols/reconfiguration.md explains why this is safe.
//!
//! `change` proposes the next configuration and `answer` votes on it; `copy` prepares this node to
//! become a member, `bulk` makes that fast, and `hand_over` gives up partitions that it should not
//! hold.
//!
//! # Invariants
//!
//! **An epoch has one configuration.** Promises and accepted values are on disk before they are
//! sent. A node that has lost its disk counts as a different holder.
//!
//! **A member that has promised serves no more requests at that epoch.** Its answers no longer
//! count as those of a home replica. Writes check this in their transaction.
//!
//! **No state is deleted that a member lacks.** See `hand_over`.

mod answer;
mod bulk;
mod change;
mod copy;
mod hand_over;
mod service;
mod sick;

pub(crate) use self::service::Reconfiguration;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, Holder, ReconfigReady, ReconfigReadyReply, Round};
use dynkv_replica::partitions::Members;
use dynkv_ring::{NodeId, PartitionId};
use futures_util::{StreamExt, future::join_all, stream};
use tokio::time::{Instant, timeout};

use crate::{
    cluster::View,
    core::Core,
    moves::reconfig::change::{Attempted, Electorate, Gone, Voters},
    placement::{
        all_placed, are_same, has_its_disk, is_up, losses,
        next_epoch::{Freshness, next, shrinks, survivors},
        receives, target,
    },
};

/// How often to check the placement of partitions if no change is noticed.
const PERIOD: Duration = Duration::from_millis(500);

/// Limit for the partitions that change their members at the same time, because strict requests for
/// them wait.
const CHANGES_MAX: usize = 4;

/// A member that has been sealed for this long, or up to twice as long, proposes a change itself.
const SEALED_MAX: Duration = Duration::from_secs(1);

/// A node that has copied partitions proposes itself after this long without progress. The replica
/// that should propose may be cut off from another one, while this node reaches both.
const COPIED_MAX: Duration = Duration::from_secs(5);

/// The pause after a lost or aborted attempt, randomly up to twice as long.
const BACKOFF: Duration = Duration::from_millis(250);

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The times of the next proposals, by partition.
#[derive(Default)]
struct Pace {
    /// After a failed attempt: the earliest time of the next one.
    not_before: BTreeMap<u32, Instant>,
    /// The highest ballots that others have promised.
    highest: BTreeMap<u32, Round>,
    /// When this node proposes a change although another member should.
    impatient_at: BTreeMap<u32, Instant>,
    /// The partitions that this node has copied but does not serve, and when that last changed.
    copied: Option<(Vec<u32>, Instant)>,
}

impl Reconfiguration {
    /// Moves partitions to their places until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let mut cluster = core.cluster.subscribe();
        let mut configurations = core.partitions.subscribe();
        let mut pace = Pace::default();
        loop {
            self.transfers.copied.retain_assigned(core);
            if all_placed(core) {
                pace = Pace::default();
            } else {
                self.begin_to_hold().await;
                self.drive(&mut pace).await;
            }
            let change = async {
                tokio::select! {
                    biased;
                    () = cluster.changed() => {}
                    () = configurations.changed() => {}
                }
            };
            drop(timeout(PERIOD, change).await);
        }
    }

    async fn drive(&self, pace: &mut Pace) {
        let core = &self.core;
        let view = core.cluster.view();
        if core.cluster.serving(&view).is_err() {
            return;
        }
        // Without its own promise on disk, this node would seal the others in vain.
        if core.replica.storage.problem().is_some_and(|problem| problem.stops_all_writes()) {
            return;
        }
        sick::probe_replicas(core, &view).await;
        let overdue = self.overdue(&view, pace);
        let proposals = proposals(core, &view, pace, &overdue);
        if proposals.is_empty() {
            return;
        }
        let candidates = self.ask_candidates(&view, &proposals).await;
        let attempts = proposals.into_iter().filter_map(|proposal| {
            let Proposal { partition, members, target } = proposal;
            let mut wanted = next(&members.holders, &target, |holder| {
                candidates.ready.contains(&(holder.node, partition.0))
            });
            let is_usable = |it: &Holder| is_up(core, &it.node) && has_its_disk(&view, it);
            // All next replicas must then read under the seal, so none of them may be missing.
            if view.layouts > 0
                && shrinks(&view, &members.holders, &wanted)
                && !wanted.iter().all(|it| is_usable(it) && target.contains(it))
            {
                wanted.clone_from(&members.holders);
            }
            // Quorums count removed replicas, so those must not stay until a long copy ends.
            if wanted.iter().any(|it| view.removed.contains(&it.node))
                && let Some(survivors) = survivors(&view, &members.holders, target.len())
                && survivors.iter().all(is_usable)
            {
                wanted = survivors;
            }
            let electorate = Electorate::of(&view, &members, candidates.gone(&view, &members));
            let up: Vec<NodeId> =
                members.holders.iter().filter(|it| is_usable(it)).map(|it| it.node).collect();
            // Do not seal members if no decision can follow: that would only stop requests.
            let may_decide = match &electorate.voters {
                Voters::Members => {
                    let (rule, gone) =
                        (Freshness::of(&view, &members.homes), electorate.gone.nodes.len());
                    // A move may have to wait for a region, but the end of a seal must not.
                    if !rule.may_choose(&up, gone) {
                        wanted.clone_from(&members.holders);
                    }
                    rule.without_move().may_choose(&up, gone)
                }
                Voters::Cluster(_, nodes) => nodes.iter().all(|other| is_up(core, other)),
            };
            if !may_decide {
                return None;
            }
            let is_moved = !are_same(&members.holders, &wanted);
            let view = &view;
            let mut highest = pace.highest.get(&partition.0).copied().unwrap_or_default();
            (is_moved || core.partitions.look(partition.0, |part| part.rules.is_sealed()))
                .then_some(async move {
                    let attempted = self
                        .attempt(view, partition, &members, wanted, electorate, &mut highest)
                        .await;
                    (partition, attempted, highest)
                })
        });
        let mut attempts = stream::iter(attempts.collect::<Vec<_>>()).buffer_unordered(CHANGES_MAX);
        let mut lost = 0;
        while let Some((partition, attempted, highest)) = attempts.next().await {
            pace.highest.insert(partition.0, highest);
            core.metrics.configuration_attempts.inc();
            match attempted {
                Attempted::Decided => {}
                Attempted::DecidedWithoutData => lost += 1,
                Attempted::Lost | Attempted::Aborted => {
                    let jitter =
                        Duration::from_millis(core.env.random() % BACKOFF.as_millis() as u64);
                    pace.not_before.insert(partition.0, Instant::now() + BACKOFF + jitter);
                }
            }
        }
        if lost > 0 {
            core.metrics.partitions_lost.inc_by(lost);
            tracing::error!(
                partitions = lost,
                "all disks of some partitions were given up: they continue with what their new disks hold, and the rest can only come from a backup"
            );
        }
    }

    /// The partitions that this node has copied, if none has moved for [`COPIED_MAX`]. Sorted.
    fn overdue(&self, view: &View, pace: &mut Pace) -> Vec<u32> {
        let core = &self.core;
        let mut begun: Vec<u32> = self.transfers.copied.lock().keys().copied().collect();
        begun.retain(|partition| receives(core, view, PartitionId(*partition), core.cluster.me.id));
        let copied = self.transfers.copied.complete(core, &begun);
        pace.copied.take_if(|(before, _)| *before != copied);
        let (copied, since) = pace.copied.get_or_insert((copied, Instant::now()));
        if since.elapsed() >= COPIED_MAX { copied.clone() } else { Vec::new() }
    }

    /// Asks future members which partitions they have copied, and members that may have lost their
    /// disk which disk they have now.
    async fn ask_candidates(&self, view: &View, proposals: &[Proposal]) -> Candidates {
        let core = &self.core;
        let mut asked: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
        for Proposal { partition, members, target } in proposals {
            for holder in target.iter().filter(|holder| !members.holders.contains(holder)) {
                asked.entry(holder.node).or_default().push(partition.0);
            }
            for holder in members.holders.iter().filter(|holder| !has_its_disk(view, holder)) {
                asked.entry(holder.node).or_default();
            }
        }
        let asked = asked.into_iter().map(|(other, partitions)| async move {
            if other == core.cluster.me.id {
                return Some((other, self.answer_ready(&ReconfigReady { partitions })));
            }
            let frame = Frame::new(&ReconfigReady { partitions }, Bytes::new());
            let answer = core
                .peers
                .request::<ReconfigReadyReply>(other, Class::Background, frame, CALL_TIMEOUT)
                .await;
            Some((other, answer.ok()?.0))
        });
        let mut candidates = Candidates::default();
        for (other, ReconfigReadyReply { partitions, disk }) in
            join_all(asked).await.into_iter().flatten()
        {
            candidates.ready.extend(partitions.into_iter().map(|partition| (other, partition)));
            candidates.disks.extend(disk.map(|disk| (other, disk)));
        }
        candidates
    }
}

/// A change that this node proposes.
struct Proposal {
    partition: PartitionId,
    members: Arc<Members>,
    target: Vec<Holder>,
}

/// The changes that this node should propose now.
fn proposals(core: &Core, view: &View, pace: &mut Pace, overdue: &[u32]) -> Vec<Proposal> {
    let now = Instant::now();
    let me = core.cluster.me.id;
    let mut proposals = Vec::new();
    for partition in core.partitions.own() {
        let (members, sealed) = core
            .partitions
            .look(partition.0, |part| (part.members.clone(), part.rules.is_sealed()));
        let target = target(view, partition);
        let there = are_same(&members.holders, &target);
        if !sealed {
            pace.impatient_at.remove(&partition.0);
        }
        if there && !sealed {
            continue;
        }
        let impatient_at = *pace.impatient_at.entry(partition.0).or_insert_with(|| {
            now + SEALED_MAX
                + Duration::from_millis(core.env.random() % SEALED_MAX.as_millis() as u64)
        });
        // If no member is left, the first future member proposes.
        let next = target.iter().map(|holder| &holder.node);
        let sick = sick::passed_over(core, view, &members);
        let may_propose = |node: &&NodeId| is_up(core, node) && !sick.contains(node);
        let is_first = members.homes.iter().chain(next).find(may_propose) == Some(&me);
        let is_overdue = overdue.binary_search(&partition.0).is_ok();
        let mine = (is_first || is_overdue) && !there || sealed && impatient_at <= now;
        let waits = pace.not_before.get(&partition.0).is_some_and(|at| *at > now);
        if !mine || waits || target.is_empty() || losses::waits(view, &members) {
            continue;
        }
        proposals.push(Proposal { partition, members, target });
    }
    proposals
}

/// The answers of possible members.
#[derive(Default)]
struct Candidates {
    /// Nodes that have copied a partition, except for the latest writes.
    ready: BTreeSet<(NodeId, u32)>,
    /// The present disks of the nodes.
    disks: BTreeMap<NodeId, u64>,
}

impl Candidates {
    /// Members that certainly serve no request any more: they have left the cluster or have another
    /// disk.
    fn gone(&self, view: &View, members: &Members) -> Gone {
        let mut gone = Gone::default();
        for member in &members.holders {
            let first_disk =
                view.membership.member(&member.node).and_then(|state| state.first_disk);
            let disk =
                if member.disk == Holder::FIRST_DISK { first_disk } else { Some(member.disk) };
            let now = self.disks.get(&member.node).filter(|now| Some(**now) != disk);
            gone.replaced.extend(now.map(|now| Holder { node: member.node, disk: *now }));
            if now.is_some() || view.membership.departure(&member.node).is_some() {
                gone.nodes.push(member.node);
            }
        }
        gone
    }
}
