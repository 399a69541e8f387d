//! Sends a new version to the nodes that its [`Decisions`] name, and answers the client.

use std::{
    collections::{BTreeSet, VecDeque},
    pin::pin,
    time::{Duration, Instant},
};

use dynkv_net::{Class, slack::slack};
use dynkv_proto::{Actor, Ballot, BucketProperties, Digest, Failure, FailureCode, Frame, majority};
use dynkv_replica::{
    HANGS_AFTER, WrittenVersion,
    partitions::Standing,
    promises::Claim,
    record::{Key, Place},
};
use dynkv_ring::NodeId;
use dynkv_store::{Durability, StorageError};
use dynkv_vclock::{CausalContext, Dot};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use tokio::sync::{SemaphorePermit, oneshot};

use crate::{
    coordinator::{
        answer::Answer,
        quorum::{Contact, Need, Verdict, is_same_epoch},
        request::{Context, fallbacks, share_host, unknown, wait_for_next_members},
        write::{
            decisions::{self, Decisions, Effects, Facts, Goal, Problem},
            once,
            send::NewVersion,
        },
    },
    core::Core,
    metrics::RequestOutcome,
    remote::{SendOptions, Source, StampedState},
};

/// The timeout of hints that are placed after the answer to the client.
const HINT_TIMEOUT: Duration = Duration::from_secs(5);

/// A new version, written by the coordinator.
pub(super) struct LocalVersion {
    /// The state that contains the version.
    pub(super) stamped: StampedState,
    /// The version's dot.
    pub(super) dot: Dot<Actor>,
    /// Whether the coordinator is a home replica.
    pub(super) place: Place,
    /// The coordinator's own copy.
    pub(super) own: OwnCopy,
    /// If it is a conditional write, only replicas that keep their promise acknowledge it.
    pub(super) claims: Option<Box<Claims>>,
}

/// What the leader of a conditional write has read and written.
pub(super) struct Claims {
    pub(super) ballot: Ballot,
    /// The digest of the written state.
    pub(super) written: Digest,
    /// What the writer has read and written. Any other write may be that of a rival.
    pub(super) seen: CausalContext<Actor>,
    /// The home replicas that have promised at this epoch, and whose states were merged.
    pub(super) promisers: BTreeSet<NodeId>,
}

impl Claims {
    fn of(&self, home: NodeId) -> Box<Claim> {
        let seen = (!self.promisers.contains(&home)).then(|| self.seen.clone());
        Box::new(Claim { ballot: self.ballot, written: self.written, seen })
    }
}

impl LocalVersion {
    /// A version whose local write will report its `outcome`.
    pub(super) fn new(
        core: &Core,
        version: &WrittenVersion,
        dot: Dot<Actor>,
        place: Place,
        outcome: oneshot::Receiver<Result<(), StorageError>>,
    ) -> LocalVersion {
        let me = core.cluster.me.id;
        let slot = match &place {
            Place::Home => me,
            Place::Fallback(homes) => {
                core.metrics.puts_fallback.inc();
                // Every partition of a founded ring has home replicas.
                homes.first().copied().unwrap_or(me)
            }
        };
        let standing = Standing::of(version.stamp);
        let marks = version.stamp.1;
        let own = OwnCopy::Pending { slot, standing, outcome };
        let replaced = version.replaced.clone();
        let stamped = StampedState { state: version.state.clone(), marks, replaced };
        LocalVersion { stamped, dot, place, own, claims: None }
    }
}

/// The coordinator's own copy.
pub(super) enum OwnCopy {
    /// It is being written.
    Pending {
        /// The home replica whose slot the coordinator fills: itself, or the first one if the
        /// coordinator is a fallback.
        slot: NodeId,
        /// The standing of this node during the write.
        standing: Standing,
        outcome: oneshot::Receiver<Result<(), StorageError>>,
    },
    /// The request has started over. A home replica writes the copy again, so that it counts at the
    /// present epoch; the record does not change.
    Rewrite,
}

