//! Reads a key from as many replicas as the quorum needs, this node first.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_partition::Reading;
use dynkv_proto::{
    Conflict, Digest, FailureCode, Frame, Marks, ReplicaGet, ReplicaGetReply, Stamp, State,
};
use dynkv_ring::NodeId;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use crate::{
    coordinator::{
        merged_read::{MergedRead, ReplicaState},
        promises::PromiseRound,
        quorum::{Contact, Need, Quorum, Verdict},
        request::{Context, FOLLOW_PAUSE, failure, fallbacks},
        stand_in::{FALLBACK_DELAY, LOOK_PERIOD},
    },
    core::{Core, placement::losses},
    partitions::Standing,
    peers::PeerError,
    replica::record::{Incoming, Key, Place},
    support::storage::StorageError,
};

/// Another replica is asked after this multiple of the slowest home replica's usual latency, within
/// the bounds below.
const HEDGE_FACTOR: u32 = 4;
const HEDGE_MIN: Duration = Duration::from_millis(5);
const HEDGE_MAX: Duration = Duration::from_millis(500);

/// Another replica is asked after this time at the latest, if the first one answers nothing else.
const SILENT_AFTER: Duration = Duration::from_millis(70);

/// Why a read did not meet its quorum.
pub(super) enum Missed {
    /// These home replicas are sealed: the read must start over with the next members of the
    /// partition.
    Sealed(Vec<NodeId>),
    Failed(dynkv_proto::Failure),
}

/// Reads the merged state of a key, without read repair.
pub(super) async fn read_merged(
    core: &Core,
    context: &Context,
    key: &Key,
    need: Need,
) -> Result<State, dynkv_proto::Failure> {
    let mut read = Read::new(core, context, key, need);
    match read.until_met().await {
        Ok(()) => Ok(read.merged.state),
        Err(Missed::Failed(failure)) => Err(failure),
        Err(Missed::Sealed(_)) => Err(read.missed(FailureCode::Quorum)),
    }
}

/// A replica's answer: the same state as on this node, or its own.
enum ReplicaAnswer {
    Same,
    State(Option<Incoming>),
}

/// An answer, the marks under which it was read, and the standing of the replica.
type CountedAnswer = (ReplicaAnswer, Marks, Standing);

/// Why a replica has sent no state.
struct NoAnswer {
    text: String,
    /// Whether its node runs, but serves no requests at all.
    is_out_of_service: bool,
}

impl From<String> for NoAnswer {
    fn from(text: String) -> NoAnswer {
        NoAnswer { text, is_out_of_service: false }
    }
}

impl From<PeerError> for NoAnswer {
    fn from(error: PeerError) -> NoAnswer {
        let is_out_of_service =
            matches!(&error, PeerError::Refused(it) if it.code == FailureCode::NotServing);
        NoAnswer { text: error.to_string(), is_out_of_service }
    }
}

type Answers<'a> = FuturesUnordered<BoxFuture<'a, (Contact, Result<CountedAnswer, NoAnswer>)>>;

/// One read in progress.
pub(super) struct Read<'a> {
    pub(super) core: &'a Core,
    pub(super) context: &'a Context,
    pub(super) key: &'a Key,
    pub(super) conflict: Conflict,
    pub(super) need: Need,
    pub(super) quorum: Quorum<'a>,
    /// Home replicas not asked yet, the fastest one last.
    pub(super) unasked: Vec<NodeId>,
    /// The fallbacks not asked yet, in the order of the preference list. Looked up when needed.
    fallbacks: Option<VecDeque<NodeId>>,
    /// Whether a fallback held a state.
    pub(super) from_fallback: bool,
    answers: Answers<'a>,
    pub(super) begun: Instant,
    /// Whether another thread reads this node's record, and no other node was asked yet.
    awaits_own: bool,
    pub(super) errors: Vec<String>,
    /// The home replicas that have answered, with the digests of their states; `None` if a replica
    /// has no state.
    pub(super) held: BTreeMap<NodeId, Option<Digest>>,
    /// The home replicas that have answered, but have not copied the partition yet.
    pub(super) without_data: BTreeSet<NodeId>,
    /// The nodes that have answered that they serve no requests.
    pub(super) out_of_service: Vec<NodeId>,
    pub(super) merged: MergedRead,
    /// The first home replica to answer.
    pub(super) fastest: Option<NodeId>,
    /// The ballot for which the home replicas are asked for promises, too.
    pub(super) round: Option<&'a PromiseRound>,
}

