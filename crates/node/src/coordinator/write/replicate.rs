//! Sends a new version to the home replicas, and to fallbacks for those that are out of reach.
//!
//! Invariant: every home replica gets the version, directly or through a hint, whatever the client
//! was answered. No acknowledgement counts twice ([`Quorum`]).

use std::{
    collections::{BTreeSet, VecDeque},
    pin::pin,
    time::Duration,
};

use dynkv_net::{Class, slack::slack};
use dynkv_proto::{Actor, Ballot, BucketProperties, Digest, Failure, FailureCode, Frame, majority};
use dynkv_ring::NodeId;
use dynkv_vclock::{CausalContext, Dot};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use tokio::{
    sync::{SemaphorePermit, oneshot},
    time::Instant,
};

use crate::{
    coordinator::{
        answer::Answer,
        quorum::{Contact, Need, Quorum, Verdict, is_same_epoch},
        request::{Context, fallbacks, share_host, unknown, wait_for_next_members},
        write::{once, send::NewVersion},
    },
    core::{
        Core,
        remote::{SendOptions, Source, StampedState},
    },
    partitions::{Members, Standing},
    replica::{
        HANGS_AFTER, WrittenVersion,
        promises::Claim,
        record::{Key, Place},
    },
    support::{
        metrics::RequestOutcome,
        storage::{Durability, StorageError},
    },
};

/// How often a write that waits for a home replica looks whether it has fallen silent.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// A home replica is late after this multiple of the slowest home replica's usual latency, within
/// the bounds below. A fallback replaces a late one if it is silent or hangs.
const LATE_FACTOR: u32 = 4;
pub(super) const LATE_MIN: Duration = Duration::from_millis(100);
const LATE_MAX: Duration = Duration::from_secs(1);

/// A home replica has this much more time for each byte of the state.
const LATE_PER_BYTE: Duration = Duration::from_nanos(500);

/// A home replica also counts as hanging when a write has only this much time left, or half of its
/// time. A fallback can then still save the write.
const FALLBACK_TIME: Duration = Duration::from_millis(250);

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
    /// The digest and the context of the written state.
    pub(super) written: Digest,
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
    let mut replication = loop {
        let mut replication = Replication::begin(core, &context, key, local, need);
        replication.until_decided(met.is_some()).await;
        let was_met = met.is_some();
        if replication.quorum.verdict() == Verdict::Met {
            met = Some(replication.quorum.got());
        }
        if was_met || !replication.starts_over() {
            break replication;
        }
        let sealed = replication.quorum.uncounted().collect();
        // A new epoch needs the whole quorum: earlier acknowledgements do not count.
        local = replication.restart();
        let was_majority = usize::from(need.homes) >= majority(context.members.homes.len());
        wait_for_next_members(core, &mut context, key.partition, sealed).await;
        // A conditional write needs a majority again, and there may be more replicas now.
        if was_majority && local.claims.is_some() {
            need.homes = need.homes.max(majority(context.members.homes.len()) as u8);
            need.replicas = need.replicas.max(need.homes);
            need.durable = if need.durable > 0 { need.durable.max(need.homes) } else { 0 };
        }
    };
    match met {
        Some(got) => {
            context.note_outcome(core.cluster.me.id, &replication.quorum, "nodes have the version");
            if got.homes < got.replicas {
                core.metrics.puts_sloppy.inc();
            }
            answer.end(RequestOutcome::Done, reply(got));
        }
        None if replication.quorum.verdict() == Verdict::Missed => {
            answer.failed(&replication.missed(FailureCode::Quorum));
        }
        None => answer.failed(&replication.missed(FailureCode::Timeout)),
    }
    // Keep the permit while there is no room for states that slow home replicas still lack. This
    // delays further puts, so that the slow replicas can catch up. If a replica does not answer at
    // all, read repair and anti-entropy update it later.
    let lingering = core.background.linger(replication.version.stamped.state.len()).await;
    drop(permit);
    if lingering.is_some() {
        replication.finish().await;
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
    need: Need,
    quorum: Quorum<'a>,
    acks: FuturesUnordered<BoxFuture<'a, Ack>>,
    /// The fallbacks not asked yet, in the order of the preference list. Looked up when needed.
    fallbacks: Option<VecDeque<NodeId>>,
    /// Home replicas whose slots this node has tried to fill itself.
    tried_here: Vec<NodeId>,
    errors: Vec<String>,
    has_asked_sync: bool,
    /// Whether a replica has given its promise to another conditional write.
    is_overtaken: bool,
    answered: bool,
}

