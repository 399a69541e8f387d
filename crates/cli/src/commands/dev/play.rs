//! `dyn dev stop` and the other subcommands, which act on the `dyn dev` of another shell.

use std::path::Path;

use clap::Subcommand;
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterFile};
use dynkv_daemon::dev::load::BUCKET;
use dynkv_daemon::dev::state::{Action, NodeState, Run, State};
use serde_json::json;

use super::remote::Remote;
use super::rest::{Rest, wait_for};
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, text};

/// How many nodes a write needs, unless a bucket says otherwise.
const WRITE_QUORUM: usize = 2;

#[derive(Debug, Subcommand)]
pub(super) enum Play {
    /// Show which nodes run, and which faults are in effect
    Status,
    #[command(flatten)]
    Act(Action),
}

impl Play {
    /// Acts on the cluster that runs in `dir`.
    pub(super) async fn run(self, dir: &Path, json: bool) -> Result<Exit, CliError> {
        let (remote, before) = Remote::find(dir).await?;
        let Play::Act(action) = self else {
            if json {
                output::json(&json!(before))?;
            } else {
                output::line(describe(&before))?;
            }
            return Ok(Exit::Ok);
        };
        let state = remote.act(&action).await?;
        if json {
            output::json(&json!(state))?;
            return Ok(Exit::Ok);
        }
        let Effect { done, rest } = effect(&action, &before, &state);
        output::line(done)?;
        if let Some((rest, text, next)) = rest
            && state.running().next().is_some()
        {
            let file = ClusterFile::load(dir.join("cluster.toml"));
            let client = Client::connect(&file?).await?;
            output::line(match wait_for(&client, &state, &rest).await {
                Ok(took) => {
                    format!("{text} after {}: {next}", text::duration(took.as_millis() as u64))
                }
                Err(reason) => format!("{reason}: {}", advice(&state)),
            })?;
        }
        Ok(Exit::Ok)
    }
}

/// Advice for nodes that do not come to rest.
fn advice(state: &State) -> String {
    match state.nodes.iter().find(|node| node.state != Run::Running) {
        Some(NodeState { node, .. }) => {
            format!("it may need a node that does not run, so try `dyn dev start {node}`")
        }
        None => "see `dyn status`".into(),
    }
}

/// The effect of an action, for people.
struct Effect {
    /// The part that is done already.
    done: String,
    /// What the rest of the cluster does because of it, what to call that, and what to look at
    /// then.
    rest: Option<(Rest, &'static str, String)>,
}

fn effect(action: &Action, before: &State, after: &State) -> Effect {
    const NOTICED: &str = "the other nodes have noticed it";
    const STATUS: &str = "see `dyn status`";
    let complete = |node: NodeId| Rest::Complete(vec![node]);
    match action {
        Action::Stop { node, graceful } => Effect {
            done: format!(
                "{node} has {}",
                if *graceful { "stopped gracefully" } else { "crashed" }
            ),
            rest: Some((
                Rest::Noticed,
                NOTICED,
                match after.running().count() {
                    0..WRITE_QUORUM => format!("writes fail until `dyn dev start {node}`"),
                    _ => format!("writes go on, and wait for {node} in `dyn hints list`"),
                },
            )),
        },
        Action::Start { node } => {
            let was_paused = before.node(*node).is_some_and(|node| node.state == Run::Paused);
            Effect {
                done: format!("{node} {}", if was_paused { "goes on" } else { "runs again" }),
                rest: Some((complete(*node), "it has all that it missed", STATUS.into())),
            }
        }
        Action::Pause { node } => Effect {
            done: format!("{node} hangs until `dyn dev start {node}`"),
            rest: Some((Rest::Noticed, NOTICED, STATUS.into())),
        },
        Action::Wipe { node } => Effect {
            done: format!("{node} runs with an empty disk"),
            rest: Some((
                complete(*node),
                "it has copied its data from the other nodes",
                "compare two nodes with `dyn merkle diff`".into(),
            )),
        },
        Action::Cut { from, to, one_way } => Effect {
            done: match one_way {
                true => format!("all that {from} sends to {to} is lost until `dyn dev heal`"),
                false => {
                    format!("{from} and {to} are cut off from each other until `dyn dev heal`")
                }
            },
            rest: Some((
                Rest::Noticed,
                "they have noticed it",
                "clients still reach both, see `dyn status`".into(),
            )),
        },
        Action::Slow { node, by_ms: 0 } => {
            Effect { done: format!("{node} is no longer slow"), rest: None }
        }
        Action::Slow { node, by_ms } => {
            let other = after.running().find(|other| other != node).unwrap_or(*node);
            let by = text::duration(*by_ms);
            Effect {
                done: format!(
                    "every answer of {node} is late by {by} until `dyn dev heal`: see RTT in `dyn status --from {other}`"
                ),
                rest: None,
            }
        }
        Action::Heal => Effect {
            done: "all cuts and delays have ended".into(),
            rest: Some((
                Rest::Complete(after.running().collect()),
                "all nodes are up to date",
                STATUS.into(),
            )),
        },
        Action::Add => {
            let node = after.nodes.last().map(|node| node.node);
            let new = node.map_or_else(String::new, |node| node.to_string());
            Effect {
                done: format!("{new} joins the cluster"),
                rest: Some((
                    Rest::Complete(node.into_iter().collect()),
                    "it has its share of the data",
                    "see `dyn ring show`".into(),
                )),
            }
        }
        Action::Load { per_second: 0 } => Effect { done: "the load has ended".into(), rest: None },
        Action::Load { per_second } => Effect {
            done: format!(
                "{} a second use the bucket {BUCKET} until `dyn dev load 0`: see `dyn ls {BUCKET}`",
                text::count((*per_second).into(), "request")
            ),
            rest: None,
        },
    }
}

/// A table of the nodes, and a line for each fault.
fn describe(state: &State) -> String {
    let run = |run: Run| match run {
        Run::Running => "running",
        Run::Stopped => "stopped",
        Run::Paused => "paused",
    };
    let rows = state.nodes.iter();
    let rows = rows.map(|it| [it.node.to_string(), run(it.state).into(), it.address.to_string()]);
    let mut lines = vec![output::table(["node", "state", "address"], &[], rows.collect())];
    lines.extend(state.cuts.iter().map(|cut| format!("{} does not reach {}", cut.from, cut.to)));
    let late = state.slow.iter();
    lines.extend(late.map(|it| format!("{} is late by {}", it.node, text::duration(it.by_ms))));
    lines.extend(state.load.iter().map(|load| {
        format!(
            "{} a second use the bucket {BUCKET}",
            text::count(load.per_second.into(), "request")
        )
    }));
    lines.join("\n")
}