/// Sends the state to every home replica, and answers as soon as the quorum is met or missed. Then
/// it waits for the remaining home replicas.
///
/// If the quorum is missed because home replicas are sealed, the request starts over with the next
/// members of the partition: acknowledgements of several epochs do not form a quorum. A sloppy
/// write is also sent to those members if they are known by its end, but is done in any case.
#[expect(clippy::too_many_arguments, reason = "each is a different part of one put")]
pub(super) async fn replicate(
    core: &Core,
    mut context: Context,
    key: &Key,
    mut local: LocalVersion,
    properties: &BucketProperties,
    mut answer: Answer,
    reply: impl FnOnce(Need) -> Frame,
    permit: SemaphorePermit<'_>,
) {
    answer.note_state(&local.stamped.state);
    let mut need = Need { replicas: properties.w, durable: properties.dw, homes: properties.pw };
    // The acknowledgements of an earlier epoch, if they have met the quorum.
    let mut met = None;
    let (mut replication, mut decisions) = loop {
        let (mut replication, mut decisions) =
            Replication::begin(core, &context, key, local, need, met.is_some());
        replication.until_decided(&mut decisions).await;
        let quorum = decisions.quorum();
        if quorum.verdict() == Verdict::Met {
            met = Some(quorum.got());
        }
        if !decisions.starts_over(&replication) {
            break (replication, decisions);
        }
        let sealed = quorum.uncounted().collect();
        // A new epoch needs the whole quorum: earlier acknowledgements do not count.
        local = replication.restart();
        wait_for_next_members(core, &mut context, key.partition, sealed).await;
        // A conditional write needs a majority again, and there may be more replicas now.
        if local.claims.is_some() {
            need.homes = need.homes.max(majority(context.voters().len()) as u8);
            need.replicas = need.replicas.max(need.homes);
            need.durable = if need.durable > 0 { need.durable.max(need.homes) } else { 0 };
        }
    };
    match met {
        Some(got) => {
            context.note_outcome(core.cluster.me.id, decisions.quorum(), "nodes have the version");
            if got.homes < got.replicas {
                core.metrics.puts_sloppy.inc();
            }
            answer.end(RequestOutcome::Done, reply(got));
        }
        None => answer.failed(&replication.missed(&decisions)),
    }
    // Keep the permit while there is no room for states that slow home replicas still lack. This
    // delays further puts, so that the slow replicas can catch up. If a replica does not answer at
    // all, read repair and anti-entropy update it later.
    let lingering = core.background.linger(replication.version.stamped.state.len()).await;
    drop(permit);
    if lingering.is_some() {
        // Until every home replica has the version or a hint, or no node can store one.
        while let Some(ack) = replication.acks.next().await {
            replication.take(ack, &mut decisions);
        }
    }
}

/// The answer of one node.
struct Ack {
    contact: Contact,
    /// The standing with which the node has stored the version.
    result: Result<Standing, String>,
}

/// A version that is being sent to replicas.
struct Replication<'a> {
    core: &'a Core,
    context: &'a Context,
    key: &'a Key,
    version: NewVersion<'a>,
    place: Place,
    claims: Option<Box<Claims>>,
    acks: FuturesUnordered<BoxFuture<'a, Ack>>,
    errors: Vec<String>,
    /// Whether the client has its answer, so that further messages are background work.
    is_answered: bool,
}

impl<'a> Replication<'a> {
    fn begin(
        core: &'a Core,
        context: &'a Context,
        key: &'a Key,
        local: LocalVersion,
        need: Need,
        is_done: bool,
    ) -> (Replication<'a>, Decisions<'a, NodeId>) {
        let me = core.cluster.me.id;
        let homes = &*context.members.homes;
        let quorum = context.quorum(need, true);
        let goal = Goal {
            me,
            homes,
            is_home: local.place == Place::Home,
            preferred: context.preferred(quorum.need().replicas, context.demand.default_w),
            is_remote: context.demand.remote,
            is_done,
            bytes: local.stamped.state.len(),
            deadline: context.deadline.into_std(),
            hangs_after: HANGS_AFTER + slack(),
            slack: slack(),
        };
        let mut replication = Replication {
            core,
            context,
            key,
            version: NewVersion {
                core,
                key,
                conflict: context.properties.conflict,
                dot: local.dot,
                stamped: local.stamped,
                source: Source::At(local.place.clone(), context.properties.conflict),
            },
            place: local.place,
            claims: local.claims,
            acks: FuturesUnordered::new(),
            errors: Vec::new(),
            is_answered: false,
        };
        let own_slot = match local.own {
            OwnCopy::Pending { slot, .. } => Some(slot),
            OwnCopy::Rewrite => homes.contains(&me).then_some(me),
        };
        // Hints are always written to disk.
        let is_durable = |slot| quorum.need().durable > 0 || slot != me;
        let own = own_slot.map(|slot| Contact { node: me, slot, durable: is_durable(slot) });
        if let Some(contact) = own {
            replication.acks.push(match local.own {
                OwnCopy::Pending { standing, outcome, .. } => {
                    replication.await_own(contact, standing, outcome)
                }
                OwnCopy::Rewrite => replication.write_again(contact),
            });
        }
        let decisions = Decisions::begin(goal, quorum, own, &mut replication);
        (replication, decisions)
    }