impl<'a> Read<'a> {
    /// Reads this node's copy, and asks as many other replicas as the quorum needs.
    pub(super) fn new(core: &'a Core, context: &'a Context, key: &'a Key, need: Need) -> Read<'a> {
        Read::with_round(core, context, key, need, None)
    }

    /// Like [`new`](Read::new). With a round, it asks all home replicas at once.
    pub(super) fn with_round(
        core: &'a Core,
        context: &'a Context,
        key: &'a Key,
        need: Need,
        round: Option<&'a PromiseRound>,
    ) -> Read<'a> {
        let me = core.cluster.me.id;
        let homes = &context.members.homes;
        let mut unasked: Vec<NodeId> = homes.iter().copied().filter(|home| *home != me).collect();
        core.peers.sort_by_latency(&mut unasked);
        if context.demand.local {
            context.near_first(&mut unasked);
        }
        unasked.reverse();
        let quorum = context.quorum(need, false);
        let mut read = Read {
            core,
            context,
            key,
            conflict: context.properties.conflict,
            need: quorum.need(),
            quorum,
            unasked,
            fallbacks: None,
            from_fallback: false,
            answers: Answers::new(),
            begun: Instant::now(),
            awaits_own: false,
            errors: Vec::new(),
            held: BTreeMap::new(),
            without_data: BTreeSet::new(),
            out_of_service: Vec::new(),
            merged: MergedRead::new(context.properties.conflict),
            fastest: None,
            round,
        };
        let place = context.place(me);
        // Checked before the state is read: the node may be sealed in between.
        let reading = core.partitions.begin_own_read(key.partition.0);
        let slot = match &place {
            Place::Home => me,
            Place::Fallback(homes) => homes.first().copied().unwrap_or(me),
        };
        let own = Contact { node: me, slot, durable: false };
        read.quorum.asked(own);
        if core.replica.get_may_wait(key, None) {
            match core.replica.check_reads_end() {
                Ok(()) => read.read_own_elsewhere(own, place, reading),
                Err(error) => read.failed(own, error.to_string()),
            }
        } else {
            let answered = read.read_own(&place);
            context.trace.add(me, || match (&answered, &read.merged.own) {
                (Err(error), _) => format!("cannot read its own copy: {error}"),
                (Ok(()), None) => "has looked for its own copy, and has none".into(),
                (Ok(()), Some(_)) => "has read its own copy".into(),
            });
            match answered {
                Ok(()) => {
                    read.answered(own, Standing::of_read(reading));
                    read.merged.add_own(own, reading.marks());
                    read.fastest = (slot == me).then_some(me);
                }
                Err(error) => read.failed(own, error.to_string()),
            }
        }
        // A near replica that is down comes before the far ones, and must not hide them.
        while round.is_some()
            && let Some(at) = read.unasked.iter().rposition(|it| core.peers.is_reachable(*it))
        {
            let home = read.unasked.remove(at);
            read.ask(Contact { node: home, slot: home, durable: false });
        }
        while !read.awaits_own && read.verdict() == Verdict::Missed && read.ask_next(false) {}
        read
    }

    /// Waits briefly for this node's copy, and then asks the others. With its digest, they need not
    /// read their values.
    async fn ask_after_own(&mut self) {
        if let Ok(Some((own, mut answered))) = timeout(HEDGE_MIN, self.answers.next()).await {
            if let Ok((answer, ..)) = &mut answered
                && let ReplicaAnswer::State(Some(copy)) = answer
                && let Ok(digest) = copy.digest()
            {
                self.merged.set_own(digest, std::mem::take(&mut copy.state));
                *answer = ReplicaAnswer::Same;
            }
            self.take(own, answered);
        }
        while self.verdict() == Verdict::Missed && self.ask_next(false) {}
    }

    /// Ends the read.
    pub(super) fn into_merged(self) -> MergedRead {
        self.merged
    }

    /// Reads this node's copy.
    fn read_own(&mut self, place: &Place) -> Result<(), StorageError> {
        if let Some(own) = self.core.replica.get(self.key, place, self.conflict)? {
            self.merged.set_own(own.digest, own.state);
        }
        if *place == Place::Home {
            self.held.insert(self.core.cluster.me.id, self.merged.own);
        }
        Ok(())
    }

