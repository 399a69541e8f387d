//! The messages for reads, writes, membership and status.
//!
//! Deadlines are sent as the time that is left, because clocks of hosts differ.

use std::collections::BTreeMap;

use dynkv_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    Actor, Blob, Digest, Level, PutId, ReplacedState, Stamp, TraceStep, VersionHeader,
    array::{array, message},
};

/// How often a client's request was forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hops(
    /// A node forwards a request only if this is 0. Otherwise two nodes with different views could
    /// forward it to each other for ever.
    pub u8,
);

message! {
    /// Reads a key.
    exhaustive GET, Get => GetReply {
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
    exhaustive GET_REPLY, GetReply {
        /// A context token for the next put. It also covers tombstones and expired values.
        context: Blob,
        /// The visible versions, without their expiry.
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
        /// Whether there is a value, and a delete that its writer had not seen.
        concurrent_delete: bool = false,
        /// If any version expires: the time of the cluster, and the expiry of each version, in
        /// milliseconds since 1970.
        expiry: Option<(u64, Vec<Option<u64>>)> = None,
    }
}

message! {
    /// Writes a value, or deletes one by writing a tombstone. Body: the value.
    exhaustive PUT, Put => PutReply {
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
    exhaustive PUT_REPLY, PutReply {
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
    exhaustive LIST, List => ListReply {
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
    exhaustive LIST_REPLY, ListReply {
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
    exhaustive pub NodeInfo {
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
    exhaustive VIEW, View => ViewReply {
        /// The digest of the caller's history; zero if it has none.
        view: Digest,
    }
}

message! {
    /// A node's view of the cluster.
    exhaustive VIEW_REPLY, ViewReply {
        /// The digest of the history.
        view: Digest,
        /// The history (`dynkv_ring::History::to_bytes`); `None` if the caller has the same one,
        /// or if the body has it as a [`PackedHistory`](crate::PackedHistory).
        history: Option<Blob>,
        /// The addresses of the nodes.
        nodes: Vec<NodeInfo>,
    }
}

message! {
    /// Asks for the status of a node.
    exhaustive STATUS, Status => StatusReply {
        /// With 1, the reply may leave out connected peers that are neither suspected nor slow.
        reserved: u8,
    }
}

array! {
    /// What a node knows about a peer.
    exhaustive pub PeerStatus {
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
        /// The level that it last announced; `None` if it has announced none since the
        /// responder's start.
        level: Option<Level> = None,
        /// Whether its certificate has expired, so that no connection to it can be made.
        certificate_expired: bool = false,
    }
}

impl PeerStatus {
    /// Whether a round trip to the peer takes 300 ms or more.
    pub fn is_slow(&self) -> bool {
        self.rtt_us >= 300_000
    }
}

message! {
    /// The status of a node.
    exhaustive STATUS_REPLY, StatusReply {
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
        /// The highest level that the node knows.
        level: Level = Level::default(),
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
    exhaustive METRICS, Metrics => MetricsReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The metrics of a node.
    exhaustive METRICS_REPLY, MetricsReply {
        /// The metrics in the OpenMetrics text format.
        text: String,
    }
}

message! {
    /// Proposes changes of the membership history: members, bucket properties or features.
    exhaustive PROPOSE, Propose => ProposeReply {
        /// The change as an entry (`dynkv_ring::Entry::to_bytes`). The node that accepts it
        /// replaces its time and issuer.
        entry: Blob,
        /// The addresses of joining members.
        nodes: Vec<NodeInfo>,
        /// Further changes of members, in order and encoded like `entry`. All changes take effect
        /// together, or none.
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
    exhaustive PROPOSE_REPLY, ProposeReply {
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
    exhaustive REPLICA_GET, ReplicaGet => ReplicaGetReply {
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
    exhaustive REPLICA_GET_REPLY, ReplicaGetReply {
        /// Whether the caller has the same state.
        same: bool,
        /// The stamp under which the state was read from storage.
        stamp: Stamp,
    }
}

message! {
    /// Merges a state into a replica's. Body: `State::encode`. A replica that has no state of the
    /// key stores these bytes unchanged.
    exhaustive REPLICA_PUT, ReplicaPut => ReplicaPutReply {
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
        /// Whether this is a conditional write of a leader that has asked for no promises. Only a
        /// node below [`Level::FLOOR`] sets it. The replica then answers with the epoch
        /// [`PromisedPut::OVERTAKEN`](crate::PromisedPut::OVERTAKEN).
        is_unpromised: bool = false,
        /// What the state has replaced on the sender.
        replaced: Option<ReplacedState> = None,
    }
}

message! {
    /// The state is merged, and on disk if that was requested.
    exhaustive REPLICA_PUT_REPLY, ReplicaPutReply {
        /// The replica's stamp of the partition.
        stamp: Stamp,
    }
}

message! {
    /// Lists a page of the keys that a replica holds in one partition of a bucket, in byte order.
    exhaustive REPLICA_LIST, ReplicaList => ReplicaListReply {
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
    exhaustive pub ListedKey {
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
    exhaustive REPLICA_LIST_REPLY, ReplicaListReply {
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
    exhaustive PUT_LOOKUP, PutLookup => PutLookupReply {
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
    exhaustive PUT_LOOKUP_REPLY, PutLookupReply {
        /// What became of the put at this node.
        outcome: PutOutcome,
        /// The actor in the dot of the put's version, if the put was applied.
        actor: Actor,
        /// The counter in that dot.
        counter: u64,
        /// The stamp under which the state was read from storage.
        stamp: Stamp,
        /// The nodes to which this one has forwarded a conditional put. `None` if it cannot say.
        forwarded_to: Option<Vec<NodeId>> = None,
        /// Whether the node knows that the put has won against all other conditional writes.
        has_won: bool = false,
    }
}

message! {
    /// A message of a gossip exchange. Body: `dynkv_gossip::Message` as bytes.
    exhaustive GOSSIP, Gossip => GossipReply {
        /// The sender's clock: milliseconds since 1970.
        wall_ms: u64,
    }
}

message! {
    /// The answer to [`Gossip`]. Body: the next message of the exchange, or empty if it is over.
    exhaustive GOSSIP_REPLY, GossipReply {
        /// The sender's clock: milliseconds since 1970.
        wall_ms: u64,
    }
}

array! {
    /// The load of a node. It is announced only when it has changed much, so it is approximate.
    #[derive(Default)]
    exhaustive pub NodeLoad {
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
    exhaustive pub Announcement {
        /// Its address, `host:port`.
        address: String,
        /// The random id of its disk; 0 if another node announces it and does not know.
        disk: u64,
        /// The version of its software.
        version: String,
        /// Its load.
        load: NodeLoad,
        /// The highest level that it knows.
        level: Level = Level::default(),
    }
}
