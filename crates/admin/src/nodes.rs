//! The nodes that a report asks, and their answers.

use std::collections::BTreeSet;
use std::future::{IntoFuture, pending};
use std::time::Duration;

use dynkv_client::net::slack::slack;
use dynkv_client::net::{CertificateError, ConnectError};
use dynkv_client::proto::{FailureCode, Holdings, NodeInfo, PeerStatus, RunState, StatusReply};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterView, Error, net};
use futures_util::future::{BoxFuture, FutureExt, Shared, join_all, select_ok};
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::AdminError;
use crate::text::{self, count};

/// How long a node may take to answer a question about itself. A node that is up answers sooner;
/// waiting longer for one that is down would only delay the rest of the answer.
pub const ANSWER_WITHIN: Duration = Duration::from_millis(2500);

/// How long to wait for a node that another node reports as down. If it is up after all, it answers
/// within this time.
const DOWN_ANSWER_WITHIN: Duration = Duration::from_millis(400);

/// The time limit of the second request to a node that did not answer. It only returns the reason,
/// which the client knows already.
pub(crate) const REASON_WITHIN: Duration = Duration::from_millis(10);

/// How many nodes are asked which nodes are down.
const WITNESSES_MAX: usize = 4;

/// How often [`late_after_change`] asks the nodes.
const CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// [`late_after_change`] does not wait for nodes that take longer than this to answer.
const CHANGE_ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// The answer of one node.
#[derive(Clone, Debug, Serialize)]
pub struct NodeAnswer<T> {
    /// The node.
    pub node: NodeId,
    /// Its answer, or why there is none.
    #[serde(flatten, serialize_with = "crate::report::answer", bound = "T: Serialize")]
    pub answer: Result<T, Error>,
}

impl<T> NodeAnswer<T> {
    /// The node and its answer, if there is one.
    pub fn answered(&self) -> Option<(NodeId, &T)> {
        Some((self.node, self.answer.as_ref().ok()?))
    }

    /// Converts the answer.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> NodeAnswer<U> {
        NodeAnswer { node: self.node, answer: self.answer.map(convert) }
    }

    /// Like [`map`](NodeAnswer::map), but keeps this answer.
    pub fn with<U>(&self, convert: impl FnOnce(&T) -> U) -> NodeAnswer<U> {
        NodeAnswer {
            node: self.node,
            answer: self.answer.as_ref().map(convert).map_err(Error::clone),
        }
    }
}

/// The status of one node, or the reason why it did not answer.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node, as the client knows it.
    pub info: NodeInfo,
    /// Its answer.
    pub answer: Result<StatusReply, Error>,
}

/// The time limit for a request to a single node: [`ANSWER_WITHIN`], or that of the client if it
/// is less. One attempt to connect is enough, because it tells why a node is silent.
pub fn answer_time(client: &Client) -> Duration {
    let options = client.options();
    let attempt = Duration::from_millis(options.net.connect_timeout_ms.into());
    options.timeout.min(ANSWER_WITHIN).min(attempt * 5 / 4)
}

/// The time limit in a view that a person waits for. Each member adds the time of a handshake. A
/// client with more than the default timeout waits for [`answer_time`].
pub(crate) fn glance_time(client: &Client) -> Duration {
    let members = client.view().membership().members().len() as u64;
    match client.options().timeout > dynkv_client::Options::default().timeout {
        true => answer_time(client),
        false => answer_time(client).min(Duration::from_millis(1200 + 3 * members)),
    }
}

/// A request under way, as the client returns it.
pub(crate) type Question<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// Asks all of `nodes` at the same time, and waits only briefly for those that are known to be
/// down. The answers have the order of `nodes`.
pub async fn ask_each<'q, T, Q>(
    client: &Client,
    nodes: &[NodeId],
    question: impl Fn(NodeId) -> Q,
) -> Vec<NodeAnswer<T>>
where
    Q: IntoFuture<Output = Result<T, Error>, IntoFuture = Question<'q, T>>,
{
    Round::new(client).ask(nodes, question).await
}

