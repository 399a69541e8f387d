//! The metrics of a replica, and the macro that declares metrics.

use prometheus_client::metrics::{counter::Counter, gauge::Gauge};

/// Declares a struct of metrics with a registry of its own. Each line names a metric, its type, its
/// first value and its help text.
#[macro_export]
macro_rules! metrics {
    (
        $(#[$doc:meta])* $vis:vis struct $name:ident;
        $($field:ident : $ty:ty = $new:expr, $help:literal;)+
    ) => {
        $(#[$doc])*
        $vis struct $name {
            /// Has a handle of each field.
            $vis registry: prometheus_client::registry::Registry,
            $(#[doc = $help] $vis $field: $ty,)+
        }

        impl Default for $name {
            fn default() -> $name {
                let mut registry = prometheus_client::registry::Registry::with_prefix("dynkv");
                $(
                    let $field: $ty = $new;
                    registry.register(stringify!($field), $help, $field.clone());
                )+
                $name { registry, $($field),+ }
            }
        }
    };
}

metrics! {
    /// The metrics of a node's records, hints, trees and logs of changes.
    pub struct Metrics;

    replica_writes_unchanged: Counter = Counter::default(), "States from other nodes whose merge changed nothing";
    versions_written: Counter = Counter::default(), "Versions written by this node as coordinator";
    incarnations_renewed: Counter = Counter::default(), "Times that this node chose a new incarnation, the name under which it writes versions, after a failed local write";
    lww_discarded: Counter = Counter::default(), "Versions in lww buckets that were discarded for one with a later timestamp";
    puts_refused_siblings: Counter = Counter::default(), "Puts refused at a bucket's sibling limit";
    timestamps_ahead: Counter = Counter::default(), "Puts that replaced a version with a timestamp far ahead of this node's clock";
    puts_refused_context_entries: Counter = Counter::default(), "Puts refused at the limit of context entries";
    puts_refused_condition: Counter = Counter::default(), "Conditional writes refused because the key had changed";
    map_changes: Counter = Counter::default(), "Changes of maps and sets applied by this node as coordinator";
    map_changes_refused_full: Counter = Counter::default(), "Changes of maps and sets refused at a limit of their key";
    puts_repeated: Counter = Counter::default(), "Retries of puts that had been applied already";
    reads_elsewhere: Counter = Counter::default(), "Reads that the request thread passed to another thread, because they might have to wait for the disk";
    reads_cached: Counter = Counter::default(), "Records that reads took from the cache of records";
    records_damaged: Counter = Counter::default(), "Records that failed a checksum and were not served";
    records_unhealed: Gauge = Gauge::default(), "Damaged records that have not been healed yet";
    records_healed: Counter = Counter::default(), "Damaged records replaced by the states of other replicas";
    dots_clashed: Counter = Counter::default(), "Times that two versions had the same dot, which should be unique; both were kept as siblings";
    trees_ready: Gauge = Gauge::default(), "Partitions with a Merkle tree";
    trees_building: Gauge = Gauge::default(), "Partitions whose Merkle tree is being built; they are not compared yet";
    trees_built: Counter = Counter::default(), "Merkle trees built from the digest index: at the start, after a change of their size, or for a check";
    tree_drifts: Counter = Counter::default(), "Trees or index entries that differed from the stored records, and were corrected";
    hints: Gauge = Gauge::default(), "Hints stored for other nodes";
    hint_bytes: Gauge = Gauge::default(), "Bytes of the states in the hints stored for other nodes";
    hints_kept: Counter = Counter::default(), "States stored as hints";
    hints_refused_full: Counter = Counter::default(), "States refused because the hint store was full";
    hints_damaged: Counter = Counter::default(), "Hints that could not be read, and were removed";
    states_refused_outdated: Counter = Counter::default(), "States refused because they were read before a round of garbage collection";
    watch_logs: Gauge = Gauge::default(), "Buckets whose changes are logged for watches";
    watch_log_bytes: Gauge = Gauge::default(), "Bytes of the logs of changes for watches";
    watch_log_dropped: Counter = Counter::default(), "Oldest entries dropped from full logs of changes";
    put_ids: Gauge = Gauge::default(), "Put ids remembered for retries";
    writes_refused_quota: Counter = Counter::default(), "Puts and changes of maps refused at the quota of their bucket";
    writes_refused_expired: Counter = Counter::default(), "Puts and changes of maps refused because too many expired versions wait for a majority of the replicas";
    tombstones_dropped: Counter = Counter::default(), "Deleted keys whose last record or hint was removed here";
    expired_bytes_freed: Counter = Counter::default(), "Bytes of expired values that this node has freed by itself, in records and hints";
    contexts_compacted: Counter = Counter::default(), "Records and hints whose old context entries were removed here";
}
