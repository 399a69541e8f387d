//! The messages with which operators inspect and maintain a cluster.

mod backup;
mod compact;
mod disk_use;
mod emptying;
mod expiring;
mod fetch;
mod health;
mod hints;
mod holdings;
mod inspect;
mod load;
mod refusals;
mod runs;
mod sizes;
mod transfers;

pub use backup::{
    CreateSnapshot, CreateSnapshotReply, Freeze, FreezeReply, ListBuckets, ListBucketsReply,
    SnapshotInfo, Snapshots, SnapshotsReply,
};
pub use compact::{Compact, CompactReply};
pub use disk_use::{DiskUse, DiskUseReply, Overdue, OverdueCause};
pub use emptying::{EmptyingStep, TrackEmptying, TrackEmptyingReply};
pub use expiring::{Expiring, ExpiringCredential, ExpiringReply};
pub use fetch::{
    BeginFetch, BeginFetchReply, DeleteSnapshot, DeleteSnapshotReply, EndFetch, FetchEntry,
    FetchPiece, FetchPieceReply, FileSum, NoteBackup, NotedReply, PIECE_BYTES, StoreAside,
    StoresAside, StoresAsideReply, TakeSnapshot, is_snapshot_name, is_store_name, piece_checksum,
};
pub use health::{Health, HealthReply, Warning, WarningKind};
pub use hints::{DrainHints, DrainHintsReply, HintEntry, HintTotals, Hints, HintsReply};
pub use holdings::{
    Answer, Basis, FormerQuorums, Holding, HoldingReply, Holdings, Placement, QuorumRule,
};
pub use inspect::{
    Diff, DiffKey, DiffReply, DiffSide, InspectKey, InspectKeyReply, InspectPartition,
    InspectPartitionReply, Relation, StoredKey, StoredState, StoredVersion, TreeStatus, Trees,
    TreesReply, VersionDetails,
};
pub use load::{BucketLoad, BucketLoadReply, BucketRequests, KeyLoad, KeyLoadReply, KeyRequests};
pub use refusals::{Refusals, RefusalsReply, RefusedCommand};
pub use runs::{
    KeyName, Repair, RepairReply, RepairRun, RepairStatus, RepairStatusReply, RunState, StopRepair,
    StopRepairReply, StopVerify, StopVerifyReply, Verify, VerifyPhase, VerifyReply, VerifyRun,
    VerifyStatus, VerifyStatusReply,
};
pub use sizes::{BUCKET_QUOTA_KIND, BucketQuota, BucketSize, BucketSizes, BucketSizesReply};
pub use transfers::{
    LimitTransfers, LimitTransfersReply, Progress, ProgressReply, SetBackgroundShare,
    SetBackgroundShareReply, Transfer, TransferState, Transfers, TransfersReply,
};
