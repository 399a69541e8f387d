//! The metrics of a node.
//!
//! Each node has its own registry, because several nodes share a process in `dyn dev` and in tests.

use std::{sync::atomic::AtomicU64, time::Duration};

use dynkv_replica::metrics;
use dynkv_store::{DiskProblem, StorageStats};
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
};

mod bucket_requests;
mod heaviest;
mod labels;
mod load;
mod load_slice;
#[cfg(test)]
mod tests;
mod unusual_keys;

pub(crate) use self::{
    labels::{
        Abandoned, AbandonedLabel, BUCKET_LABELS_MAX, BucketLabel, CauseLabel, CredentialLabels,
        Operation, OperationLabel, RegionLabel, RequestLabels, RequestOutcome, Work, WorkLabel,
    },
    load::{Load, Usage},
    unusual_keys::UnusualKeys,
};

metrics! {
    /// The metrics of a node, apart from those of its replica.
    pub(crate) struct Metrics;

    requests: Family<RequestLabels, Counter> = Family::default(), "Requests coordinated or forwarded, by operation and outcome";
    bucket_requests: Family<labels::BucketRequestLabels, Counter> = Family::default(), "Requests received from clients, by bucket and access; beyond 64 buckets, the less busy ones count as /other";
    requests_in_flight: Gauge = Gauge::default(), "Requests being coordinated or forwarded now";
    requests_refused_overload: Counter = Counter::default(), "Requests refused because of too much load";
    request_bytes: Gauge = Gauge::default(), "Bytes of the requests and answers in memory";
    request_bytes_max: Gauge = Gauge::default(), "The limit on the bytes of requests and answers in memory";
    requests_refused_memory: Gauge = Gauge::default(), "Requests and answers refused since the start because of the limit on their bytes in memory";
    request_seconds: Family<OperationLabel, Histogram> = Family::new_with_constructor(latency), "Time from a request's arrival to its answer, by operation";
    replica_reads: Counter = Counter::default(), "States of keys read for other nodes";
    replica_writes: Counter = Counter::default(), "States of keys from other nodes that were merged into this node's records";
    ballots_repeated: Counter = Counter::default(), "Times that the leader of a conditional write had to ask the replicas for their promises again";
    puts_possible_duplicate: Counter = Counter::default(), "Retries of puts for which the node could not tell whether they had been applied already";
    siblings_read: Histogram = Histogram::new([0.0, 1.0, 2.0, 3.0, 5.0, 10.0, 30.0, 100.0]), "Visible versions per key read, without the elements of maps";
    hedged_reads: Counter = Counter::default(), "Reads that asked further replicas because an answer was late or failed";
    read_repairs: Counter = Counter::default(), "States sent to replicas that had returned an older one";
    tree_messages: Counter = Counter::default(), "Messages sent by anti-entropy, including states";
    tree_bytes: Counter = Counter::default(), "Bytes of the messages sent by anti-entropy";
    comparisons: Counter = Counter::default(), "Comparisons of replicas (anti-entropy) that this node has started";
    comparisons_equal: Counter = Counter::default(), "Comparisons of replicas that found the roots of all Merkle trees equal";
    comparisons_failed: Counter = Counter::default(), "Comparisons of replicas that ended with an error";
    comparison_age_seconds: Gauge = Gauge::default(), "The longest time, among all peers, since the last complete comparison with the peer; 0 if no other node shares a partition";
    entries_differing: Counter = Counter::default(), "Entries of the digest index that differed from those of another replica in comparisons";
    states_pulled: Counter = Counter::default(), "States received from other replicas by anti-entropy";
    states_pushed: Counter = Counter::default(), "States sent to other replicas by anti-entropy";
    configurations_adopted: Counter = Counter::default(), "Configurations of partitions learned from other nodes";
    configuration_attempts: Counter = Counter::default(), "Changes of a partition's members proposed by this node";
    partitions_given_up: Counter = Counter::default(), "Partitions handed over to their members and deleted here";
    partitions_lost: Counter = Counter::default(), "Partitions that continued without any of their disks, after an operator had given these up";
    partitions_waiting: Gauge = Gauge::default(), "Partitions that have lost most of their disks, and wait for them or for an operator";
    partitions_to_receive: Gauge = Gauge::default(), "Partitions that this node should serve, but does not yet";
    partitions_to_give_up: Gauge = Gauge::default(), "Partitions that this node holds, but should not";
    transfer_bytes_received: Counter = Counter::default(), "Bytes of states received for partitions that this node should serve";
    transfer_pieces: Counter = Counter::default(), "Pieces of partitions received in bulk";
    transfer_pieces_damaged: Counter = Counter::default(), "Pieces of partitions that failed their checksum, and were requested again";
    transfers_stalled: Gauge = Gauge::default(), "Transfers of partitions without progress for a minute";
    requests_restarted: Counter = Counter::default(), "Requests that started over, or waited, because their partition changed its members";
    puts_sloppy: Counter = Counter::default(), "Puts acknowledged with the help of fallbacks";
    puts_fallback: Counter = Counter::default(), "Puts coordinated by this node as a fallback, because no home replica was reachable";
    oldest_hint_seconds: Gauge = Gauge::default(), "Age of the oldest hint that this node stores; 0 without hints";
    region_lag_seconds: Family<RegionLabel, Gauge<f64, AtomicU64>> = Family::default(), "How far the slowest node of a region is behind this node: the age of the oldest hint for it, or else the usual time of its writes. A region has no value until it has a copy of all its partitions";
    hints_delivered: Counter = Counter::default(), "Hints delivered to the disks of their targets, and removed";
    hints_changed: Counter = Counter::default(), "Hints that changed during their delivery, and were kept";
    hints_not_placed: Counter = Counter::default(), "States for unreachable home replicas that no node stored as a hint";
    puts_left_early: Counter = Counter::default(), "Acknowledged puts that stopped waiting for their remaining home replicas, because too many other puts were waiting";
    background_share: Gauge<f64, AtomicU64> = Gauge::default(), "The share of background work in the node's time while clients are active, from 0 to 1";
    background_seconds: Family<WorkLabel, Counter<f64, AtomicU64>> = Family::default(), "Time for which background work kept threads busy, except for its writes";
    background_piece_seconds: Histogram = pieces(), "Time for which single pieces of background work kept requests waiting";
    background_started: Family<WorkLabel, Counter> = Family::default(), "Pieces of background work started";
    background_dropped: Family<WorkLabel, Counter> = Family::default(), "Pieces of background work dropped because too many were waiting";
    gc_rounds: Counter = Counter::default(), "Rounds of garbage collection started by this node";
    gc_decided: Counter = Counter::default(), "Rounds of garbage collection in which all keepers agreed on some keys";
    gc_batches: Counter = Counter::default(), "Batches of garbage collection rounds that this node has begun";
    gc_votes: Counter = Counter::default(), "Agreements and decisions of garbage collection that this node has written to disk";
    gc_abandoned: Family<AbandonedLabel, Counter> = Family::default(), "Rounds of garbage collection that were abandoned, by reason";
    gc_paused: Gauge = Gauge::default(), "Partitions without garbage collection because they wait for a keeper";
    gc_overdue_seconds: Family<CauseLabel, Gauge> = Family::default(), "For how long the oldest garbage could have been removed when this node last searched for it, with the cause: backlog, member, refusal, difference or clock";
    partitions_kept: Gauge = Gauge::default(), "Partitions that this node may hold as a keeper; 0 while every member may hold all";
    disks_set_aside: Counter = Counter::default(), "Times that this node has set its store aside, because the store was an outdated copy that had missed a garbage collection";
    backup_time_seconds: Gauge = Gauge::default(), "The time of the snapshot in the latest complete backup, in seconds since 1970; 0 if the node knows of no backup";
    disks_admitted: Counter = Counter::default(), "Times that the other members have accepted a new disk of this node, for example after the node has joined, has lost its disk or was restored";
    watch_polls: Gauge = Gauge::default(), "Polls of watches that wait or are being answered";
    watch_expiries: Gauge = Gauge::default(), "Watched keys whose next expiry is remembered";
    watch_expiry_rescans: Counter = Counter::default(), "Repeated scans of watched keys, because not all expiries were remembered";
    watch_keys_sent: Counter = Counter::default(), "Changed and listed keys sent to watches";
    watch_gaps: Counter = Counter::default(), "Polls that could not continue from their position, so that their watch lists all keys again";
    watch_refused: Counter = Counter::default(), "Requests of watches refused at the limit of polls, logs or memory";
    emptyings_forgotten: Counter = Counter::default(), "Unfinished emptyings that this node has forgotten, because it remembers only the latest 1,024";
    history_entries: Gauge = Gauge::default(), "Entries of the membership history";
    history_fill: Gauge<f64, AtomicU64> = Gauge::default(), "The share of its room that the history uses: from 0.75 on, changes of buckets are refused";
    store_failed: Gauge = Gauge::default(), "1 if the store has failed, and accepts no writes until it is opened again";
    store_backlog: Gauge<f64, AtomicU64> = Gauge::default(), "How far flushes and compactions are behind: above 0 writes slow down, and at 1 they wait";
    journal_bytes: Gauge = Gauge::default(), "Bytes of the store's journals on disk";
    journal_bytes_max: Gauge = Gauge::default(), "The limit of the journals, in bytes; 0 for the memory engine";
    disk_stalled: Gauge = Gauge::default(), "1 if the disk has not completed a write for several seconds, so that the node refuses writes";
    disk_nearly_full: Gauge = Gauge::default(), "1 if the disk is nearly full: new values are then refused, so that deletes and repairs still find space";
    disk_bytes: Gauge = Gauge::default(), "Bytes of the node's store on disk";
    disk_free_bytes: Gauge = Gauge::default(), "Free bytes of the file system that holds the data directory";
    disk_live_bytes: Gauge = Gauge::default(), "Bytes of the current records and hints, without journals and old versions";
    bucket_keys: Family<BucketLabel, Gauge> = Family::default(), "Keys with a value in this node's replicas, by bucket; beyond 64 buckets, the smaller ones count as /other";
    bucket_bytes: Family<BucketLabel, Gauge> = Family::default(), "Bytes of those keys and their values, by bucket";
    bucket_tombstones: Family<BucketLabel, Gauge> = Family::default(), "Deleted keys that this node's replicas still store, by bucket";
    bucket_expired_bytes: Family<BucketLabel, Gauge> = Family::default(), "Expired bytes that this node's replicas still store, by bucket";
    bucket_quota_bytes: Family<BucketLabel, Gauge> = Family::default(), "The quota of each of the 64 buckets that are closest to their quotas";
    bucket_quota_used_bytes: Family<BucketLabel, Gauge> = Family::default(), "Bytes of those buckets in the whole cluster, as far as this node knows";
    puts_refused_late: Counter = Counter::default(), "Attempts of puts and deletes refused after their deadline, or because another replica remembered a repetition";
    repetitions_sought: Counter = Counter::default(), "First attempts for which this node asked other replicas whether they had been repeated";
    partitions_uncounted: Gauge = Gauge::default(), "Partitions whose records this node still has to count; the sizes of buckets lack them";
    gossip_messages: Counter = Counter::default(), "Gossip messages sent";
    gossip_bytes: Counter = Counter::default(), "Bytes of the gossip messages sent";
    serving: Gauge = Gauge::default(), "1 if the node serves requests, and 0 otherwise";
    members: Gauge = Gauge::default(), "Members of the cluster";
    partitions_without_majority: Gauge = Gauge::default(), "Partitions of which this node reaches at most half of the replicas, or of those in its region if a bucket has a regional quorum";
    peers_up: Gauge = Gauge::default(), "Other members that this node considers up";
    dials_waiting: Gauge = Gauge::default(), "Peers that this node has yet to dial, because it runs only a few handshakes at once";
    peers_throttled: Gauge = Gauge::default(), "Far peers whose connection has small windows; if this lasts, this node or the peer has too little memory for large ones";
    peers_suspected: Gauge = Gauge::default(), "Other members that the failure detector suspects to be down";
    clock_error_ms: Gauge = Gauge::default(), "Milliseconds by which this node's clock is ahead of those of most members; 0 below a minute";
    certificate_expiry_time_seconds: Gauge = Gauge::default(), "When the node's certificate expires, in seconds since 1970";
    ca_expiry_time_seconds: Gauge = Gauge::default(), "When the certificate of the node's CA expires, in seconds since 1970";
    credential_expiry_time_seconds: Family<CredentialLabels, Gauge> = Family::default(), "When the credential of a client expires, in seconds since 1970, if it was used in the last hour and ends within 14 days; at most 100 credentials";
    outdated_addresses: Gauge = Gauge::default(), "Seeds of this node at which no node answers although all members are up, and one more if its HTTPS certificate is for other addresses";
    identity_conflicts: Counter = Counter::default(), "Times that two processes ran under one node id";
}

