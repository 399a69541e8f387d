//! The messages with which a gateway reads a key, and writes it before any other gateway does
//! (`docs/internals/protocols/turns.md`).

use dynkv_ring::NodeId;
use dynkv_vclock::HybridTime;

use crate::{
    Digest, Get, GetReply,
    array::{array, message},
};

array! {
    /// Names a turn in the [scope](crate::Scope::turn) of its write.
    #[derive(Copy)]
    exhaustive pub TurnId {
        /// The node that has given the turn.
        leader: NodeId,
        /// A random number.
        number: u64,
    }
}

message! {
    /// Reads a key when the earlier turns at this node have ended. Body: as for a [`Get`].
    TAKE_TURN, TakeTurn => TakeTurnReply {
        /// The read.
        get: Get,
        /// Whether the read collects the promises of a ballot.
        is_decided: bool,
        /// The approximate bytes that the write adds. With 0, a nearly full disk can store it.
        bytes: u32,
        /// Whether the client has passed over no other node for this turn.
        is_first: bool,
        /// The gateway expects to write only if the key exists, or with `false`, if it is absent.
        if_exists: Option<bool>,
        /// The gateway's round trip to the farthest node; 0 if all are near.
        distance_ms: u32 = 0,
    }
}

impl TakeTurn {
    /// Creates the request.
    pub fn new(
        get: Get,
        is_decided: bool,
        bytes: u32,
        is_first: bool,
        if_exists: Option<bool>,
    ) -> TakeTurn {
        TakeTurn { get, is_decided, bytes, is_first, if_exists, distance_ms: 0 }
    }
}

message! {
    /// The turn has begun. Body: as for a [`GetReply`].
    TAKE_TURN_REPLY, TakeTurnReply {
        /// The answer to the read.
        get: GetReply,
        /// The turn.
        id: TurnId,
        /// The time of its ballot, if it is decided.
        ballot: Option<HybridTime>,
        /// Whether a majority may lack a part of the read. No reply may use the read then, until
        /// the write or an [`EndTurn`] has succeeded.
        needs_write: bool,
        /// Whether the turn has passed at once, because the gateway expects no write.
        has_passed: bool,
    }
}

impl TakeTurnReply {
    /// Creates the reply.
    pub fn new(
        get: GetReply,
        id: TurnId,
        ballot: Option<HybridTime>,
        needs_write: bool,
        has_passed: bool,
    ) -> TakeTurnReply {
        TakeTurnReply { get, id, ballot, needs_write, has_passed }
    }
}

message! {
    /// Ends the turn in its scope without a change. If the turn
    /// [needs a write](TakeTurnReply::needs_write), its read is stored on a majority.
    exhaustive END_TURN, EndTurn => EndTurnReply {
        /// The key and the time limit.
        get: Get,
    }
}

message! {
    /// The turn has ended.
    exhaustive END_TURN_REPLY, EndTurnReply {
        /// The digest of the responder's membership history.
        view: Digest,
    }
}
