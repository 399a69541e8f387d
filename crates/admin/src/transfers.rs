//! The partitions that move between nodes, with estimates of what is left.

use std::collections::BTreeSet;

use dynkv_client::Client;
use dynkv_client::proto::{self, TransferState, TransfersReply};
use dynkv_client::ring::NodeId;
use serde::{Serialize, Serializer};

use crate::error::AdminError;
use crate::nodes::{ANSWER_WITHIN, NodeAnswer, answer_time, ask_each, ask_status, selected};
use crate::report::reports;
use crate::sizes::Sizes;
use crate::text;

/// Asks `node`, or all members, for their transfers.
pub async fn report(client: &Client, node: Option<NodeId>) -> Result<TransfersReport, AdminError> {
    Ok(report_of(client, &selected(&client.view(), node)?).await)
}

/// Asks these nodes for their transfers.
pub async fn report_of(client: &Client, nodes: &[NodeId]) -> TransfersReport {
    let rows = ask(client, nodes).await;
    let busy = rows.iter().flat_map(|row| &row.answer).filter(|reply| reply.to_receive > 0);
    let busy: Vec<NodeId> = busy.map(|reply| reply.node).collect();
    // After the transfers, so that a partition that finishes meanwhile is in one of the answers.
    let limit = answer_time(client);
    let progress = ask_each(client, &busy, |node| client.progress(node).timeout(limit)).await;
    let sizes = match busy.is_empty() {
        true => Sizes::default(),
        false => Sizes::ask(client, &ask_status(client, ANSWER_WITHIN).await).await,
    };
    let node = |reply: &TransfersReply| {
        let told = progress.iter().filter_map(NodeAnswer::answered).find(|it| it.0 == reply.node);
        NodeTransfers::new(reply, told.map_or(&[], |(_, told)| &told.finished), &sizes)
    };
    TransfersReport { nodes: rows.iter().map(|row| row.with(node)).collect() }
}

/// Asks nodes for their transfers.
pub async fn ask(client: &Client, nodes: &[NodeId]) -> Vec<NodeAnswer<TransfersReply>> {
    let limit = answer_time(client);
    ask_each(client, nodes, |node| client.transfers(node).timeout(limit)).await
}

/// The transfers of a cluster.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct TransfersReport {
    /// The transfers of each node.
    pub nodes: Vec<NodeAnswer<NodeTransfers>>,
}

reports! {
    /// The transfers of one node. A partition that comes from several nodes counts once.
    pub struct NodeTransfers, fn of(reply: &TransfersReply, sum: Amount, each: Vec<Transfer>) {
        /// The bytes per second that it may receive.
        limit_bytes: Option<u64> = reply.limit_bytes,
        /// Partitions that it will serve, but does not yet.
        to_receive: u32 = reply.to_receive,
        /// Partitions of the current move that it serves already.
        finished: u32 = sum.partitions.saturating_sub(reply.to_receive),
        /// Partitions that it holds, but will not serve any more.
        to_give_up: u32 = reply.to_give_up,
        /// Whether it knows of any partition that has to move.
        misplaced: bool = reply.misplaced,
        /// Partitions whose data it has found to be lost.
        lost: u64 = reply.lost,
        /// Records that have arrived, with those of finished partitions.
        records: u64 = sum.here,
        /// All records of the move.
        records_estimated: u64 = sum.all,
        /// The bytes that have not arrived.
        bytes_left_estimated: u64 = sum.bytes(sum.all - sum.here),
        /// Bytes that it receives per second.
        rate_bytes: u64 = rate(reply),
        /// The remaining time at this rate.
        eta_ms: Option<u64> = sum.eta_ms(rate(reply)),
        /// Its transfers, by state and peer.
        transfers: Vec<Transfer> = each,
    }

    /// The partitions in one state between two nodes. Only the receiver has estimates.
    pub struct Transfer, fn of(node: NodeId, one: proto::Transfer, amount: Option<Amount>) {
        /// The state of the partitions.
        #[serde(serialize_with = "state")]
        state: TransferState = one.state,
        /// The old replica.
        from: NodeId = if is_received(one.state) { one.peer } else { node },
        /// The new replica.
        to: NodeId = if is_received(one.state) { node } else { one.peer },
        /// The partitions.
        partitions: Vec<u32> = one.partitions,
        /// While receiving: those that are copied.
        partitions_read: Vec<u32> = one.read,
        /// Records sent between the two nodes.
        records_moved: u64 = one.records,
        /// Their length.
        bytes_moved: u64 = one.bytes,
        /// Records that have arrived from any node.
        records: Option<u64> = amount.map(|amount| amount.here),
        /// Their estimated length.
        bytes: Option<u64> = amount.map(|amount| amount.bytes(amount.here)),
        /// All records of the partitions.
        records_estimated: Option<u64> = amount.map(|amount| amount.all),
        /// Their length.
        bytes_estimated: Option<u64> = amount.map(|amount| amount.bytes(amount.all)),
        /// Bytes per second, over the last ten seconds.
        rate_bytes: u64 = one.rate_bytes,
        /// The remaining time at this rate.
        eta_ms: Option<u64> = amount.and_then(|amount| amount.eta_ms(one.rate_bytes)),
        /// The time without progress.
        idle_ms: u64 = one.idle_ms,
        /// Whether that is so long that an operator should look.
        stalled: bool = one.stalled,
        /// Why it waits, or its latest error; may be empty.
        reason: String = one.reason,
    }
}

