//! Requests of operators about nodes and membership: status, metrics, hints and changes.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Blob, ContextToken, Create, CreateReply, Digest, DrainHintsReply, FailureCode, Frame,
    HintsReply, Message, MetricsReply, NodeInfo, ProposeReply, StatusReply,
};
use dynkv_ring::{Change, Entry, History, NodeId, Plan};
use tokio::time::{Instant, timeout_at};

use crate::Error;
use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target, attempt_error, read_reply};
use crate::data::get::Get;
use crate::inner::{Inner, deadline};

/// The node to which a request goes.
#[derive(Clone, Debug)]
pub(crate) enum Recipient {
    AnyNode,
    Node(NodeId),
    Address(String),
}

/// Sends a request that is not about a key.
pub(crate) async fn ask<M: Message, T: Send>(
    inner: &Arc<Inner>,
    recipient: &Recipient,
    retry: RetryPolicy,
    deadline: Instant,
    request: &M,
    read: impl Fn(&Frame) -> Result<Answer<T>, AttemptError> + Send,
) -> Result<T, Error> {
    let frame = Frame::new(request, Bytes::new());
    let target = match recipient {
        Recipient::AnyNode => Target::Any,
        Recipient::Node(node) => {
            let view = inner.view();
            if view.node(node).is_none() && !inner.pool.nodes().contains(node) {
                if view.membership().member(node).is_some() {
                    let message = format!("the address of {node} is not known");
                    return Err(Error::Connect { message });
                }
                let known: Vec<_> = view.nodes().map(|info| info.id.to_string()).collect();
                let message = format!(
                    "there is no node {node} in the cluster: use one of {}",
                    known.join(", ")
                );
                return Err(Error::refused(FailureCode::Invalid, message));
            }
            Target::Node(*node)
        }
        Recipient::Address(address) => {
            let late = || Error::Connect {
                message: inner.pool.pending_lookup(address).unwrap_or_else(|| {
                    format!("{address}: no connection in time: check that the node runs")
                }),
            };
            let (node, connection) = timeout_at(deadline, inner.pool.connection_at(address))
                .await
                .map_err(|_| late())?
                .map_err(|message| Error::Connect { message })?;
            let left = deadline.saturating_duration_since(Instant::now());
            let answered =
                connection.call(Class::Foreground, frame, left).await.map_err(attempt_error);
            return answered.and_then(|frame| read(&frame)).map(|answer| answer.value).map_err(
                |error| {
                    let mut attempts = Attempts::new(retry);
                    attempts.record(node, error);
                    attempts.into_error()
                },
            );
        }
    };
    let preferred = match (target, retry) {
        (Target::Any, RetryPolicy::Once) => node_with_peer(inner, deadline).await,
        _ => None,
    };
    let routing = Routing {
        target,
        preferred,
        retry,
        class: Class::Foreground,
        deadline,
        repeat_after: None,
        trace: None,
    };
    let answer = inner.call(routing, |_, _| frame.clone(), read).await;
    if let (Err(Error::Connect { .. }), Target::Node(node)) = (&answer, target)
        && let Some(problem) = inner.pool.refusal(node)
    {
        return Err(match problem {
            dynkv_net::ConnectError::Protocol { .. } => {
                Error::Protocol { node, message: problem.to_string() }
            }
            problem => Error::Certificate { node, problem: Box::new(problem) },
        });
    }
    match (answer, target) {
        (Err(Error::Connect { message }), Target::Node(node)) => {
            let message = message.replacen("no node can be", &format!("node {node} cannot be"), 1);
            Err(Error::Connect { message: message.replacen("the nodes run", "it runs", 1) })
        }
        (answer, _) => answer,
    }
}

/// A member that has just reached another one. A member that is cut off would accept a change, too,
/// but could not pass it on.
async fn node_with_peer(inner: &Arc<Inner>, deadline: Instant) -> Option<NodeId> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let view = inner.view();
    if view.membership().members().len() < 3 || view.membership().replicas() < 2 {
        return None;
    }
    let limit = TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 4);
    let get = Get::new(inner.clone(), "dynkv".into(), "probe".into()).r(2).pr(2).timeout(limit);
    ContextToken::decode(get.await.ok()?.context.as_bytes()).ok()?.fastest
}

