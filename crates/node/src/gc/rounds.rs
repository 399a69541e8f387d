//! Runs a batch of rounds, one for each partition, through their phases.
//!
//! The rounds share messages and syncs, and nothing else: a member's refusal ends only one round,
//! and its silence only the rounds of the partitions that it keeps.

use std::{collections::BTreeSet, sync::Arc};

use dynkv_proto::{GcDecide, GcDrop, GcKey, GcPrepare, OverdueCause, Round};
use dynkv_replica::{env::CLOCK_ERROR_MS_MAX, garbage::CUTOFF_MARGIN_MS};
use dynkv_ring::{NodeId, PartitionId};
use dynkv_state::JoinStep;
use futures_util::future::join_all;

use crate::{
    cluster::View,
    core::Core,
    gc::{
        candidates::expected_cutoff_ms,
        member::{Member, Votes},
    },
    metrics::{Abandoned, AbandonedLabel},
    placement::wanted::wanted,
};

/// The round of one partition.
struct Attempt {
    partition: u32,
    epoch: u64,
    /// The members that must agree.
    keepers: BTreeSet<NodeId>,
    round: Round,
    /// The last round that any member knows to be decided.
    decided: Round,
    /// The keys to which no member has objected. Empty if the round is abandoned.
    keys: Vec<GcKey>,
    /// Why it leaves some or all of its keys.
    hindrance: Option<OverdueCause>,
}

/// Why a batch has left garbage.
pub(super) struct Outcome {
    pub(super) hindered: Vec<(u32, OverdueCause)>,
    /// By how much a wrong clock has held the cutoff back; 0 if none has.
    pub(super) clock_lag_ms: u64,
}

struct Rounds<'a> {
    core: &'a Core,
    view: &'a View,
    members: Vec<Member<'a>>,
    attempts: Vec<Attempt>,
    /// A time that has passed on the clocks of all keepers; 0 if they were not asked.
    cutoff_ms: u64,
}

/// Collects the garbage of these keys, in one round for each partition.
pub(super) async fn collect(
    core: &Arc<Core>,
    view: &View,
    batch: Vec<(u32, Vec<GcKey>)>,
) -> Outcome {
    core.metrics.gc_batches.inc();
    core.metrics.gc_rounds.inc_by(batch.len() as u64);
    let attempts =
        batch.into_iter().filter(|(_, keys)| !keys.is_empty()).map(|(partition, keys)| {
            let members = core.partitions.members(PartitionId(partition));
            let epoch = members.epoch;
            // All keepers, not only home replicas.
            let keepers = wanted(view, partition, &members);
            let round = Round(0, core.env.random());
            let decided = Round::default();
            Attempt { partition, epoch, keepers, round, decided, keys, hindrance: None }
        });
    let attempts: Vec<Attempt> = attempts.collect();
    let asked: BTreeSet<NodeId> = attempts.iter().flat_map(|it| &it.keepers).copied().collect();
    let members = asked.into_iter().map(|id| Member::new(core, view, id)).collect();
    let mut rounds = Rounds { core, view, members, attempts, cutoff_ms: 0 };
    let expected_ms = expected_cutoff_ms(core);
    // All keepers agree and record the decision before anything is dropped, however old it is.
    rounds.ask().await;
    let mut hindered = Vec::from_iter(rounds.hindered());
    rounds.attempts.retain(|attempt| !attempt.keys.is_empty());
    rounds.prepare().await;
    rounds.decide().await;
    core.metrics.gc_decided.inc_by(rounds.open().count() as u64);
    rounds.drop_everywhere().await;
    hindered.extend(rounds.hindered());
    let lag_ms = expected_ms.saturating_sub(rounds.cutoff_ms);
    let is_behind = rounds.cutoff_ms > 0 && lag_ms > CLOCK_ERROR_MS_MAX;
    Outcome { hindered, clock_lag_ms: if is_behind { lag_ms } else { 0 } }
}

