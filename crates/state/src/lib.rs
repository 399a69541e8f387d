#![doc = include_str!("../README.md")]

mod array;
mod blob;
mod bucket_error;
#[doc(hidden)]
pub mod cbor;
mod conflict;
mod device;
mod error;
mod garbage;
mod hollow;
mod ids;
mod join;
mod lives;
mod map;
mod map_life;
mod one_life;
mod put_mark;
mod state;
mod tally;
mod version;
mod write;

pub use blob::Blob;
pub use bucket_error::BucketError;
pub use conflict::Conflict;
pub use device::{Device, DeviceError};
pub use dynkv_vclock as vclock;
pub use error::DecodeError;
pub use garbage::{Garbage, forgettable_changes, garbage_in, without_garbage};
pub use ids::{Actor, Digest, PutId, display_dot, parse_dot, tag_of};
pub use join::{JoinStep, Joining};
pub use lives::Lives;
pub use map::{
    COUNTER_FIELD, ChangeId, ChangeIdError, ELEMENTS_MAX, Element, FIELD_BYTES_MAX, Field, Replaced,
};
pub use map_life::MapLife;
pub use put_mark::{PUT_MARKS_MAX, PutMark};
pub use state::{HEADER_BYTES_MAX, Merge, State};
pub use tally::{TALLIES_MAX, TALLY_START};
pub use version::{Content, FOREVER_MS, RESERVED_META_PREFIX, Version, VersionHeader, value_hash};
pub use write::{
    Applied, Change, Decision, Delivery, Effect, Facts, MapError, MapExpiry, Merged, Now,
    Operation, Plan, Put, ReadFirst, Receipt, Refusal, Repetition, Unread, Writer,
};
