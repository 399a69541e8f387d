//! The messages for reads, writes, membership and status, and the kinds of all messages.
//!
//! The kind of a reply is that of its request with the top bit set. A
//! [`Failure`](crate::Failure) can answer any request. Kinds below 100 are requests of clients, the
//! others of nodes. Deadlines are sent as the time that is left, because clocks of hosts differ.

use std::collections::BTreeMap;

use dynkv_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    Actor, Blob, Digest, FeatureSet, PutId, Stamp, TraceStep,
    array::{array, message},
    state::VersionHeader,
};

/// The kinds of messages on the wire. A number is never reused.
#[expect(missing_docs, reason = "each kind is named like its message")]
pub mod kinds {
    pub const GET: u16 = 1;
    pub const PUT: u16 = 2;
    pub const LIST: u16 = 3;
    pub const VIEW: u16 = 4;
    pub const STATUS: u16 = 5;
    pub const METRICS: u16 = 6;
    pub const PROPOSE: u16 = 7;
    pub const HINTS: u16 = 8;
    pub const DRAIN_HINTS: u16 = 9;
    pub const TREES: u16 = 10;
    pub const DIFF: u16 = 11;
    pub const REPAIR: u16 = 12;
    pub const REPAIR_STATUS: u16 = 13;
    pub const STOP_REPAIR: u16 = 14;
    pub const VERIFY: u16 = 15;
    pub const VERIFY_STATUS: u16 = 16;
    pub const STOP_VERIFY: u16 = 17;
    pub const INSPECT_KEY: u16 = 18;
    pub const TRANSFERS: u16 = 19;
    pub const LIMIT_TRANSFERS: u16 = 20;
    pub const CREATE: u16 = 21;
    pub const SET_BACKGROUND_SHARE: u16 = 22;
    pub const LIST_BUCKETS: u16 = 23;
    pub const FREEZE: u16 = 24;
    pub const CREATE_SNAPSHOT: u16 = 25;
    pub const SNAPSHOTS: u16 = 26;
    pub const REDUNDANCY: u16 = 27;
    pub const RESTORE: u16 = 28;
    pub const PUT_WITH: u16 = 30;
    pub const CHANGE_MAP: u16 = 31;
    pub const CLOCK: u16 = 32;
    pub const LIST_ALL: u16 = 33;
    pub const EDIT_MAP: u16 = 34;
    pub const TOUCH: u16 = 35;
    pub const LIST_MANY: u16 = 39;
    pub const WATCH_START: u16 = 40;
    pub const WATCH_POLL: u16 = 41;
    pub const DISK_USE: u16 = 50;
    pub const BUCKET_SIZES: u16 = 51;
    pub const BUCKET_LOAD: u16 = 54;
    pub const KEY_LOAD: u16 = 55;
    pub const TAKE_SNAPSHOT: u16 = 60;
    pub const STORES_ASIDE: u16 = 61;
    pub const BEGIN_FETCH: u16 = 62;
    pub const FETCH_PIECE: u16 = 63;
    pub const END_FETCH: u16 = 64;
    pub const NOTE_BACKUP: u16 = 65;
    pub const DELETE_SNAPSHOT: u16 = 66;
    pub const PROGRESS: u16 = 98;
    pub const HEALTH: u16 = 99;
    pub const REPLICA_GET: u16 = 100;
    pub const REPLICA_PUT: u16 = 101;
    pub const REPLICA_LIST: u16 = 102;
    pub const PUT_LOOKUP: u16 = 103;
    pub const GOSSIP: u16 = 104;
    pub const TREE_ROOTS: u16 = 105;
    pub const TREE_COMPARE: u16 = 106;
    pub const STATES: u16 = 107;
    pub const COPY_RECORDS: u16 = 108;
    pub const REPLICA_LIST_MANY: u16 = 109;
    pub const FOUNDING_PREPARE: u16 = 110;
    pub const FOUNDING_ACCEPT: u16 = 111;
    pub const FOUNDING_TELL: u16 = 112;
    pub const FIND_REPETITION: u16 = 113;
    pub const GC_PREPARE: u16 = 120;
    pub const GC_DECIDE: u16 = 121;
    pub const GC_DROP: u16 = 122;
    pub const ADMIT: u16 = 123;
    pub const GC_MARKS: u16 = 124;
    pub const GC_CLOCK: u16 = 125;
    pub const GC_DROP_BEFORE: u16 = 126;
    pub const RECONFIG_PREPARE: u16 = 130;
    pub const RECONFIG_ACCEPT: u16 = 131;
    pub const RECONFIG_JOIN: u16 = 132;
    pub const RECONFIG_EXCHANGE: u16 = 133;
    pub const RECONFIG_READY: u16 = 134;
    pub const PROMISE: u16 = 140;
    pub const PROMISED_PUT: u16 = 141;
    pub const REFILL: u16 = 160;
    pub const GC_ASK_BATCH: u16 = 161;
    pub const GC_PREPARE_BATCH: u16 = 162;
    pub const GC_DECIDE_BATCH: u16 = 163;
    pub const GC_DROP_BATCH: u16 = 164;
    pub const GC_OFFER: u16 = 165;

