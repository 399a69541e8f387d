//! `dyn node removable`

use std::time::Duration;

use clap::Args;
use dynkv_admin::condition::{Condition, lacks_first_disk};
use dynkv_admin::hosts::{nodes_ever_of, nodes_of};
use dynkv_admin::live::Live;
use dynkv_admin::problems::never_ran;
use dynkv_admin::restart::{self, Verdict};
use dynkv_client::Client;
use dynkv_client::net::slack::slack;
use dynkv_client::ring::NodeId;
use dynkv_daemon::signals::FILES_CHECKED_AFTER;
use serde_json::json;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{answer_time, check_founded, member_ids, selected_host};
use crate::{output, text};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Say whether a host or a node, and its disk, may be taken away now
///
/// The exit code is 0 for yes, and 3 for no. The answer is no while partitions are being copied,
/// while hints wait, and while a member is silent or cannot reach another member. For a removed
/// node and its host, it is no while `dyn diag` reports stranded writes on that node. The answer
/// reserves nothing, so take one host at a time.
///
/// A yes is about the data. It comes with a warning if requests will fail without the host.
#[derive(Debug, Args)]
pub(crate) struct Removable {
    /// The host or the node. All nodes of a host, and all that are named, count as gone at once
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<NodeId>,
    /// Ask only about a restart. Unless the node keeps its data in memory, other members may then
    /// be down, if each partition keeps a home replica and each bucket its quorums. A warning says
    /// if conditional writes may be refused meanwhile
    #[arg(long)]
    for_restart: bool,
    /// Wait until the answer is yes
    #[arg(long)]
    wait: bool,
    /// Print the answer as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Removable {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        check_founded(&client)?;
        let view = client.view();
        // A member whose address is not known yet is a reason to wait, and no wrong name.
        let all = view.membership();
        let is_known = |it: &NodeId| all.member(it).is_some() || all.departure(it).is_some();
        for node in self.nodes.iter().filter(|name| !nodes_of(all, **name).iter().any(is_known)) {
            selected_host(&view, Some(*node))?;
        }
        if self.for_restart {
            // The command before this one may have sent new files to the host.
            tokio::time::sleep(FILES_CHECKED_AFTER + slack()).await;
        }
        let mut told = Vec::new();
        let of = |name: &NodeId| nodes_of(client.view().membership(), *name);
        let (reasons, warnings) = loop {
            // Each time anew, because nodes of the host may have joined.
            let nodes: Vec<NodeId> = self.nodes.iter().flat_map(of).collect();
            let (mut reasons, warnings) = if self.for_restart {
                let Verdict { reasons, warnings, .. } = restart::check(&client, &nodes).await;
                (reasons, warnings)
            } else {
                // The disk of a host also has the directories of its removed nodes.
                let ever = self.nodes.iter().flat_map(|name| nodes_ever_of(&client.view(), *name));
                let ever = Vec::from_iter(ever);
                let reasons = client.removal_obstacles(&ever, answer_time(&client)).await;
                let outage =
                    if reasons.is_empty() { restart::outage(&client, &nodes).await } else { None };
                let warning = |why| format!("requests will fail while it is away, because {why}");
                (reasons, Vec::from_iter(outage.map(warning)))
            };
            explain_never_ran(&client, &mut reasons).await;
            if reasons.is_empty() || !self.wait {
                break (reasons, warnings);
            }
            for reason in reasons.iter().filter(|reason| !told.contains(*reason)) {
                output::note(format_args!("waiting: {}", text::printable(reason)));
            }
            told = reasons;
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        if self.json {
            let is_yes = reasons.is_empty();
            output::json(&json!({"removable": is_yes, "reasons": reasons, "warnings": warnings}))?;
        }
        let (no, yes) = match self.for_restart {
            true => ("do not restart now", "may be restarted now"),
            false => ("take no node away now", "and its disk may be taken away now"),
        };
        if !reasons.is_empty() {
            return Err(CliError::Refused(format!("{no}: {}", reasons.join("; "))));
        }
        for warning in warnings {
            output::note(format_args!("warning: {}", text::printable(&warning)));
        }
        for node in self.nodes.iter().filter(|_| !self.json) {
            output::line(match of(node).len() {
                1 => format!("{node} {yes}"),
                count => {
                    format!("{node} with its {count} nodes {yes}")
                }
            })?;
        }
        Ok(Exit::Ok)
    }
}

/// Puts the problem of each member that never ran first, in place of the `reasons` that name it.
async fn explain_never_ran(client: &Client, reasons: &mut Vec<String>) {
    let view = client.view();
    let may_exist = member_ids(&view).iter().any(|node| lacks_first_disk(view.membership(), node));
    if reasons.is_empty() || !may_exist {
        return;
    }
    for node in Live::take(client).await.nodes_with(Condition::NeverRan) {
        let problem = never_ran(*node);
        reasons.retain(|reason| !reason.starts_with(&format!("{node}: ")));
        reasons.insert(0, format!("{problem} ({})", problem.help));
    }
}
