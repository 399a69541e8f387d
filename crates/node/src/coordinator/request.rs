//! The context of a client's request, and the checks that all requests share.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_proto::{BucketProperties, Failure, FailureCode, Hops, PutId, Request};
use dynkv_replica::{
    env::ClusterTime,
    partitions::Members,
    put_ids::Attempt,
    record::{Key, Place},
};
use dynkv_ring::{NodeId, PartitionId, Position};
use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::Span;

use crate::{
    cluster::View,
    coordinator::{
        answer::Answer, queue::Queues, quorum::Quorum, scope::Demand, trace::Trace,
        write::own_copy::Basis,
    },
    core::Core,
    metrics::Operation,
    placement::{exchange, wanted::preference_list},
};

/// What a request is about.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    /// A home replica coordinates the request, or a fallback if no home replica is reachable.
    Key(&'a Bytes),
    /// Only a home replica can coordinate it, because the hints of a fallback are not sorted.
    Partition(u32),
    /// Any member coordinates it.
    Bucket,
}

/// The parts of a message by which a node checks, counts and forwards it.
pub(crate) struct Envelope<'a> {
    pub(crate) operation: Operation,
    pub(crate) bucket: &'a str,
    pub(crate) target: Target<'a>,
    pub(crate) timeout_ms: &'a mut u32,
    pub(crate) hops: &'a mut Hops,
    /// Whether the client wants to see the steps of the request.
    pub(crate) trace: bool,
    /// The id and the attempt, if the request is a conditional write.
    pub(crate) conditional: Option<(PutId, Attempt)>,
    /// Whether it begins or ends a turn, and changes nothing.
    pub(crate) is_turn: bool,
    /// Whether it asks for a turn, and this node is its client's first choice.
    pub(crate) may_yield: bool,
}

impl<'a> Envelope<'a> {
    /// That of a request without a trace, a condition or a turn.
    pub(super) fn new(
        operation: Operation,
        bucket: &'a str,
        target: Target<'a>,
        timeout_ms: &'a mut u32,
        hops: &'a mut Hops,
    ) -> Envelope<'a> {
        let conditional = None;
        Envelope {
            operation,
            bucket,
            target,
            timeout_ms,
            hops,
            trace: false,
            conditional,
            is_turn: false,
            may_yield: false,
        }
    }

    /// Whether it needs the right to write, and goes to the leader of its key.
    pub(crate) fn serves_write(&self) -> bool {
        self.is_write() || self.is_turn
    }

    pub(crate) fn is_write(&self) -> bool {
        matches!(self.operation, Operation::Put | Operation::Delete)
    }

    pub(crate) fn key(&self) -> Option<&Bytes> {
        if let Target::Key(key) = self.target { Some(key) } else { None }
    }

    /// The position of its key; zero if it has none.
    pub(super) fn position(&self) -> Position {
        self.key().map(|key| Position::of(self.bucket, key)).unwrap_or_default()
    }

    /// The partition of the request, whose key has this `position`; `None` if it does not exist.
    pub(super) fn partition(&self, view: &View, position: Position) -> Option<PartitionId> {
        let partitions = view.membership.partitions();
        match self.target {
            Target::Key(_) => Some(position.partition(partitions)),
            Target::Partition(id) => (id < partitions.get()).then_some(PartitionId(id)),
            Target::Bucket => None,
        }
    }
}

/// A client request that a node can coordinate or forward.
pub(crate) trait Coordinated: Request {
    fn envelope(&mut self) -> Envelope<'_>;

    /// Names the request in detailed logs.
    fn span(&self) -> Span;

    /// Coordinates the request on this node, and answers it.
    fn run(
        self,
        core: Arc<Core>,
        context: Context,
        body: Bytes,
        answer: Answer,
    ) -> impl Future<Output = ()> + Send;
}

