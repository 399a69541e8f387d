//! The messages of [`Feature::Counters`](crate::Feature::Counters): touches, and changes of maps
//! with a lifetime or without an id.

use crate::{
    ChangeMap, Delivery, Digest, FullGetReply, Get, Lifetime, PutReply, Unread, array::message,
};

/// The field of a key that is just one counter.
pub const COUNTER_FIELD: &str = dynkv_state::COUNTER_FIELD;

message! {
    /// A [`ChangeMap`] with further options. Body: that of `ChangeMap`.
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
        /// The tag that the coordinator's copy must have. It needs the feature `one_life`.
        expected_tag: Option<Digest> = None,
        /// Whether the change must follow all writes that its coordinator has, and is otherwise
        /// refused. Nodes before 0.1.7 ignore it.
        is_ordered: bool = false,
        /// Whether a change that clears a map continues its life. Nodes before 0.1.7 end the life.
        is_rewrite: bool = false,
        /// The rule of either kind for writes that it has not read. Nodes before 0.1.8 ignore it.
        unread: Option<Unread> = None,
        /// The time of the cluster before which the client neither repeats this attempt nor gives
        /// it up. Nodes before 0.1.8 ignore it.
        late_from_ms: Option<u64> = None,
    }
}

impl EditMap {
    /// Creates the request with the options that a [`ChangeMap`] stands for.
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
    }
}

impl EditMapReply {
    /// Creates the reply.
    pub fn new(put: PutReply, quantities: Vec<(String, Option<i64>)>) -> EditMapReply {
        EditMapReply { put, quantities }
    }
}

message! {
    /// A [`Get`] that also prolongs the versions that expire.
    TOUCH, Touch => FullGetReply {
        /// The read.
        get: Get,
        /// How long the versions live at least.
        lifetime: Lifetime,
        /// See [`Put::w`](crate::Put::w).
        w: Option<u8>,
    }
}

impl Touch {
    /// Creates the request, with the bucket's `w`.
    pub fn new(get: Get, lifetime: Lifetime) -> Touch {
        Touch { get, lifetime, w: None }
    }
}
