//! Runs a batch of rounds, one for each partition, through their phases.
//!
//! The rounds share messages and syncs, and nothing else: a member's refusal ends only one round.

use std::{collections::BTreeSet, sync::Arc};

use dynkv_proto::{Feature, GcDecide, GcDrop, GcKey, GcPrepare, Round};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::future::join_all;

use crate::{
    cluster::View,
    core::Core,
    gc::member::{Member, Votes},
    metrics::{Abandoned, AbandonedLabel},
    planted::{self, Bug},
    replica::garbage::CUTOFF_MARGIN_MS,
};

/// The round of one partition.
struct Attempt {
    partition: u32,
    round: Round,
    /// The last round that any member knows to be decided.
    decided: Round,
    /// The keys to which no member has objected. Empty if the round is abandoned.
    keys: Vec<GcKey>,
}

struct Rounds<'a> {
    core: &'a Core,
    view: &'a View,
    members: Vec<Member<'a>>,
    attempts: Vec<Attempt>,
    /// A time that has passed on the clocks of all members; 0 if they were not asked.
    cutoff_ms: u64,
}

/// Collects the garbage of these keys, in one round for each partition.
pub(super) async fn collect(core: &Arc<Core>, view: &View, batch: Vec<(u32, Vec<GcKey>)>) {
    let Some(&(first, _)) = batch.first() else { return };
    core.metrics.gc_batches.inc();
    core.metrics.gc_rounds.inc_by(batch.len() as u64);
    let members = members_to_ask(core, view, first).map(|id| Member::new(core, view, id)).collect();
    let attempts = batch.into_iter().map(|(partition, keys)| {
        let round = Round(0, core.env.random());
        Attempt { partition, round, decided: Round::default(), keys }
    });
    let mut rounds = Rounds { core, view, members, attempts: attempts.collect(), cutoff_ms: 0 };
    if must_agree() {
        if let Err(reason) = rounds.ask().await {
            return rounds.attempts.iter_mut().for_each(|attempt| attempt.abandon(core, reason));
        }
        rounds.prepare().await;
        if must_decide() {
            rounds.decide().await;
        }
    }
    core.metrics.gc_decided.inc_by(rounds.open().count() as u64);
    rounds.drop_everywhere().await;
}

/// All members, not only home replicas.
fn members_to_ask(core: &Core, view: &View, partition: u32) -> impl Iterator<Item = NodeId> {
    let homes = core.configurations.members(PartitionId(partition)).homes.clone();
    let is_asked = move |id: &NodeId| {
        let left_out = planted::is(Bug::GcHomesOnly) && !homes.contains(id)
            || planted::is(Bug::GcSomeHomes) && !homes.iter().take(2).any(|home| home == id)
            || planted::is(Bug::GcReachableOnly) && !core.peers.is_reachable(*id);
        *id != core.cluster.me.id && !left_out
    };
    let others = view.membership.members().map(|state| state.member.id).filter(is_asked);
    std::iter::once(core.cluster.me.id).chain(others)
}

impl Rounds<'_> {
    /// The rounds that are not abandoned.
    fn open(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(|attempt| !attempt.keys.is_empty())
    }

    /// Chooses the cutoff, and for each round a number above all promises.
    ///
    /// The marks of all members are compared before any of them agrees. This reveals old disks,
    /// also that of this node.
    async fn ask(&mut self) -> Result<(), Abandoned> {
        let partitions: Vec<u32> = self.attempts.iter().map(|attempt| attempt.partition).collect();
        let replies = join_all(self.members.iter_mut().map(|member| member.ask(&partitions))).await;
        let mut slowest_ms = u64::MAX;
        for (member, reply) in self.members.iter().zip(replies) {
            let reply = reply?;
            if member.is_me() || !planted::is(Bug::CutoffOfOneClock) {
                slowest_ms = slowest_ms.min(reply.wall_ms);
            }
            for (attempt, marks) in self.attempts.iter_mut().zip(reply.marks) {
                attempt.decided = attempt.decided.max(marks.decided);
                attempt.round.0 = attempt.round.0.max(marks.promise.0.saturating_add(1));
            }
        }
        if self.view.features.is_enabled(Feature::Data) {
            self.cutoff_ms = slowest_ms.saturating_sub(CUTOFF_MARGIN_MS);
            for attempt in &mut self.attempts {
                attempt.round.0 = attempt.round.0.max(Round::counter_at(self.cutoff_ms));
            }
        }
        Ok(())
    }

    /// Asks all members at once. Until the last one has promised, the others refuse its states.
    async fn prepare(&mut self) {
        let view = self.view.digest;
        let asked = self.members.iter().map(|member| {
            let rounds = self.open().map(|&Attempt { partition, round, decided, ref keys }| {
                GcPrepare { partition, round, view, decided, keys: member.keys(partition, keys) }
            });
            member.prepare(rounds.collect())
        });
        let votes = join_all(asked).await;
        self.count(&votes);
    }

    async fn decide(&mut self) {
        let view = self.view.digest;
        let decide =
            |&Attempt { partition, round, .. }: &Attempt| GcDecide { partition, round, view };
        let rounds: Vec<GcDecide> = self.open().map(decide).collect();
        if !rounds.is_empty() {
            let votes =
                join_all(self.members.iter().map(|member| member.decide(rounds.clone()))).await;
            self.count(&votes);
        }
    }

    /// Keeps the rounds and the keys to which all members have agreed.
    fn count(&mut self, votes: &[Result<Votes, Abandoned>]) {
        let open = self.attempts.iter_mut().filter(|attempt| !attempt.keys.is_empty());
        for (at, attempt) in open.enumerate() {
            if let Err(reason) = attempt.count(at, votes) {
                attempt.abandon(self.core, reason);
            }
        }
    }

    /// Has the members remove the garbage, and tells them which rounds are abandoned.
    async fn drop_everywhere(&self) {
        let asked = self.members.iter().map(|member| {
            let held = self.attempts.iter().filter(|attempt| member.needs_keys(attempt.partition));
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
    /// Removes the keys that a member has named in its vote number `at`.
    fn count(&mut self, at: usize, votes: &[Result<Votes, Abandoned>]) -> Result<(), Abandoned> {
        let mut differing = BTreeSet::<u32>::new();
        for votes in votes {
            let vote = votes.as_ref().map_err(|reason| *reason)?.get(at);
            differing.extend(vote.and_then(Option::as_ref).ok_or(Abandoned::Refused)?);
        }
        let keys = (0..).zip(std::mem::take(&mut self.keys));
        self.keys = keys.filter(|(at, _)| !differing.contains(at)).map(|(_, key)| key).collect();
        if self.keys.is_empty() { Err(Abandoned::Differs) } else { Ok(()) }
    }

    fn abandon(&mut self, core: &Core, reason: Abandoned) {
        core.metrics.gc_abandoned.get_or_create(&AbandonedLabel { reason }).inc();
        self.keys.clear();
    }
}

/// All members agree before anything is dropped, however old a tombstone is.
fn must_agree() -> bool {
    !planted::is(Bug::TombstoneByTime)
}

/// A round has a phase between agreement and dropping, in which all members record the decision.
fn must_decide() -> bool {
    !planted::is(Bug::GcTwoPhases)
}
