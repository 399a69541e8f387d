//! Reads a key: sends the requests that its [decisions] ask for, and merges the
//! answers.

mod decisions;
mod facts;
mod failure;
pub(super) mod get;
pub(super) mod merged;
pub(super) mod promises;
mod repair;
mod turn;

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_net::{Class, slack::slack};
use dynkv_partition::Reading;
use dynkv_proto::{Conflict, FailureCode, Frame, Marks, ReplicaGet, ReplicaGetReply, Stamp, State};
use dynkv_replica::{
    HANGS_AFTER,
    partitions::Standing,
    record::{Incoming, Key, Place},
};
use dynkv_ring::NodeId;
use dynkv_store::StorageError;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};

use crate::{
    coordinator::{
        quorum::{Contact, Need, is_same_epoch},
        read::{
            decisions::{Answer, Decisions, Goal, Purpose, Step},
            facts::Situation,
            merged::{MergedRead, ReplicaState},
            promises::PromiseRound,
            turn::Turn,
        },
        request::{Context, FOLLOW_PAUSE},
    },
    core::Core,
    peers::PeerError,
};

/// How long a read waits for another thread to read this node's copy, before it asks other nodes.
const OWN_COPY_WAIT: Duration = Duration::from_millis(5);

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
    core: &'a Core,
    context: &'a Context,
    key: &'a Key,
    need: Need,
    conflict: Conflict,
    decisions: Decisions<'a, NodeId>,
    /// Whether a fallback held a state.
    from_fallback: bool,
    answers: Answers<'a>,
    /// Whether another thread reads this node's record, and no other node was asked yet.
    awaits_own: bool,
    errors: Vec<String>,
    merged: MergedRead,
    /// The first home replica to answer.
    fastest: Option<NodeId>,
    /// The ballot for which the home replicas are asked for promises, too.
    round: Option<&'a PromiseRound>,
    turn: Turn<'a>,
}

impl<'a> Read<'a> {
    /// Begins with this node's copy. Only [`until_met`](Read::until_met) asks other nodes.
    pub(super) fn new(core: &'a Core, context: &'a Context, key: &'a Key, need: Need) -> Read<'a> {
        Read::with_round(core, context, key, need, None)
    }

    /// Like [`new`](Read::new). With a round, the read asks for promises, too.
    pub(super) fn with_round(
        core: &'a Core,
        context: &'a Context,
        key: &'a Key,
        need: Need,
        round: Option<&'a PromiseRound>,
    ) -> Read<'a> {
        let me = core.cluster.me.id;
        let homes = &context.members.homes;
        let mut others: Vec<NodeId> = homes.iter().copied().filter(|home| *home != me).collect();
        core.peers.sort_by_latency(&mut others);
        let goal = goal(me, context, need, round);
        if context.demand.local || !goal.preferred.is_empty() {
            context.near_first(&mut others);
        }
        let place = context.place(me);
        let slot = match &place {
            Place::Home => me,
            Place::Fallback(homes) => homes.first().copied().unwrap_or(me),
        };
        let own = Contact { node: me, slot, durable: false };
        let mut read = Read {
            core,
            context,
            key,
            need,
            conflict: context.properties.conflict,
            decisions: Decisions::new(goal, context.quorum(need, false), own, &others),
            from_fallback: false,
            answers: Answers::new(),
            awaits_own: false,
            errors: Vec::new(),
            merged: MergedRead::new(context.properties.conflict),
            fastest: None,
            round,
            turn: Turn::default(),
        };
        // Checked before the state is read: the node may be sealed in between.
        let reading = core.partitions.begin_own_read(key.partition.0);
        if core.replica.get_may_wait(key, None) {
            match core.replica.check_reads_end() {
                Ok(()) => read.read_own_elsewhere(own, place, reading),
                Err(error) => read.failed(own, error.to_string().into()),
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
                Err(error) => read.failed(own, error.to_string().into()),
            }
        }
        read
    }

    /// Waits briefly for this node's copy. With its digest, the others need not read their values.
    async fn wait_for_own(&mut self) {
        if let Ok(Some((own, mut answered))) = timeout(OWN_COPY_WAIT, self.answers.next()).await {
            if let Ok((answer, ..)) = &mut answered
                && let ReplicaAnswer::State(Some(copy)) = answer
                && let Ok(digest) = copy.digest()
            {
                self.turn.note(copy.bytes.len());
                self.merged.set_own(digest, std::mem::take(&mut copy.state));
                *answer = ReplicaAnswer::Same;
            }
            self.take(own, answered);
        }
    }

    /// Ends the read.
    pub(super) fn into_merged(self) -> MergedRead {
        self.merged
    }