/// Questions that are asked at the same time, and share the search for nodes that are down.
pub(crate) struct Round<'a> {
    client: &'a Client,
    down: Shared<BoxFuture<'a, BTreeSet<NodeId>>>,
}

impl Round<'_> {
    pub(crate) fn new(client: &Client) -> Round<'_> {
        Round { client, down: known_down(client).boxed().shared() }
    }

    pub(crate) async fn ask<'q, T, Q>(
        &self,
        nodes: &[NodeId],
        question: impl Fn(NodeId) -> Q,
    ) -> Vec<NodeAnswer<T>>
    where
        Q: IntoFuture<Output = Result<T, Error>, IntoFuture = Question<'q, T>>,
    {
        let until = Instant::now() + DOWN_ANSWER_WITHIN;
        let Round { client, down } = self;
        let questions = nodes.iter().map(|&node| {
            let (answer, down) = (question(node).into_future(), down.clone());
            let given_up = async move {
                if down.await.contains(&node) {
                    sleep_until(until).await;
                    // This fails at once with the reason why the client could not connect.
                    if let Err(error) = client.status(node).timeout(REASON_WITHIN).await {
                        return error;
                    }
                }
                // The node runs, so it gets the whole time of the question.
                pending().await
            };
            async move {
                let answer = tokio::select! {
                    biased;
                    answer = answer => answer,
                    error = given_up => Err(error),
                };
                NodeAnswer { node, answer }
            }
        });
        join_all(questions.collect::<Vec<_>>()).await
    }

    pub(crate) async fn status(
        &self,
        members: Vec<NodeInfo>,
        limit: Duration,
        is_brief: bool,
    ) -> Vec<NodeStatus> {
        let ids: Vec<NodeId> = members.iter().map(|info| info.id).collect();
        let answers =
            self.ask(&ids, |node| self.client.status(node).brief(is_brief).timeout(limit)).await;
        members
            .into_iter()
            .zip(answers)
            .map(|(info, row)| NodeStatus { info, answer: row.answer })
            .collect()
    }
}

/// The nodes that are down, according to the first node that answers.
async fn known_down(client: &Client) -> BTreeSet<NodeId> {
    let members = members(&client.view()).into_iter().take(WITNESSES_MAX);
    let asked =
        members.map(|info| client.status(info.id).timeout(answer_time(client)).into_future());
    let asked: Vec<_> = asked.collect();
    if asked.is_empty() {
        return BTreeSet::new();
    }
    let Ok((status, _)) = select_ok(asked).await else { return BTreeSet::new() };
    // A node that has just joined is not connected yet, but not suspected either.
    let down = status.peers.iter().filter(|peer| !peer.connected && peer.suspected);
    down.map(|peer| peer.id).collect()
}

/// Asks all [`members`] for their status at the same time, none for longer than `limit`.
pub async fn ask_status(client: &Client, limit: Duration) -> Vec<NodeStatus> {
    Round::new(client).status(members(&client.view()), answer_time(client).min(limit), false).await
}

/// Asks the nodes that serve according to `rows` which disks hold the partitions.
pub(crate) async fn holdings(client: &Client, rows: &[NodeStatus]) -> Holdings {
    let answering = Vec::from_iter(rows.iter().flat_map(|row| &row.answer).map(|it| it.node.id));
    Box::pin(client.holdings(&answering, answer_time(client))).await
}

/// Waits until all nodes that answer know the latest change. Returns those that exceed `limit`.
pub async fn late_after_change(client: &Client, limit: Duration) -> Vec<NodeId> {
    let deadline = Instant::now() + limit + slack();
    loop {
        // Each time anew: another change may have been made since.
        let view = client.refresh().await.unwrap_or_else(|_| client.view());
        let rows = ask_status(client, CHANGE_ANSWER_WITHIN).await;
        let late = rows
            .iter()
            .filter(|row| row.answer.as_ref().is_ok_and(|status| status.view != view.digest()));
        let late: Vec<_> = late.map(|row| row.info.id).collect();
        if late.is_empty() || Instant::now() >= deadline {
            return late;
        }
        sleep(CHANGE_POLL_INTERVAL).await;
    }
}

