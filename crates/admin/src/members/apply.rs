//! Makes the changes of a plan.

use std::collections::BTreeSet;
use std::time::Duration;

use dynkv_client::proto::{FailureCode, KEEPERS_LIMIT_KIND, REGIONS_READY_KIND};
use dynkv_client::ring::{Change, Entry, NodeId, Plan, PlanId};
use dynkv_client::{Client, Error};
use serde::{Serialize, Serializer};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::changes::{Changes, members, values};
use super::plan::make;
use super::risk::{Risk, check_copies};
use crate::error::AdminError;
use crate::hosts::nodes_of;
use crate::nodes::{ANSWER_WITHIN, ask_status, check_founded, holdings, late_after_change};
use crate::report::reports;

/// The pause before asking a node again that does not know the plan's history yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A plan, and the consent to make its changes.
#[derive(Clone, Debug, Serialize)]
pub struct Order {
    /// The id of the plan.
    #[serde(serialize_with = "id")]
    pub plan: PlanId,
    /// Its changes.
    #[serde(flatten)]
    pub changes: Changes,
    /// Must name exactly the nodes that the plan removes at once, or their hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub yes_remove: Vec<NodeId>,
}

reports! {
    /// A plan whose changes have been made.
    pub struct Applied, fn of(
        client: &Client, plan: &Plan, entries: &[Entry], others: usize, late: Vec<NodeId>,
    ) {
        /// The name of the cluster.
        cluster: String = client.cluster().into(),
        /// The rings before and after. JSON has its id.
        #[serde(serialize_with = "id_of")]
        plan: Plan = plan.clone(),
        /// The digest of the history afterwards.
        view: String = client.view().digest().to_string(),
        /// The node that has accepted the changes.
        issuer: Option<NodeId> = entries.first().map(Entry::issuer),
        /// The new entries of the history.
        #[serde(serialize_with = "super::describe::serialize")]
        changes: Vec<Change> = entries.iter().map(|entry| entry.change().clone()).collect(),
        /// Replicas that are copied now.
        replicas_to_move: usize = plan.moves().len(),
        /// Changes that other nodes have accepted at the same moment.
        other_changes: usize = others,
        /// Nodes that do not know the changes yet.
        #[serde(skip)]
        late: Vec<NodeId> = late,
    }
}

fn id<S: Serializer>(id: &PlanId, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(id)
}

pub(super) fn id_of<S: Serializer>(plan: &Plan, out: S) -> Result<S::Ok, S::Error> {
    id(&plan.id(), out)
}

/// Makes all of the changes or none. Refused if the cluster has changed since the plan.
pub async fn apply(client: &Client, order: &Order) -> Result<Applied, AdminError> {
    check_founded(client)?;
    if !order.plan.is_of(client.view().history().digest()) {
        return Err(order.outdated());
    }
    let plan = order.plan(client)?;
    order.check_confirmed(client, &plan).await?;
    let before = client.view().history().clone();
    let entries = order.commit(client, &plan).await?;
    let late = late_after_change(client, client.options().timeout).await;
    // Another node may have accepted changes at the same moment.
    let view = client.view();
    let others = view.history().entries().filter(|entry| {
        // New members announce their disks, and a member declares new regions ready.
        let expected = matches!(
            entry.change(),
            Change::Disk { .. }
                | Change::Other { kind: REGIONS_READY_KIND | KEEPERS_LIMIT_KIND, .. }
        );
        !expected && !before.contains(entry) && !entries.contains(entry)
    });
    Ok(Applied::of(client, &plan, &entries, others.count(), late))
}

impl Order {
    /// Reads the members of [`Changes::from_json`], with `plan` and `yes_remove`.
    pub fn from_json(request: Value) -> Result<Order, AdminError> {
        let mut members = members(request)?;
        let (plan, yes_remove) = (members.remove("plan"), members.remove("yes_remove"));
        let [plan] =
            values("plan", Value::Array(plan.into_iter().collect()))?.try_into().map_err(|_| {
                AdminError::Invalid("the plan is missing: give its id as \"plan\"".into())
            })?;
        let yes_remove = yes_remove.map_or(Ok(Vec::new()), |nodes| values("yes_remove", nodes))?;
        Ok(Order { plan, yes_remove, changes: Changes::from_json(members.into())? })
    }