    pub const REPLY: u16 = 0x8000;
    pub const GET_REPLY: u16 = REPLY | GET;
    pub const PUT_REPLY: u16 = REPLY | PUT;
    pub const LIST_REPLY: u16 = REPLY | LIST;
    pub const BUCKET_SIZES_REPLY: u16 = REPLY | BUCKET_SIZES;
    pub const LIST_MANY_REPLY: u16 = REPLY | LIST_MANY;
    pub const DISK_USE_REPLY: u16 = REPLY | DISK_USE;
    pub const PROGRESS_REPLY: u16 = REPLY | PROGRESS;
    pub const HEALTH_REPLY: u16 = REPLY | HEALTH;
    pub const BUCKET_LOAD_REPLY: u16 = REPLY | BUCKET_LOAD;
    pub const KEY_LOAD_REPLY: u16 = REPLY | KEY_LOAD;
    pub const VIEW_REPLY: u16 = REPLY | VIEW;
    pub const STATUS_REPLY: u16 = REPLY | STATUS;
    pub const METRICS_REPLY: u16 = REPLY | METRICS;
    pub const PROPOSE_REPLY: u16 = REPLY | PROPOSE;
    pub const HINTS_REPLY: u16 = REPLY | HINTS;
    pub const DRAIN_HINTS_REPLY: u16 = REPLY | DRAIN_HINTS;
    pub const TREES_REPLY: u16 = REPLY | TREES;
    pub const DIFF_REPLY: u16 = REPLY | DIFF;
    pub const REPAIR_REPLY: u16 = REPLY | REPAIR;
    pub const REPAIR_STATUS_REPLY: u16 = REPLY | REPAIR_STATUS;
    pub const STOP_REPAIR_REPLY: u16 = REPLY | STOP_REPAIR;
    pub const VERIFY_REPLY: u16 = REPLY | VERIFY;
    pub const VERIFY_STATUS_REPLY: u16 = REPLY | VERIFY_STATUS;
    pub const STOP_VERIFY_REPLY: u16 = REPLY | STOP_VERIFY;
    pub const INSPECT_KEY_REPLY: u16 = REPLY | INSPECT_KEY;
    pub const TRANSFERS_REPLY: u16 = REPLY | TRANSFERS;
    pub const LIMIT_TRANSFERS_REPLY: u16 = REPLY | LIMIT_TRANSFERS;
    pub const SET_BACKGROUND_SHARE_REPLY: u16 = REPLY | SET_BACKGROUND_SHARE;
    pub const CREATE_REPLY: u16 = REPLY | CREATE;
    pub const LIST_BUCKETS_REPLY: u16 = REPLY | LIST_BUCKETS;
    pub const FREEZE_REPLY: u16 = REPLY | FREEZE;
    pub const CREATE_SNAPSHOT_REPLY: u16 = REPLY | CREATE_SNAPSHOT;
    pub const SNAPSHOTS_REPLY: u16 = REPLY | SNAPSHOTS;
    pub const STORES_ASIDE_REPLY: u16 = REPLY | STORES_ASIDE;
    pub const BEGIN_FETCH_REPLY: u16 = REPLY | BEGIN_FETCH;
    pub const FETCH_PIECE_REPLY: u16 = REPLY | FETCH_PIECE;
    pub const DELETE_SNAPSHOT_REPLY: u16 = REPLY | DELETE_SNAPSHOT;
    pub const NOTED_REPLY: u16 = REPLY | END_FETCH;
    pub const REDUNDANCY_REPLY: u16 = REPLY | REDUNDANCY;
    pub const CLOCK_REPLY: u16 = REPLY | CLOCK;
    pub const EDIT_MAP_REPLY: u16 = REPLY | EDIT_MAP;
    pub const WATCH_START_REPLY: u16 = REPLY | WATCH_START;
    pub const WATCH_POLL_REPLY: u16 = REPLY | WATCH_POLL;
    pub const REPLICA_GET_REPLY: u16 = REPLY | REPLICA_GET;
    pub const REPLICA_PUT_REPLY: u16 = REPLY | REPLICA_PUT;
    pub const REPLICA_LIST_REPLY: u16 = REPLY | REPLICA_LIST;
    pub const REPLICA_LIST_MANY_REPLY: u16 = REPLY | REPLICA_LIST_MANY;
    pub const PUT_LOOKUP_REPLY: u16 = REPLY | PUT_LOOKUP;
    pub const GOSSIP_REPLY: u16 = REPLY | GOSSIP;
    pub const TREE_ROOTS_REPLY: u16 = REPLY | TREE_ROOTS;
    pub const TREE_COMPARE_REPLY: u16 = REPLY | TREE_COMPARE;
    pub const STATES_REPLY: u16 = REPLY | STATES;
    pub const COPY_RECORDS_REPLY: u16 = REPLY | COPY_RECORDS;
    pub const FOUNDING_PREPARE_REPLY: u16 = REPLY | FOUNDING_PREPARE;
    pub const FOUNDING_ACCEPT_REPLY: u16 = REPLY | FOUNDING_ACCEPT;
    pub const FOUNDING_TELL_REPLY: u16 = REPLY | FOUNDING_TELL;
    pub const FIND_REPETITION_REPLY: u16 = REPLY | FIND_REPETITION;
    pub const GC_PREPARE_REPLY: u16 = REPLY | GC_PREPARE;
    pub const GC_DECIDE_REPLY: u16 = REPLY | GC_DECIDE;
    pub const GC_DROP_REPLY: u16 = REPLY | GC_DROP;
    pub const ADMIT_REPLY: u16 = REPLY | ADMIT;
    pub const GC_MARKS_REPLY: u16 = REPLY | GC_MARKS;
    pub const GC_CLOCK_REPLY: u16 = REPLY | GC_CLOCK;
    pub const GC_ASK_BATCH_REPLY: u16 = REPLY | GC_ASK_BATCH;
    pub const GC_OFFER_REPLY: u16 = REPLY | GC_OFFER;
    pub const GC_VOTES_REPLY: u16 = REPLY | GC_PREPARE_BATCH;
    pub const RECONFIG_PREPARE_REPLY: u16 = REPLY | RECONFIG_PREPARE;
    pub const RECONFIG_ACCEPT_REPLY: u16 = REPLY | RECONFIG_ACCEPT;
    pub const RECONFIG_JOIN_REPLY: u16 = REPLY | RECONFIG_JOIN;
    pub const RECONFIG_EXCHANGE_REPLY: u16 = REPLY | RECONFIG_EXCHANGE;
    pub const RECONFIG_READY_REPLY: u16 = REPLY | RECONFIG_READY;
    pub const PROMISE_REPLY: u16 = REPLY | PROMISE;
    pub const FAILURE: u16 = 0xffff;

