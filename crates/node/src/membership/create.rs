//! One attempt after the other to found a cluster, until it is founded or another node refuses.
//!
//! docs/internals/protocols/founding.md explains the protocol.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::{Class, Connection, Expect};
use dynkv_proto::{
    Create, CreateReply, Failure, FailureCode, FoundingAccept, FoundingAcceptReply,
    FoundingPrepare, FoundingPrepareReply, Frame, Level, Message, NodeInfo, Request, Round, kinds,
};
use dynkv_ring::{Change, Entry, Founding, FoundingId, History, NodeId};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{
    cluster::Committed,
    membership::{features::invalid, service::MembershipChanges},
};

/// How often an attempt is repeated after a node has promised a higher one.
const ATTEMPTS_MAX: u32 = 5;

/// The pause before the next attempt is random, so that two commands do not disturb each other
/// again and again.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_SPREAD_MS: usize = 450;

/// How long a node may take to answer. It asks its seeds meanwhile.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the command waits until the others know that the cluster is founded.
const TELL_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that takes part in an attempt.
struct Participant {
    info: NodeInfo,
    level: Level,
    /// `None` for this node.
    connection: Option<Connection>,
}

type Participants = BTreeMap<NodeId, Participant>;

/// Why an attempt did not found the cluster.
enum AttemptError {
    /// A node has promised a higher attempt.
    Outbid(Round),
    Failed(Failure),
}

impl From<Failure> for AttemptError {
    fn from(failure: Failure) -> AttemptError {
        AttemptError::Failed(failure)
    }
}

impl MembershipChanges {
    /// Founds the cluster.
    pub(crate) async fn create(self: Arc<Self>, request: Create) -> Result<CreateReply, Failure> {
        let core = &self.core;
        let mut highest = core.cluster.promised_attempt();
        for _ in 0..ATTEMPTS_MAX {
            let attempt = Round(highest.0.saturating_add(1), core.env.random());
            match self.attempt(&request, attempt).await {
                Ok(reply) => return Ok(reply),
                Err(AttemptError::Failed(failure)) => return Err(failure),
                Err(AttemptError::Outbid(promised)) => highest = highest.max(promised),
            }
            let spread = core.env.random_below(PAUSE_SPREAD_MS) as u64;
            sleep(PAUSE_MIN + Duration::from_millis(spread)).await;
        }
        Err(not_founded("other commands found it at the same time: repeat the command"))
    }

    async fn attempt(&self, request: &Create, attempt: Round) -> Result<CreateReply, AttemptError> {
        let core = &self.core;
        let participants = self.prepare(request, attempt).await?;
        let history = self.first_history(request, attempt, &participants)?;
        self.accept(attempt, &participants, &history).await?;
        // All participants have accepted, so the cluster is founded as soon as one of them commits.
        // The others learn it from that one.
        match core.cluster.commit(attempt).await? {
            Committed::Founded(history) => {
                let nodes = participants.values().map(|it| it.info.clone()).collect();
                self.begin_membership(&history, nodes);
                self.tell(&participants).await;
                let (founding, view) = (founding_id(attempt), core.cluster.view().digest);
                Ok(CreateReply { founding, view })
            }
            Committed::Outbid(promised) => Err(AttemptError::Outbid(promised)),
        }
    }

