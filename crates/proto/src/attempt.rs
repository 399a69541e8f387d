//! The messages that stop late attempts of a write (`docs/internals/protocols/late-attempts.md`).

use crate::{
    Digest, FullGetReply, Get, Lifetime, Put, PutId, PutReply, PutWith,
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
    /// A [`PutWith`] with further fields, which older nodes skip.
    PUT_WITH, FullPutWith => PutReply {
        /// The put.
        put: Put,
        /// How long the value lives.
        lifetime: Lifetime,
        /// Write only if the visible values have this [tag](crate::tag_of).
        if_tag: Option<Digest>,
        /// `None` if the write means the same whenever it arrives.
        times: Option<AttemptTimes> = None,
    }
}

impl FullPutWith {
    /// Creates the request.
    pub fn new(PutWith { put, lifetime, if_tag }: PutWith, times: Option<AttemptTimes>) -> Self {
        FullPutWith { put, lifetime, if_tag, times }
    }
}

message! {
    /// A [`Touch`](crate::Touch) with a further field, which older nodes skip.
    TOUCH, FullTouch => FullGetReply {
        /// The read.
        get: Get,
        /// How long the versions live at least.
        lifetime: Lifetime,
        /// See [`Put::w`].
        w: Option<u8>,
        /// See [`AttemptTimes::deadline_ms`].
        deadline_ms: Option<u64> = None,
    }
}

impl FullTouch {
    /// Creates the request, with the bucket's `w` and no deadline.
    pub fn new(get: Get, lifetime: Lifetime) -> FullTouch {
        FullTouch { get, lifetime, w: None, deadline_ms: None }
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
