//! Which nodes can answer a request, and how one of them is asked.

use std::time::Duration;

use dynkv_net::slack::slack;
use dynkv_net::{CallError, Class, Connection};
use dynkv_proto::{
    Digest, Failure, FailureCode, Frame, Message, NodeInfo, Scope, TraceStep, are_keepers_limited,
    kinds,
};
use dynkv_ring::{NodeId, PartitionId, Status};
use tokio::time::Instant;

use crate::calls::attempts::{AttemptError, RetryPolicy};
use crate::calls::health::Reach;
use crate::calls::hosts;
use crate::calls::redirects::Routes;
use crate::calls::waiting::{Time, Work};
use crate::inner::Inner;
use crate::view::ClusterView;
use crate::{Error, Trace};

/// The time to wait for a connection while other nodes can be asked.
const CONNECT_PATIENCE: Duration = Duration::from_millis(100);

/// The nodes that can answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The home replicas of a partition. All other nodes forward to one of them.
    Partition(PartitionId),
    /// The same nodes, but the home replicas in the order of the ring instead of by latency, and
    /// sick ones last. So all clients choose alike, also after the first home replica has failed.
    Leader(PartitionId),
    /// Any node.
    Any,
    /// Only this node.
    Node(NodeId),
}

/// A group of candidates. The second group is asked only after the first has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// Nodes that can answer the request themselves.
    Direct,
    /// Nodes that forward the request to a home replica.
    Forwarding,
}

/// Where a request may go, how often, and until when.
#[derive(Clone, Debug)]
pub(crate) struct Routing {
    pub(crate) target: Target,
    /// The node to ask first, if it is a candidate and in good health. In place of a leader, it is
    /// [always](Routing::turn_at) the first.
    pub(crate) preferred: Option<NodeId>,
    pub(crate) retry: RetryPolicy,
    pub(crate) class: Class,
    pub(crate) deadline: Instant,
    /// Until this moment, no attempt follows one that may have been carried out.
    pub(crate) repeat_after: Option<Instant>,
    /// Where the steps are recorded, if the caller wants to see them.
    pub(crate) trace: Option<Trace>,
}

impl Routing {
    /// The node that has given the turn which this request ends.
    pub(crate) fn turn_at(&self) -> Option<NodeId> {
        self.preferred.filter(|_| matches!(self.target, Target::Leader(_)))
    }
}

/// A decoded successful answer.
pub(crate) struct Answer<T> {
    pub(crate) value: T,
    /// The digest of the responder's history; zero if the answer contains none.
    pub(crate) view: Digest,
    /// The node that coordinated the request, if it was forwarded.
    pub(crate) coordinator: Option<NodeId>,
    /// The steps of the request, if it asked for them.
    pub(crate) trace: Vec<TraceStep>,
    /// Whether the node has reached too few replicas, so that another node may do better.
    pub(crate) is_partial: bool,
}

impl<T> Answer<T> {
    /// An answer of the node that was asked.
    pub(crate) fn new(value: T, view: Digest) -> Answer<T> {
        Answer { value, view, coordinator: None, trace: Vec::new(), is_partial: false }
    }
}

impl Inner {
    /// The nodes of one tier, best first.
    ///
    /// Starts to connect to all home replicas, so that later requests find open connections.
    pub(crate) fn candidates(
        &self,
        view: &ClusterView,
        routing: &Routing,
        tier: Tier,
    ) -> Vec<(NodeId, Reach)> {
        match (routing.target, tier) {
            (Target::Node(node), Tier::Direct) => vec![(node, self.pool.reach(node))],
            (Target::Any, Tier::Direct) => {
                let mut nodes: Vec<NodeId> =
                    view.membership().members().map(|state| state.member.id).collect();
                if nodes.is_empty() {
                    nodes = self.pool.nodes();
                    nodes.extend(view.nodes().map(|info| info.id));
                    nodes.sort_unstable();
                    nodes.dedup();
                }
                self.rank_by_host(view, nodes, routing.preferred)
            }
            (Target::Node(_) | Target::Any, Tier::Forwarding) => Vec::new(),
            (Target::Partition(partition) | Target::Leader(partition), Tier::Direct) => {
                let homes = &*self.first_choices(view, partition);
                // Each client has its own redirects, but all must reach the same leader.
                let Routes { direct, forwarding } = match routing.target {
                    Target::Leader(_) => Routes { direct: homes.to_vec(), forwarding: Vec::new() },
                    _ => self.redirects.lock().routes(partition, homes, Instant::now()),
                };
                // A leader is worth a long way, unlike the node that has read a write's context.
                let is_plain = matches!(routing.retry, RetryPolicy::Put | RetryPolicy::AtMostOnce);
                let preferred = routing.preferred.filter(|node| {
                    direct.contains(node) && (!is_plain || self.pool.distance(*node).is_zero())
                });
                let mut nodes = match routing.target {
                    Target::Leader(_) => self.sick_last(direct),
                    _ => self.rank(direct, preferred),
                };
                self.near_first(view, &mut nodes, matches!(routing.target, Target::Leader(_)));
                if let Some(first) = routing.turn_at() {
                    nodes.retain(|(node, _)| *node != first);
                    nodes.insert(0, (first, self.pool.reach(first)));
                }
                if !forwarding.is_empty() {
                    nodes.extend(self.rank(forwarding, None));
                }
                for (node, reach) in &nodes {
                    if *reach != Reach::Up
                        && homes.contains(node)
                        && let Some(info) = view.node(node)
                    {
                        self.pool.connect_in_background(*node, &info.address);
                    }
                }
                nodes
            }
            (Target::Partition(partition) | Target::Leader(partition), Tier::Forwarding) => {
                let homes = self.first_choices(view, partition);
                let mut others = view.ring().preference_list(partition);
                // They are not on the ring, but serve until their partitions have moved.
                let leaving = view.membership().members().filter(|it| it.status == Status::Leaving);
                others.extend(leaving.map(|state| state.member.id));
                others.retain(|node| !homes.contains(node));
                let mut others = self.rank_by_host(view, others, None);
                // The rest can forward a request, but cannot stand in for the home replicas.
                if are_keepers_limited(view.membership()) {
                    let fallbacks = view.membership().fallbacks(partition);
                    others.sort_by_key(|(node, reach)| {
                        (*reach == Reach::Down, !fallbacks.contains(node))
                    });
                }
                others
            }
        }
    }