/// The members of the cluster; before its founding, all known nodes. The address of a member is
/// empty if neither its plan nor the member has told it.
pub fn members(view: &ClusterView) -> Vec<NodeInfo> {
    let membership = view.membership();
    if !membership.is_founded() {
        return view.nodes().cloned().collect();
    }
    let info = |id| match view.node(&id) {
        Some(info) => info.clone(),
        None => NodeInfo { id, address: String::new(), boot: 0, disk: 0, version: String::new() },
    };
    membership.members().map(|state| info(state.member.id)).collect()
}

/// Repeats `ask` once if the client has learned meanwhile that a node has joined or departed. Such
/// a node was not asked, or has ended, and would seem to be down.
pub(crate) async fn with_same_members<F: Future>(
    client: &Client,
    ask: impl Fn() -> F,
) -> F::Output {
    let before = member_ids(&client.view());
    let answer = ask().await;
    if member_ids(&client.view()) == before { answer } else { ask().await }
}

/// The ids of the [`members`].
pub fn member_ids(view: &ClusterView) -> Vec<NodeId> {
    members(view).iter().map(|info| info.id).collect()
}

/// `node` alone, or all members if the command names none.
pub fn selected(view: &ClusterView, node: Option<NodeId>) -> Result<Vec<NodeId>, AdminError> {
    match node {
        Some(node) => Ok(vec![check_known(view, node)?]),
        None => Ok(member_ids(view)),
    }
}

/// Returns `node` if the cluster knows it.
pub fn check_known(view: &ClusterView, node: NodeId) -> Result<NodeId, AdminError> {
    if view.node(&node).is_some() || view.membership().member(&node).is_some() {
        return Ok(node);
    }
    let known = text::join(view.nodes().map(|info| info.id));
    Err(AdminError::NotFound(format!("there is no node {node} in the cluster: use one of {known}")))
}

/// Refuses a command that needs a ring, which exists from the founding on.
pub fn check_founded(client: &Client) -> Result<(), AdminError> {
    if client.view().membership().is_founded() {
        Ok(())
    } else {
        Err(AdminError::Refused(format!("{}: see `dyn status`", summary(client))))
    }
}

/// One line about the cluster.
pub fn summary(client: &Client) -> String {
    let (view, cluster) = (client.view(), client.cluster());
    let membership = view.membership();
    if !membership.is_founded() {
        return format!("no node that answers belongs to cluster {cluster} yet");
    }
    let members = count(membership.members().len() as u64, "member");
    let (partitions, replicas) = (membership.partitions(), membership.replicas());
    format!("cluster {cluster}: {members}, {partitions} partitions, {replicas} replicas each")
        + &crate::regions::suffix(membership)
}

/// Ends a command if a node refused it for a reason that concerns all nodes.
pub fn check_refused<T>(
    command: &str,
    answers: Vec<NodeAnswer<T>>,
) -> Result<Vec<NodeAnswer<T>>, AdminError> {
    let refused = [FailureCode::Forbidden, FailureCode::UnknownKind, FailureCode::Invalid];
    for NodeAnswer { node, answer } in &answers {
        if let Err(error @ Error::NotDone { code, .. }) = answer
            && refused.contains(code)
        {
            return Err(AdminError::of(format!("{command} at {node}"))(error.clone()));
        }
    }
    Ok(answers)
}

/// The nodes that did not answer, and why.
pub fn unanswered<T>(answers: &[NodeAnswer<T>]) -> Vec<(NodeId, &Error)> {
    answers.iter().filter_map(|row| Some((row.node, row.answer.as_ref().err()?))).collect()
}

