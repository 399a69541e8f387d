//! Proposes the next configuration of a partition: single-decree Paxos among its present members.
//!
//! A member that has promised is sealed: it serves no more requests at this epoch.
//!
//! Any node may propose. To avoid competing proposals, only the first member that is well does,
//! and nodes that have been sealed, or have waited with their copy, for too long.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Accepted, Configuration, Digest, Frame, Holder, Message, ReconfigAccept, ReconfigAcceptReply,
    ReconfigJoin, ReconfigPrepare, ReconfigPrepareReply, Round, Vote, majority,
};
use dynkv_replica::partitions::{Members, Part};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::timeout;

use crate::{
    cluster::View,
    moves::reconfig::{answer::knows_disks, service::Reconfiguration, sick},
    placement::{
        exchange, has_its_disk,
        losses::{Fate, with_fate},
        next_epoch::{Freshness, shrinks},
    },
};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The wait for further votes after enough have arrived.
const STRAGGLER_WAIT: Duration = Duration::from_millis(30);

/// The time for a new member to copy the latest writes, while the partition is sealed.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of an attempt to change the replicas of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempted {
    /// The new replicas were decided.
    Decided,
    /// The new replicas were decided, and an operator had given up all old ones.
    DecidedWithoutData,
    /// Too few nodes have answered, or a competing proposal has won.
    Lost,
    /// A new replica could not copy everything. The old replicas continue at the next epoch.
    Aborted,
}

/// Replicas that certainly serve no request any more.
#[derive(Default)]
pub(super) struct Gone {
    pub(super) nodes: Vec<NodeId>,
    /// Replicas that have a new disk.
    pub(super) replaced: Vec<Holder>,
}

/// The nodes that have to promise and accept.
pub(super) enum Voters {
    /// The replicas of the partition.
    Members,
    /// All members of the cluster, because too few replicas are left. They must have the same view.
    Cluster(Digest, Vec<NodeId>),
}

/// The voters, and the replicas that cannot vote.
pub(super) struct Electorate {
    pub(super) voters: Voters,
    pub(super) gone: Gone,
}

impl Electorate {
    pub(super) fn of(view: &View, members: &Members, gone: Gone) -> Electorate {
        let left: Vec<NodeId> =
            members.homes.iter().copied().filter(|home| !gone.nodes.contains(home)).collect();
        let freshness = Freshness::of(view, &members.homes);
        // Only a vote of all members reads a returned store, which may have the last copy of a
        // `local` write.
        let needs_returned = !freshness.has_each_region(&left)
            && with_fate(view, members, Fate::Returned).next().is_some();
        let voters = match freshness.may_choose(&left, gone.nodes.len()) && !needs_returned {
            true => Voters::Members,
            // A node that never had a disk has nothing to contribute.
            false => {
                let known = view.membership.members().filter(|state| state.disk.is_some());
                Voters::Cluster(view.digest, known.map(|state| state.member.id).collect())
            }
        };
        Electorate { voters, gone }
    }
}

impl Reconfiguration {
    /// Proposes `wanted` as the successors of `members`.
    ///
    /// The ballot is above `highest`, which is raised to the highest one seen in the answers.
    pub(super) async fn attempt(
        &self,
        view: &View,
        partition: PartitionId,
        members: &Arc<Members>,
        wanted: Vec<Holder>,
        electorate: Electorate,
        highest: &mut Round,
    ) -> Attempted {
        let core = &self.core;
        let known = core.partitions.look(partition.0, Part::ballot).max(*highest);
        let ballot = Round(known.0.saturating_add(1), core.env.random());
        let is_move = wanted != members.holders;
        let proposal = Proposal {
            reconfig: self,
            partition: partition.0,
            members,
            ballot,
            electorate,
            is_move,
        };
        let Some(promises) = proposal.prepare(view, highest).await else { return Attempted::Lost };
        let is_by_all = matches!(proposal.electorate.voters, Voters::Cluster(..));
        // A returned store has all writes of its former id, and acknowledges none under that id.
        let returned = with_fate(view, members, Fate::Returned).map(|replica| replica.node);
        let returned = returned.filter(|_| is_by_all);
        let sources: Vec<NodeId> = promises.sealed.iter().copied().chain(returned).collect();
        let has_data = sources.len() > promises.sealed.len()
            || members
                .holders
                .iter()
                .any(|holder| promises.sealed.contains(&holder.node) && has_its_disk(view, holder));
        let (chosen, aborted) = match promises.accepted {
            // It may be decided already.
            Some(accepted) => (accepted.members, false),
            None => match proposal.join(view, &wanted, &sources).await {
                // A source that was restarted on another disk meanwhile has another view now.
                true if is_by_all && proposal.prepare(view, highest).await.is_none() => {
                    return Attempted::Lost;
                }
                true => (wanted, false),
                // Most old replicas are lost, so the partition cannot go back to them.
                false if is_by_all => return Attempted::Lost,
                // The old replicas need no copy.
                false => (members.holders.clone(), true),
            },
        };
        match proposal.accept(chosen).await {
            true if aborted => Attempted::Aborted,
            true if !has_data => Attempted::DecidedWithoutData,
            true => Attempted::Decided,
            false => Attempted::Lost,
        }
    }
}