/// Implements `IntoFuture`, `timeout` and `Debug` for a request builder with a `run` method.
macro_rules! into_future {
    ($type:ident -> $output:ty) => {
        impl IntoFuture for $type {
            type Output = Result<$output, Error>;
            type IntoFuture = Pin<Box<dyn Future<Output = Result<$output, Error>> + Send>>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.run())
            }
        }

        impl $type {
            /// The time limit. Default: [`Options::timeout`](crate::Options::timeout).
            pub fn timeout(mut self, timeout: Duration) -> $type {
                self.timeout = Some(timeout);
                self
            }
        }

        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($type))
                    .field("recipient", &self.recipient)
                    .finish_non_exhaustive()
            }
        }
    };
}

/// A request for a node's status. Created by [`Client::status`](crate::Client::status) and
/// [`Client::status_at`](crate::Client::status_at); await it to send it.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let status = client.status("n1".parse()?).await?;
/// if !status.serving {
///     println!("{} does not serve: {}", status.node.id, status.reason);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Status {
    is_brief: bool,
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

pub(crate) use into_future;

into_future!(Status -> StatusReply);

impl Status {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Status {
        Status { inner, is_brief: false, recipient: Recipient::Node(node), timeout: None }
    }

    pub(crate) fn at(inner: Arc<Inner>, address: String) -> Status {
        Status { inner, is_brief: false, recipient: Recipient::Address(address), timeout: None }
    }

    /// Lets the node leave out the peers that are connected and not suspected.
    pub fn brief(self, is_brief: bool) -> Status {
        Status { is_brief, ..self }
    }

    async fn run(self) -> Result<StatusReply, Error> {
        let request = dynkv_proto::Status { reserved: self.is_brief.into() };
        let read = |frame: &Frame| {
            let reply: StatusReply = read_reply(frame)?;
            let view = reply.view;
            Ok(Answer::new(reply, view))
        };
        let deadline = deadline(&self.inner, self.timeout);
        ask(&self.inner, &self.recipient, RetryPolicy::Read, deadline, &request, read).await
    }
}

/// A request for a node's metrics. Created by [`Client::metrics`](crate::Client::metrics); await it
/// to send it.
///
/// The answer is OpenMetrics text, as `dyn metrics` prints it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Metrics {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(Metrics -> String);

impl Metrics {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Metrics {
        Metrics { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<String, Error> {
        let request = dynkv_proto::Metrics { reserved: 0 };
        let read = |frame: &Frame| {
            let reply: MetricsReply = read_reply(frame)?;
            Ok(Answer::new(reply.text, Digest::default()))
        };
        let deadline = deadline(&self.inner, self.timeout);
        ask(&self.inner, &self.recipient, RetryPolicy::Read, deadline, &request, read).await
    }
}

/// A request for the hints that a node keeps. Created by [`Client::hints`](crate::Client::hints);
/// await it to send it.
///
/// The answer contains totals for all targets. To get single hints as well, name a
/// [target](Hints::target).
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let kept = client.hints("n1".parse()?).await?;
/// for totals in &kept.totals {
///     println!("{} keeps {} hints for {}", kept.node, totals.hints, totals.target);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Hints {
    inner: Arc<Inner>,
    recipient: Recipient,
    target: Option<NodeId>,
    after: Option<u64>,
    limit: u32,
    timeout: Option<Duration>,
}

into_future!(Hints -> HintsReply);

impl Hints {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Hints {
        Hints {
            inner,
            recipient: Recipient::Node(node),
            target: None,
            after: None,
            limit: 100,
            timeout: None,
        }
    }

    /// Also lists the hints for this node, oldest first.
    pub fn target(mut self, target: NodeId) -> Hints {
        self.target = Some(target);
        self
    }

    /// Lists only hints after this [`sequence`](dynkv_proto::HintEntry::sequence). For the next
    /// page, give that of the last hint.
    pub fn after(mut self, sequence: u64) -> Hints {
        self.after = Some(sequence);
        self
    }

    /// The maximum number of hints to list. Default: 100. Nodes list at most 1000 in one answer.
    pub fn limit(mut self, limit: u32) -> Hints {
        self.limit = limit;
        self
    }

