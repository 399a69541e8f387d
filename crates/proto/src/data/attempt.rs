//! The messages that stop late attempts of a write (`docs/internals/protocols/late-attempts.md`).

use crate::{
    PutId,
    array::{array, message},
};

array! {
    /// Two moments of an attempt, in milliseconds since 1970 by the time of the cluster.
    #[derive(Copy)]
    pub AttemptTimes {
        /// No repetition of the attempt is acknowledged before this moment. 0 if it is not known.
        repeat_after_ms: u64,
        /// The moment at which the caller gives the attempt up. No node begins it afterwards.
        deadline_ms: Option<u64>,
    }
}

impl AttemptTimes {
    /// Creates the times.
    pub fn new(repeat_after_ms: u64, deadline_ms: Option<u64>) -> AttemptTimes {
        AttemptTimes { repeat_after_ms, deadline_ms }
    }

    /// The earlier of each moment, for an attempt that two parties may repeat.
    #[must_use]
    pub fn earliest(self, other: AttemptTimes) -> AttemptTimes {
        let deadline_ms = self.deadline_ms.into_iter().chain(other.deadline_ms).min();
        AttemptTimes::new(self.repeat_after_ms.min(other.repeat_after_ms), deadline_ms)
    }
}

message! {
    /// Asks a node whether it remembers a repetition of a put. Unlike a
    /// [`PutLookup`](crate::PutLookup), it reads no record and binds the node to nothing.
    FIND_REPETITION, FindRepetition => FindRepetitionReply {
        /// The id of the put.
        put_id: PutId,
        /// A repetition would have begun at most this many milliseconds ago.
        within_ms: u64,
    }
}

impl FindRepetition {
    /// Creates the request.
    pub fn new(put_id: PutId, within_ms: u64) -> FindRepetition {
        FindRepetition { put_id, within_ms }
    }
}

message! {
    /// The answer to a [`FindRepetition`].
    FIND_REPETITION_REPLY, FindRepetitionReply {
        /// `None` if the node remembers no repetition, but has not been running for long enough.
        is_repeated: Option<bool>,
    }
}

impl FindRepetitionReply {
    /// Creates the reply.
    pub fn new(is_repeated: Option<bool>) -> FindRepetitionReply {
        FindRepetitionReply { is_repeated }
    }
}