    /// Lets another thread read this node's copy. The answer arrives like that of a replica.
    fn read_own_elsewhere(&mut self, own: Contact, place: Place, reading: Reading) {
        let (core, conflict) = (self.core, self.conflict);
        self.awaits_own = place == Place::Home && self.round.is_none();
        let partition = self.key.partition.0;
        let marks = reading.marks();
        let (sender, receiver) = oneshot::channel();
        let (replica, key) = (core.replica.clone(), self.key.clone());
        core.replica.get_elsewhere(move || {
            // Fails if the request is over.
            let _ = sender.send(replica.get(&key, &place, conflict));
        });
        let answer = async move {
            let read = receiver.await.unwrap_or(Err(StorageError::Closed));
            let answered = read.map_err(|error| error.to_string().into()).map(|copy| {
                let incoming = copy.map(|own| Incoming::new(own.bytes, own.state, marks));
                (
                    ReplicaAnswer::State(incoming),
                    marks,
                    core.partitions.end_read(partition, reading),
                )
            });
            (own, answered)
        };
        self.answers.push(answer.boxed());
    }

    /// Asks one more home replica, or a fallback in place of one that has failed. If `late` is set,
    /// also in place of one that is silent or hangs. `false`: no node is left to ask.
    fn ask_next(&mut self, late: bool) -> bool {
        if let Some(home) = self.unasked.pop() {
            self.ask(Contact { node: home, slot: home, durable: false });
            return true;
        }
        // Fallbacks do not help if only home replicas count.
        if self.need.homes == self.need.replicas {
            return false;
        }
        let (core, context, key) = (self.core, self.context, self.key);
        let homes = &context.members.homes;
        let vacant = |home: &&NodeId| match self.quorum.candidate_for(home) {
            None => true,
            Some(candidate) => late && candidate == **home && !self.quorum.is_filled(home),
        };
        let Some(&slot) = homes.iter().find(vacant) else { return false };
        let fallbacks = self.fallbacks.get_or_insert_with(|| fallbacks(core, context, key));
        while let Some(fallback) = fallbacks.pop_front() {
            if core.peers.is_reachable(fallback) {
                self.ask(Contact { node: fallback, slot, durable: false });
                return true;
            }
        }
        false
    }

    fn ask(&mut self, contact: Contact) {
        self.quorum.asked(contact);
        self.context.trace.add(contact.node, || match contact.node == contact.slot {
            true => "is asked for its state".into(),
            false => format!("is asked for hints, in place of {}", contact.slot),
        });
        let request = ReplicaGet {
            bucket: self.key.bucket.clone(),
            key: self.key.key.clone().into(),
            stamp: Stamp(self.context.members.epoch, self.core.replica.stamp(self.key).1),
            have: self.merged.own,
            promise: self.context.overtaken_at.is_some(),
        };
        let (core, timeout) = (self.core, self.context.time_left());
        let round = self.round.filter(|_| contact.node == contact.slot);
        let answer = async move {
            let answer: Result<(ReplicaGetReply, _), _> = match round {
                // Boxed, so that the future of a plain get stays small.
                Some(round) => Box::pin(round.ask(core, contact.node, request, timeout)).await,
                None => {
                    let frame = Frame::new(&request, Bytes::new());
                    core.peers.request(contact.node, Class::Foreground, frame, timeout).await
                }
            };
            let answered = answer.map_err(NoAnswer::from).and_then(|(reply, state)| {
                let standing = Standing::of(reply.stamp);
                let marks = reply.stamp.1;
                let answered = match (reply.same, state.is_empty()) {
                    (true, _) => ReplicaAnswer::Same,
                    (false, true) => ReplicaAnswer::State(None),
                    (false, false) => {
                        let incoming =
                            Incoming::verify(state, marks).map_err(|error| error.to_string())?;
                        ReplicaAnswer::State(Some(incoming))
                    }
                };
                Ok((answered, marks, standing))
            });
            (contact, answered)
        };
        self.answers.push(answer.boxed());
    }

    fn failed(&mut self, contact: Contact, error: String) {
        self.quorum.failed(contact);
        self.errors.push(format!("{}: {error}", contact.node));
    }