    async fn run(self) -> Result<HintsReply, Error> {
        let Hints { inner, recipient, target, after, limit, timeout } = self;
        let request = dynkv_proto::Hints { target, after, limit };
        let read =
            |frame: &Frame| Ok(Answer::new(read_reply::<HintsReply>(frame)?, Digest::default()));
        ask(&inner, &recipient, RetryPolicy::Read, deadline(&inner, timeout), &request, read).await
    }
}

/// A request to deliver hints now. Created by [`Client::drain_hints`](crate::Client::drain_hints);
/// await it to send it.
///
/// The answer comes when the delivery starts, and contains the number of hints to deliver. Use
/// [`Client::hints`](crate::Client::hints) to see how many are left.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct DrainHints {
    inner: Arc<Inner>,
    recipient: Recipient,
    target: Option<NodeId>,
    timeout: Option<Duration>,
}

into_future!(DrainHints -> DrainHintsReply);

impl DrainHints {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> DrainHints {
        DrainHints { inner, recipient: Recipient::Node(node), target: None, timeout: None }
    }

    /// Delivers only the hints for this node. Default: all hints.
    pub fn target(mut self, target: NodeId) -> DrainHints {
        self.target = Some(target);
        self
    }

    async fn run(self) -> Result<DrainHintsReply, Error> {
        let DrainHints { inner, recipient, target, timeout } = self;
        let request = dynkv_proto::DrainHints { target };
        let read = |frame: &Frame| {
            Ok(Answer::new(read_reply::<DrainHintsReply>(frame)?, Digest::default()))
        };
        // It may be sent twice like a read: a second start has no further effect.
        ask(&inner, &recipient, RetryPolicy::Read, deadline(&inner, timeout), &request, read).await
    }
}

/// The founding of a cluster. Created by [`Client::create_cluster`](crate::Client::create_cluster);
/// await it to found the cluster.
///
/// A cluster is founded at most once: if one of the nodes belongs to a founding already, the
/// request is refused with [`FailureCode::Founded`]. If the outcome is [unknown](Error::Unknown),
/// repeat it. That completes the founding, or shows that the cluster is founded.
#[derive(Clone)]
#[must_use = "a cluster is only founded when this is awaited"]
pub struct CreateCluster {
    inner: Arc<Inner>,
    recipient: Recipient,
    request: Create,
    timeout: Option<Duration>,
}

into_future!(CreateCluster -> CreateReply);

impl CreateCluster {
    pub(crate) fn new(inner: Arc<Inner>, address: String, request: Create) -> CreateCluster {
        CreateCluster { inner, recipient: Recipient::Address(address), request, timeout: None }
    }

    async fn run(self) -> Result<CreateReply, Error> {
        let CreateCluster { inner, recipient, request, timeout } = self;
        let read = |frame: &Frame| {
            let reply: CreateReply = read_reply(frame)?;
            let view = reply.view;
            Ok(Answer::new(reply, view))
        };
        let deadline = deadline(&inner, timeout);
        let reply = ask(&inner, &recipient, RetryPolicy::Once, deadline, &request, read).await?;
        inner.pool.set_founding(reply.founding);
        Ok(reply)
    }
}

/// A proposed change of the membership history. Created by
/// [`Client::propose`](crate::Client::propose); await it to send it.
///
/// One node adds the change to its history, and the others learn it by gossip. The result is the
/// new entry. If the outcome is [unknown](Error::Unknown), call
/// [`Client::refresh`](crate::Client::refresh) and look at the history before you propose the
/// change again.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use dynkv_client::proto::BucketChange;
///
/// let mut change = BucketChange::new("sessions");
/// change.set("conflict", "lww")?;
/// client.propose(change.to_change(), vec![]).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a change is only proposed when it is awaited"]
pub struct Propose {
    inner: Arc<Inner>,
    recipient: Recipient,
    change: Change,
    nodes: Vec<NodeInfo>,
    expect: Option<Digest>,
    timeout: Option<Duration>,
}

into_future!(Propose -> Entry);

impl Propose {
    pub(crate) fn new(inner: Arc<Inner>, change: Change, nodes: Vec<NodeInfo>) -> Propose {
        Propose { inner, recipient: Recipient::AnyNode, change, nodes, expect: None, timeout: None }
    }

    /// Sends the change to this node. Default: any member.
    pub fn to(mut self, node: NodeId) -> Propose {
        self.recipient = Recipient::Node(node);
        self
    }

    /// Makes the change only if the node's history has this digest. Otherwise it is refused with
    /// [`FailureCode::HistoryMoved`]. Default: no condition.
    pub fn expect(mut self, history: Digest) -> Propose {
        self.expect = Some(history);
        self
    }

