//! The flags and `--json` fields of dynkv 0.1.0, which work beside their successors.
//!
//! The HTTP interface has none of them: 0.1.0 had no gateway.

use clap::Args;
use dynkv_client::ClusterView;
use dynkv_client::ring::{NodeId, PartitionId, Plan, Ring};
use serde::Serialize;
use serde_json::{Value, json};

use crate::output;

/// The former name of `--fallback`.
pub(crate) const FALLBACK_FLAG: &str = "holder";

/// The former flag of `dyn cluster create`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ForceUnreachable {
    /// Has no effect
    #[arg(long, hide = true)]
    force_unreachable: bool,
}

impl ForceUnreachable {
    /// A silent member may belong to a cluster already, so no flag can skip it.
    pub(crate) fn warn(self) {
        if self.force_unreachable {
            output::note(
                "--force-unreachable has no effect: all members and seeds must answer. Leave out \
                 nodes that are down, and add them later with `dyn node start --join`",
            );
        }
    }
}

/// A `--json` output that had other fields.
#[derive(Clone, Copy)]
pub(crate) enum Output<'a> {
    /// `get`, `put`, `delete` and `ring locate`.
    Key,
    Status,
    HintsShow,
    HintsDrain,
    Verify,
    Features,
    Bench,
    Create(&'a ClusterView),
    Ring(&'a Ring),
    Plan(&'a Plan),
}

/// Adds the former fields. Each row names the objects, the former field, and its source.
pub(crate) fn extend(output: Output<'_>, report: impl Serialize) -> Value {
    let mut value = json!(report);
    let mut row = |path: &str, old: &str, source: &dyn Fn(&Value) -> Value| {
        visit(&mut value, path, &mut |object| object[old] = source(object));
    };
    let now = |name: &'static str| move |object: &Value| object[name].clone();
    match output {
        Output::Key => row("", "homes", &now("home_replicas")),
        Output::Status => {
            row("nodes", "settling_paused", &now("gc_paused"));
            row("nodes", "store_failed", &now("disk_problem"));
            row("nodes.peers", "seen", &seen);
        }
        Output::HintsShow => {
            row("hints", "holder", &now("fallback"));
            row("", "silent", &now("unanswered"));
        }
        Output::HintsDrain => {
            row("", "holders", &now("kept"));
            row("holders", "holder", &now("fallback"));
            row("", "silent", &now("unanswered"));
            row("", "in_vain", &now("targets_unreachable"));
        }
        Output::Verify => {
            row("", "drifts", &now("index_errors"));
            row("", "healed", &now("repaired"));
            row("nodes.run", "drifts", &now("index_errors"));
            row("nodes.run", "healed", &now("repaired"));
            row("nodes.run", "unhealed", &now("unrepaired"));
        }
        Output::Features => {
            row("features", "lacking", &now("not_known_to"));
            row("features", "unheard", &now("unanswered"));
        }
        Output::Bench => {
            row("cluster", "throw_away", &now("temporary"));
            row("phases", "errors_not_begun", &now("errors_not_started"));
        }
        Output::Create(view) => {
            row("", "features", &|_| view.features().iter().map(|on| on.name.as_str()).collect());
        }
        Output::Ring(ring) => {
            row("", "gone", &now("departed"));
            row("members", "replicas", &now("partitions"));
            row("members", "tokens", &|member| tokens(ring, member));
        }
        Output::Plan(plan) => {
            let (before, after) = (plan.before().ring(), plan.after().ring());
            row("", "silent", &now("unanswered"));
            row("", "unknown", &now("without_address"));
            row("", "time_beside_requests_ms", &now("time_busy_estimated_ms"));
            row("", "replicas_moved_least", &|_| least_moves(before, after));
            row("risks", "partitions_without_other_home", &now("partitions_without_other_replica"));
            row("shares", "before", &|share| with_tokens(before, share, "before"));
            row("shares", "after", &|share| with_tokens(after, share, "after"));
            row("shares", "tokens_due", &|share| tokens_due(after, share));
        }
    }
    value
}

/// Calls `change` with each object at a dotted path. An array stands for its elements.
fn visit(value: &mut Value, path: &str, change: &mut dyn FnMut(&mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit(item, path, change)),
        // The entry of a silent node has only its name and an error.
        Value::Object(object) if object.contains_key("error") => {}
        Value::Object(_) if path.is_empty() => change(value),
        Value::Object(object) => {
            let (name, rest) = path.split_once('.').unwrap_or((path, ""));
            if let Some(inner) = object.get_mut(name) {
                visit(inner, rest, change);
            }
        }
        _ => {}
    }
}

/// The state of a peer. 0.1.0 had one word for all peers without a connection.
fn seen(peer: &Value) -> Value {
    if peer["connected"] == false { "down".into() } else { peer["state"].clone() }
}

fn node_of(object: &Value) -> Option<NodeId> {
    object["node"].as_str()?.parse().ok()
}

/// The number of partitions whose first home replica is the node of `object`.
fn tokens(ring: &Ring, object: &Value) -> Value {
    let node = node_of(object);
    let first = (0..ring.partitions().get()).filter_map(|at| ring.homes(PartitionId(at)).first());
    first.filter(|first| Some(**first) == node).count().into()
}

fn with_tokens(ring: &Ring, share: &Value, side: &str) -> Value {
    let mut load = share[side].clone();
    visit(&mut load, "", &mut |load| load["tokens"] = tokens(ring, share));
    load
}

/// The node's part of all partitions, by weight.
fn tokens_due(ring: &Ring, share: &Value) -> Value {
    let weights: f64 = ring.members().map(|member| f64::from(member.weight)).sum();
    let member = node_of(share).and_then(|node| ring.member(&node));
    let part = member.map_or(0.0, |member| f64::from(member.weight) / weights);
    (part * f64::from(ring.partitions().get())).into()
}

/// The sum of the partitions that nodes gain. No placement with these shares moves fewer.
fn least_moves(before: &Ring, after: &Ring) -> Value {
    let gain = |id: &NodeId| after.load(id).partitions.saturating_sub(before.load(id).partitions);
    after.members().map(|member| gain(&member.id)).sum::<u32>().into()
}