    #[doc(hidden)]
    pub use crate::compat::old_kinds::*;
}

/// How often a client's request was forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hops(
    /// A node forwards a request only if this is 0. Otherwise two nodes with different views could
    /// forward it to each other for ever.
    pub u8,
);

message! {
    /// Reads a key.
    GET, Get => GetReply {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The number of replicas that must answer; `None` for the bucket's setting.
        r: Option<u8>,
        /// The number of home replicas among them; `None` for the bucket's setting.
        pr: Option<u8>,
        /// The time until the caller's deadline, in milliseconds.
        timeout_ms: u32,
        /// How often the request was forwarded.
        hops: Hops,
        /// Whether the answer should contain the steps of the request.
        trace: bool = false,
    }
}

message! {
    /// The versions of a key. Body: their values, in the same order.
    GET_REPLY, GetReply {
        /// A context token for the next put. It covers everything that was read, also tombstones.
        context: Blob,
        /// The visible versions, without tombstones.
        versions: Vec<VersionHeader>,
        /// The number of replicas that answered.
        replicas: u8,
        /// The number of home replicas among them.
        homes: u8,
        /// The digest of the responder's membership history.
        view: Digest,
        /// The node that coordinated the request, if it was forwarded. The caller should ask this
        /// node first for a while.
        coordinator: Option<NodeId> = None,
        /// The steps of the request, if it asked for them.
        trace: Vec<TraceStep> = Vec::new(),
    }
}

