//! The writes that nodes keep for others.

use dynkv_client::Client;
use dynkv_client::proto::{HintTotals, HintsReply};
use dynkv_client::ring::NodeId;

use crate::nodes::{NodeAnswer, answer_time, ask_each, glance_time, member_ids};
use crate::report::reports;

/// Asks all members for the number of their hints.
pub async fn report(client: &Client) -> HintsReport {
    HintsReport::of(client.cluster(), &glance(client).await)
}

/// Like [`ask_all`] for all members, but it waits only about a second for a silent one.
pub async fn glance(client: &Client) -> Vec<NodeAnswer<HintsReply>> {
    let limit = glance_time(client);
    ask_each(client, &member_ids(&client.view()), |node| client.hints(node).timeout(limit)).await
}

/// Asks all of `fallbacks` for the number of their hints.
pub async fn ask_all(client: &Client, fallbacks: &[NodeId]) -> Vec<NodeAnswer<HintsReply>> {
    let limit = answer_time(client);
    ask_each(client, fallbacks, |node| client.hints(node).timeout(limit)).await
}

reports! {
    /// The hints of a cluster.
    pub struct HintsReport, pub fn of(cluster: &str, rows: &[NodeAnswer<HintsReply>]) {
        /// The name of the cluster.
        cluster: String = cluster.into(),
        /// The hints of the nodes that answered.
        hints: u64 = sum(rows, |totals| totals.hints),
        /// Their length.
        bytes: u64 = sum(rows, |totals| totals.bytes),
        /// Whether all nodes answered.
        complete: bool = rows.iter().all(|row| row.answer.is_ok()),
        /// The hints of each node.
        nodes: Vec<NodeAnswer<Fallback>> = rows.iter().map(|row| row.with(Fallback::of)).collect(),
    }

    /// The hints of one node.
    pub struct Fallback, fn of(reply: &HintsReply) {
        /// The most that it keeps.
        limit_bytes: u64 = reply.limit_bytes,
        /// The hints that it has refused at this limit since its start.
        refused_full: u64 = reply.refused_full,
        /// Its hints, by target.
        targets: Vec<Target> = reply.totals.iter().map(Target::of).collect(),
    }

    /// The hints of one node for another.
    pub struct Target, pub fn of(totals: &HintTotals) {
        /// The node that has missed the writes.
        target: NodeId = totals.target,
        /// Their number.
        hints: u64 = totals.hints,
        /// Their length.
        bytes: u64 = totals.bytes,
        /// The age of the oldest one.
        oldest_ms: u64 = totals.oldest_ms,
        /// Whether the fallback reaches the target.
        reachable: bool = totals.reachable,
        /// Why the latest delivery has failed; may be empty.
        last_error: String = totals.last_error.clone(),
    }
}

fn sum(rows: &[NodeAnswer<HintsReply>], of: fn(&HintTotals) -> u64) -> u64 {
    let totals = rows.iter().flat_map(|row| &row.answer).flat_map(|reply| &reply.totals);
    totals.map(of).fold(0, u64::saturating_add)
}
