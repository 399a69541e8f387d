//! The messages of the dynkv key-value store and their encoding. No I/O.
//!
//! - [`Frame`] is the unit on the wire: a kind, a CBOR header and a raw body.
//! - The messages are the headers, such as [`Get`] and [`GetReply`]. Their kinds are in [`kinds`].
//! - [`State`] contains all versions of a key with their causal context, as replicas store it.
//!   It comes from `dynkv-state`, which has the rules of a key.
//! - [`ContextToken`] connects a read with the next write.
//! - [`Element`] and [`MapRead`] make a state a map or a set that replicas merge.
//! - [`Buckets`] are the properties of all buckets, and [`Features`] the enabled protocol features.
//!   Both are computed from the membership history.
//! - [`Holdings`] says which disks hold each partition, and whether some of them are enough.
//!
//! ```
//! use dynkv_proto::{Frame, Get, Hops};
//!
//! let get = Get {
//!     bucket: "carts".into(),
//!     key: "alice".into(),
//!     r: None,
//!     pr: None,
//!     timeout_ms: 5000,
//!     hops: Hops(0),
//!     trace: false,
//! };
//! let frame = Frame::new(&get, bytes::Bytes::new());
//! assert_eq!(frame.message::<Get>()?, get);
//! # Ok::<(), dynkv_proto::DecodeError>(())
//! ```
//!
//! # How the protocol can change
//!
//! - A message can get new fields at its end. Each needs a default, for peers that do not send it.
//!   Peers that do not know the field skip it.
//! - A node answers an unknown kind of message with [`FailureCode::UnknownKind`].
//! - If all members must know a change before any of them uses it, the change belongs to a new
//!   [`Level`]. It has no effect until an operator enables that level's [`Feature`].
//! - Any other change needs a new [`ALPN`].
//!
//! # What this crate does not do
//!
//! It has no sockets, clocks or random numbers, and does not decide which replica to ask.
//! No input makes a decoder panic, or allocate much more memory than the input needs.

mod array;
mod data;
mod failure;
mod frame;
mod ids;
pub mod kinds;
mod messages;
mod operators;
mod peers;

pub use data::*;
pub use dynkv_partition::{Marks, Round};
pub use dynkv_state::{
    Actor, Blob, BucketError, ChangeId, ChangeIdError, Conflict, Content, DecodeError, Delivery,
    Digest, ELEMENTS_MAX, Element, FIELD_BYTES_MAX, FOREVER_MS, Field, Lives, MapLife, Merge,
    PutId, PutMark, RESERVED_META_PREFIX, Replaced, State, TALLIES_MAX, TALLY_START, Unread,
    Version, VersionHeader, display_dot, parse_dot, tag_of, value_hash,
};
pub use failure::{Failure, FailureCode, Outcome};
pub use frame::{FRAME_PREFIX_BYTES, Frame, HEADER_BYTES_MAX, Message, Request};
pub use ids::{Stamp, TreePosition};
pub use messages::{
    Announcement, Get, GetReply, Gossip, GossipReply, Hops, List, ListReply, ListedKey, Metrics,
    MetricsReply, NodeInfo, NodeLoad, PeerStatus, Propose, ProposeReply, Put, PutLookup,
    PutLookupReply, PutOutcome, PutReply, ReplicaGet, ReplicaGetReply, ReplicaList,
    ReplicaListReply, ReplicaPut, ReplicaPutReply, Status, StatusReply, View, ViewReply,
};
pub use operators::*;
pub use peers::*;

/// The name and version of the protocol in the TLS handshake.
pub const ALPN: &[u8] = b"dynkv/1";

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