message! {
    /// Writes a value, or deletes one by writing a tombstone. Body: the value.
    PUT, Put => PutReply {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// A context token of this key. Empty for a put that replaces nothing.
        context: Blob,
        /// A random id, the same in all attempts of this put.
        put_id: PutId,
        /// Whether an earlier attempt may have been carried out.
        retry: bool,
        /// Whether to write a tombstone.
        tombstone: bool,
        /// The MIME type, or empty.
        content_type: String,
        /// The writer's metadata.
        meta: BTreeMap<String, String>,
        /// The xxh3-64 hash of the value.
        hash: u64,
        /// The number of nodes that must acknowledge; `None` for the bucket's setting.
        w: Option<u8>,
        /// The number of nodes that must have the write on disk; `None` for the bucket's setting.
        dw: Option<u8>,
        /// The number of home replicas that must acknowledge; `None` for the bucket's setting.
        pw: Option<u8>,
        /// The time until the caller's deadline, in milliseconds.
        timeout_ms: u32,
        /// How often the request was forwarded.
        hops: Hops,
        /// In a retry, the nodes to which earlier attempts were sent. `None` if they are not known,
        /// so that any node may have carried one out.
        tried: Option<Vec<NodeId>> = None,
        /// The number of this attempt, from 0. Once a node has told a later attempt that it has not
        /// applied the put, it refuses earlier attempts that arrive afterwards.
        attempt: u32 = 0,
        /// Whether the answer should contain the steps of the request.
        trace: bool = false,
    }
}

message! {
    /// The write succeeded.
    PUT_REPLY, PutReply {
        /// A context token for the next put. It covers the new version and the context of the
        /// request.
        context: Blob,
        /// The actor in the dot of the new version.
        actor: Actor,
        /// The counter in the dot of the new version.
        counter: u64,
        /// The number of nodes that have acknowledged.
        replicas: u8,
        /// The number of home replicas among them.
        homes: u8,
        /// The number of nodes among them that have the write on disk.
        durable: u8,
        /// Whether the put may have taken effect twice, because a home replica could not tell what
        /// had become of an earlier attempt.
        possible_duplicate: bool,
        /// The digest of the responder's membership history.
        view: Digest,
        /// The node that coordinated the request, if it was forwarded.
        coordinator: Option<NodeId> = None,
        /// The steps of the request, if it asked for them.
        trace: Vec<TraceStep> = Vec::new(),
    }
}