/// The circumstances of one request.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) view: Arc<View>,
    /// See [`Envelope::position`].
    pub(crate) position: Position,
    /// See [`Envelope::partition`].
    pub(crate) partition: Option<PartitionId>,
    /// The members of its partition; none if there is no such partition. Replaced when the request
    /// starts over with the next members.
    pub(crate) members: Arc<Members>,
    pub(crate) properties: BucketProperties,
    pub(crate) demand: Demand,
    pub(crate) deadline: Instant,
    /// Whether another node has forwarded it.
    pub(crate) forwarded: bool,
    /// Whether it is a write that the client cannot repeat: see `write/once.rs`.
    pub(crate) is_once: bool,
    /// Whether the request changes a map with one life.
    pub(crate) has_one_life: bool,
    /// The home replicas that answered, but did not count, when the request last started over.
    pub(crate) sealed: Vec<NodeId>,
    /// The number of home replicas that have answered the read before a write.
    pub(crate) homes_read: u8,
    /// Since when a round of garbage collection keeps such a read from being stored.
    pub(crate) overtaken_at: Option<Instant>,
    /// The results of such reads, and the states with an earlier attempt of the write.
    pub(crate) bases: Vec<Basis>,
    /// Where requests wait until this node has time for them.
    pub(crate) queues: Arc<Queues>,
    /// The steps of the request, if the client wants to see them.
    pub(crate) trace: Trace,
}

impl Context {
    /// Whether this node may coordinate it. Even a home replica must enrol if its disk is new.
    pub(super) fn is_kept(&self, core: &Core) -> bool {
        !self.view.are_keepers_limited
            || self.partition.is_none_or(|it| core.partitions.look(it.0, |part| part.rules.keeps()))
    }

    pub(super) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// How `me` stores the key as its coordinator. A fallback on the host of a home replica stands
    /// in for that replica, because it would count for no other.
    pub(super) fn place(&self, me: NodeId) -> Place {
        let homes = &self.members.homes;
        match self.view.hosts.home_beside(me, homes) {
            Some(beside) if beside != me => {
                let others = homes.iter().copied().filter(|home| *home != beside);
                Place::Fallback([beside].into_iter().chain(others).collect())
            }
            _ => Place::of(homes, &me),
        }
    }

    /// Adds to the trace that `me` begins to coordinate the request.
    pub(super) fn note_coordination(&self, me: NodeId) {
        self.trace.add(me, || {
            let from = if self.forwarded { ", forwarded by another node" } else { "" };
            match self.members.homes.contains(&me) {
                true => format!("coordinates the request as a home replica{from}"),
                false => {
                    "coordinates the request as a fallback, because no home replica can be reached"
                        .into()
                }
            }
        });
    }

    /// Adds to the trace which replicas are late, and that the quorum is met. `done` is the text
    /// after the number of answers that count, such as "replicas have answered".
    pub(super) fn note_outcome(&self, me: NodeId, quorum: &Quorum<'_>, done: &str) {
        if !self.trace.is_on() {
            return;
        }
        for late in quorum.outstanding() {
            self.trace.add(late.node, || "has not answered yet, and need not".into());
        }
        let (got, need) = (quorum.got().replicas, quorum.need().replicas);
        self.trace.add(me, || format!("answers the client: {got} {done}, {need} are needed"));
    }
}

/// How long a request waits for the next members before it tries the known ones again: a few round
/// trips.
pub(super) const FOLLOW_PAUSE: Duration = Duration::from_millis(50);

/// Waits for the next members of a partition after some of the present ones were found `sealed`.
/// Returns whether there is time to try again.
pub(super) async fn wait_for_next_members(
    core: &Core,
    context: &mut Context,
    partition: PartitionId,
    sealed: Vec<NodeId>,
) -> bool {
    core.metrics.requests_restarted.inc();
    context.trace.add(core.cluster.me.id, || {
        "waits, because the partition gets other replicas, and starts over".into()
    });
    let mut changes = core.partitions.subscribe();
    let exchanges = sealed.iter().map(|other| exchange::agree(core, *other, partition));
    let until = context.deadline.min(Instant::now() + FOLLOW_PAUSE);
    drop(tokio::time::timeout_at(until, join_all(exchanges)).await);
    while core.partitions.members(partition).epoch == context.members.epoch {
        if tokio::time::timeout_at(until, changes.changed()).await.is_err() {
            break;
        }
    }
    context.sealed = sealed;
    follow_members(core, context, partition);
    Instant::now() < context.deadline
}