    /// Waits for the quorum, and asks further nodes when answers fail or are late.
    pub(super) async fn until_met(&mut self) -> Result<(), Missed> {
        if std::mem::take(&mut self.awaits_own) {
            // Boxed, so that the future of a plain get stays small.
            Box::pin(self.ask_after_own()).await;
        }
        let begun = self.begun;
        let late = self.hedge_after();
        let (late_at, mut hedge_at) = (begun + late, begun + late.min(SILENT_AFTER));
        let (fallbacks_at, mut may_hedge) = (hedge_at + FALLBACK_DELAY, true);
        loop {
            if let Some(refusal) = self.promises_out_of_reach() {
                return Err(Missed::Failed(refusal));
            }
            match self.verdict() {
                Verdict::Met if self.awaits_promises() => may_hedge = false,
                Verdict::Met => return Ok(()),
                Verdict::Missed if self.ask_next(false) => {
                    self.core.metrics.hedged_reads.inc();
                    continue;
                }
                Verdict::Missed => {
                    let sealed: Vec<NodeId> = self.quorum.uncounted().collect();
                    // A further read would time out, and blame replicas that are well.
                    let is_last = self.context.time_left().is_zero()
                        || !self.without_data.is_empty()
                            && self.context.time_left() <= FOLLOW_PAUSE + late;
                    return Err(match sealed.is_empty() || is_last {
                        true => Missed::Failed(self.missed(FailureCode::Quorum)),
                        false => Missed::Sealed(sealed),
                    });
                }
                Verdict::Waiting => {}
            }
            let deadline = self.context.deadline;
            let lacks_witnesses = self.lacks_witnesses();
            let wake_at = match may_hedge {
                _ if lacks_witnesses => deadline.min(Instant::now() + LOOK_PERIOD),
                true => deadline.min(hedge_at),
                false => deadline,
            };
            tokio::select! {
                biased;
                Some((contact, answered)) = self.answers.next() => self.take(contact, answered),
                () = tokio::time::sleep_until(wake_at) => {
                    if wake_at == deadline || Instant::now() >= deadline {
                        return Err(Missed::Failed(self.missed(FailureCode::Timeout)));
                    }
                    if lacks_witnesses {
                        continue;
                    }
                    let may_stand_in = self.need.homes < self.need.replicas;
                    if may_stand_in && self.awaits_slow_home() && self.unasked.is_empty() {
                        hedge_at = Instant::now() + LOOK_PERIOD;
                        continue;
                    }
                    let earliest = match self.unasked.is_empty() {
                        true => fallbacks_at.max(late_at),
                        false if self.awaits_silent_node() => begun,
                        false => late_at,
                    } + self.travel_time();
                    if Instant::now() < earliest {
                        hedge_at = earliest;
                        continue;
                    }
                    may_hedge = self.ask_next(true);
                    if may_hedge {
                        self.core.metrics.hedged_reads.inc();
                    }
                    hedge_at = Instant::now() + self.hedge_after() + self.travel_time();
                }
            }
        }
    }

    /// Whether the quorum is met, but the read needs further home replicas.
    fn lacks_witnesses(&self) -> bool {
        self.context.demand.all_writes.is_none()
            && self.quorum.got().replicas >= self.need.replicas
            && self.quorum.verdict() == Verdict::Met
            && self.verdict() != Verdict::Met
    }

    /// Whether a node that was asked has answered no request at all for a while.
    fn awaits_silent_node(&self) -> bool {
        let mut others = self.quorum.outstanding().filter(|it| it.node != self.core.cluster.me.id);
        others.any(|contact| !self.core.peers.has_answered_within(contact.node, SILENT_AFTER))
    }

    fn travel_time(&self) -> Duration {
        self.core.peers.travel_time(self.quorum.outstanding().map(|contact| contact.node))
    }

    fn hedge_after(&self) -> Duration {
        let usual = self
            .context
            .members
            .homes
            .iter()
            .map(|home| self.core.peers.read_latency(*home))
            .max()
            .unwrap_or_default();
        (usual * HEDGE_FACTOR).clamp(HEDGE_MIN, HEDGE_MAX)
    }