    /// The plan with the id of this order. The id tells whether names stand for nodes or for hosts.
    fn plan(&self, client: &Client) -> Result<Plan, AdminError> {
        let view = client.view();
        let mut of_hosts = self.changes.of_hosts(&view);
        of_hosts.mark_hosts(&view);
        match (make(client, &self.changes), make(client, &of_hosts)) {
            (Ok(plan), _) | (_, Ok(plan)) if plan.id() == self.plan => Ok(plan),
            (Err(error), Err(_)) => Err(error),
            _ => Err(AdminError::Invalid(format!(
                "plan {} has other changes: give them as `dyn cluster plan` printed them",
                self.plan
            ))),
        }
    }

    fn outdated(&self) -> AdminError {
        AdminError::Refused(format!(
            "nothing was done now, because the cluster has changed since plan {} was made, perhaps by this plan, or the plan is for another cluster: see `dyn cluster history`, then plan again",
            self.plan
        ))
    }

    /// Checks that each node that goes at once was confirmed, and no other.
    async fn check_confirmed(&self, client: &Client, plan: &Plan) -> Result<(), AdminError> {
        let dropped: BTreeSet<NodeId> = plan.removed_at_once().collect();
        let named = |name: &NodeId| match nodes_of(plan.before(), *name) {
            nodes if nodes.iter().all(|node| dropped.contains(node)) => nodes,
            _ => vec![*name],
        };
        let confirmed: BTreeSet<NodeId> = self.yes_remove.iter().flat_map(named).collect();
        if let Some(other) = confirmed.difference(&dropped).next() {
            return Err(AdminError::Invalid(format!(
                "--yes-remove {other}: this plan does not remove node {other}"
            )));
        }
        if dropped.is_empty() {
            return Ok(());
        }
        // Partitions may have moved since the plan was made.
        let rows = ask_status(client, ANSWER_WITHIN).await;
        let holdings = holdings(client, &rows).await;
        check_copies(plan, &self.changes.accept_loss, &holdings)?;
        let Some(missing) = dropped.difference(&confirmed).next() else { return Ok(()) };
        let risks = Risk::all(plan, &rows, Some(&holdings));
        let risk =
            risks.iter().find(|risk| risk.node == *missing).map(Risk::lines).unwrap_or_default();
        Err(AdminError::Invalid(format!(
            "nothing was done: {missing} would be removed at once and permanently ({}); to confirm that, add --yes-remove {missing}",
            risk.join("; ")
        )))
    }

    /// Proposes the changes until a node accepts or refuses them.
    async fn commit(&self, client: &Client, plan: &Plan) -> Result<Vec<Entry>, AdminError> {
        let deadline = Instant::now() + client.options().timeout;
        let mut apply = client.apply(plan, self.changes.addresses());
        loop {
            match apply.clone().await {
                Err(Error::NotDone { code: FailureCode::HistoryMoved, node, .. }) => {
                    // That node may know more of the history than this client, or less.
                    let view = client.refresh().await.unwrap_or_else(|_| client.view());
                    if !self.plan.is_of(view.history().digest()) || Instant::now() >= deadline {
                        return Err(self.outdated());
                    }
                    // Ask the same node again. A node with an older history could accept what this
                    // one has refused.
                    if let Some(node) = node {
                        apply = apply.to(node);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
                other => return other.map_err(AdminError::of("cluster apply")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn order_needs_a_plan() {
        let order = Order::from_json;
        let error = order(json!({"leave": ["n3"]})).unwrap_err();
        assert!(error.to_string().contains("the plan is missing"), "{error}");
        assert!(order(json!({"plan": "x", "leave": ["n3"]})).is_err());
    }
}
