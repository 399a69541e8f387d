//! The messages between nodes, and the entries of the membership history.

mod copy;
mod founding;
mod gc;
mod gc_batch;
mod history;
mod keepers;
mod level;
mod packed;
mod reconfig;
mod recovery;
mod release;
mod removals;
mod replicas;
mod revocation;
mod trees;

pub use copy::{CopyRecords, CopyRecordsReply, put_copied, take_copied};
pub use founding::{
    Create, CreateReply, FirstMember, FoundingAccept, FoundingAcceptReply, FoundingPrepare,
    FoundingPrepareReply, FoundingTell, FoundingTellReply,
};
pub use gc::{Admit, AdmitReply, GcDecide, GcDrop, GcDropReply, GcKey, GcPrepare, PartitionMarks};
pub use gc_batch::{
    GcAskBatch, GcAskBatchReply, GcDecideBatch, GcDropBatch, GcOffer, GcOfferReply, GcPrepareBatch,
    GcVotesReply,
};
pub use history::{HISTORY_FILL_OF_BUCKETS, history_fill};
pub use keepers::{
    Enrol, EnrolReply, GcAskKeeper, GcAskKeeperReply, KEEPERS_LIMIT_KIND, KeeperList,
    KeeperListReply, RollCall, RollCallReply, are_keepers_limited,
};
pub use level::{BelowFloor, FEATURE_CHANGE_KIND, Feature, Features, Level, UnknownFeature};
pub use packed::PackedHistory;
pub use reconfig::{
    Accepted, Configuration, Holder, ReconfigAccept, ReconfigAcceptReply, ReconfigExchange,
    ReconfigExchangeReply, ReconfigJoin, ReconfigJoinReply, ReconfigPrepare, ReconfigPrepareReply,
    ReconfigReady, ReconfigReadyReply, Vote,
};
pub use recovery::{
    Obstacle, Past, RECOVERY_CHANGE_KIND, Recoveries, RecoveryChange, Redundancy, RedundancyReply,
    Refill,
};
pub use release::TooOld;
pub use removals::{Removals, SAVE_STRANDED, Split};
pub use replicas::{
    Fate, lacks_majority, majority, most_replicas, quorum_hosts, regions_without_copy,
    waits_for_disks,
};
pub use revocation::{REVOCATION_CHANGE_KIND, Revocation, Revocations};
pub use trees::{
    StateEntry, StateQuery, States, StatesReply, TreeCompare, TreeCompareReply, TreeRoots,
    TreeRootsReply,
};
