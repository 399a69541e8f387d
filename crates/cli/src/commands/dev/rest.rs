//! Waits until the nodes have come to rest after an action.

use std::time::Duration;

use dynkv_client::Client;
use dynkv_client::net::slack::slack;
use dynkv_client::proto::{DiffReply, HintsReply, StatusReply, TransfersReply};
use dynkv_client::ring::NodeId;
use dynkv_daemon::dev::state::State;
use tokio::time::{Instant, sleep};

use crate::nodes::{NodeAnswer, PeerState, ask_each, peer_state};
use crate::text;

/// How long the nodes may take. With much data they need longer, and go on without the command.
/// The nodes of a debug build need three times as long, and the tour uses that build.
const WAIT_MAX: Duration = Duration::from_secs(if cfg!(debug_assertions) { 45 } else { 15 });

/// Each poll takes processor time from the work that it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A node that runs answers much sooner, unless it is busy.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The state to wait for.
#[derive(Debug)]
pub(super) enum Rest {
    /// Each running node knows which others it can reach.
    Noticed,
    /// These nodes also have all writes and partitions that they should have.
    Complete(Vec<NodeId>),
}

/// Waits until the cluster is at rest. `state` says which nodes run.
///
/// # Errors
/// After [`WAIT_MAX`], what is missing.
pub(super) async fn wait_for(
    client: &Client,
    state: &State,
    rest: &Rest,
) -> Result<Duration, String> {
    let begun = Instant::now();
    // A move is many steps, and each of them may stall.
    let wait_max = WAIT_MAX + 60 * slack();
    loop {
        let Some(missing) = missing(client, state, rest).await else { return Ok(begun.elapsed()) };
        if begun.elapsed() >= wait_max {
            let waited = text::duration(wait_max.as_millis() as u64);
            return Err(format!("after {waited}, {missing}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The work that the cluster still has to do.
async fn missing(client: &Client, state: &State, rest: &Rest) -> Option<String> {
    let running: Vec<NodeId> = state.running().collect();
    let statuses =
        ask_each(client, &running, |node| client.status(node).timeout(ANSWER_WITHIN)).await;
    if let Some(text) = statuses.iter().find_map(|answer| not_noticed(answer, state)) {
        return Some(text);
    }
    let Rest::Complete(nodes) = rest else { return None };
    let hints = ask_each(client, &running, |node| client.hints(node).timeout(ANSWER_WITHIN)).await;
    if let Some(text) = hints.iter().find_map(|answer| has_hints(answer, nodes)) {
        return Some(text);
    }
    // A node that does not run cannot take part in a transfer, so the others wait for it.
    let all_run = running.len() == state.nodes.len();
    let moving = if all_run { &running } else { nodes };
    let transfers =
        ask_each(client, moving, |node| client.transfers(node).timeout(ANSWER_WITHIN)).await;
    if let Some(text) = transfers.iter().find_map(|answer| moves(answer, all_run)) {
        return Some(text);
    }
    // Hints can be out of reach, or lost. Under load, some writes are always on their way.
    if state.load.is_none() {
        for peer in running {
            let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != peer).collect();
            let diff = |node| client.diff(node, peer).timeout(ANSWER_WITHIN);
            let diffs = ask_each(client, &others, diff).await;
            if let Some(text) = diffs.iter().find_map(|answer| differs(answer, peer)) {
                return Some(text);
            }
        }
    }
    None
}

fn not_noticed(
    NodeAnswer { node, answer }: &NodeAnswer<StatusReply>,
    state: &State,
) -> Option<String> {
    let Ok(status) = answer else { return Some(format!("{node} does not answer")) };
    if !status.serving {
        return Some(format!("{node} does not serve ({})", status.reason));
    }
    state.nodes.iter().filter(|other| other.node != *node).find_map(|other| {
        let peer = status.peers.iter().find(|peer| peer.id == other.node);
        let seen = peer.map_or(PeerState::Down, peer_state);
        let runs = state.running().any(|id| id == other.node);
        let expected = match runs && !state.is_cut(*node, other.node) {
            true => PeerState::Up,
            false => PeerState::Down,
        };
        (seen != expected)
            .then(|| format!("{node} still takes {} to be {}", other.node, seen.text()))
    })
}

fn has_hints(
    NodeAnswer { node, answer }: &NodeAnswer<HintsReply>,
    targets: &[NodeId],
) -> Option<String> {
    let Ok(hints) = answer else { return Some(format!("{node} does not answer")) };
    let kept = hints.totals.iter().find(|kept| kept.hints > 0 && targets.contains(&kept.target))?;
    Some(format!("{node} still keeps {} for {}", text::count(kept.hints, "hint"), kept.target))
}

fn differs(NodeAnswer { node, answer }: &NodeAnswer<DiffReply>, peer: NodeId) -> Option<String> {
    match answer {
        Err(_) => Some(format!("{node} and {peer} cannot be compared")),
        Ok(reply) if !reply.skipped.is_empty() => {
            Some(format!("{node} or {peer} still builds its Merkle trees"))
        }
        Ok(reply) => {
            (!reply.differing.is_empty()).then(|| format!("{node} and {peer} still differ"))
        }
    }
}

/// With `all_run`, the partitions that a node gives up count, too.
fn moves(
    NodeAnswer { node, answer }: &NodeAnswer<TransfersReply>,
    all_run: bool,
) -> Option<String> {
    let Ok(reply) = answer else { return Some(format!("{node} does not answer")) };
    if reply.to_receive > 0 {
        let partitions = text::count(reply.to_receive.into(), "partition");
        return Some(format!("{node} still copies {partitions}"));
    }
    (all_run && (reply.to_give_up > 0 || reply.misplaced))
        .then(|| format!("{node} still hands over partitions"))
}