struct Proposal<'a> {
    reconfig: &'a Reconfiguration,
    partition: u32,
    members: &'a Arc<Members>,
    ballot: Round,
    electorate: Electorate,
    is_move: bool,
}

/// The answers to a prepare request.
struct Promises {
    /// The replicas that have promised, without sick ones that are not needed.
    sealed: Vec<NodeId>,
    /// The value accepted under the highest ballot.
    accepted: Option<Accepted>,
}

impl Proposal<'_> {
    async fn prepare(&self, view: &View, highest: &mut Round) -> Option<Promises> {
        let Proposal {
            reconfig,
            partition,
            members,
            ballot,
            electorate: Electorate { voters, gone },
            is_move,
        } = self;
        let core = &reconfig.core;
        let (partition, ballot) = (*partition, *ballot);
        if !knows_disks(core, &gone.replaced) {
            return None;
        }
        let (all_members, voters) = match voters {
            Voters::Members => (None, members.homes.len()),
            Voters::Cluster(view, nodes) => (Some(*view), nodes.len()),
        };
        let replaced = gone.replaced.clone();
        let request =
            ReconfigPrepare { partition, epoch: members.epoch, ballot, replaced, all_members };
        // This node promises as well, even if it is not a replica. A later promise of its own then
        // invalidates this proposal.
        let own = core.partitions.prepare(partition, members.epoch, ballot, true);
        let freshness = Freshness::of(view, &members.homes);
        let freshness = if *is_move { freshness } else { freshness.without_move() };
        let suffices = |voted: &[NodeId]| {
            let is_replica =
                |node: &&NodeId| members.homes.contains(node) && !gone.nodes.contains(node);
            let sealed: Vec<NodeId> = voted.iter().filter(is_replica).copied().collect();
            all_members.is_none() && freshness.may_choose(&sealed, gone.nodes.len())
        };
        let body = [&view.layouts.to_be_bytes()[..], &[u8::from(*is_move)]].concat();
        let frame = Frame::new(&request, body.into());
        let votes = self.ask(frame, own, |reply: ReconfigPrepareReply| reply.vote, suffices).await;
        let mut promises = Promises { sealed: Vec::new(), accepted: None };
        let me = core.cluster.me.id;
        let mut promised = Vec::new();
        for (voter, vote) in votes {
            *highest = vote.promised.max(*highest);
            if vote.configuration.epoch != members.epoch || vote.promised != ballot {
                continue;
            }
            promised.push(voter);
            // A node with a new disk does not count as a replica.
            let is_member = if voter == me {
                core.partitions.look(partition, |part| part.rules.is_sealed())
            } else {
                members.homes.contains(&voter) && !gone.nodes.contains(&voter)
            };
            if is_member {
                promises.sealed.push(voter);
            }
            let accepted = vote.accepted.into_iter().next();
            if accepted.as_ref().map(|accepted| accepted.ballot)
                > promises.accepted.as_ref().map(|accepted| accepted.ballot)
            {
                promises.accepted = accepted;
            }
        }
        // Leaving out a seal is as safe as losing the answer that has reported it.
        let sick = sick::passed_over(core, view, members);
        let well: Vec<NodeId> =
            promises.sealed.iter().copied().filter(|home| !sick.contains(home)).collect();
        if suffices(&well) {
            promises.sealed = well;
        }
        let gone = gone.nodes.iter().filter(|home| !promises.sealed.contains(home));
        let enough = match promises.accepted {
            _ if !promised.contains(&me) => false,
            _ if all_members.is_some() => promised.len() == voters,
            // The proposer of the accepted value has checked the remaining conditions.
            Some(_) => freshness.is_majority(promises.sealed.len()),
            None => freshness.may_choose(&promises.sealed, gone.count()),
        };
        enough.then_some(promises)
    }

    /// Lets new replicas copy the partition. If it [`shrinks`], those that stay copy it, too.
    async fn join(&self, view: &View, wanted: &[Holder], sealed: &[NodeId]) -> bool {
        let shrinks = shrinks(view, &self.members.holders, wanted);
        let readers: Vec<NodeId> = wanted
            .iter()
            .filter(|holder| shrinks || !self.members.holders.contains(holder))
            .map(|holder| holder.node)
            .collect();
        let asked = readers.into_iter().map(|reader| async move {
            // Together, the sealed members have every acknowledged write.
            let sources = sealed.iter().copied().filter(|source| *source != reader).collect();
            if reader == self.reconfig.core.cluster.me.id {
                return self.reconfig.copy_to_join(self.partition, self.members.epoch, sources).await.is_ok();
            }
            let request = ReconfigJoin { partition: self.partition, epoch: self.members.epoch, sources };
            let frame = Frame::new(&request, Bytes::new());
            let peers = &self.reconfig.core.peers;
            let answer = tokio::select! {
                biased;
                answer = peers.call(reader, Class::Foreground, frame, JOIN_TIMEOUT) => answer,
                () = peers.until_silent(reader) => return false,
            };
            if let Err(error) = &answer {
                tracing::debug!(partition = self.partition, %reader, %error, "a new member has not copied everything");
            }
            answer.is_ok()
        });
        join_all(asked).await.into_iter().all(|joined| joined)
    }

    /// The number of votes that decide: a majority of the partition's members, or all members of
    /// the cluster that may hold data.
    fn votes_to_decide(&self) -> usize {
        match &self.electorate.voters {
            Voters::Members => majority(self.members.holders.len()),
            Voters::Cluster(_, nodes) => nodes.len(),
        }
    }

    async fn accept(&self, chosen: Vec<Holder>) -> bool {
        let Proposal { reconfig, partition, members, ballot, .. } = *self;
        let core = &reconfig.core;
        let decided =
            Configuration { partition, epoch: members.epoch + 1, members: chosen.clone() };
        let accepted = Accepted { ballot, members: chosen.clone() };
        let all_members = matches!(self.electorate.voters, Voters::Cluster(..));
        let needed = self.votes_to_decide();
        let request = ReconfigAccept {
            partition,
            epoch: members.epoch,
            ballot,
            members: chosen,
            all_members,
        };
        let own = core.partitions.accept(partition, members.epoch, accepted, all_members);
        let suffices = |voted: &[NodeId]| {
            !all_members && voted.iter().filter(|it| members.homes.contains(it)).count() >= needed
        };
        let frame = Frame::new(&request, Bytes::new());
        let votes = self.ask(frame, own, |reply: ReconfigAcceptReply| reply.vote, suffices).await;
        let is_mine = |vote: &Vote| {
            vote.configuration.epoch == members.epoch
                && vote.accepted.first().is_some_and(|accepted| accepted.ballot == ballot)
        };
        let got = votes.iter().filter(|(_, vote)| is_mine(vote)).count();
        if got < needed || !exchange::adopt_own(core, decided.clone(), ballot).await {
            return false;
        }
        let informed: Vec<NodeId> = members
            .homes
            .iter()
            .copied()
            .chain(decided.members.iter().map(|holder| holder.node))
            .collect();
        exchange::tell(core, informed, decided).await;
        true
    }

    /// Asks all voters and this node. Adopts later configurations that they know. Once the nodes
    /// that have voted suffice, the others get only a moment, because the partition is sealed.
    async fn ask<R: Message>(
        &self,
        frame: Frame,
        own: impl Future<Output = Result<Vote, dynkv_store::StorageError>>,
        vote: impl Fn(R) -> Vote,
        suffices: impl Fn(&[NodeId]) -> bool,
    ) -> Vec<(NodeId, Vote)> {
        let me = self.reconfig.core.cluster.me.id;
        let voters = match &self.electorate.voters {
            Voters::Members => &*self.members.homes,
            Voters::Cluster(_, nodes) => nodes,
        };
        let others = voters.iter().filter(|voter| **voter != me);
        let asked = others.map(|voter| async {
            let frame = frame.clone();
            let answer = self
                .reconfig
                .core
                .peers
                .request::<R>(*voter, Class::Foreground, frame, CALL_TIMEOUT)
                .await;
            (*voter, answer)
        });
        let others = async {
            let mut asked: FuturesUnordered<_> = asked.collect();
            let (mut answers, mut voted) = (Vec::new(), vec![me]);
            loop {
                let limit = if suffices(&voted) { STRAGGLER_WAIT } else { CALL_TIMEOUT * 2 };
                let Ok(Some((voter, answer))) = timeout(limit, asked.next()).await else {
                    return answers;
                };
                voted.extend(answer.is_ok().then_some(voter));
                answers.push((voter, answer));
            }
        };
        let (own, others) = tokio::join!(own, others);
        let mut votes: Vec<(NodeId, Vote)> = own.ok().map(|own| (me, own)).into_iter().collect();
        for (voter, answer) in others {
            match answer {
                Ok((reply, _)) => votes.push((voter, vote(reply))),
                Err(error) => {
                    tracing::debug!(partition = self.partition, %voter, %error, "a node has not voted");
                }
            }
        }
        let later = votes
            .iter()
            .map(|(_, vote)| vote.configuration.clone())
            .filter(|other| other.epoch > self.members.epoch);
        exchange::adopt(&self.reconfig.core, later.collect()).await;
        votes
    }
}
