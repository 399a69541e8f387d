//! `dyn cluster plan`

use clap::Args;
use dynkv_client::Client;
use dynkv_client::ring::{Change, NodeId, Plan, PlanError};

use super::changes::Changes;
use super::estimate::Estimate;
use super::report::PlanReport;
use super::risk::Risk;
use crate::compat::{self, Output};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{ANSWER_WITHIN, ask_status, check_founded};
use crate::output;
use crate::text::parse_rate;

/// Show the effect of changes of the members, without making them
///
/// Shows which replicas would move, the share of each node before and after, how well the replicas
/// of a partition would be spread over nodes, zones and hosts, and warnings. Bytes and times are
/// estimates from the current data. A plan that leaves a partition with too few nodes or zones is
/// refused. The last line is the command that makes exactly these changes.
#[derive(Debug, Args)]
pub(crate) struct PlanCommand {
    #[command(flatten)]
    changes: Changes,
    /// Show each partition that changes
    #[arg(long)]
    partitions: bool,
    /// The bytes per second that each node sends and receives, for the estimate of the time
    /// [default: one estimate for an idle cluster and one for a busy cluster]
    #[arg(long, value_name = "BYTES/s", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Print the plan as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl PlanCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let report = report(&client, self.changes, self.rate).await?;
        if self.json {
            output::json(&compat::extend(
                Output::Plan(&report.plan),
                report.as_json(client.cluster(), self.partitions),
            ))?;
        } else {
            output::data(report.text(self.partitions).as_bytes())?;
        }
        Ok(Exit::Ok)
    }
}

/// The effect of `changes`. `rate` is the transfer rate of a node, if it is known.
pub(super) async fn report(
    client: &Client,
    mut changes: Changes,
    rate: Option<u64>,
) -> Result<PlanReport, CliError> {
    changes.mark_hosts(&client.view());
    let plan = make(client, &changes)?;
    let rows = ask_status(client, ANSWER_WITHIN).await;
    let unanswered = rows.iter().filter(|row| row.answer.is_err());
    Ok(PlanReport {
        estimate: Estimate::ask(client, &rows).await,
        risks: Risk::all(&plan, &rows),
        rate,
        changes: changes.to_json(),
        command: format!("dyn cluster apply --plan {} {}", plan.id(), changes.arguments()),
        without_address: without_address(client, &plan, &changes),
        unanswered: unanswered.map(|row| row.info.id).collect(),
        plan,
    })
}

/// Makes the plan of `changes` for the cluster as this client knows it.
pub(super) fn make(client: &Client, changes: &Changes) -> Result<Plan, CliError> {
    check_founded(client)?;
    let view = client.view();
    let changes = changes.resolve(view.membership())?;
    let plan = Plan::new(view.history(), changes).map_err(refusal)?;
    let possible = view.features().check(&plan);
    possible.map_err(|off| CliError::Refused(format!("this plan is not possible: {off}")))?;
    Ok(plan)
}

fn refusal(error: PlanError) -> CliError {
    let text = format!("this plan is not possible: {error}");
    match error {
        // The command line is wrong. All other errors come from the state of the cluster.
        PlanError::NoChanges | PlanError::Invalid(_) | PlanError::Node { .. } => {
            CliError::Usage(text)
        }
        _ => CliError::Refused(text),
    }
}

/// New nodes whose address is unknown.
fn without_address(client: &Client, plan: &Plan, changes: &Changes) -> Vec<NodeId> {
    let (view, given) = (client.view(), changes.addresses());
    let new = plan.changes().iter().filter_map(|change| match change {
        Change::Join(member) | Change::Replace { new: member, .. } => Some(member.id),
        _ => None,
    });
    new.filter(|node| view.node(node).is_none() && given.iter().all(|info| info.id != *node))
        .collect()
}
