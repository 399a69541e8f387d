//! The messages of touches, and of changes of maps.

use crate::{
    ChangeMap, Delivery, Digest, Get, GetReply, Lifetime, PutReply, Unread, array::message,
};

/// The field of a key that is just one counter.
pub const COUNTER_FIELD: &str = dynkv_state::COUNTER_FIELD;

message! {
    /// Changes a map. Every attempt writes the same bytes, at any coordinator.
    ///
    /// Body: [`Replaced`](crate::Replaced), or nothing if all of `covered` is replaced.
    EDIT_MAP, EditMap => EditMapReply {
        /// The change. Its `covered` is the whole context of the read.
        change: ChangeMap,
        /// Whether the map remembers the id of the change.
        delivery: Delivery,
        /// How long the map lives.
        lifetime: Lifetime,
        /// Whether the lifetime counts from the first change, and not from the latest.
        is_window: bool,
        /// Whether the lifetime ranks like that of the bucket, in a map with one life.
        is_default: bool = false,
        /// The tag that the coordinator's copy must have.
        expected_tag: Option<Digest> = None,
        /// Whether the change must follow all writes that its coordinator has, and is otherwise
        /// refused.
        is_ordered: bool = false,
        /// Whether a change that clears a map continues its life.
        is_rewrite: bool = false,
        /// The rule of either kind for writes that it has not read.
        unread: Option<Unread> = None,
        /// The time of the cluster before which the client neither repeats this attempt nor gives
        /// it up.
        late_from_ms: Option<u64> = None,
        /// Whether the change follows the rules of `one_life`, whatever its bucket says.
        has_life: bool = false,
        /// Whether the change leaves all elements and lifetimes that its writer has not read.
        spares_unread: bool = false,
    }
}

impl EditMap {
    /// Creates the request with an id, and with the lifetime of the bucket.
    pub fn new(change: ChangeMap) -> EditMap {
        EditMap {
            change,
            delivery: Delivery::WithId,
            lifetime: Lifetime::OfBucket,
            is_window: false,
            is_default: false,
            expected_tag: None,
            is_ordered: false,
            is_rewrite: false,
            unread: None,
            late_from_ms: None,
            has_life: false,
            spares_unread: false,
        }
    }
}

message! {
    /// The change is done.
    EDIT_MAP_REPLY, EditMapReply {
        /// The acknowledgements.
        put: PutReply,
        /// The quantity of each incremented field at the coordinator, if it has one.
        quantities: Vec<(String, Option<i64>)>,
        /// When the map expires at the coordinator, if it does.
        expires_ms: Option<u64> = None,
    }
}

impl EditMapReply {
    /// Creates the reply.
    pub fn new(put: PutReply, quantities: Vec<(String, Option<i64>)>) -> EditMapReply {
        EditMapReply { put, quantities, expires_ms: None }
    }
}

message! {
    /// A [`Get`] that also prolongs the versions that expire.
    exhaustive TOUCH, Touch => GetReply {
        /// The read.
        get: Get,
        /// How long the versions live at least.
        lifetime: Lifetime,
        /// See [`Put::w`](crate::Put::w).
        w: Option<u8>,
        /// See [`AttemptTimes::deadline_ms`](crate::AttemptTimes::deadline_ms).
        deadline_ms: Option<u64> = None,
    }
}