message! {
    /// Lists a page of the live keys in one partition of a bucket, in byte order.
    LIST, List => ListReply {
        /// The bucket.
        bucket: String,
        /// The partition.
        partition: u32,
        /// Lists only keys with this prefix.
        prefix: Blob,
        /// Lists only keys after this one.
        after: Option<Blob>,
        /// The approximate maximum number of keys. A page may contain fewer and still not be the
        /// last one.
        limit: u32,
        /// The time until the caller's deadline, in milliseconds.
        timeout_ms: u32,
        /// How often the request was forwarded.
        hops: Hops,
    }
}

message! {
    /// A page of keys.
    LIST_REPLY, ListReply {
        /// The live keys.
        keys: Vec<Blob>,
        /// The next page starts after this key. `None` if this is the last page.
        next: Option<Blob>,
        /// Whether enough home replicas answered to include every write that `w` home replicas had
        /// acknowledged. Writes that are only kept as hints can be missing.
        complete: bool,
        /// The digest of the responder's membership history.
        view: Digest,
    }
}

array! {
    /// The address, disk and version of a node. The information with the higher `boot` is newer.
    pub NodeInfo {
        /// The id of the node.
        id: NodeId,
        /// The address of the node, `host:port`.
        address: String,
        /// Counts the starts of the node, from 1 on each new disk. A node that learns of a higher
        /// value for itself continues above it. 0 if the information does not come from the node.
        boot: u64,
        /// The random id of the node's disk, drawn when its data directory was created. 0 if it is
        /// not known.
        disk: u64,
        /// The version of the node's software.
        version: String,
    }
}

message! {
    /// Asks for the membership history and the addresses of the nodes.
    VIEW, View => ViewReply {
        /// The digest of the caller's history; zero if it has none.
        view: Digest,
    }
}

message! {
    /// A node's view of the cluster.
    VIEW_REPLY, ViewReply {
        /// The digest of the history.
        view: Digest,
        /// The history (`dynkv_ring::History::to_bytes`); `None` if the caller has the same one.
        history: Option<Blob>,
        /// The addresses of the nodes.
        nodes: Vec<NodeInfo>,
    }
}

message! {
    /// Asks for the status of a node.
    STATUS, Status => StatusReply {
        /// Unused.
        reserved: u8,
    }
}

array! {
    /// What a node knows about a peer.
    pub PeerStatus {
        /// The id of the peer.
        id: NodeId,
        /// Whether the node is connected to it.
        connected: bool,
        /// The smoothed round-trip time, in microseconds; 0 if not connected.
        rtt_us: u64,
        /// The latest error of a request to it, or empty.
        last_error: String,
        /// Whether the failure detector suspects that it is down.
        suspected: bool = false,
        /// The suspicion level of the failure detector (phi), in thousandths: 2 for each failed
        /// call, and 8 if gossip takes the peer for dead.
        phi_milli: u64 = 0,
        /// The time since its last message or answer, in milliseconds. `None` if there was none.
        silent_ms: Option<u64> = None,
        /// Its address, `host:port`.
        address: String = String::new(),
        /// Its boot counter; 0 if there was no message from it yet.
        boot: u64 = 0,
        /// The version of its software.
        version: String = String::new(),
        /// The load that it last announced.
        load: Option<NodeLoad> = None,
        /// The features that it last announced; `None` if it has announced none since the
        /// responder's start.
        features: Option<FeatureSet> = None,
        /// Whether its certificate has expired, so that no connection to it can be made.
        certificate_expired: bool = false,
    }
}

