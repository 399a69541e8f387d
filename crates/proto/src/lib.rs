//! The messages of the dynkv key-value store and their encoding. No I/O.
//!
//! - [`Frame`] is the unit on the wire: a kind, a CBOR header and a raw body.
//! - The messages are the headers, such as [`Get`] and [`GetReply`]. Their kinds are in [`kinds`].
//! - [`State`] contains all versions of a key with their causal context, as replicas store it.
//!   It comes from `dynkv-state`, which has the rules of a key.
//! - [`ContextToken`] connects a read with the next write.
//! - [`Element`] and [`MapRead`] make a state a map or a set that replicas merge.
//! - [`Buckets`] are the properties of all buckets, and [`Features`] the enabled protocol features.
//!   Both are computed from the membership history.
//! - [`Holdings`] says which disks hold each partition, and whether some of them are enough.
//!
//! ```
//! use dynkv_proto::{Frame, Get, Hops};
//!
//! let get = Get {
//!     bucket: "carts".into(),
//!     key: "alice".into(),
//!     r: None,
//!     pr: None,
//!     timeout_ms: 5000,
//!     hops: Hops(0),
//!     trace: false,
//! };
//! let frame = Frame::new(&get, bytes::Bytes::new());
//! assert_eq!(frame.message::<Get>()?, get);
//! # Ok::<(), dynkv_proto::DecodeError>(())
//! ```
//!
//! # How the protocol can change
//!
//! - A message can get new fields at its end. Each needs a default, for peers that do not send it.
//!   Peers that do not know the field skip it.
//! - A node answers an unknown kind of message with [`FailureCode::UnknownKind`].
//! - If all members must know a change before any of them uses it, the change belongs to a new
//!   [`Level`]. It has no effect until an operator enables that level's [`Feature`].
//! - Any other change needs a new [`ALPN`].
//!
//! # What this crate does not do
//!
//! It has no sockets, clocks or random numbers, and does not decide which replica to ask.
//! No input makes a decoder panic, or allocate much more memory than the input needs.

mod array;
mod attempt;
mod backup;
mod bucket;
mod compact;
mod condition;
mod context;
mod copy;
mod counters;
mod data;
mod defaults;
mod delete_wins;
mod disk_use;
mod emptying;
mod expiring;
mod expiry;
mod failure;
mod fetch;
mod flags;
mod founding;
mod frame;
mod gc;
mod gc_batch;
mod health;
mod hints;
mod history;
mod holdings;
mod ids;
mod inspect;
mod keepers;
pub mod kinds;
mod level;
mod list_all;
mod list_many;
mod load;
mod local_decisions;
mod map;
mod messages;
mod one_life;
mod packed;
mod purpose;
mod reconfig;
mod recovery;
mod refusals;
mod regions;
mod release;
mod removals;
mod replaced;
mod replicas;
mod restore;
mod revocation;
mod runs;
mod sizes;
mod trace;
mod transfers;
mod trees;
mod turn;
mod watch;

