//! All that a write depends on besides the state and the operation.

use dynkv_vclock::{CausalContext, Dot, HybridTime};

use crate::{Actor, Conflict, Joining};

/// Bounds of the present time, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// A time that has certainly passed. Values that expire until then are hidden.
    pub earliest_ms: u64,
    /// The latest time that it may be. Lifetimes count from then.
    pub latest_ms: u64,
}

/// Which copies of other replicas were merged into the state for this write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Merged {
    /// The other replicas were not asked.
    NotAsked,
    /// Fewer than a majority have answered, or none.
    Minority,
    /// A majority has answered, so the state has every touch that a majority has acknowledged.
    Majority,
}

/// The settings of a key, and what its replica knows at the moment of a write.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Facts {
    /// How concurrent puts are resolved.
    pub conflict: Conflict,
    /// Limit for the number of concurrent values.
    pub siblings_max: u32,
    /// Limit for the values of all fields of a map together.
    pub map_bytes_max: usize,
    /// Whether a delete also removes concurrent edits of the values that it has read.
    pub delete_wins: bool,
    /// Whether `delete_wins` was set at an earlier time.
    pub has_lives: bool,
    /// Whether the lives of the key are [optional](crate::Lives::is_optional), even if it does not
    /// say so yet. All replicas must understand that.
    pub life_is_optional: bool,
    /// Whether a map that begins has one expiry, and is ended by a delete: see
    /// [`MapLife`](crate::MapLife).
    pub one_life: bool,
    /// Whether the lifetime of the operation is a default, which such a map takes only if no caller
    /// has set its lifetime.
    pub is_default: bool,
    /// Set if the replicas join old tallies. They must then agree on each
    /// [`JoinStep`](crate::JoinStep).
    pub joining: Option<Joining>,
    /// The time before other replicas were asked, because they may prolong what expires later.
    /// `None` if the replica does not know the time.
    pub now: Option<Now>,
    /// The time by the clock that dates the write, even if `now` is unknown. With it, a put in an
    /// `lww` bucket first reads other replicas if its key has a timestamp in the future.
    pub clock_ms: Option<u64>,
    /// Which other replicas have answered.
    pub merged: Merged,
    /// A time that had passed when they answered. A touch prolongs only what was alive then.
    pub merged_at_ms: u64,
    /// Garbage collection may have forgotten the changes and lives before this time.
    pub floor_ms: u64,
    /// The dot of an earlier attempt of this put, if the replica remembers one.
    pub earlier_attempt: Option<Dot<Actor>>,
    /// Whether a conditional put replaces its own earlier attempt, to get a later timestamp.
    pub renews: bool,
    /// Whether the result of this write would grow beyond a quota.
    pub exceeds_quota: bool,
}

impl Facts {
    /// The facts of a replica that trusts its clock, and has no limits for siblings and bytes.
    pub fn at(now_ms: u64) -> Facts {
        Facts {
            conflict: Conflict::Siblings,
            siblings_max: u32::MAX,
            map_bytes_max: usize::MAX,
            delete_wins: false,
            has_lives: false,
            life_is_optional: false,
            one_life: false,
            is_default: false,
            joining: None,
            now: Some(Now { earliest_ms: now_ms, latest_ms: now_ms }),
            clock_ms: None,
            merged: Merged::NotAsked,
            merged_at_ms: 0,
            floor_ms: 0,
            earlier_attempt: None,
            renews: false,
            exceeds_quota: false,
        }
    }

    /// Gives a put or delete the rules of `delete_wins`, unless the last write wins. Such a delete
    /// wins only over values that have asked for a life, too.
    pub fn ask_for_life(&mut self) {
        if self.conflict == Conflict::Siblings {
            self.life_is_optional |= !self.delete_wins;
            self.delete_wins = true;
            self.has_lives = true;
        }
    }

    /// A time that has certainly passed; 0 if the replica does not know the time.
    pub fn now_ms(&self) -> u64 {
        self.now.map_or(0, |now| now.earliest_ms)
    }

    /// Whether `delete_wins` is set, or was at an earlier time.
    pub(super) fn counts_lives(&self) -> bool {
        self.delete_wins || self.has_lives
    }

    /// Whether another replica may have prolonged the versions that have expired here. The write
    /// then keeps those that its context does not cover.
    pub(super) fn may_be_touched(&self) -> bool {
        self.merged != Merged::Majority
    }
}

/// Gives new versions their actor and their time. It is asked only if the write needs them.
pub trait Writer {
    /// An actor that no other replica uses, and whose dots are all in the `stored` context. If the
    /// client has `seen` further dots of an actor, the replica has lost writes and needs a new one.
    fn actor(&mut self, stored: &CausalContext<Actor>, seen: &CausalContext<Actor>) -> Actor;

    /// A timestamp that is later than `past`.
    fn time_after(&mut self, past: HybridTime) -> HybridTime;
}

/// One actor, and its clock in milliseconds since 1970.
impl Writer for (Actor, u64) {
    fn actor(&mut self, _: &CausalContext<Actor>, _: &CausalContext<Actor>) -> Actor {
        self.0
    }

    fn time_after(&mut self, past: HybridTime) -> HybridTime {
        HybridTime::from_u64(past.as_u64().saturating_add(1)).max(HybridTime::from_parts(self.1, 0))
    }
}