/// Why a node did not answer. The addresses that were tried are left to `--json`.
pub fn reason(error: &Error) -> String {
    if let Some(other) = successor(error) {
        return lost_address(other);
    }
    match error {
        Error::Connect { message } if is_failed_lookup(message) => {
            "is down, or cannot be reached from here: the lookup of its name fails".into()
        }
        Error::Connect { .. } => "is down, or cannot be reached from here".into(),
        // The message has the time limit of the last attempt, which says nothing here.
        Error::NotDone { code: FailureCode::Timeout, node: Some(node), message }
            if message.starts_with(&format!("node {node}: ")) =>
        {
            "does not answer in time".into()
        }
        Error::Protocol { .. } => "runs another version of dynkv: see docs/upgrading.md".into(),
        Error::Certificate { problem, .. } => match &**problem {
            net::ConnectError::Certificate { problem, .. } => {
                format!("its certificate is not accepted: {problem}")
            }
            net::ConnectError::Refused { refusal, .. } => {
                format!("does not accept the certificate of this client: {refusal}")
            }
            other => other.to_string(),
        },
        other => other.to_string(),
    }
}

/// The other node that has answered at the address of a node.
pub(crate) fn successor(error: &Error) -> Option<NodeId> {
    let Error::Certificate { problem, .. } = error else { return None };
    match &**problem {
        ConnectError::Certificate {
            problem: CertificateError::WrongNode { found, .. }, ..
        } => Some(*found),
        _ => None,
    }
}

pub(crate) fn lost_address(successor: NodeId) -> String {
    format!("is down, and {successor} has its address")
}

/// Whether an error is about the lookup of a host name. Nodes report their errors only as text.
pub(crate) fn is_failed_lookup(error: &str) -> bool {
    error.contains("' cannot be resolved (")
}

/// Whether a node does not answer because its certificate is not accepted.
pub(crate) fn needs_certificate(error: &Error) -> bool {
    let Error::Certificate { problem, .. } = error else { return false };
    matches!(&**problem, ConnectError::Certificate { .. })
}

/// How a node sees one of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PeerState {
    /// Connected.
    Up,
    /// Connected, but unusually silent.
    Suspect,
    /// Not connected.
    Down,
    /// Its certificate has expired.
    Expired,
}

impl PeerState {
    /// The state in one word.
    pub fn text(self) -> &'static str {
        match self {
            PeerState::Up => "up",
            PeerState::Suspect => "suspect",
            PeerState::Down => "down",
            PeerState::Expired => "expired",
        }
    }
}

/// How the node that reports `peer` sees it.
pub fn peer_state(peer: &PeerStatus) -> PeerState {
    match (peer.connected, peer.suspected) {
        (false, _) if peer.certificate_expired => PeerState::Expired,
        (false, _) => PeerState::Down,
        (true, true) => PeerState::Suspect,
        (true, false) => PeerState::Up,
    }
}

/// The state of a repair or a verification, as JSON has it.
pub fn run_state(state: RunState) -> &'static str {
    match state {
        RunState::Running => "running",
        RunState::Done => "done",
        RunState::Stopped => "stopped",
        RunState::Failed => "failed",
    }
}

/// Waits until all nodes that answer have learned the latest change, so that the next command finds
/// it at any of them. A node that is down learns it when it is back. `note` gets a message
/// about such nodes.
pub async fn wait_until_known(client: &Client, note: fn(String)) {
    note_late(&late_after_change(client, client.options().timeout).await, note);
}

/// Gives `note` a message about the nodes that do not know a change yet, if there are any.
pub fn note_late(late: &[NodeId], note: fn(String)) {
    if !late.is_empty() {
        let late = text::join(late);
        note(format!("the change is made; {late} will learn it from the other nodes"));
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::fixtures::{answer, id};

    #[test]
    fn refusals_that_concern_all_nodes_end_a_command() {
        let error = |code| Error::NotDone { code, node: None, message: "no".into() };
        let answers =
            |code| vec![answer("n1", ()), NodeAnswer { node: id("n2"), answer: Err(error(code)) }];
        assert_eq!(check_refused("verify", answers(FailureCode::Timeout)).unwrap().len(), 2);
        let refused =
            check_refused("verify", answers(FailureCode::Forbidden)).map(drop).unwrap_err();
        assert_eq!(refused.to_string(), "verify at n2: no");
    }
}