/// Lets a request that has waited go on with the present members of its partition.
pub(super) fn follow_members(core: &Core, context: &mut Context, partition: PartitionId) {
    let before = std::mem::replace(&mut context.members, core.partitions.members(partition));
    if before.epoch != context.members.epoch {
        context.sealed.clear();
    }
    // The next members may have joined since the request began, and their regions count.
    if !context.view.membership.regions().is_empty() {
        context.view = core.cluster.view();
    }
}

/// A refusal, with the digest of the view.
pub(super) fn failure(view: &View, code: FailureCode, message: String) -> Failure {
    Failure { view: view.digest, ..Failure::not_done(code, message) }
}

/// An unknown outcome, with the digest of the view.
pub(super) fn unknown(view: &View, code: FailureCode, message: String) -> Failure {
    Failure { view: view.digest, ..Failure::unknown(code, message) }
}

/// The time of the cluster, for a request that depends on it.
pub(super) fn cluster_time(core: &Core, view: &View) -> Result<ClusterTime, Failure> {
    core.now().ok_or_else(|| {
        let message = format!(
            "node {} has not heard the clock of another machine yet, so it cannot tell when values expire: try again, or see `dyn status`",
            core.cluster.me.id
        );
        failure(view, FailureCode::Stale, message)
    })
}

/// Checks the key of a request. It must be that of its [`Envelope`], whose position is known.
pub(super) fn checked_key(context: &Context, bucket: String, key: Bytes) -> Result<Key, Failure> {
    let view = &context.view;
    if key.is_empty() {
        return Err(failure(
            view,
            FailureCode::Invalid,
            "the key is empty: give it at least one byte".into(),
        ));
    }
    Ok(Key::with_position(context.position, bucket, key, view.membership.partitions()))
}

/// The bucket's properties after the overrides of a request (`set`), checked against the cluster's
/// n. Quorums may exceed the number of home replicas, because the next epoch may have more of them.
pub(super) fn effective_properties(
    context: &Context,
    set: impl Fn(&mut BucketProperties),
) -> Result<BucketProperties, Failure> {
    let n = context.view.membership.replicas().max(context.members.homes.len() as u8);
    let (mut properties, mut capped) = (context.properties.clone(), context.properties.capped(n));
    set(&mut capped);
    capped.check(n).map_err(|it| failure(&context.view, FailureCode::Invalid, it.to_string()))?;
    set(&mut properties);
    Ok(properties)
}

/// Whether both members are declared to run on one host, and so may fail together.
pub(super) fn share_host(view: &View, one: &NodeId, other: &NodeId) -> bool {
    let members = view.membership.member(one).zip(view.membership.member(other));
    members.is_some_and(|(one, other)| one.member.shares_host_with(&other.member))
}

/// The preference list after the home replicas, without this node.
///
/// It has one reachable node of each host that can add to a [`Quorum`]. If quorums count nodes,
/// the fallbacks on the host of a reachable home replica come last.
pub(super) fn fallbacks(core: &Core, context: &Context, key: &Key) -> VecDeque<NodeId> {
    let Context { view, members, .. } = context;
    let (me, homes) = (core.cluster.me.id, &members.homes);
    let is_up = |id: &NodeId| *id == me || core.peers.is_reachable(*id);
    let mut taken: BTreeSet<_> = homes.iter().chain([&me]).map(|id| view.hosts.of(*id)).collect();
    let mut list = preference_list(view, key.partition);
    list.retain(|id| match is_up(id) {
        true => taken.insert(view.hosts.of(*id)),
        // It may be reachable by the time it is needed.
        false => !taken.contains(&view.hosts.of(*id)),
    });
    list.sort_by_cached_key(|id| {
        homes.iter().any(|home| share_host(view, id, home) && is_up(home))
    });
    list.into()
}