    fn claim(&self, home: NodeId) -> Option<Box<Claim>> {
        let claims = self.claims.as_ref().filter(|_| self.context.voters().contains(&home));
        claims.map(|claims| claims.of(home))
    }

    /// Waits for the write of this node's copy.
    fn await_own(
        &self,
        contact: Contact,
        standing: Standing,
        outcome: oneshot::Receiver<Result<(), StorageError>>,
    ) -> BoxFuture<'a, Ack> {
        let (promises, key, claim) =
            (&self.core.replica.promises, self.key, self.claim(contact.node));
        async move {
            let written = outcome.await.unwrap_or(Err(StorageError::Closed));
            if let (Err(_), Some(claim)) = (&written, &claim) {
                promises.release(key.position, claim.ballot);
            }
            let end = |claim: Box<Claim>| promises.end(key.position, &claim, true, standing);
            let result = written.map(|()| claim.map_or(standing, end));
            Ack { contact, result: result.map_err(|error| error.to_string()) }
        }
        .boxed()
    }

    /// Writes this node's copy again.
    fn write_again(&self, contact: Contact) -> BoxFuture<'a, Ack> {
        let (version, claim) = (self.version.clone(), self.claim(contact.node));
        let durability = if contact.durable { Durability::Disk } else { Durability::Memory };
        async move {
            let (replica, key) = (&version.core.replica, version.key);
            let write = version.write_here(durability);
            let result = match claim {
                Some(claim) => replica.under_promise(key, &claim, write).await,
                None => write.await,
            };
            Ack { contact, result }
        }
        .boxed()
    }

    /// The version, for the next attempt.
    fn restart(mut self) -> LocalVersion {
        if let Some(claims) = &mut self.claims {
            // A promise says nothing about the writes that other replicas of the next epoch have.
            claims.promisers.clear();
        }
        LocalVersion {
            claims: self.claims,
            stamped: self.version.stamped,
            dot: self.version.dot,
            place: self.place,
            own: OwnCopy::Rewrite,
        }
    }

    /// Waits until the client can get its answer.
    async fn until_decided(&mut self, decisions: &mut Decisions<'a, NodeId>) {
        let Replication { core, context, key, .. } = *self;
        // Boxed, so that the task of a plain put stays small.
        let cut_off = context.is_once.then(|| Box::pin(once::until_cut_off(core, context, key)));
        let mut cut_off = OptionFuture::from(cut_off);
        let mut timer = pin!(tokio::time::sleep_until(context.deadline));
        while let Some(until) = decisions.waits_until(self) {
            if timer.deadline() != until.into() {
                timer.as_mut().reset(until.into());
            }
            tokio::select! {
                biased;
                Some(ack) = self.acks.next() => self.take(ack, decisions),
                Some(_) = &mut cut_off => break,
                () = &mut timer => decisions.on_timeout(self),
            }
        }
        self.is_answered = true;
    }

    fn take(&mut self, Ack { contact, result }: Ack, decisions: &mut Decisions<'a, NodeId>) {
        self.context.trace.add(contact.node, || match (&result, contact.durable) {
            (Err(error), _) => format!("has not stored the version: {error}"),
            (Ok(_), true) if contact.node != contact.slot => {
                format!("has the hint for {} on disk", contact.slot)
            }
            (Ok(_), true) => "has the version on disk".into(),
            (Ok(_), false) => "has the version in memory".into(),
        });
        let answer = match result {
            Ok(Standing::Overtaken) => {
                self.note_error(contact.node, "another conditional write came between");
                decisions::Answer::Overtaken
            }
            Ok(standing) if is_same_epoch(standing, self.context.members.epoch) => {
                decisions::Answer::Stored
            }
            Ok(_) => decisions::Answer::StoredElsewhere,
            Err(error) => {
                self.note_error(contact.node, &error);
                decisions::Answer::Failed
            }
        };
        decisions.on_answer(contact, answer, self);
    }

    fn note_error(&mut self, node: NodeId, error: &str) {
        self.errors.push(format!("{node}: {error}"));
    }

    /// Stores the state on this node as a hint.
    fn keep_here(&self, contact: Contact) -> BoxFuture<'a, Ack> {
        let home = contact.slot;
        self.context.trace.add(contact.node, || format!("keeps the version as a hint for {home}"));
        let version = self.version.clone();
        async move {
            let kept = version.keep_hint_here(home).await;
            Ack { contact, result: kept.map(|()| Standing::Fallback) }
        }
        .boxed()
    }

    /// Sends the state to another node.
    fn ask(&self, contact: Contact) -> BoxFuture<'a, Ack> {
        let hint_for = (contact.slot != contact.node).then_some(contact.slot);
        self.context.trace.add(contact.node, || match hint_for {
            None => "is sent the version".into(),
            Some(home) => format!("is sent the version as a hint for {home}"),
        });
        let (class, timeout) = if self.is_answered {
            (Class::Background, HINT_TIMEOUT)
        } else {
            (Class::Foreground, self.context.time_left())
        };
        let options = SendOptions { class, durable: contact.durable, hint_for, timeout };
        let claim = hint_for.map_or_else(|| self.claim(contact.node), |_| None);
        let sent = self.version.clone().send(contact.node, options, claim);
        sent.map(move |result| Ack { contact, result }).boxed()
    }

    /// The outcome is unknown: the version exists, but on fewer replicas than requested.
    fn missed(&self, decisions: &Decisions<'a, NodeId>) -> Failure {
        let quorum = decisions.quorum();
        let need = quorum.need();
        let got = quorum.got();
        let me = self.core.cluster.me.id;
        let unmet = quorum.unmet_group().map(|group| self.context.unmet(me, group));
        let why = quorum.why_missed(unmet.into_iter().chain(self.errors.iter().cloned()));
        let message = format!(
            "written to {} of {} replicas ({} of {} on disk, {} of {} home replicas) before the deadline: it may survive or not; {why}. See `dyn status`",
            got.replicas, need.replicas, got.durable, need.durable, got.homes, need.homes
        );
        let is_missed = quorum.verdict() == Verdict::Missed;
        let code = if is_missed { FailureCode::Quorum } else { FailureCode::Timeout };
        unknown(&self.context.view, code, message)
    }
}

