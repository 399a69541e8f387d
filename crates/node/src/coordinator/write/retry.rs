//! Finds out whether an earlier attempt of a retried put was applied.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_net::{Class, Liveness, silence::SILENT_MIN};
use dynkv_proto::{Failure, FailureCode, Frame, PutId, PutLookup, PutLookupReply, PutOutcome};
use dynkv_replica::{
    Replica, ToWrite, WriteError,
    record::{Incoming, Key},
};
use dynkv_ring::NodeId;
use dynkv_state::Operation;
use dynkv_vclock::Dot;
use futures_util::{FutureExt, StreamExt, future::OptionFuture, stream::FuturesUnordered};

use crate::{
    coordinator::{
        request::{Context, failure},
        write::{
            own_copy::{depend_on, merge_here},
            replicate::late_after,
        },
    },
    core::Core,
    peers::{Patience, PeerError},
};

/// If a client names more nodes that it has tried, every member is asked.
const TRIED_MAX: usize = 64;

/// Looking up earlier attempts may take this fraction (one third) of the time left.
pub(super) const LOOKUP_FRACTION: u32 = 3;

/// The time of a node that is known to have failed. The client has already waited for it, and a
/// missing answer only leaves the write uncertain.
const HURRIED_LOOKUP: Duration = Duration::from_millis(8);

/// What became of the earlier attempts of a put.
#[derive(Clone, Copy, Default)]
pub(super) struct Earlier {
    /// Whether the client must expect a duplicate: the put was applied twice, or a node could not
    /// tell.
    pub(super) is_uncertain: bool,
    /// Whether a node knows that the put has won against all other conditional writes.
    pub(super) has_won: bool,
}

/// Asks all nodes that may have coordinated an earlier attempt whether it was applied.
///
/// For a plain put, these are the home replicas and the nodes that the client has tried, which may
/// have been fallbacks. For a conditional one, they are the tried nodes and the nodes to which
/// these have forwarded it. States that contain the put are merged here, so that the local write
/// finds it.
pub(super) async fn find_earlier_attempts(
    core: &Core,
    context: &mut Context,
    key: &Key,
    new: &ToWrite,
    tried: Option<&[NodeId]>,
) -> Result<Earlier, Failure> {
    let Some(put_id) = new.operation.put_id() else { return Ok(Earlier::default()) };
    let (me, attempt) = (core.cluster.me.id, new.attempt.number);
    context.trace.add(me, || "asks the others what became of earlier attempts".into());
    let mine = lookup_here(core, context, key, new, put_id).await?;
    tracing::debug!(outcome = ?mine, "what this node knows of earlier attempts");
    let (bucket, stamp) = (key.bucket.clone(), core.replica.stamp(key));
    let question = PutLookup { bucket, key: key.key.clone().into(), put_id, attempt, stamp };
    let (frame, timeout) =
        (Frame::new(&question, Bytes::new()), context.time_left() / LOOKUP_FRACTION);
    let is_conditional = new.operation.if_tag().is_some();
    let mut writers = Writers::new(context, me, is_conditional, tried);
    writers.note(me, mine, core.replica.forwards.receivers(put_id, attempt));
    // Other home replicas may know more of the put than a writer that is silent.
    let is_well = |home: &NodeId| core.peers.is_reachable(*home) && !core.peers.is_failing(*home);
    let mut witnesses: Vec<NodeId> =
        context.members.homes.iter().copied().filter(is_well).collect();
    let (mut answers, mut dots, mut has_won) = (FuturesUnordered::new(), BTreeSet::new(), false);
    let mut asked = BTreeSet::from([me]);
    // The third leader of a conditional write does not wait for the first one again.
    let is_hurried = is_conditional && tried.is_some_and(|it| it.len() > 1);
    let adds_marks = matches!(&*new.operation, Operation::Put(put) if put.adds_marks(&new.facts));
    loop {
        let nodes = witnesses.drain(..).chain(writers.possible.iter().copied());
        for node in nodes.filter(|it| asked.insert(*it)) {
            let travel = core.peers.travel_time([node].into_iter());
            let is_left = tried.is_some_and(|tried| tried.contains(&node));
            let timeout = if is_hurried && core.peers.is_failing(node) {
                timeout.min(HURRIED_LOOKUP + travel)
            } else if !is_conditional && is_left {
                // The client has left this node, whose disk may hang in reads, too.
                timeout.min(late_after(core, context, 0) + travel)
            } else {
                timeout
            };
            // The mark of this attempt covers the copy that the node may have.
            let liveness = if is_left && adds_marks { Liveness::Quiet } else { Liveness::Silent };
            // An uncertain condition may end as unknown, so it is worth the whole wait.
            let hurried_from = (!is_conditional).then_some(liveness);
            let answer = lookup(core, node, frame.clone(), hurried_from, timeout);
            answers.push(answer.map(move |it| (node, it)));
        }
        let Some((node, answer)) = answers.next().await else { break };
        let outcome = answer.as_ref().map(|(reply, _)| (reply.outcome, reply.actor, reply.counter));
        tracing::debug!(?outcome, "what another node knows of earlier attempts");
        let Ok((reply, state)) = answer else { continue };
        if matches!(reply.outcome, PutOutcome::Applied | PutOutcome::AppliedPerhapsTwice) {
            adopt(core, context, key, put_id, &reply, state).await?;
            dots.insert(Dot { actor: reply.actor, counter: reply.counter });
        }
        has_won |= reply.has_won;
        writers.note(node, reply.outcome, reply.forwarded_to);
    }
    let is_uncertain = !writers.certain.is_superset(&writers.possible) || dots.len() > 1;
    Ok(Earlier { is_uncertain, has_won })
}