    /// Step 1: asks all nodes that must take part, also those that the answers name.
    async fn prepare(
        &self,
        request: &Create,
        attempt: Round,
    ) -> Result<Participants, AttemptError> {
        let me = &self.core.cluster.me;
        let mut participants = Participants::new();
        let mut to_ask: Vec<(String, Option<NodeId>)> = vec![(me.address.clone(), Some(me.id))];
        to_ask.extend(request.members.iter().map(|it| (it.address.clone(), Some(it.member.id))));
        to_ask.extend(request.seeds.iter().map(|seed| (seed.clone(), None)));
        to_ask.sort();
        to_ask.dedup();
        while !to_ask.is_empty() {
            let answers = join_all(to_ask.iter().map(|(address, expected)| async move {
                self.prepare_one(address, *expected, attempt).await
            }));
            let answers = answers.await;
            to_ask.clear();
            let mut named = Vec::new();
            for (connection, reply) in complete(answers)? {
                if reply.promised != attempt {
                    return Err(AttemptError::Outbid(reply.promised));
                }
                named.extend(reply.participants);
                let FoundingPrepareReply { node: info, level, .. } = reply;
                info.check_release().map_err(|error| not_founded(&error.to_string()))?;
                let (id, address) = (info.id, info.address.clone());
                let disk = info.disk;
                let before = participants.insert(id, Participant { info, level, connection });
                if let Some(before) = before.filter(|before| before.info.disk != disk) {
                    return Err(AttemptError::Failed(not_founded(&format!(
                        "two processes run as node {id}, one at {} and one at {address}: stop one of the two, or give it a certificate of its own",
                        before.info.address
                    ))));
                }
            }
            for NodeInfo { id, address, .. } in named {
                let next = (address, Some(id));
                if !participants.contains_key(&id) && !to_ask.contains(&next) {
                    to_ask.push(next);
                }
            }
        }
        Ok(participants)
    }

    /// Asks the node at `address` to promise the attempt.
    async fn prepare_one(
        &self,
        address: &str,
        expected: Option<NodeId>,
        attempt: Round,
    ) -> Result<Promised, CallError> {
        let (me, request) = (&self.core.cluster.me, FoundingPrepare { attempt });
        if expected == Some(me.id) && address == me.address {
            let promised = self.answer_prepare(request).await;
            return promised.map(|reply| (None, reply)).map_err(CallError::Refused);
        }
        let silent = |reason: String| {
            let node = expected.map_or_else(|| address.into(), |id| format!("{id} at {address}"));
            CallError::Silent(format!("{node} ({reason})"))
        };
        let connection = self.core.peers.dial(address, Expect::AnyNode).await.map_err(silent)?;
        let found = connection.peer().node_id().copied();
        if let (Some(expected), Some(found)) = (expected, found)
            && expected != found
        {
            return Err(CallError::Refused(invalid(format!(
                "the node at {address} is {found}, not {expected}: correct the ids and addresses of the members"
            ))));
        }
        match call(&connection, &request).await {
            Ok(reply) => Ok((Some(connection), reply)),
            Err(CallError::Silent(reason)) => Err(silent(reason)),
            Err(refused) => Err(refused),
        }
    }

    /// The founding, the features that all participants know, and the disk of each member. No clock
    /// is involved: the first entries have the times 0, 1, 2 and so on.
    fn first_history(
        &self,
        request: &Create,
        attempt: Round,
        participants: &Participants,
    ) -> Result<History, Failure> {
        let cluster = &self.core.cluster;
        let founding = Founding {
            id: founding_id(attempt),
            cluster: cluster.name.clone(),
            partitions: request.partitions,
            replicas: request.replicas,
            members: request.members.iter().map(|it| it.member.clone()).collect(),
        };
        let members = request.members.iter().filter_map(|it| participants.get(&it.member.id));
        let disks: Vec<Change> = members
            .map(|Participant { info, .. }| Change::Disk { node: info.id, disk: info.disk })
            .collect();
        let level = participants.values().map(|it| it.level).fold(cluster.knows, Level::min);
        let features = level.features().map(|feature| feature.to_change());
        let changes = std::iter::once(Change::Create(founding)).chain(features).chain(disks);
        let mut history = History::new();
        for (time, change) in (0..).zip(changes) {
            let entry = Entry::new(time, cluster.me.id, change);
            let entry = entry.map_err(|error| invalid(error.to_string()))?;
            history.insert(entry).map_err(|error| invalid(error.to_string()))?;
        }
        Ok(history)
    }