    async fn run(self) -> Result<Entry, Error> {
        let Propose { inner, recipient, change, nodes, expect, timeout } = self;
        let entries = commit(&inner, &recipient, vec![change], nodes, expect, timeout).await?;
        entries.into_iter().next().ok_or_else(|| Error::Unknown {
            code: None,
            node: None,
            put_id: None,
            message: "a node confirmed the change without its entry: look at the history".into(),
        })
    }
}

/// The changes of a plan. Created by [`Client::apply`](crate::Client::apply); await it to send
/// them.
///
/// One node adds all changes to its history, or none. If its history is not the one for which the
/// plan was made, it refuses them with [`FailureCode::HistoryMoved`]. Changes that another node
/// accepts at the same moment also take effect.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use dynkv_client::ring::{Change, Plan};
///
/// let view = client.view();
/// let place = Change::Place { node: "n1".parse()?, zone: "eu-a".into(), host: String::new() };
/// let plan = Plan::new(view.history(), [place])?;
/// if plan.moves().is_empty() && plan.warnings().is_empty() {
///     client.apply(&plan, vec![]).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "changes are only proposed when they are awaited"]
pub struct Apply {
    inner: Arc<Inner>,
    recipient: Recipient,
    changes: Vec<Change>,
    nodes: Vec<NodeInfo>,
    expect: Digest,
    timeout: Option<Duration>,
}

into_future!(Apply -> Vec<Entry>);

impl Apply {
    pub(crate) fn new(inner: Arc<Inner>, plan: &Plan, nodes: Vec<NodeInfo>) -> Apply {
        let expect = Digest(u128::from_be_bytes(plan.history_digest()));
        Apply {
            inner,
            recipient: Recipient::AnyNode,
            changes: plan.changes().to_vec(),
            nodes,
            expect,
            timeout: None,
        }
    }

    /// Sends the changes to this node. Default: any member.
    pub fn to(mut self, node: NodeId) -> Apply {
        self.recipient = Recipient::Node(node);
        self
    }

    async fn run(self) -> Result<Vec<Entry>, Error> {
        let Apply { inner, recipient, changes, nodes, expect, timeout } = self;
        commit(&inner, &recipient, changes, nodes, Some(expect), timeout).await
    }
}

/// Makes a node add changes to the history, and merges the new entries into the client's view.
async fn commit(
    inner: &Arc<Inner>,
    recipient: &Recipient,
    changes: Vec<Change>,
    nodes: Vec<NodeInfo>,
    expect: Option<Digest>,
    timeout: Option<Duration>,
) -> Result<Vec<Entry>, Error> {
    // The node replaces the time and the issuer.
    let issuer = NodeId::try_from("client").expect("a valid node id");
    let blob = |change| Entry::new(0, issuer, change).map(|entry| entry.to_bytes().into());
    let blobs = changes.into_iter().map(blob).collect::<Result<Vec<Blob>, _>>();
    let mut blobs = blobs.map_err(|error| Error::refused(FailureCode::Invalid, error))?.into_iter();
    let Some(entry) = blobs.next() else {
        return Err(Error::refused(
            FailureCode::Invalid,
            "the proposal contains no change: add one",
        ));
    };
    let request =
        dynkv_proto::Propose { entry, nodes: nodes.clone(), more: blobs.collect(), expect };
    let read = |frame: &Frame| {
        let reply: ProposeReply = read_reply(frame)?;
        let entries =
            std::iter::once(&reply.entry).chain(&reply.more).map(|blob| Entry::from_bytes(blob));
        let entries = entries.collect::<Result<Vec<Entry>, _>>().map_err(|error| {
            AttemptError::NoAnswer(format!("its answer cannot be read ({error})"))
        })?;
        Ok(Answer::new(entries, reply.view))
    };
    let entries =
        ask(inner, recipient, RetryPolicy::Once, deadline(inner, timeout), &request, read).await?;
    let mut history = History::new();
    let fits = entries.iter().all(|entry| history.insert(entry.clone()).is_ok());
    let known = fits.then(|| inner.update_view(|view| view.with(&history, nodes)));
    if !matches!(known, Some(Ok(_))) {
        tracing::warn!("the confirmed changes cannot be merged into the client's history");
    }
    Ok(entries)
}