    fn take(&mut self, contact: Contact, answered: Result<CountedAnswer, NoAnswer>) {
        self.context.trace.add(contact.node, || match &answered {
            Err(_) if !self.core.peers.is_reachable(contact.node) => "cannot be reached".into(),
            Err(error) => format!("does not answer: {}", error.text),
            Ok(_) if contact.node == self.core.cluster.me.id => "has read its own copy".into(),
            Ok((ReplicaAnswer::Same, ..)) => "has the same state: sends only a digest".into(),
            Ok((ReplicaAnswer::State(None), ..)) => "has nothing of the key".into(),
            Ok((ReplicaAnswer::State(Some(incoming)), ..)) => {
                format!("has another state: sends all of it, {} bytes", incoming.bytes.len())
            }
        });
        let answer = answered.and_then(|(answered, marks, standing)| {
            let (digest, state) = match answered {
                ReplicaAnswer::Same => (self.merged.own, None),
                ReplicaAnswer::State(None) => (None, None),
                ReplicaAnswer::State(Some(incoming)) => {
                    let digest = incoming.digest().map_err(|error| error.to_string())?;
                    (Some(digest), Some(incoming.state))
                }
            };
            Ok((ReplicaState { contact, marks, digest, state }, standing))
        });
        let (answer, standing) = match answer {
            Ok(answer) => answer,
            Err(error) => {
                self.out_of_service.extend(error.is_out_of_service.then_some(contact.node));
                return self.failed(contact, error.text);
            }
        };
        if let Err(error) =
            self.core.partitions.check_disk_current(self.key.partition.0, &answer.marks)
        {
            // This node's disk is outdated, and it will stop serving. `merged.add` removes its
            // answer.
            self.errors.push(format!("{}: {error}", self.core.cluster.me.id));
        }
        self.answered(contact, standing);
        if contact.node == contact.slot {
            self.held.insert(contact.node, answer.digest);
            self.fastest.get_or_insert(contact.node);
        } else {
            self.from_fallback |= answer.digest.is_some();
        }
        for outdated in self.merged.add(answer) {
            self.core.metrics.states_refused_outdated.inc();
            self.quorum.withdraw(outdated);
            self.held.remove(&outdated.node);
            self.errors.push(format!(
                "{}: its answer is older than a round of garbage collection",
                outdated.node
            ));
        }
    }

    /// Takes the answers that arrive before `until`.
    pub(super) async fn take_stragglers(&mut self, until: Instant) {
        while let Ok(Some((contact, answered))) =
            tokio::time::timeout_at(until, self.answers.next()).await
        {
            self.take(contact, answered);
        }
    }

    pub(super) fn missed(&self, code: FailureCode) -> dynkv_proto::Failure {
        let Context { view, members, .. } = &self.context;
        if losses::waits(view, members) {
            return failure(view, code, losses::why_waiting(view, members));
        }
        let empty = self.without_data.iter();
        let empty =
            empty.map(|home| format!("{home}: its disk is being filled, and may lack the key"));
        let why = self.quorum.why_missed(self.errors.iter().cloned().chain(empty));
        if let Some(group) = self.quorum.unmet_group() {
            let unmet = self.context.unmet(self.core.cluster.me.id, group);
            let message = format!("{unmet}, and too few answer: {why}. See `dyn status`");
            return failure(view, code, message);
        }
        let lack = match self.context.demand.all_writes {
            Some(_) => Some("too few home replicas answer to see all writes"),
            None if !self.without_data.is_empty() || !self.lacks_witnesses() => None,
            None if self.has_found_value() => {
                Some("home replicas are slow, and may have a later value than the other nodes")
            }
            None => {
                Some("no value was found, but too few home replicas answer to call the key absent")
            }
        };
        if let Some(lack) = lack {
            let me = self.core.cluster.me.id;
            let message = format!("{lack}: {why}. Node {me} has asked them: see `dyn status`");
            return failure(view, code, message);
        }
        let (need, mut got) = (self.need, self.quorum.got());
        if !self.without_data.is_empty() {
            got.replicas = got.replicas.min(self.witnesses() as u8);
        }
        // If fallbacks have answered for home replicas, `pr` is what the read has missed.
        let (got, need, what, option) = if got.homes < need.homes {
            (got.homes, need.homes, "home replicas", "--pr")
        } else {
            (got.replicas, need.replicas, "replicas", "-r")
        };
        let advice = match self.round {
            Some(_) => "leave out the condition, because it needs the bucket's read quorum".into(),
            None => format!("read with a smaller {option}"),
        };
        let message = format!(
            "only {got} of the {need} {what} that must answer did: {why}. Node {} has asked them: see `dyn status`, or {advice}",
            self.core.cluster.me.id
        );
        failure(&self.context.view, code, message)
    }
}