/// The nodes that may have coordinated an earlier attempt.
struct Writers<'a> {
    possible: BTreeSet<NodeId>,
    /// The nodes that know whether they have applied it.
    certain: BTreeSet<NodeId>,
    /// The nodes that must name the receivers of a conditional put.
    forwarders: &'a [NodeId],
}

impl<'a> Writers<'a> {
    fn new(
        context: &Context,
        me: NodeId,
        is_conditional: bool,
        tried: Option<&'a [NodeId]>,
    ) -> Self {
        let members = context.view.membership.members().map(|it| it.member.id);
        let (possible, forwarders) = match tried.filter(|tried| tried.len() <= TRIED_MAX) {
            Some(tried) if !is_conditional => {
                (context.members.homes.iter().chain(tried).copied().chain([me]).collect(), &[][..])
            }
            Some(tried) => (tried.iter().copied().collect(), tried),
            None => (members.chain([me]).collect(), &[][..]),
        };
        Writers { possible, certain: BTreeSet::new(), forwarders }
    }

    fn note(&mut self, node: NodeId, outcome: PutOutcome, receivers: Option<Vec<NodeId>>) {
        if self.forwarders.contains(&node) {
            let Some(receivers) = receivers else { return };
            self.possible.extend(receivers);
        }
        if matches!(outcome, PutOutcome::Applied | PutOutcome::NotApplied) {
            self.certain.insert(node);
        }
    }
}

/// This node may have coordinated an earlier attempt as well. After a restart or a failed write it
/// does not know.
async fn lookup_here(
    core: &Core,
    context: &mut Context,
    key: &Key,
    new: &ToWrite,
    put_id: PutId,
) -> Result<PutOutcome, Failure> {
    let (key, place) = (key.clone(), context.place(core.cluster.me.id));
    let (attempt, conflict) = (new.attempt, new.facts.conflict);
    let begin = move |it: &Replica| it.begin_retry(&key, &place, conflict, put_id, attempt);
    match core.replica.read_without_delay(begin).await {
        Err(superseded @ WriteError::Superseded) => Err(refusal(core, context, &superseded)),
        Err(_) => Ok(PutOutcome::Unknown),
        Ok((outcome, copy)) => {
            if let Some(copy) = copy {
                depend_on(core, context, copy);
            }
            Ok(outcome)
        }
    }
}

/// Asks one node. A client waits, so a node that falters gets little time. One with the liveness
/// `hurried_from`, or a worse one, gets only [`HURRIED_LOOKUP`].
async fn lookup(
    core: &Core,
    node: NodeId,
    frame: Frame,
    hurried_from: Option<Liveness>,
    timeout: Duration,
) -> Result<(PutLookupReply, Bytes), PeerError> {
    let call = core.peers.call_with(node, Class::Foreground, frame, timeout, Patience::Suspicious);
    let travel = core.peers.travel_time([node].into_iter());
    let until = |least, liveness| async move {
        tokio::time::sleep(least + travel).await;
        core.peers.until(node, liveness).await;
        Err(PeerError::Unreachable("it hardly reacts".into()))
    };
    let answer = tokio::select! {
        biased;
        answer = call => answer,
        Some(error) = OptionFuture::from(hurried_from.map(|it| until(HURRIED_LOOKUP, it))) => error,
        error = until(SILENT_MIN, Liveness::Faltering) => error,
    }?;
    Ok((answer.message()?, answer.body))
}

/// Merges the state of a node that has applied the put.
async fn adopt(
    core: &Core,
    context: &mut Context,
    key: &Key,
    put_id: PutId,
    reply: &PutLookupReply,
    state: Bytes,
) -> Result<(), Failure> {
    let view = context.view.clone();
    let refuse = |message: String| failure(&view, FailureCode::Storage, message);
    let incoming =
        Incoming::verify(state, reply.stamp.1).map_err(|error| refuse(error.to_string()))?;
    merge_here(core, context, key, incoming).await.map_err(|error| refuse(error.to_string()))?;
    core.replica.remember(vec![(put_id, Dot { actor: reply.actor, counter: reply.counter })]);
    Ok(())
}

/// The failure of a put that was certainly not done.
pub(crate) fn refusal(core: &Core, context: &Context, error: &WriteError) -> Failure {
    failure(&context.view, error.code(), format!("node {}: {error}", core.cluster.me.id))
}