message! {
    /// The status of a node.
    STATUS_REPLY, StatusReply {
        /// The responder.
        node: NodeInfo,
        /// The name of the cluster, from the node's certificate.
        cluster: String,
        /// Whether the node serves requests.
        serving: bool,
        /// Why it does not serve, or empty.
        reason: String,
        /// The time since its start, in milliseconds.
        uptime_ms: u64,
        /// The digest of its membership history.
        view: Digest,
        /// The approximate number of records on its disk, including tombstones.
        records: u64,
        /// The approximate size of its data on disk, in bytes.
        disk_bytes: u64,
        /// What it knows about its peers.
        peers: Vec<PeerStatus>,
        /// The number of hints that it keeps for other nodes.
        hints: u64 = 0,
        /// The age of the oldest hint, in seconds; `None` if there are no hints.
        oldest_hint_s: Option<u64> = None,
        /// Why garbage collection is paused, or empty. It pauses while a member is out of reach.
        gc_paused: String = String::new(),
        /// The protocol features that the node knows.
        features: FeatureSet = FeatureSet::default(),
        /// Why the node's disk refuses some or all writes, or empty.
        disk_problem: String = String::new(),
        /// Bytes of the current records and hints. The rest of `disk_bytes` are journals and old
        /// versions.
        live_bytes: u64 = 0,
        /// Other problems that an operator should solve.
        warnings: Vec<String> = Vec::new(),
        /// When the node's certificate expires, in seconds since 1970.
        certificate_expiry_s: Option<u64> = None,
        /// When the certificate of the CA that issued it expires, in seconds since 1970.
        ca_expiry_s: Option<u64> = None,
    }
}

message! {
    /// Asks for the metrics of a node.
    METRICS, Metrics => MetricsReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The metrics of a node.
    METRICS_REPLY, MetricsReply {
        /// The metrics in the OpenMetrics text format.
        text: String,
    }
}

message! {
    /// Proposes changes of the membership history: a founding, members, bucket properties or
    /// features.
    PROPOSE, Propose => ProposeReply {
        /// The change as an entry (`dynkv_ring::Entry::to_bytes`). The node that accepts it
        /// replaces its time and issuer.
        entry: Blob,
        /// The addresses of founding or joining members.
        nodes: Vec<NodeInfo>,
        /// Further changes, in order and encoded like `entry`: of members, or features that a
        /// founding enables. All changes take effect together, or none.
        more: Vec<Blob> = Vec::new(),
        /// The digest of the history for which the changes were planned. A node with another
        /// history refuses them. `None` for no condition.
        expect: Option<Digest> = None,
    }
}

impl Propose {
    /// The maximum number of changes in one proposal.
    pub const CHANGES_MAX: usize = 1024;
}

message! {
    /// The changes are part of the history.
    PROPOSE_REPLY, ProposeReply {
        /// The new entry (`dynkv_ring::Entry::to_bytes`).
        entry: Blob,
        /// The digest of the new history.
        view: Digest,
        /// The entries of the further changes.
        more: Vec<Blob> = Vec::new(),
    }
}

message! {
    /// Reads a replica's state of a key.
    REPLICA_GET, ReplicaGet => ReplicaGetReply {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The caller's stamp of the partition.
        stamp: Stamp,
        /// The digest of the state that the caller has. The replica sends its own state only if it
        /// differs. `None` to get the state in any case.
        have: Option<Digest>,
        /// Whether the replica must first promise the garbage collection round that the caller has
        /// promised. The caller refuses states of replicas that have promised less.
        promise: bool = false,
    }
}

message! {
    /// A replica's state of a key. Body: `State::encode`, empty if the caller has the same state.
    REPLICA_GET_REPLY, ReplicaGetReply {
        /// Whether the caller has the same state.
        same: bool,
        /// The stamp under which the state was read from storage.
        stamp: Stamp,
    }
}

message! {
    /// Merges a state into a replica's. Body: `State::encode`. A replica that has no state of the
    /// key stores these bytes unchanged.
    REPLICA_PUT, ReplicaPut => ReplicaPutReply {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The stamp under which the state was read from storage.
        stamp: Stamp,
        /// Whether to acknowledge when the state is on disk, or when it is in memory. Hints are
        /// always on disk first.
        durable: bool,
        /// The home replica for which this node keeps the state as a hint. `None` if this node is
        /// a home replica itself.
        hint_for: Option<NodeId> = None,
    }
}