    /// Reads this node's copy.
    fn read_own(&mut self, place: &Place) -> Result<(), StorageError> {
        if let Some(own) = self.core.replica.get(self.key, place, self.conflict)? {
            self.turn.note(own.bytes.len());
            self.merged.set_own(own.digest, own.state);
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

    fn ask(&mut self, contact: Contact) {
        debug_assert!(self.context.members.homes.contains(&contact.slot));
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
        let round = self.round.filter(|round| round.voters.contains(&contact.node));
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

    fn answered(&mut self, contact: Contact, standing: Standing) {
        let answer = if is_same_epoch(standing, self.context.members.epoch) {
            Answer::Serving
        } else if standing == Standing::LacksData {
            Answer::Empty
        } else {
            Answer::Sealed
        };
        self.decisions.answered(contact, answer);
    }

    fn failed(&mut self, contact: Contact, error: NoAnswer) {
        self.decisions.failed(contact, error.is_out_of_service);
        self.errors.push(format!("{}: {}", contact.node, error.text));
    }

    /// Asks other nodes and takes their answers, until they suffice or cannot suffice any more.
    pub(super) async fn until_met(&mut self) -> Result<(), Missed> {
        while !self.until_met_in_turn().await? {
            // Boxed, so that the future of a plain get stays small.
            Box::pin(self.start_over_in_turn()).await.map_err(Missed::Failed)?;
        }
        Ok(())
    }

    /// Returns `false` instead of waiting for answers, if the read must wait for its turn.
    async fn until_met_in_turn(&mut self) -> Result<bool, Missed> {
        if std::mem::take(&mut self.awaits_own) {
            // Boxed, so that the future of a plain get stays small.
            Box::pin(self.wait_for_own()).await;
        }
        if !self.turn.is_granted() {
            return Ok(false);
        }
        while let Some(contact) = self.decide(|it, facts| it.next_at_start(facts)) {
            self.ask(contact);
        }
        let failure = loop {
            let until = match self.decide(|it, facts| it.next(facts)) {
                Step::Ask(contact) => {
                    self.core.metrics.hedged_reads.inc();
                    self.ask(contact);
                    continue;
                }
                Step::Wait(_) if !self.turn.is_granted() => return Ok(false),
                Step::Wait(until) => until,
                Step::Done => return Ok(true),
                Step::StartOver => return Err(Missed::Sealed(self.sealed())),
                Step::Fail => break self.missed(FailureCode::Quorum),
                Step::TimeOut => break self.missed(FailureCode::Timeout),
                Step::FailWithoutPromises => break self.without_promises(),
            };
            tokio::select! {
                biased;
                Some((contact, answered)) = self.answers.next() => self.take(contact, answered),
                () = sleep_until(until.into()) => self.decisions.waited_in_vain(),
            }
        };
        Err(Missed::Failed(failure))
    }

    fn decide<T>(&mut self, rule: impl FnOnce(&mut Decisions<'a, NodeId>, &Situation) -> T) -> T {
        let Read { core, context, key, round, .. } = *self;
        let facts = Situation { core, context, key, round, state: &self.merged.state };
        rule(&mut self.decisions, &facts)
    }

    fn facts(&self) -> Situation<'_> {
        let Read { core, context, key, round, .. } = *self;
        Situation { core, context, key, round, state: &self.merged.state }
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
                    self.turn.note(incoming.bytes.len());
                    (Some(digest), Some(incoming.state))
                }
            };
            Ok((ReplicaState { contact, marks, digest, state }, standing))
        });
        let (answer, standing) = match answer {
            Ok(answer) => answer,
            Err(error) => return self.failed(contact, error),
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
            self.fastest.get_or_insert(contact.node);
        } else {
            self.from_fallback |= answer.digest.is_some();
        }
        for outdated in self.merged.add(answer) {
            self.core.replica.metrics.states_refused_outdated.inc();
            self.decisions.withdraw(outdated);
            self.errors.push(format!(
                "{}: its answer is older than a round of garbage collection",
                outdated.node
            ));
        }
    }

    /// Takes the answers that arrive before `until`.
    async fn take_stragglers(&mut self, until: Instant) {
        while let Ok(Some((contact, answered))) =
            tokio::time::timeout_at(until, self.answers.next()).await
        {
            self.take(contact, answered);
        }
    }

    /// The home replicas that have answered, but do not count at the epoch of the read.
    pub(super) fn sealed(&self) -> Vec<NodeId> {
        self.decisions.quorum().uncounted().collect()
    }

    /// Whether `home` has answered, and has copied the partition.
    pub(super) fn is_witness(&self, home: &NodeId) -> bool {
        self.decisions.is_witness(home)
    }

    /// See [`Decisions::homes_to_report`].
    pub(super) fn homes_to_report(&self) -> u8 {
        self.decisions.homes_to_report()
    }

    /// See [`Decisions::promisers`].
    pub(super) fn promisers(&self) -> BTreeSet<NodeId> {
        self.decisions.promisers(&self.facts()).collect()
    }
}

fn goal<'a>(
    me: NodeId,
    context: &'a Context,
    need: Need,
    round: Option<&PromiseRound>,
) -> Goal<'a, NodeId> {
    let (demand, homes) = (&context.demand, &context.members.homes);
    let purpose = if demand.all_writes.is_some() {
        Purpose::AllWrites
    } else if demand.is_before_write {
        Purpose::BeforeWrite { proof_until: demand.proof_until.map(Instant::into_std) }
    } else if demand.is_before_delete {
        Purpose::BeforeDelete
    } else {
        Purpose::Plain
    };
    let regions = context.view.membership.regions();
    let asks_regions = demand.is_before_delete && !regions.is_empty();
    Goal {
        me,
        homes,
        preferred: context.preferred(need.replicas, demand.default_r),
        regions: if asks_regions { regions.split(homes) } else { Vec::new() },
        purpose,
        promises: round.map(|round| round.needed),
        begun: Instant::now().into_std(),
        deadline: context.deadline.into_std(),
        hangs_after: HANGS_AFTER + slack(),
        pause: FOLLOW_PAUSE,
    }
}