/// Buckets from 62.5 µs to 64 ms. One of them ends at half a millisecond, the limit for a piece.
fn pieces() -> Histogram {
    Histogram::new(prometheus_client::metrics::histogram::exponential_buckets(0.000_062_5, 2.0, 11))
}

/// Buckets from 50 µs to 7 s, each twice as wide as the one before.
fn latency() -> Histogram {
    Histogram::new(prometheus_client::metrics::histogram::exponential_buckets(0.000_05, 2.0, 18))
}

impl Metrics {
    pub(crate) fn request_ended(
        &self,
        operation: Operation,
        outcome: RequestOutcome,
        took: Duration,
    ) {
        self.requests.get_or_create(&RequestLabels { operation, outcome }).inc();
        let seconds = self.request_seconds.get_or_create(&OperationLabel { operation });
        seconds.observe(took.as_secs_f64());
    }

    pub(crate) fn gossip_sent(&self, bytes: usize) {
        self.gossip_messages.inc();
        self.gossip_bytes.inc_by(bytes as u64);
    }

    pub(crate) fn tree_message_sent(&self, bytes: usize) {
        self.tree_messages.inc();
        self.tree_bytes.inc_by(bytes as u64);
    }

    pub(crate) fn set_disk(&self, problem: Option<&DiskProblem>, stats: StorageStats) {
        let (mut failed, mut stalled, mut nearly_full) = (false, false, false);
        match problem {
            Some(DiskProblem::Stalled { .. } | DiskProblem::Backlog { .. }) => stalled = true,
            Some(DiskProblem::NearlyFull { .. } | DiskProblem::MemoryFull { .. }) => {
                nearly_full = true;
            }
            Some(_) => failed = true,
            None => {}
        }
        self.store_failed.set(failed.into());
        self.disk_stalled.set(stalled.into());
        self.disk_nearly_full.set(nearly_full.into());
        self.disk_bytes.set(stats.disk_bytes as i64);
        self.disk_live_bytes.set(stats.live_bytes as i64);
        self.disk_free_bytes.set(i64::try_from(stats.free_bytes).unwrap_or(i64::MAX));
    }

    /// These metrics and those of the node's replica, as OpenMetrics text.
    pub(crate) fn text(&self, of_replica: &dynkv_replica::Metrics) -> String {
        let mut text = String::new();
        for registry in [&self.registry, &of_replica.registry] {
            encode_registry(&mut text, registry).expect("writing to a String cannot fail");
        }
        encode_eof(&mut text).expect("writing to a String cannot fail");
        text
    }
}
