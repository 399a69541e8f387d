//! The listing with which a bucket is emptied.

use crate::{List, ListReply, array::message};

message! {
    /// Like [`List`], but asks all home replicas: the page is complete only if all have answered.
    /// It has every key that is live on one of them, even if another one has its tombstone.
    exhaustive LIST_ALL, ListAll => ListReply {
        /// The page.
        list: List,
    }
}
