//! The requests of applications, and the properties of their buckets.

mod attempt;
mod bucket;
mod condition;
mod context;
mod counters;
pub(crate) mod defaults;
mod delete_wins;
mod expiry;
mod flags;
mod list_all;
mod list_many;
mod local_decisions;
mod map;
mod one_life;
mod purpose;
mod regions;
mod replaced;
mod restore;
mod trace;
mod turn;
mod watch;
mod writes;

pub use attempt::{AttemptTimes, FindRepetition, FindRepetitionReply};
pub use bucket::{
    BUCKET_BYTES_MAX, BUCKET_CHANGE_KIND, BucketChange, BucketProperties, Buckets, DEFAULT_BUCKET,
    KEY_BYTES_MAX, VALUE_BYTES_MAX, check_bucket_name,
};
pub use condition::{Ballot, Promise, PromiseReply, PromisedPut};
pub use context::{CONTEXT_BYTES_MAX, ContextError, ContextToken};
pub use counters::{COUNTER_FIELD, EditMap, EditMapReply, Touch};
pub use defaults::{ChosenQuorums, DEFAULT_QUORUM_MIN};
pub use delete_wins::{BUCKET_DELETE_WINS_KIND, BucketDeleteWins};
pub use expiry::{BUCKET_TTL_KIND, BucketTtl, Lifetime, LifetimeError, TTL_MS_MAX};
pub use flags::{BucketFlag, FlagNeedsSafety};
pub use list_all::ListAll;
pub use list_many::{ListMany, ListManyReply, ReplicaListMany, ReplicaListManyReply};
pub use local_decisions::{BUCKET_LOCAL_DECISIONS_KIND, BucketLocalDecisions};
pub use map::MapRead;
pub use one_life::{BUCKET_ONE_LIFE_KIND, BucketOneLife};
pub use purpose::ReadPurpose;
pub use regions::{
    BUCKET_QUORUM_KIND, BucketQuorum, Quorum, REGIONS_READY_KIND, Scope, Scoped, StrictnessLost,
    are_regions_ready, has_n_changed,
};
pub use replaced::ReplacedState;
pub use restore::Restore;
pub use trace::TraceStep;
pub use turn::{EndTurn, EndTurnReply, TakeTurn, TakeTurnReply, TurnId};
pub use watch::{
    CursorToken, PartitionSet, WatchPoll, WatchPollReply, WatchStart, WatchStartReply, WatchedKey,
};
pub use writes::{ChangeMap, Clock, ClockReply, PutWith};