message! {
    /// The state is merged, and on disk if that was requested.
    REPLICA_PUT_REPLY, ReplicaPutReply {
        /// The replica's stamp of the partition.
        stamp: Stamp,
    }
}

message! {
    /// Lists a page of the keys that a replica holds in one partition of a bucket, in byte order.
    REPLICA_LIST, ReplicaList => ReplicaListReply {
        /// The bucket.
        bucket: String,
        /// The partition.
        partition: u32,
        /// Lists only keys with this prefix.
        prefix: Blob,
        /// Lists only keys after this one.
        after: Option<Blob>,
        /// The maximum number of keys.
        limit: u32,
    }
}

array! {
    /// One key of a replica.
    pub ListedKey {
        /// The key.
        key: Blob,
        /// The digest of its state.
        digest: Digest,
        /// Whether the state contains a value, not only tombstones.
        live: bool,
    }
}

message! {
    /// A page of keys with the digests of their states.
    REPLICA_LIST_REPLY, ReplicaListReply {
        /// The keys.
        keys: Vec<ListedKey>,
        /// Whether there may be further keys after the last one.
        more: bool,
    }
}

/// What a node remembers of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PutOutcome {
    /// The node has applied the put once.
    #[serde(rename = "a")]
    Applied,
    /// The node has applied the put at least once. It may have applied it twice, or does not
    /// remember long enough to exclude that.
    #[serde(rename = "t")]
    AppliedPerhapsTwice,
    /// The node has not applied the put within the retry window.
    #[serde(rename = "n")]
    NotApplied,
    /// The node does not remember long enough to tell.
    #[serde(rename = "u")]
    Unknown,
}

message! {
    /// Asks a node whether it has applied a put, before another coordinator carries out a retry.
    PUT_LOOKUP, PutLookup => PutLookupReply {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Blob,
        /// The id of the put.
        put_id: PutId,
        /// The number of the retry.
        attempt: u32 = 0,
        /// The caller's stamp of the partition. The responder promises the same garbage collection
        /// round before it reads the state, because the caller refuses states of replicas that have
        /// promised less.
        stamp: Stamp = Stamp::default(),
    }
}

message! {
    /// What the node remembers of the put. Body: its state of the key, if it has applied the put.
    PUT_LOOKUP_REPLY, PutLookupReply {
        /// What became of the put at this node.
        outcome: PutOutcome,
        /// The actor in the dot of the put's version, if the put was applied.
        actor: Actor,
        /// The counter in that dot.
        counter: u64,
        /// The stamp under which the state was read from storage.
        stamp: Stamp,
    }
}

message! {
    /// A message of a gossip exchange. Body: `dynkv_gossip::Message` as bytes.
    GOSSIP, Gossip => GossipReply {
        /// The sender's clock: milliseconds since 1970.
        wall_ms: u64,
    }
}

message! {
    /// The answer to [`Gossip`]. Body: the next message of the exchange, or empty if it is over.
    GOSSIP_REPLY, GossipReply {
        /// The sender's clock: milliseconds since 1970.
        wall_ms: u64,
    }
}

array! {
    /// The load of a node. It is announced only when it has changed much, so it is approximate.
    #[derive(Default)]
    pub NodeLoad {
        /// The number of records on its disk, including tombstones.
        records: u64,
        /// The size of its data on disk, in bytes.
        disk_bytes: u64,
        /// The number of hints that it keeps for other nodes.
        hints: u64,
        /// The age of the oldest hint, in seconds; `None` if there are no hints.
        oldest_hint_s: Option<u64>,
    }
}

array! {
    /// What a node announces about itself by gossip, besides its id and boot counter.
    pub Announcement {
        /// Its address, `host:port`.
        address: String,
        /// The random id of its disk; 0 if another node announces it and does not know.
        disk: u64,
        /// The version of its software.
        version: String,
        /// Its load.
        load: NodeLoad,
        /// The protocol features that it knows.
        features: FeatureSet = FeatureSet::default(),
    }
}