impl Rounds<'_> {
    /// The rounds that are not abandoned.
    fn open(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|attempt| !attempt.keys.is_empty())
    }

    fn hindered(&self) -> impl Iterator<Item = (u32, OverdueCause)> {
        self.attempts.iter().filter_map(|attempt| Some((attempt.partition, attempt.hindrance?)))
    }

    /// The open rounds that need the agreement of `member`.
    fn open_at(&self, member: NodeId) -> impl Iterator<Item = &Attempt> {
        self.open().filter(move |attempt| attempt.keepers.contains(&member))
    }

    /// Chooses the cutoff, and for each round a number above all promises.
    ///
    /// The marks of all members are compared before any of them agrees. This reveals old disks,
    /// also that of this node.
    async fn ask(&mut self) {
        let kept = |member: &Member<'_>| {
            self.open_at(member.id).map(|it| (it.partition, it.epoch)).collect()
        };
        let kept: Vec<Vec<_>> = self.members.iter().map(kept).collect();
        let asked = self.members.iter_mut().zip(kept).map(|(member, kept)| member.ask(kept));
        let replies = join_all(asked).await;
        let mut slowest_ms = u64::MAX;
        for (member, reply) in self.members.iter().zip(replies) {
            let attempts = self.attempts.iter_mut().filter(|it| it.keepers.contains(&member.id));
            let reply = match reply {
                Ok(reply) => reply,
                Err(reason) => {
                    let open = attempts.filter(|attempt| !attempt.keys.is_empty());
                    open.for_each(|attempt| attempt.abandon(self.core, reason));
                    continue;
                }
            };
            slowest_ms = slowest_ms.min(reply.batch.wall_ms);
            for (attempt, marks) in attempts.zip(reply.batch.marks) {
                if reply.refused.contains(&attempt.partition) && !attempt.keys.is_empty() {
                    attempt.abandon(self.core, Abandoned::Refused);
                }
                // It would get no keys, and so could not object that it lacks a sum.
                if !member.needs_keys(attempt.partition)
                    && self
                        .core
                        .partitions
                        .members(PartitionId(attempt.partition))
                        .homes
                        .contains(&member.id)
                {
                    attempt.keys.retain(|key| !JoinStep::may_have(key.digest));
                }
                attempt.decided = attempt.decided.max(marks.decided);
                attempt.round.0 = attempt.round.0.max(marks.promise.0.saturating_add(1));
            }
        }
        self.cutoff_ms = slowest_ms.saturating_sub(CUTOFF_MARGIN_MS);
        for attempt in &mut self.attempts {
            attempt.round.0 = attempt.round.0.max(Round::counter_at(self.cutoff_ms));
        }
    }

    /// Asks all members at once. Until the last one has promised, the others refuse its states.
    async fn prepare(&mut self) {
        let view = self.view.digest;
        let asked = self.members.iter().map(|member| {
            let rounds = self.open_at(member.id).map(
                |&Attempt { partition, round, decided, ref keys, .. }| GcPrepare {
                    partition,
                    round,
                    view,
                    decided,
                    keys: member.keys(partition, keys),
                },
            );
            member.prepare(rounds.collect(), self.open_at(member.id).map(|it| it.epoch).collect())
        });
        let votes = join_all(asked).await;
        self.count(votes);
    }

    async fn decide(&mut self) {
        let view = self.view.digest;
        let decide =
            |&Attempt { partition, round, .. }: &Attempt| GcDecide { partition, round, view };
        let asked =
            self.members.iter().map(|it| it.decide(self.open_at(it.id).map(decide).collect()));
        let votes = join_all(asked).await;
        self.count(votes);
    }

    /// Keeps the rounds and the keys to which all their keepers have agreed.
    fn count(&mut self, votes: Vec<Result<Votes, Abandoned>>) {
        let mut votes: Vec<_> = votes.into_iter().map(|it| it.map(Vec::into_iter)).collect();
        for attempt in self.attempts.iter_mut().filter(|attempt| !attempt.keys.is_empty()) {
            let of_keepers = self
                .members
                .iter()
                .zip(&mut votes)
                .filter(|(it, _)| attempt.keepers.contains(&it.id));
            // Each keeper's next vote is taken, also after another keeper has refused.
            let cast = of_keepers.map(|(_, votes)| match votes {
                Ok(votes) => votes.next().flatten().ok_or(Abandoned::Refused),
                Err(reason) => Err(*reason),
            });
            if let Err(reason) = attempt.count(cast.collect()) {
                attempt.abandon(self.core, reason);
            }
        }
    }

    /// Has the members remove the garbage, and tells them which rounds are abandoned.
    async fn drop_everywhere(&self) {
        let asked = self.members.iter().map(|member| {
            let kept = self.attempts.iter().filter(|it| it.keepers.contains(&member.id));
            let held = kept.filter(|attempt| member.needs_keys(attempt.partition));
            let rounds = held.map(|&Attempt { partition, round, ref keys, .. }| GcDrop {
                partition,
                round,
                keys: keys.clone(),
            });
            member.drop_garbage(rounds.collect(), self.cutoff_ms)
        });
        join_all(asked).await;
    }
}

impl Attempt {
    /// Removes the keys that a keeper has named in its vote.
    fn count(&mut self, votes: Vec<Result<Vec<u32>, Abandoned>>) -> Result<(), Abandoned> {
        let mut differing = BTreeSet::<u32>::new();
        for vote in votes {
            differing.extend(vote?);
        }
        if !differing.is_empty() {
            self.hindrance = Some(OverdueCause::Difference);
        }
        let keys = (0..).zip(std::mem::take(&mut self.keys));
        self.keys = keys.filter(|(at, _)| !differing.contains(at)).map(|(_, key)| key).collect();
        if self.keys.is_empty() { Err(Abandoned::Differs) } else { Ok(()) }
    }

    fn abandon(&mut self, core: &Core, reason: Abandoned) {
        core.metrics.gc_abandoned.get_or_create(&AbandonedLabel { reason }).inc();
        self.keys.clear();
        self.hindrance.get_or_insert(OverdueCause::Refusal);
    }
}