impl NodeTransfers {
    /// Adds estimates to a node's answer, and the partitions that it has `finished` by source.
    pub fn new(reply: &TransfersReply, finished: &[(NodeId, Vec<u32>)], sizes: &Sizes) -> Self {
        let received = || reply.transfers.iter().filter(|one| is_received(one.state));
        let record_bytes = match received().map(|one| one.records).sum::<u64>() {
            0 => sizes.record_bytes,
            moved => received().map(|one| one.bytes).sum::<u64>() as f64 / moved as f64,
        };
        let copied = received().filter(|one| one.state == TransferState::Received);
        let copied = copied.map(|one| &one.partitions).chain(finished.iter().map(|it| &it.1));
        let copied: BTreeSet<u32> = copied.flatten().copied().collect();
        let amount = |partitions: &[u32], read: &[u32]| {
            let here = |at: &u32| match copied.contains(at) || read.binary_search(at).is_ok() {
                true => sizes.most(*at),
                false => sizes.at(*at, reply.node).unwrap_or(0),
            };
            let (here, all) = (
                partitions.iter().map(here).sum(),
                partitions.iter().map(|at| sizes.most(*at)).sum(),
            );
            Amount { partitions: partitions.len() as u32, here, all, record_bytes }
        };
        let transfers = reply.transfers.iter().cloned().map(|mut one| {
            let finished = finished.iter().find(|(source, _)| *source == one.peer);
            if let (TransferState::Receiving, Some((_, finished))) = (one.state, finished) {
                one.partitions = sorted(one.partitions.iter().chain(finished));
                one.read = sorted(one.read.iter().chain(finished));
            }
            let amount = is_received(one.state).then(|| amount(&one.partitions, &one.read));
            Transfer::of(reply.node, one, amount)
        });
        let all = sorted(received().flat_map(|one| &one.partitions).chain(&copied));
        NodeTransfers::of(reply, amount(&all, &[]), transfers.collect())
    }
}

/// The records of some partitions. `here` is at most `all`.
#[derive(Clone, Copy)]
struct Amount {
    partitions: u32,
    here: u64,
    all: u64,
    record_bytes: f64,
}

impl Amount {
    fn bytes(self, records: u64) -> u64 {
        (records as f64 * self.record_bytes) as u64
    }

    /// The remaining time; `None` if nothing moves or everything has arrived.
    fn eta_ms(self, rate_bytes: u64) -> Option<u64> {
        let left = self.bytes(self.all - self.here);
        left.saturating_mul(1000).checked_div(rate_bytes).filter(|_| left > 0)
    }
}

fn sorted<'a>(partitions: impl Iterator<Item = &'a u32>) -> Vec<u32> {
    partitions.copied().collect::<BTreeSet<_>>().into_iter().collect()
}

fn state<S: Serializer>(state: &TransferState, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(match state {
        TransferState::Receiving => "receiving",
        TransferState::Received => "received",
        TransferState::Serving => "serving",
        TransferState::HandingOver => "handing_over",
    })
}

/// Says that `lost` partitions have lost the data of all their replicas; `None` if there are none.
pub fn lost_text(lost: u64) -> Option<String> {
    let partitions = text::count(lost, "partition");
    (lost > 0)
        .then(|| format!("the data of {partitions} is lost: all disks that had it were replaced"))
}

/// Bytes that a node receives per second.
pub fn rate(reply: &TransfersReply) -> u64 {
    let received = reply.transfers.iter().filter(|transfer| is_received(transfer.state));
    received.map(|transfer| transfer.rate_bytes).sum()
}

/// Whether the node that reports the transfer receives the data.
fn is_received(state: TransferState) -> bool {
    matches!(state, TransferState::Receiving | TransferState::Received)
}
