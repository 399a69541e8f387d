//! The effect of changes of the members, before they are made.

use std::collections::BTreeMap;

use dynkv_client::Client;
use dynkv_client::ring::{
    self, Change, IgnoredReason, NodeId, Plan, PlanError, PlannedShare, Status,
};
use serde::Serialize;

use super::apply::Order;
use super::changes::{Changes, Setting};
use super::risk::{Risk, check_copies};
use crate::condition::lacks_first_disk;
use crate::error::AdminError;
use crate::nodes::{ANSWER_WITHIN, NodeStatus, ask_status, check_founded, holdings};
use crate::report::reports;
use crate::sizes::Sizes;
use crate::{regions, text};

/// The assumed transfer rate of a node in an idle cluster, in bytes per second.
const RATE_IDLE: u64 = 32 << 20;

/// The assumed rate in a busy cluster, where transfers give way to requests: measured with six
/// nodes on two processors and 1,800 requests per second.
pub const RATE_BUSY: u64 = 128 << 10;

/// Shows the effect of `changes`, and changes nothing. `rate` is the bytes per second that a node
/// transfers, if that is known.
pub async fn plan(
    client: &Client,
    mut changes: Changes,
    rate: Option<u64>,
) -> Result<PlanReport, AdminError> {
    let view = client.view();
    changes.mark_hosts(&view);
    let plan = make(client, &changes)?;
    let rows = ask_status(client, ANSWER_WITHIN).await;
    let holdings = holdings(client, &rows).await;
    let loss = check_copies(&plan, &changes.accept_loss, &holdings)?;
    let dropped = Vec::from_iter(plan.removed_at_once());
    let alone = holdings.rules_out_former_quorums(&holdings.buckets(), &dropped).objection();
    let risks = Risk::all(&plan, &rows, Some(&holdings));
    let sizes = Sizes::ask(client, &rows).await;
    let unknown = changes.newcomers().filter(|new| new.address.is_none()).map(|new| new.node);
    let unknown = unknown.filter(|node| view.node(node).is_none()).collect();
    let mut report =
        PlanReport::of(client.cluster(), (plan, risks), changes, &rows, &sizes, rate, unknown);
    report.warnings.extend(loss);
    report.warnings.extend(alone.map(|why| format!("this plan may lose writes, because {why}")));
    Ok(report)
}

/// Like [`plan()`], but a name stands for all nodes of its host: see [`nodes_of`]. A new host
/// stands for its nodes that run and wait. [`apply`](super::apply()) takes the same changes.
/// A plan that names hosts, or in which nodes go, is refused if it leaves the replicas of a key on
/// fewer hosts than before.
///
/// [`nodes_of`]: crate::hosts::nodes_of
pub async fn plan_hosts(
    client: &Client,
    changes: Changes,
    rate: Option<u64>,
) -> Result<PlanReport, AdminError> {
    let of_nodes = changes.of_hosts(&client.view());
    let (given, names_hosts) = (changes.arguments(), of_nodes.arguments() != changes.arguments());
    let mut report = plan(client, of_nodes, rate).await?;
    let count = changes.replace.len() + changes.remove.len();
    let nodes_go = count + changes.leave.len() > 0;
    let (before, after) = report.plan.spread();
    if after.hosts < before.hosts.min(report.plan.after().replicas().into())
        && (names_hosts || nodes_go)
    {
        return Err(AdminError::Refused(format!(
            "this plan is not possible: the replicas of a key would be on only {} in place of {}: add a host first. To accept that, name each node and add --only-nodes",
            text::count(after.hosts as u64, "host"),
            before.hosts
        )));
    }
    if names_hosts {
        let confirm = ["", " --yes-remove HOST", " --yes-remove HOST ..."][count.min(2)];
        report.command = format!("dyn cluster apply --plan {} {given}{confirm}", report.plan.id());
    }
    Ok(report)
}

/// Makes the plan of `changes` for the cluster as this client knows it.
pub(super) fn make(client: &Client, changes: &Changes) -> Result<Plan, AdminError> {
    check_founded(client)?;
    let view = client.view();
    let entries = changes.resolve(view.membership())?;
    let plan = Plan::new(view.history(), entries).map_err(|error| refusal(&error, changes))?;
    view.buckets()
        .check_plan(&plan)
        .map_err(|lost| AdminError::Refused(format!("this plan is not possible: {lost}")))?;
    Ok(plan)
}

fn refusal(error: &PlanError, changes: &Changes) -> AdminError {
    let mut text = format!("this plan is not possible: {error}");
    if let PlanError::Node { node, reason: IgnoredReason::AlreadyMember } = error
        && let Some(Setting(old, _)) = changes.replace.iter().find(|it| it.1.node == *node)
        && old != node
    {
        text = format!(
            "this plan is not possible, because {node} is a member already: name a node that has not joined. If {node} has joined in place of {old}, plan `--remove {old}`, or `--leave {old}` while {old} still runs"
        );
    }
    match error {
        // The request is wrong. All other errors come from the state of the cluster.
        PlanError::NoChanges | PlanError::Invalid(_) | PlanError::Node { .. } => {
            AdminError::Invalid(text)
        }
        _ => AdminError::Refused(text),
    }
}

