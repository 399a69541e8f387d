//! The metric names of dynkv 0.1.0, which work beside their successors.

use prometheus_client::{metrics::counter::ConstCounter, registry::Registry};

/// Former and current names, without the prefix.
const RENAMED: [(&str, &str); 10] = [
    ("background_begun", "background_started"),
    ("background_left_out", "background_dropped"),
    ("messages_behind", "states_refused_outdated"),
    ("replica_writes_idle", "replica_writes_unchanged"),
    ("requests_started_over", "requests_restarted"),
    ("settle_abandoned", "gc_abandoned"),
    ("settle_decided", "gc_decided"),
    ("settle_paused", "gc_paused"),
    ("settle_rounds", "gc_rounds"),
    ("versions_minted", "versions_written"),
];

/// Registers the metric that counts an event which cannot happen any more.
pub(super) fn register(registry: &mut Registry) {
    let help = "Deprecated, and always 0: no put is refused because of a timestamp";
    registry.register("puts_refused_clock", help, ConstCounter::new(0_u64));
}

/// Repeats the renamed metrics of an OpenMetrics text under their former names. The text must not
/// have its end mark yet.
pub(super) fn extend(text: &mut String) {
    for (old, new) in RENAMED {
        // At the start of a line, because the name of a bucket may contain the same words.
        let Some(at) = text.find(&format!("\n# TYPE dynkv_{new} ")) else { continue };
        let metric = text[at + 1..].split("# HELP ").next().unwrap_or_default();
        let metric = metric.replace(new, old).replace("\"GarbageCollection\"", "\"Settlement\"");
        text.push_str(&format!("# HELP dynkv_{old} Deprecated: use dynkv_{new}.\n{metric}"));
    }
}