impl<'a> Replication<'a> {
    fn begin(
        core: &'a Core,
        context: &'a Context,
        key: &'a Key,
        local: LocalVersion,
        need: Need,
    ) -> Replication<'a> {
        let me = core.cluster.me.id;
        let Members { homes, .. } = &*context.members;
        let own = match local.own {
            OwnCopy::Pending { slot, .. } => Some(slot),
            OwnCopy::Rewrite => homes.contains(&me).then_some(me),
        };
        let quorum = context.quorum(need, true);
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
            need: quorum.need(),
            quorum,
            acks: FuturesUnordered::new(),
            fallbacks: None,
            tried_here: own.into_iter().collect(),
            errors: Vec::new(),
            has_asked_sync: false,
            is_overtaken: false,
            answered: false,
        };
        if let Some(slot) = own {
            // Hints are always written to disk.
            let contact = Contact { node: me, slot, durable: need.durable > 0 || slot != me };
            replication.quorum.asked(contact);
            replication.acks.push(match local.own {
                OwnCopy::Pending { standing, outcome, .. } => {
                    replication.await_own(contact, standing, outcome)
                }
                OwnCopy::Rewrite => replication.write_again(contact),
            });
        }
        for &home in homes.iter().filter(|home| **home != me && Some(**home) != own) {
            if core.peers.is_reachable(home) {
                replication.ask_home(home);
            } else {
                context.trace.add(home, || "cannot be reached".into());
                replication.errors.push(format!("{home}: {}", core.peers.status(home).last_error));
                replication.replace(home);
            }
        }
        if let Some(slot) = own.filter(|slot| *slot != me && core.peers.is_reachable(*slot)) {
            replication.ask_home(slot);
        }
        replication
    }

    fn claim(&self, home: NodeId) -> Option<Box<Claim>> {
        self.claims.as_ref().map(|claims| claims.of(home))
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

    /// Whether the write should go to the next members of its partition, and has the time.
    fn starts_over(&self) -> bool {
        let can_gain = match self.quorum.verdict() {
            // Sealed home replicas have stored the version, but serve no request at this epoch.
            Verdict::Missed => self.quorum.uncounted().next().is_some(),
            // A get of the next replicas could miss a write that too few home replicas have.
            Verdict::Met => self.quorum.got().homes < self.need.replicas && self.has_moved(),
            Verdict::Waiting => false,
        };
        can_gain && !self.context.time_left().is_zero()
    }

    fn has_moved(&self) -> bool {
        self.core.partitions.members(self.key.partition).epoch != self.context.members.epoch
    }

    fn ask_home(&mut self, home: NodeId) {
        // The coordinator's own copy is durable. Further durable acknowledgements may come from any
        // home replica. A `remote` write must stay durable without the coordinator's region.
        let durable = self.need.durable > u8::from(!self.context.demand.remote);
        self.ask(Contact { node: home, slot: home, durable }, self.context.time_left());
    }

    fn ask(&mut self, contact: Contact, timeout: Duration) {
        self.quorum.asked(contact);
        self.context.trace.add(contact.node, || match contact.node == contact.slot {
            true => "is sent the version".into(),
            false => format!("is sent the version as a hint for {}", contact.slot),
        });
        let hint_for = (contact.slot != contact.node).then_some(contact.slot);
        let class = if self.answered { Class::Background } else { Class::Foreground };
        let options = SendOptions { class, durable: contact.durable, hint_for, timeout };
        let claim = hint_for.map_or_else(|| self.claim(contact.node), |_| None);
        let sent = self.version.clone().send(contact.node, options, claim);
        self.acks.push(sent.map(move |result| Ack { contact, result }).boxed());
    }

    /// Stores the state as a hint for `home`: on a fallback, or here if no other node can take it.
    fn replace(&mut self, home: NodeId) {
        if !self.ask_fallback(home) {
            self.keep_here(home);
        }
    }

    /// Asks the next fallback to store the state as a hint for `home`. Returns `false` if none is
    /// left.
    fn ask_fallback(&mut self, home: NodeId) -> bool {
        let (core, context, key) = (self.core, self.context, self.key);
        let fallbacks = self.fallbacks.get_or_insert_with(|| fallbacks(core, context, key));
        let takes_hints = |id: &NodeId| core.peers.is_reachable(*id) && core.peers.takes_hints(*id);
        while let Some(fallback) = fallbacks.pop_front() {
            if takes_hints(&fallback) {
                let timeout = if self.answered { HINT_TIMEOUT } else { self.context.time_left() };
                self.ask(Contact { node: fallback, slot: home, durable: true }, timeout);
                return true;
            }
        }
        false
    }

    /// Stores the state on this node as a hint for `home`, once.
    fn keep_here(&mut self, home: NodeId) {
        if self.tried_here.contains(&home) {
            tracing::debug!(%home, "no node has stored a hint for an unreachable home replica");
            self.core.metrics.hints_not_placed.inc();
            return;
        }
        self.tried_here.push(home);
        self.context
            .trace
            .add(self.core.cluster.me.id, || format!("keeps the version as a hint for {home}"));
        let contact = Contact { node: self.core.cluster.me.id, slot: home, durable: true };
        self.quorum.asked(contact);
        let version = self.version.clone();
        let kept = async move {
            let kept = version.keep_hint_here(home).await;
            Ack { contact, result: kept.map(|()| Standing::Fallback) }
        };
        self.acks.push(kept.boxed());
    }

    /// Waits until the quorum is met or missed, or the deadline has passed. Replaces home replicas
    /// that are silent or hang. A write that `is_done` already waits for no late replica.
    async fn until_decided(&mut self, is_done: bool) {
        let (core, context, key) = (self.core, self.context, self.key);
        let begun = Instant::now();
        let late_at = begun + late_after(core, context, self.version.stamped.state.len());
        let mut is_late = false;
        // Boxed, so that the task of a plain put stays small.
        let cut_off = context.is_once.then(|| Box::pin(once::until_cut_off(core, context, key)));
        let mut cut_off = OptionFuture::from(cut_off);
        // One timer is enough: `late_at` comes before the deadline.
        let mut timer = pin!(tokio::time::sleep_until(late_at));
        while self.quorum.verdict() == Verdict::Waiting && !(is_done && is_late)
            || !is_late && (self.awaits_home() || self.awaits_other_host())
            || !(is_done && is_late) && self.awaits_preferred(begun, is_late)
        {
            tokio::select! {
                biased;
                Some(ack) = self.acks.next() => self.take(ack),
                Some(_) = &mut cut_off => break,
                () = &mut timer => {
                    let now = Instant::now();
                    if now >= context.deadline {
                        break;
                    }
                    is_late = true;
                    timer.as_mut().reset(context.deadline.min(now + LOOK_PERIOD));
                    if self.quorum.verdict() == Verdict::Waiting {
                        let gone = self.silent_or_hanging(begun);
                        self.sync_elsewhere();
                        gone.into_iter().for_each(|home| self.replace_late(home));
                        if self.is_overtaken && now >= late_at + self.travel_time() + slack() {
                            self.stop_waiting_for(|_| true);
                        }
                    }
                }
            }
        }
        self.answered = true;
    }

    /// Whether a hint has completed the quorum, which near home replicas may still meet by
    /// themselves. They are worth the usual wait: a read of home replicas does not see the hint.
    fn awaits_home(&self) -> bool {
        let peers = &self.core.peers;
        let may_answer_soon = |node: NodeId| {
            node == self.core.cluster.me.id
                || !peers.is_failing(node) && peers.travel_time([node].into_iter()).is_zero()
        };
        let lacking = usize::from(self.need.replicas.saturating_sub(self.quorum.got().homes));
        let awaited = self.quorum.outstanding().filter(|it| it.node == it.slot);
        self.quorum.verdict() == Verdict::Met
            && lacking > 0
            && awaited.filter(|it| may_answer_soon(it.node)).count() >= lacking
    }

    /// Whether a majority of the [preferred](Context::preferred) replicas has yet to acknowledge,
    /// and can do so without those that are silent or hang. If that majority is all of them, one
    /// sick disk would stall the region, so they are awaited only until they are late.
    fn awaits_preferred(&self, begun: Instant, is_late: bool) -> bool {
        let Replication { context, quorum, .. } = self;
        let preferred = context.preferred(self.need.replicas, context.demand.default_w);
        let needs_all = majority(preferred.len()) == preferred.len();
        if preferred.is_empty() || needs_all && is_late || quorum.verdict() != Verdict::Met {
            return false;
        }
        let has_answered = |home: &NodeId| quorum.answers().any(|it| it.node == *home);
        let is_awaited = |home: &NodeId| {
            quorum.outstanding().any(|it| it.node == *home) && !self.is_gone(*home, begun)
        };
        let answered = preferred.iter().filter(|it| has_answered(it)).count();
        let possible = preferred.iter().filter(|it| has_answered(it) || is_awaited(it)).count();
        (answered + 1..=possible).contains(&majority(preferred.len()))
    }

    /// Whether a fallback has acknowledged on the host of another copy, while a node on a further
    /// host may still answer. That one is worth the usual wait: the first two may share a disk.
    fn awaits_other_host(&self) -> bool {
        let answers = self.quorum.answers();
        let has_copy = |node: NodeId| {
            let mut others = answers.clone().filter(|other| other.node != node);
            others.any(|other| share_host(&self.context.view, &node, &other.node))
        };
        answers.clone().any(|contact| contact.node != contact.slot && has_copy(contact.node))
            && self.quorum.outstanding().any(|contact| !has_copy(contact.node))
    }

    /// The own disk may hang. A replica that has the version in memory can be the durable one.
    fn sync_elsewhere(&mut self) {
        if self.has_asked_sync || self.quorum.got().durable >= self.need.durable {
            return;
        }
        let in_memory = self.quorum.answers().find(|contact| !contact.durable).copied();
        if let Some(contact) = in_memory {
            self.has_asked_sync = true;
            self.ask(Contact { durable: true, ..contact }, self.context.time_left());
        }
    }

    /// The home replicas for which a fallback may stand in, and none does yet. This node's own copy
    /// needs no fallback, because no other node would be faster. A slow replica gets none either:
    /// the next read could then miss the write.
    fn silent_or_hanging(&self, begun: Instant) -> Vec<NodeId> {
        let Replication { core, context, quorum, .. } = self;
        let is_awaited = |home: &NodeId| {
            *home != core.cluster.me.id
                && !quorum.is_filled(home)
                && quorum.candidate_for(home) == Some(*home)
        };
        let awaited = context.members.homes.iter().copied().filter(is_awaited);
        awaited.filter(|home| self.is_gone(*home, begun)).collect()
    }

    /// Whether a home replica that has not answered is silent or hangs.
    fn is_gone(&self, home: NodeId, begun: Instant) -> bool {
        let waited = begun.elapsed();
        let transfer = LATE_PER_BYTE * self.version.stamped.state.len() as u32;
        let reserve = waited.min(FALLBACK_TIME + self.travel_time() + transfer);
        let is_last_chance = self.context.time_left() <= reserve;
        let hangs = waited >= HANGS_AFTER + slack();
        is_last_chance
            || hangs
            || home != self.core.cluster.me.id && self.core.peers.is_silent(home)
    }

    fn travel_time(&self) -> Duration {
        self.core.peers.travel_time(self.context.members.homes.iter().copied())
    }

    fn replace_late(&mut self, home: NodeId) {
        // If no fallback is left, a coordinator that is a home replica waits until `home` fails
        // before it keeps the hint. Such a hint does not count, so it would only add load now.
        if !self.ask_fallback(home) && self.place != Place::Home && !self.tried_here.contains(&home)
        {
            self.keep_here(home);
        }
    }

    /// Waits until every home replica has the version or a hint, or no node can store one.
    async fn finish(&mut self) {
        while let Some(ack) = self.acks.next().await {
            self.take(ack);
        }
    }

    fn take(&mut self, ack: Ack) {
        let Ack { contact, result } = ack;
        self.context.trace.add(contact.node, || match (&result, contact.durable) {
            (Err(error), _) => format!("has not stored the version: {error}"),
            (Ok(_), true) if contact.node != contact.slot => {
                format!("has the hint for {} on disk", contact.slot)
            }
            (Ok(_), true) => "has the version on disk".into(),
            (Ok(_), false) => "has the version in memory".into(),
        });
        match result {
            Ok(Standing::Overtaken) => {
                self.quorum.failed(contact);
                self.errors
                    .push(format!("{}: another conditional write came between", contact.node));
                self.is_overtaken = true;
                let peers = &self.core.peers;
                self.stop_waiting_for(|node| peers.is_failing(node));
            }
            Ok(standing) if is_same_epoch(standing, self.context.members.epoch) => {
                self.quorum.answered(contact);
            }
            // A replica of another epoch has stored it, but does not count as a home of this one.
            Ok(_) => self.quorum.answered_uncounted(contact),
            Err(error) => {
                self.quorum.failed(contact);
                self.errors.push(format!("{}: {error}", contact.node));
                if self.quorum.candidate_for(&contact.slot).is_none() {
                    self.replace(contact.slot);
                }
            }
        }
    }

    /// An overtaken write may need a sick replica for its majority. The next attempt does not, so
    /// it ends sooner than a wait for a node that is late, or that has just failed to answer.
    fn stop_waiting_for(&mut self, is_sick: impl Fn(NodeId) -> bool) {
        let sick: Vec<_> =
            self.quorum.outstanding().copied().filter(|it| is_sick(it.node)).collect();
        for contact in sick {
            self.quorum.failed(contact);
            self.errors.push(format!("{}: no answer in time", contact.node));
        }
    }

    /// The outcome is unknown: the version exists, but on fewer replicas than requested.
    fn missed(&self, code: FailureCode) -> Failure {
        let (need, got) = (self.need, self.quorum.got());
        let unmet = self
            .quorum
            .unmet_group()
            .map(|group| self.context.unmet(self.core.cluster.me.id, group));
        let why = self.quorum.why_missed(unmet.into_iter().chain(self.errors.iter().cloned()));
        let message = format!(
            "written to {} of {} replicas ({} of {} on disk, {} of {} home replicas) before the deadline: it may survive or not; {why}. See `dyn status`",
            got.replicas, need.replicas, got.durable, need.durable, got.homes, need.homes
        );
        unknown(&self.context.view, code, message)
    }
}

/// The time after which a home replica is late with a write of `bytes`.
pub(super) fn late_after(core: &Core, context: &Context, bytes: usize) -> Duration {
    let homes = if context.demand.remote {
        (*context.members.homes).into()
    } else if context.demand.default_w.is_some() {
        context.near()
    } else {
        context.read_homes()
    };
    let usual = homes.iter().map(|home| core.peers.write_latency(*home)).max();
    let usual = (usual.unwrap_or_default() * LATE_FACTOR).clamp(LATE_MIN, LATE_MAX);
    // Leave the fallbacks enough time to answer before the deadline.
    (usual + LATE_PER_BYTE * bytes as u32).min(context.time_left() / 3)
}