/// The effect of changes. Bytes and times are estimates.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct PlanReport {
    /// The name of the cluster.
    pub cluster: String,
    /// The rings before and after. JSON has its id.
    #[serde(serialize_with = "super::apply::id_of")]
    pub plan: Plan,
    /// The changes, as entries of the history.
    #[serde(serialize_with = "super::describe::serialize")]
    pub changes: Vec<Change>,
    /// The data that moves.
    #[serde(flatten)]
    pub traffic: Traffic,
    /// The share of each node.
    pub shares: Vec<Share>,
    /// How well the replicas of a partition are spread.
    pub spread: Spreads,
    /// The regions afterwards.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<regions::Region>,
    /// All points to consider, for people.
    pub warnings: Vec<String>,
    /// The data at risk on each node that is removed at once.
    pub risks: Vec<Risk>,
    /// New nodes whose address is unknown.
    pub without_address: Vec<NodeId>,
    /// Nodes that did not answer.
    pub unanswered: Vec<NodeId>,
    /// The command that makes the changes, with placeholders for removals to confirm.
    pub command: String,
    /// The same for [`apply`](super::apply()). It confirms no removal.
    pub apply: Order,
    /// Each partition that changes. The report's JSON leaves this long list out.
    #[serde(skip)]
    pub partitions: Vec<Partition>,
}

impl PlanReport {
    /// Makes the report without asking any node. Its risks assume that no partition is moving.
    pub fn new(
        cluster: &str,
        plan: Plan,
        changes: Changes,
        rows: &[NodeStatus],
        sizes: &Sizes,
        rate: Option<u64>,
        without_address: Vec<NodeId>,
    ) -> PlanReport {
        let risks = Risk::all(&plan, rows, None);
        PlanReport::of(cluster, (plan, risks), changes, rows, sizes, rate, without_address)
    }

    fn of(
        cluster: &str,
        (plan, risks): (Plan, Vec<Risk>),
        changes: Changes,
        rows: &[NodeStatus],
        sizes: &Sizes,
        rate: Option<u64>,
        without_address: Vec<NodeId>,
    ) -> PlanReport {
        let unanswered = rows.iter().filter(|row| row.answer.is_err());
        let unanswered: Vec<NodeId> = unanswered.map(|row| row.info.id).collect();
        // The ring does not know where a moving partition is.
        let holds = |warning: &&ring::Warning| {
            !matches!(warning, ring::Warning::MajorityGone { .. })
                || risks.iter().any(|risk| risk.without_majority > 0)
        };
        let mut warnings: Vec<String> =
            plan.warnings().iter().filter(holds).map(ToString::to_string).collect();
        warnings.extend(super::layout::warnings(&plan));
        warnings.extend(risks.iter().flat_map(Risk::lines));
        if plan.changes().iter().any(|change| matches!(change, Change::Leave(_))) {
            warnings.push("a leave cannot be cancelled once the plan is applied".into());
        }
        for change in plan.changes() {
            if let Change::Leave(node) = change
                && unanswered.contains(node)
                && lacks_first_disk(plan.before(), node)
            {
                warnings.push(format!(
                    "{node} has never run as a member, and only a running node can leave: use `dyn cluster plan --remove {node}`"
                ));
            }
        }
        if !without_address.is_empty() {
            warnings.push(format!(
                "the address of {} is unknown: start it with a member as its seed, or give it as NODE=HOST:PORT",
                text::join(&without_address)
            ));
        }
        if !unanswered.is_empty() {
            warnings.push(format!(
                "no answer from {}: the estimates do not include it",
                text::join(&unanswered)
            ));
        }
        let confirm = ["", " --yes-remove NODE", " --yes-remove NODE ..."][risks.len().min(2)];
        let (id, arguments) = (plan.id(), changes.arguments());
        PlanReport {
            cluster: cluster.into(),
            changes: plan.changes().to_vec(),
            traffic: Traffic::of(&plan, &moves(&plan, sizes), rate.unwrap_or(RATE_IDLE)),
            shares: plan.shares().iter().map(Share::of).collect(),
            spread: Spreads::of(plan.spread()),
            regions: regions::all(plan.after()),
            command: format!("dyn cluster apply --plan {id} {arguments}{confirm}"),
            apply: Order { plan: id, changes, yes_remove: Vec::new() },
            partitions: plan
                .partitions()
                .iter()
                .map(|it| Partition::of(it, &plan, sizes))
                .collect(),
            warnings,
            risks,
            without_address,
            unanswered,
            plan,
        }
    }
}