    fn sick_last(&self, nodes: Vec<NodeId>) -> Vec<(NodeId, Reach)> {
        let mut nodes: Vec<_> =
            nodes.into_iter().map(|node| (node, self.pool.reach(node))).collect();
        self.health.lock().put_leader_first(&mut nodes, Instant::now());
        nodes
    }

    fn rank(&self, nodes: Vec<NodeId>, preferred: Option<NodeId>) -> Vec<(NodeId, Reach)> {
        let mut nodes: Vec<_> =
            nodes.into_iter().map(|node| (node, self.pool.reach(node))).collect();
        let distance = |node| self.pool.distance(node);
        self.health.lock().rank(&mut nodes, preferred, distance, Instant::now());
        nodes
    }

    /// Like [`rank`](Inner::rank), for nodes that may share hosts.
    fn rank_by_host(
        &self,
        view: &ClusterView,
        nodes: Vec<NodeId>,
        preferred: Option<NodeId>,
    ) -> Vec<(NodeId, Reach)> {
        let mut nodes = self.rank(nodes, preferred);
        let first = nodes.first().map(|(first, _)| *first).filter(|it| Some(*it) == preferred);
        let host_of = |id: &NodeId| view.membership().member(id)?.member.host_name();
        let (health, now) = (self.health.lock(), Instant::now());
        let is_sick =
            |(id, reach): &(NodeId, Reach)| *reach == Reach::Down || health.is_suspect(*id, now);
        hosts::take_in_turn(&mut nodes, host_of, is_sick);
        drop(health);
        self.near_first(view, &mut nodes, false);
        nodes.sort_by_key(|(id, _)| Some(*id) != first);
        nodes
    }

    /// Returns an error unless the cluster has been founded.
    ///
    /// The client may have connected before that, so an empty view is refreshed first.
    pub(crate) async fn ensure_founded(&self, deadline: Instant) -> Result<(), Error> {
        if !self.view().membership().is_founded() {
            self.refresh(None, deadline).await?;
        }
        if self.view().membership().is_founded() {
            return Ok(());
        }
        let message = format!(
            "no node that answers belongs to cluster '{}' yet: `dyn status` shows what each waits for",
            self.cluster
        );
        Err(Error::refused(FailureCode::NotServing, message))
    }

    /// Returns a connection to `node`. If other nodes can be asked, it must not take long.
    pub(crate) async fn connect(
        &self,
        view: &ClusterView,
        node: NodeId,
        routing: &Routing,
        limit: Duration,
    ) -> Result<Connection, AttemptError> {
        let limit = match routing.target {
            Target::Node(_) => limit,
            Target::Any | Target::Partition(_) | Target::Leader(_) => {
                limit.min(CONNECT_PATIENCE + slack())
            }
        };
        let info = view.node(&node);
        if let Some(Err(too_old)) = info.map(NodeInfo::check_release) {
            // With this code the client refreshes its view, and so learns of an upgrade.
            let failure = Failure::not_done(FailureCode::NotServing, too_old.to_string());
            return Err(AttemptError::Failure(failure));
        }
        let address = info.map(|info| info.address.as_str());
        self.pool.connection(node, address, limit).await.map_err(AttemptError::NotSent)
    }