pub use attempt::{AttemptTimes, FindRepetition, FindRepetitionReply};
pub use backup::{
    CreateSnapshot, CreateSnapshotReply, Freeze, FreezeReply, ListBuckets, ListBucketsReply,
    SnapshotInfo, Snapshots, SnapshotsReply,
};
pub use bucket::{
    BUCKET_BYTES_MAX, BUCKET_CHANGE_KIND, BucketChange, BucketProperties, Buckets, DEFAULT_BUCKET,
    KEY_BYTES_MAX, VALUE_BYTES_MAX, check_bucket_name,
};
pub use compact::{Compact, CompactReply};
pub use condition::{Ballot, Promise, PromiseReply, PromisedPut};
pub use context::{CONTEXT_BYTES_MAX, ContextError, ContextToken};
pub use copy::{CopyRecords, CopyRecordsReply, put_copied, take_copied};
pub use counters::{COUNTER_FIELD, EditMap, EditMapReply, Touch};
pub use data::{ChangeMap, Clock, ClockReply, PutWith};
pub use defaults::{ChosenQuorums, DEFAULT_QUORUM_MIN};
pub use delete_wins::{BUCKET_DELETE_WINS_KIND, BucketDeleteWins};
pub use disk_use::{DiskUse, DiskUseReply, Overdue, OverdueCause};
pub use dynkv_partition::{Marks, Round};
pub use dynkv_state::{
    Actor, Blob, BucketError, ChangeId, ChangeIdError, Conflict, Content, DecodeError, Delivery,
    Digest, ELEMENTS_MAX, Element, FIELD_BYTES_MAX, FOREVER_MS, Field, Lives, MapLife, Merge,
    PutId, PutMark, RESERVED_META_PREFIX, Replaced, State, TALLIES_MAX, TALLY_START, Unread,
    Version, VersionHeader, display_dot, parse_dot, tag_of, value_hash,
};
pub use emptying::{EmptyingStep, TrackEmptying, TrackEmptyingReply};
pub use expiring::{Expiring, ExpiringCredential, ExpiringReply};
pub use expiry::{BUCKET_TTL_KIND, BucketTtl, Lifetime, LifetimeError, TTL_MS_MAX};
pub use failure::{Failure, FailureCode, Outcome};
pub use fetch::{
    BeginFetch, BeginFetchReply, DeleteSnapshot, DeleteSnapshotReply, EndFetch, FetchEntry,
    FetchPiece, FetchPieceReply, FileSum, NoteBackup, NotedReply, PIECE_BYTES, StoreAside,
    StoresAside, StoresAsideReply, TakeSnapshot, is_snapshot_name, is_store_name, piece_checksum,
};
pub use flags::{BucketFlag, FlagNeedsSafety};
pub use founding::{
    Create, CreateReply, FirstMember, FoundingAccept, FoundingAcceptReply, FoundingPrepare,
    FoundingPrepareReply, FoundingTell, FoundingTellReply,
};
pub use frame::{FRAME_PREFIX_BYTES, Frame, HEADER_BYTES_MAX, Message, Request};
pub use gc::{Admit, AdmitReply, GcDecide, GcDrop, GcDropReply, GcKey, GcPrepare, PartitionMarks};
pub use gc_batch::{
    GcAskBatch, GcAskBatchReply, GcDecideBatch, GcDropBatch, GcOffer, GcOfferReply, GcPrepareBatch,
    GcVotesReply,
};
pub use health::{Health, HealthReply, Warning, WarningKind};
pub use hints::{DrainHints, DrainHintsReply, HintEntry, HintTotals, Hints, HintsReply};
pub use history::{HISTORY_FILL_OF_BUCKETS, history_fill};
pub use holdings::{
    Answer, Basis, FormerQuorums, Holding, HoldingReply, Holdings, Placement, QuorumRule,
};
pub use ids::{Stamp, TreePosition};
pub use inspect::{
    Diff, DiffKey, DiffReply, DiffSide, InspectKey, InspectKeyReply, InspectPartition,
    InspectPartitionReply, Relation, StoredKey, StoredState, StoredVersion, TreeStatus, Trees,
    TreesReply, VersionDetails,
};
pub use keepers::{
    Enrol, EnrolReply, GcAskKeeper, GcAskKeeperReply, KEEPERS_LIMIT_KIND, KeeperList,
    KeeperListReply, RollCall, RollCallReply, are_keepers_limited,
};
pub use level::{BelowFloor, FEATURE_CHANGE_KIND, Feature, Features, Level, UnknownFeature};
pub use list_all::ListAll;
pub use list_many::{ListMany, ListManyReply, ReplicaListMany, ReplicaListManyReply};
pub use load::{BucketLoad, BucketLoadReply, BucketRequests, KeyLoad, KeyLoadReply, KeyRequests};
pub use local_decisions::{BUCKET_LOCAL_DECISIONS_KIND, BucketLocalDecisions};
pub use map::MapRead;
pub use messages::{
    Announcement, Get, GetReply, Gossip, GossipReply, Hops, List, ListReply, ListedKey, Metrics,
    MetricsReply, NodeInfo, NodeLoad, PeerStatus, Propose, ProposeReply, Put, PutLookup,
    PutLookupReply, PutOutcome, PutReply, ReplicaGet, ReplicaGetReply, ReplicaList,
    ReplicaListReply, ReplicaPut, ReplicaPutReply, Status, StatusReply, View, ViewReply,
};
pub use one_life::{BUCKET_ONE_LIFE_KIND, BucketOneLife};
pub use packed::PackedHistory;
pub use purpose::ReadPurpose;
pub use reconfig::{
    Accepted, Configuration, Holder, ReconfigAccept, ReconfigAcceptReply, ReconfigExchange,
    ReconfigExchangeReply, ReconfigJoin, ReconfigJoinReply, ReconfigPrepare, ReconfigPrepareReply,
    ReconfigReady, ReconfigReadyReply, Vote,
};
pub use recovery::{
    Obstacle, Past, RECOVERY_CHANGE_KIND, Recoveries, RecoveryChange, Redundancy, RedundancyReply,
    Refill,
};
pub use refusals::{Refusals, RefusalsReply, RefusedCommand};
pub use regions::{
    BUCKET_QUORUM_KIND, BucketQuorum, Quorum, REGIONS_READY_KIND, Scope, Scoped, StrictnessLost,
    are_regions_ready, has_n_changed,
};
pub use release::TooOld;
pub use removals::{Removals, SAVE_STRANDED, Split};
pub use replaced::ReplacedState;
pub use replicas::{
    Fate, lacks_majority, majority, most_replicas, quorum_hosts, regions_without_copy,
    waits_for_disks,
};
pub use restore::Restore;
pub use revocation::{REVOCATION_CHANGE_KIND, Revocation, Revocations};
pub use runs::{
    KeyName, Repair, RepairReply, RepairRun, RepairStatus, RepairStatusReply, RunState, StopRepair,
    StopRepairReply, StopVerify, StopVerifyReply, Verify, VerifyPhase, VerifyReply, VerifyRun,
    VerifyStatus, VerifyStatusReply,
};
pub use sizes::{BUCKET_QUOTA_KIND, BucketQuota, BucketSize, BucketSizes, BucketSizesReply};
pub use trace::TraceStep;
pub use transfers::{
    LimitTransfers, LimitTransfersReply, Progress, ProgressReply, SetBackgroundShare,
    SetBackgroundShareReply, Transfer, TransferState, Transfers, TransfersReply,
};
pub use trees::{
    StateEntry, StateQuery, States, StatesReply, TreeCompare, TreeCompareReply, TreeRoots,
    TreeRootsReply,
};
pub use turn::{EndTurn, EndTurnReply, TakeTurn, TakeTurnReply, TurnId};
pub use watch::{
    CursorToken, PartitionSet, WatchPoll, WatchPollReply, WatchStart, WatchStartReply, WatchedKey,
};

/// The name and version of the protocol in the TLS handshake.
pub const ALPN: &[u8] = b"dynkv/1";

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