impl Effects<NodeId> for Replication<'_> {
    fn send(&mut self, contact: Contact) {
        let is_own_hint = contact.node == self.core.cluster.me.id && contact.node != contact.slot;
        self.acks.push(if is_own_hint { self.keep_here(contact) } else { self.ask(contact) });
    }

    fn report(&mut self, problem: Problem<NodeId>) {
        match problem {
            Problem::Unreachable(home) => {
                self.context.trace.add(home, || "cannot be reached".into());
                self.note_error(home, &self.core.peers.status(home).last_error);
            }
            Problem::Late(node) => self.note_error(node, "no answer in time"),
            Problem::NoHint(home) => {
                tracing::debug!(%home, "no node has stored a hint for an unreachable home replica");
                self.core.metrics.hints_not_placed.inc();
            }
        }
    }
}

impl Facts<NodeId> for Replication<'_> {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        self.core.peers.is_reachable(node)
    }

    fn takes_hints(&self, node: NodeId) -> bool {
        self.core.peers.takes_hints(node)
    }

    fn is_failing(&self, node: NodeId) -> bool {
        self.core.peers.is_failing(node)
    }

    fn is_silent(&self, home: NodeId) -> bool {
        self.core.peers.is_silent(home)
    }

    fn share_host(&self, one: NodeId, other: NodeId) -> bool {
        share_host(&self.context.view, &one, &other)
    }

    fn usual_latency(&self) -> Duration {
        usual_latency(self.core, self.context)
    }

    fn travel_time(&self, nodes: impl Iterator<Item = NodeId>) -> Duration {
        self.core.peers.travel_time(nodes)
    }

    fn fallbacks(&self) -> VecDeque<NodeId> {
        fallbacks(self.core, self.context, self.key)
    }

    fn has_moved(&self) -> bool {
        self.core.partitions.members(self.key.partition).epoch != self.context.members.epoch
    }
}

/// The time after which a home replica is late with a write of `bytes`.
pub(super) fn late_after(core: &Core, context: &Context, bytes: usize) -> Duration {
    decisions::late_after(usual_latency(core, context), bytes, context.time_left())
}

/// The usual duration of a write at the slowest home replica that the request may need.
fn usual_latency(core: &Core, context: &Context) -> Duration {
    let homes = if context.demand.remote {
        (*context.members.homes).into()
    } else if context.demand.default_w.is_some() {
        context.near()
    } else {
        context.read_homes()
    };
    homes.iter().map(|home| core.peers.write_latency(*home)).max().unwrap_or_default()
}