    /// Sends a request to one node.
    pub(crate) async fn ask(
        &self,
        connection: Connection,
        node: NodeId,
        routing: &Routing,
        limit: Duration,
        frame: Frame,
    ) -> Result<Frame, AttemptError> {
        let asked_at = Instant::now();
        let left = limit.min(routing.deadline.saturating_duration_since(asked_at));
        let may_lack_scope = Scope::is_required(frame.kind);
        let frame = connection.call(routing.class, frame, left).await.map_err(attempt_error)?;
        if frame.kind == kinds::FAILURE {
            let mut failure: Failure = frame.message().map_err(unreadable)?;
            // The client has not heard of a change of n yet, and must refresh its view.
            if may_lack_scope
                && failure.code == FailureCode::Forbidden
                && failure.view != Digest::default()
            {
                failure.code = FailureCode::NotHome;
            }
            return Err(AttemptError::Failure(failure));
        }
        let now = Instant::now();
        let mut health = self.health.lock();
        health.answered(node, Work::of(routing.retry), now - asked_at, now);
        if connection.is_direct() {
            health.set_direct(node);
        }
        Ok(frame)
    }

    /// Why a request goes to `node`, for its trace.
    pub(crate) fn reason(&self, view: &ClusterView, node: NodeId, routing: &Routing) -> String {
        let (Target::Partition(partition) | Target::Leader(partition)) = routing.target else {
            return "by name".into();
        };
        if !view.ring().homes(partition).contains(&node) {
            return "which is no home replica of the key, and forwards the request to one".into();
        }
        if routing.preferred == Some(node) {
            return "the home replica that answered first when the key was read".into();
        }
        match self.health.lock().latency(node) {
            Some(latency) => {
                let latency_ms = latency.as_secs_f64() * 1000.0;
                format!("a home replica that usually answers within {latency_ms:.1} ms")
            }
            None => "the first home replica to which there is a connection".into(),
        }
    }

    /// Records what an answer of `node` says about the view and about forwarding.
    pub(crate) fn note_answer<T>(
        &self,
        node: NodeId,
        routing: &Routing,
        answer: &Answer<T>,
        time: Time,
    ) {
        self.note_digest(node, answer.view);
        if answer.is_partial {
            return self.note_problem(node, time);
        }
        if let Target::Partition(partition) | Target::Leader(partition) = routing.target
            && answer.coordinator.is_some()
        {
            let now = Instant::now();
            self.redirects.lock().answered(partition, node, answer.coordinator, now);
        }
    }

    /// Makes other nodes the better choice for a while if `error` shows that `node` has a problem.
    pub(crate) fn note_error(&self, node: NodeId, error: &AttemptError, time: Time) {
        use FailureCode::{Late, NoAnswer, NotServing, Overloaded, Quorum, Storage, Timeout};
        match error {
            AttemptError::NotSent(_) | AttemptError::NoAnswer(_) => self.note_problem(node, time),
            AttemptError::Damaged(_) => self.note_problem(node, Time::Enough),
            AttemptError::Failure(failure) => match failure.code {
                Late => self.doubt_time(),
                NotServing => self.note_problem(node, Time::Enough),
                Storage => {
                    self.health.lock().doubts.disk_failed(node, Instant::now());
                    self.note_problem(node, Time::Enough);
                }
                Quorum | Timeout | Overloaded | NoAnswer => self.note_problem(node, time),
                _ => {}
            },
        }
    }

    fn note_problem(&self, node: NodeId, time: Time) {
        self.health.lock().failed(node, time, Instant::now());
        self.redirects.lock().failed(node);
    }
}

pub(crate) fn attempt_error(error: CallError) -> AttemptError {
    match error {
        // Every node has this limit, so the request must not be retried.
        CallError::TooLarge { .. } => {
            AttemptError::Failure(Failure::not_done(FailureCode::TooLarge, error.to_string()))
        }
        // The node or the connection is too busy.
        CallError::Busy { .. } | CallError::NotSentInTime { .. } => {
            AttemptError::Failure(Failure::not_done(FailureCode::Overloaded, error.to_string()))
        }
        CallError::TimedOut { timeout_ms, .. } => {
            AttemptError::NoAnswer(format!("no answer within {timeout_ms} ms"))
        }
        CallError::Lost { reason, .. } => {
            AttemptError::NoAnswer(format!("the connection was lost ({reason})"))
        }
        error if error.is_not_sent() => AttemptError::NotSent(error.to_string()),
        error => AttemptError::NoAnswer(error.to_string()),
    }
}

/// Decodes an answer, which may be a failure.
pub(crate) fn read_reply<M: Message>(frame: &Frame) -> Result<M, AttemptError> {
    if frame.kind == kinds::FAILURE {
        return Err(AttemptError::Failure(frame.message().map_err(unreadable)?));
    }
    frame.message().map_err(unreadable)
}

fn unreadable(error: dynkv_proto::DecodeError) -> AttemptError {
    AttemptError::NoAnswer(format!("its answer cannot be read ({error})"))
}
