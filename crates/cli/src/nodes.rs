//! How commands show the answers of nodes.

use dynkv_admin::condition::Condition;
use dynkv_admin::hosts::nodes_of;
use dynkv_admin::live::Live;
pub(crate) use dynkv_admin::nodes::*;
use dynkv_client::net::{CertificateError, ConnectError};
use dynkv_client::proto::{FailureCode, RunState};
use dynkv_client::ring::NodeId;
use dynkv_client::{ClusterView, Error};
use serde_json::{Value, json};

use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, text};

/// The nodes of the host `name`, the node `name`, or all members if the command names none.
pub(crate) fn selected_host(
    view: &ClusterView,
    name: Option<NodeId>,
) -> Result<Vec<NodeId>, CliError> {
    let Some(name) = name else { return Ok(member_ids(view)) };
    let nodes = nodes_of(view.membership(), name).into_iter();
    Ok(nodes.map(|node| check_known(view, node)).collect::<Result<_, _>>()?)
}

/// For a command that takes a single node: says so if `name` is also that of a host with more.
pub(crate) fn note_left_out(view: &ClusterView, name: Option<NodeId>) {
    let Some(name) = name.filter(|name| view.node(name).is_some()) else { return };
    let others = nodes_of(view.membership(), name).into_iter().filter(|node| *node != name);
    let others = text::join(others);
    if !others.is_empty() {
        output::note(format_args!("this is about the node {name}, without {others} on its host"));
    }
}

/// The option of commands in which the name of a node never stands for its host.
#[derive(Debug, clap::Args)]
pub(crate) struct HostOption {
    /// All nodes of this host, in place of a single node
    #[arg(long, value_name = "HOST", conflicts_with = "node")]
    host: Option<NodeId>,
}

impl HostOption {
    /// The nodes of the host, or else `node`, or else all members. Says so if `node` leaves out
    /// other nodes of its host.
    pub(crate) fn or_node(
        &self,
        view: &ClusterView,
        node: Option<NodeId>,
    ) -> Result<Vec<NodeId>, CliError> {
        if node.is_none() {
            return selected_host(view, self.host);
        }
        note_left_out(view, node);
        Ok(selected(view, node)?)
    }
}

/// Gives slow nodes without an answer the true reason, where this client takes them for down.
pub(crate) fn explain_slow<T>(live: &Live, answers: &mut [NodeAnswer<T>]) {
    for row in answers.iter_mut().filter(|row| live.condition(&row.node) == Condition::Slow) {
        if let Err(error @ Error::Connect { .. }) = &mut row.answer {
            let message = "is slow, and has not answered in time".into();
            *error = Error::NotDone { code: FailureCode::Timeout, node: Some(row.node), message };
        }
    }
}

/// The ids of the nodes that did not answer: `n1, n2`.
pub(crate) fn unanswered_names<T>(answers: &[NodeAnswer<T>]) -> String {
    text::join(unanswered(answers).iter().map(|(node, _)| node))
}

/// Ends a command that has told nodes to act. `effect` is what may hold for those without answer.
pub(crate) fn check_answered<T>(answers: &[NodeAnswer<T>], effect: &str) -> Result<Exit, CliError> {
    let silent = unanswered_names(answers);
    let text = format!("{silent} did not answer and may {effect}: see `dyn status`, then repeat");
    if silent.is_empty() { Ok(Exit::Ok) } else { Err(CliError::Unknown(text)) }
}

pub(crate) fn unanswered_json<T>(answers: &[NodeAnswer<T>]) -> Value {
    let nodes = unanswered(answers).into_iter();
    nodes
        .map(|(node, error)| json!({"node": node.to_string(), "error": error.to_string()}))
        .collect()
}

/// Whether a node does not answer because its certificate has expired.
pub(crate) fn has_expired(error: &Error) -> bool {
    let Error::Certificate { problem, .. } = error else { return false };
    let expired = |problem: &CertificateError| matches!(problem, CertificateError::Expired { .. });
    matches!(&**problem, ConnectError::Certificate { problem, .. } if expired(problem))
}

/// `text` with the node in front, unless the text begins with the node already.
pub(crate) fn about(node: NodeId, text: String) -> String {
    if text.starts_with(&format!("node {node}: ")) { text } else { format!("{node}: {text}") }
}

/// The row of a table for a node that has only a state and a note.
pub(crate) fn short_row<const N: usize>(node: NodeId, state: &str, note: String) -> [String; N] {
    let mut row = [(); N].map(|()| "-".to_owned());
    row[0] = node.to_string();
    row[1] = state.into();
    row[N - 1] = note;
    row
}

/// The state of a repair or a verification for people: `errors` of its steps failed.
pub(crate) fn run_state_text(state: RunState, errors: u64) -> &'static str {
    match state {
        RunState::Done if errors > 0 => "done in part",
        state => run_state(state),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    pub(crate) use crate::fixtures::*;

    /// The cells of a table's lines, separated by single spaces.
    pub(crate) fn lines(table: &str) -> Vec<String> {
        table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn nodes_without_answer_are_named() {
        let answers = [answer("n1", 1), no_answer("n2"), no_answer("n3")];
        assert_eq!(unanswered_names(&answers), "n2, n3");
        assert_eq!(unanswered_json(&answers)[0], json!({"node": "n2", "error": "long"}));
        assert_eq!(
            json!(answers[0].with(|n| json!({"n": n}))),
            json!({"node": "n1", "answers": true, "n": 1})
        );
        assert_eq!(json!(answers[1].with(|n| json!({"n": n})))["error"], "long");
        assert_eq!(
            short_row::<4>(id("n2"), "no answer", "x".into()),
            ["n2", "no answer", "-", "x"]
        );
    }
}
