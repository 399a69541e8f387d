//! The load of all nodes at one moment.

use std::ops::Add;

use dynkv_admin::transfers;
use dynkv_client::proto::{StatusReply, TransfersReply};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, LoadSampler, NodeLoad};
use futures_util::future::join3;
use serde_json::{Value, json};

use crate::nodes::{ANSWER_WITHIN, NodeAnswer, NodeStatus, ask_status, member_ids};
use crate::{output, text};

pub(super) struct Sample {
    pub(super) cluster: String,
    pub(super) rows: Vec<Row>,
}

/// One node.
pub(super) struct Row {
    pub(super) node: NodeId,
    /// `None`: it did not answer.
    status: Option<StatusReply>,
    /// `None` until it has answered twice.
    pub(super) load: Option<NodeLoad>,
    transfers: Option<TransfersReply>,
}

impl Sample {
    pub(super) async fn take(client: &Client, sampler: &mut LoadSampler) -> Sample {
        let (status, loads, transfers) = join3(
            ask_status(client, ANSWER_WITHIN),
            sampler.sample(),
            transfers::ask(client, &member_ids(&client.view())),
        )
        .await;
        Sample::of(client.cluster().to_owned(), status, &loads, transfers)
    }

    pub(super) fn of(
        cluster: String,
        status: Vec<NodeStatus>,
        loads: &[NodeLoad],
        transfers: Vec<NodeAnswer<TransfersReply>>,
    ) -> Sample {
        let mut transfers = transfers;
        let rows = status.into_iter().map(|row| {
            let node = row.info.id;
            let at = transfers.iter().position(|row| row.node == node);
            Row {
                node,
                status: row.answer.ok(),
                load: loads.iter().find(|load| load.node == node).cloned(),
                transfers: at.and_then(|at| transfers.swap_remove(at).answer.ok()),
            }
        });
        Sample { cluster, rows: rows.collect() }
    }

    /// One line about all nodes.
    pub(super) fn summary(&self) -> String {
        let sum = |of: fn(&NodeLoad) -> f64| {
            // Not `sum`, which is -0 without nodes.
            self.rows.iter().filter_map(|row| row.load.as_ref()).map(of).fold(0.0, f64::add)
        };
        let hints = self.rows.iter().filter_map(|row| row.status.as_ref()).map(|row| row.hints);
        format!(
            "cluster {}: {} requests/s, {} errors/s, {}",
            self.cluster,
            rate(sum(|load| load.requests_per_second)),
            rate(sum(|load| load.errors_per_second)),
            text::count(hints.fold(0, u64::saturating_add), "hint")
        )
    }

    pub(super) fn as_table(&self) -> String {
        let header =
            ["node", "state", "req/s", "err/s", "p50", "p99", "p99.9", "hints", "transfers"];
        let rows = self.rows.iter().map(Row::cells).collect();
        output::table(header, &[2, 3, 4, 5, 6, 7], rows)
    }

    pub(super) fn as_json(&self) -> Value {
        let nodes: Vec<Value> = self.rows.iter().map(Row::as_json).collect();
        json!({"cluster": self.cluster, "nodes": nodes})
    }
}

impl Row {
    /// Whether the node serves.
    pub(super) fn serves(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.serving)
    }

    fn cells(&self) -> [String; 9] {
        let of = |number: Option<f64>, show: fn(f64) -> String| number.map_or("-".into(), show);
        let load = self.load.as_ref();
        [
            self.node.to_string(),
            match &self.status {
                None => "no answer",
                Some(status) if status.serving => "serving",
                Some(_) => "not serving",
            }
            .into(),
            of(load.map(|load| load.requests_per_second), rate),
            of(load.map(|load| load.errors_per_second), rate),
            of(load.and_then(|load| load.p50_ms), ms),
            of(load.and_then(|load| load.p99_ms), ms),
            of(load.and_then(|load| load.p999_ms), ms),
            self.status.as_ref().map_or("-".into(), |status| status.hints.to_string()),
            self.transfers.as_ref().map_or("-".into(), moving),
        ]
    }

    fn as_json(&self) -> Value {
        let (status, load) = (self.status.as_ref(), self.load.as_ref());
        json!({
                    "node": self.node,
                    "answers": status.is_some(),
                    "serving": self.serves(),
                    "requests_per_second": load.map(|load| load.requests_per_second),
                    "errors_per_second": load.map(|load| load.errors_per_second),
                    "p50_ms": load.and_then(|load| load.p50_ms),
                    "p99_ms": load.and_then(|load| load.p99_ms),
                    "p999_ms": load.and_then(|load| load.p999_ms),
                    "hints": status.map(|status| status.hints),
                    "partitions_to_receive": self.transfers.as_ref().map(|reply| reply.to_receive),
                    "partitions_to_give_up": self.transfers.as_ref().map(|reply| reply.to_give_up),
        })
    }
}

/// The partitions that move to and from a node.
fn moving(reply: &TransfersReply) -> String {
    let mut parts = Vec::new();
    if reply.to_receive > 0 {
        parts.push(format!("{} in, {}/s", reply.to_receive, text::bytes(transfers::rate(reply))));
    }
    if reply.to_give_up > 0 {
        parts.push(format!("{} out", reply.to_give_up));
    }
    if parts.is_empty() { "-".into() } else { parts.join(", ") }
}

/// A number per second.
fn rate(number: f64) -> String {
    if number > 0.0 && number < 10.0 { format!("{number:.1}") } else { format!("{number:.0}") }
}

/// Milliseconds with three digits.
fn ms(number: f64) -> String {
    match number {
        ..10.0 => format!("{number:.2}"),
        ..100.0 => format!("{number:.1}"),
        _ => format!("{number:.0}"),
    }
}