    /// Step 2: has all participants accept the history.
    async fn accept(
        &self,
        attempt: Round,
        participants: &Participants,
        history: &History,
    ) -> Result<(), AttemptError> {
        let request = FoundingAccept {
            attempt,
            participants: participants.values().map(|it| it.info.clone()).collect(),
            history: history.to_bytes().into(),
        };
        let accepted =
            join_all(participants.values().map(|Participant { info, connection, .. }| {
                let request = request.clone();
                async move {
                    let Some(connection) = connection else {
                        return self.answer_accept(request).await;
                    };
                    call(connection, &request).await.map_err(|error| match error {
                        CallError::Silent(reason) => not_founded(&format!(
                            "{} at {} does not answer any more ({reason}): repeat the command",
                            info.id, info.address
                        )),
                        CallError::Refused(failure) => not_founded_because(&failure),
                    })
                }
            }));
        for reply in accepted.await {
            let FoundingAcceptReply { promised } = reply?;
            if promised != attempt {
                return Err(AttemptError::Outbid(promised));
            }
        }
        Ok(())
    }

    /// Tells the others that the cluster is founded. Those that do not hear it now learn it later.
    async fn tell(&self, participants: &Participants) {
        let connections = participants.values().filter_map(|it| it.connection.as_ref());
        let told = join_all(connections.map(|connection| async move {
            if let Err(error) = self.core.peers.tell_founding(connection).await {
                tracing::debug!(peer = %connection.peer(), error, "not told of the founding yet");
            }
        }));
        drop(timeout(TELL_TIMEOUT, told).await);
    }
}

/// Each attempt has another founding, so that a node can tell two of them apart.
fn founding_id(attempt: Round) -> FoundingId {
    FoundingId::new(attempt.1)
}

/// A node that has promised, with the connection to it; `None` for this node.
type Promised = (Option<Connection>, FoundingPrepareReply);

/// Returns the answers if all nodes have given one. Otherwise the failure names all silent nodes,
/// or the refusal that says most.
fn complete(answers: Vec<Result<Promised, CallError>>) -> Result<Vec<Promised>, Failure> {
    let (mut promised, mut silent, mut refused) = (Vec::new(), Vec::new(), Vec::new());
    for answer in answers {
        match answer {
            Ok(answer) => promised.push(answer),
            Err(CallError::Silent(node)) => silent.push(node),
            Err(CallError::Refused(failure)) => refused.push(failure),
        }
    }
    let founded = refused.iter().find(|failure| failure.code == FailureCode::Founded);
    if let Some(failure) = founded {
        return Err(not_founded_because(failure));
    }
    if !silent.is_empty() {
        return Err(not_founded(&format!(
            "all members and seeds must take part, and these do not answer: {}. Start them, or \
             correct their address or cores=C in the command. Or take them out of `seeds` on all \
             nodes and in the cluster file, create the cluster without them, and let them join \
             later with `dyn node start --join`",
            silent.join(", ")
        )));
    }
    match refused.first() {
        Some(failure) => Err(not_founded_because(failure)),
        None => Ok(promised),
    }
}

enum CallError {
    /// The node does not answer, for this reason.
    Silent(String),
    Refused(Failure),
}

async fn call<R: Request>(connection: &Connection, request: &R) -> Result<R::Reply, CallError>
where
    R::Reply: Message,
{
    let frame = Frame::new(request, Bytes::new());
    let unreadable = |error: dynkv_proto::DecodeError| CallError::Silent(error.to_string());
    let answer = connection.call(Class::Foreground, frame, CALL_TIMEOUT).await;
    let answer = answer.map_err(|error| CallError::Silent(error.to_string()))?;
    match answer.kind {
        kinds::FAILURE => Err(CallError::Refused(answer.message().map_err(unreadable)?)),
        _ => answer.message().map_err(unreadable),
    }
}

fn not_founded(reason: &str) -> Failure {
    Failure::not_done(FailureCode::NotServing, format!("nothing was founded: {reason}"))
}

/// A refusal of one node as the answer to the command.
fn not_founded_because(failure: &Failure) -> Failure {
    let advice = match failure.code {
        FailureCode::Founded => ": see `dyn status`",
        _ => "",
    };
    Failure::not_done(failure.code, format!("nothing was founded: {}{advice}", failure.message))
}