reports! {
    /// The data that a plan moves.
    pub struct Traffic, fn of(plan: &Plan, moves: &[Move], rate: u64) {
        /// The data between each pair of nodes.
        moves: Vec<Move> = moves.to_vec(),
        /// Partitions that get other home replicas.
        partitions_changed: usize = plan.partitions().len(),
        /// Replicas that are copied.
        replicas_moved: usize = plan.moves().len(),
        /// Their size.
        bytes_estimated: u64 = moves.iter().map(|pair| pair.bytes_estimated).sum(),
        /// The bytes per second of a node: as given, or as assumed for an idle cluster.
        rate_bytes: u64 = rate,
        /// The time at this rate.
        time_estimated_ms: u64 = time_ms(moves, rate),
        /// The time at [`RATE_BUSY`].
        time_busy_estimated_ms: u64 = time_ms(moves, RATE_BUSY),
    }

    /// The data that moves from one node to another.
    pub struct Move, fn of(from: NodeId, to: NodeId, records: &[u64], sizes: &Sizes) {
        /// The old replica.
        from: NodeId = from,
        /// The new replica.
        to: NodeId = to,
        /// The number of partitions.
        partitions: usize = records.len(),
        /// Their records.
        records: u64 = records.iter().sum(),
        /// Their size.
        bytes_estimated: u64 = sizes.bytes(records.iter().sum()),
    }

    /// The share of a node before and after the changes.
    pub struct Share, fn of(share: &PlannedShare) {
        /// The node.
        node: NodeId = share.node,
        /// `new`, `stays`, `leaves` or `removed`.
        state: &'static str = match (share.before, share.status) {
            (None, _) => "new",
            (_, Some(Status::Active)) => "stays",
            (_, Some(Status::Leaving)) => "leaves",
            (_, None) => "removed",
        },
        /// Its load before the changes.
        before: Option<Load> = share.before.map(Load::of),
        /// Its load after the changes.
        after: Option<Load> = share.after.map(Load::of),
        /// Its number of partitions by its weight alone.
        partitions_by_weight: f64 = share.fair_share,
    }

    /// The load of a node.
    pub struct Load, fn of(load: ring::Load) {
        /// The partitions of which it is a home replica.
        partitions: u32 = load.partitions,
    }

    /// The spread before and after the changes.
    pub struct Spreads, fn of(spreads: (ring::Spread, ring::Spread)) {
        /// Now.
        before: ring::Spread = spreads.0,
        /// Afterwards.
        after: ring::Spread = spreads.1,
    }

    /// A partition that gets other home replicas.
    pub struct Partition, fn of(change: &ring::PartitionChange, plan: &Plan, sizes: &Sizes) {
        /// Its number.
        partition: u32 = change.partition.0,
        /// Its home replicas now.
        before: Vec<NodeId> = change.before.clone(),
        /// Its home replicas afterwards.
        after: Vec<NodeId> = change.after.clone(),
        /// Its copies.
        moves: Vec<Move> = {
            let (id, moves) = (change.partition, plan.moves());
            let rest = &moves[moves.partition_point(|it| it.partition < id)..];
            let here = rest.iter().take_while(|it| it.partition == id);
            here.map(|it| Move::of(it.from, it.to, &[sizes.most(id.0)], sizes)).collect()
        },
        /// The records of one replica.
        records: u64 = sizes.most(change.partition.0),
        /// Their size.
        bytes_estimated: u64 = sizes.bytes(sizes.most(change.partition.0)),
    }
}

fn moves(plan: &Plan, sizes: &Sizes) -> Vec<Move> {
    let mut pairs: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for planned in plan.moves() {
        pairs.entry((planned.from, planned.to)).or_default().push(sizes.most(planned.partition.0));
    }
    pairs.iter().map(|(&(from, to), records)| Move::of(from, to, records, sizes)).collect()
}

/// The time until the busiest node is done, if each sends and receives `rate` bytes per second.
fn time_ms(moves: &[Move], rate: u64) -> u64 {
    let mut bytes: BTreeMap<_, u64> = BTreeMap::new();
    for pair in moves {
        *bytes.entry((pair.from, "sent")).or_default() += pair.bytes_estimated;
        *bytes.entry((pair.to, "received")).or_default() += pair.bytes_estimated;
    }
    bytes.into_values().max().unwrap_or(0).saturating_mul(1000) / rate.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;

    #[test]
    fn busiest_node_determines_the_time() {
        let sizes = Sizes { record_bytes: 100.0, ..Sizes::default() };
        let pairs = [("n1", "n3", 4), ("n2", "n3", 7), ("n1", "n2", 2)];
        let moves = pairs.map(|(from, to, records)| Move::of(id(from), id(to), &[records], &sizes));
        assert_eq!((time_ms(&moves, 100), time_ms(&[], 100)), (11_000, 0));
    }
}
