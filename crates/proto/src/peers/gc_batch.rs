//! Messages that carry the garbage collection rounds of several partitions.
//!
//! The rounds of a batch succeed or fail one by one. They only share messages and syncs.

use crate::{GcDecide, GcDrop, GcDropReply, GcKey, GcPrepare, Marks, array::message};

message! {
    /// Asks a member for its marks and its clock, before a batch of rounds.
    GC_ASK_BATCH, GcAskBatch => GcAskBatchReply {
        /// The partitions.
        partitions: Vec<u32>,
    }
}

impl GcAskBatch {
    /// Asks about these partitions.
    pub fn new(partitions: Vec<u32>) -> GcAskBatch {
        GcAskBatch { partitions }
    }
}

message! {
    /// The member's marks and clock.
    GC_ASK_BATCH_REPLY, GcAskBatchReply {
        /// The marks of each partition, in the order of the request.
        marks: Vec<Marks>,
        /// Its own clock: milliseconds since 1970.
        wall_ms: u64,
        /// The partitions of which it has neither records nor hints. It needs none of their keys.
        empty: Vec<u32>,
    }
}

impl GcAskBatchReply {
    /// The reply of a member with these marks, this clock and these empty partitions.
    pub fn new(marks: Vec<Marks>, wall_ms: u64, empty: Vec<u32>) -> GcAskBatchReply {
        GcAskBatchReply { marks, wall_ms, empty }
    }
}

message! {
    /// Phase 1 of several rounds.
    ///
    /// Body, once the [keepers are limited](crate::are_keepers_limited): the epoch of each round,
    /// as a big-endian `u64`.
    GC_PREPARE_BATCH, GcPrepareBatch => GcVotesReply {
        /// The rounds. The member refuses a round without keys unless it has neither records nor
        /// hints of the partition.
        rounds: Vec<GcPrepare>,
    }
}

impl GcPrepareBatch {
    /// Asks for the agreement to these rounds.
    pub fn new(rounds: Vec<GcPrepare>) -> GcPrepareBatch {
        GcPrepareBatch { rounds }
    }
}

message! {
    /// Phase 2 of several rounds.
    GC_DECIDE_BATCH, GcDecideBatch => GcVotesReply {
        /// The rounds to which all members have agreed.
        rounds: Vec<GcDecide>,
    }
}

impl GcDecideBatch {
    /// Decides these rounds.
    pub fn new(rounds: Vec<GcDecide>) -> GcDecideBatch {
        GcDecideBatch { rounds }
    }
}

message! {
    /// The member has recorded its agreements, or the decisions, on disk.
    GC_VOTES_REPLY, GcVotesReply {
        /// One vote for each round of the request. `None` refuses the round. Otherwise the vote has
        /// the positions of the keys for which the member holds anything but the given state.
        votes: Vec<Option<Vec<u32>>>,
    }
}

impl GcVotesReply {
    /// The reply with these votes.
    pub fn new(votes: Vec<Option<Vec<u32>>>) -> GcVotesReply {
        GcVotesReply { votes }
    }
}

message! {
    /// Phase 3 of several rounds.
    GC_DROP_BATCH, GcDropBatch => GcDropReply {
        /// The rounds. A round without keys was abandoned.
        rounds: Vec<GcDrop>,
        /// A time that has passed on the clocks of all members.
        cutoff_ms: u64,
    }
}

impl GcDropBatch {
    /// Ends these rounds.
    pub fn new(rounds: Vec<GcDrop>, cutoff_ms: u64) -> GcDropBatch {
        GcDropBatch { rounds, cutoff_ms }
    }
}

message! {
    /// Asks a member to run rounds for these keys, together with those of other nodes.
    GC_OFFER, GcOffer => GcOfferReply {
        /// Partitions, each with its keys.
        rounds: Vec<(u32, Vec<GcKey>)>,
    }
}

impl GcOffer {
    /// Offers the keys of these partitions.
    pub fn new(rounds: Vec<(u32, Vec<GcKey>)>) -> GcOffer {
        GcOffer { rounds }
    }
}

message! {
    /// The member has the keys in its memory.
    #[derive(Default)]
    GC_OFFER_REPLY, GcOfferReply {
        /// Unused.
        reserved: u8,
    }
}
