#![doc = include_str!("../README.md")]
//!
//! # Where to begin
//!
//! | to | see |
//! |---|---|
//! | keep a tree | [`Tree::update`], [`Tree::resize`], [`Rebuild`], [`Span`] |
//! | give access to the entries | [`Entries`], [`Entry`] |
//! | find out which of many trees differ | [`Roots`] |
//! | find the differences between two trees | [`Comparison`], [`Tree::answer`], [`Difference`] |
//! | keep a tree over a restart | [`Tree::to_bytes`], [`Tree::from_bytes`] |
//! | check a tree against its store | [`Tree::verify`], [`Rebuild`] |
//!
//! # Why sums
//!
//! A leaf is the sum, modulo 2^128, of the hashes (xxh3-128) of its entries' positions and digests.
//! An inner node is the sum of its children. This is an additive multiset hash (Clarke et al.,
//! "Incremental multiset hash functions", 2003), where the textbook's tree (Merkle, 1987) hashes
//! the concatenation of the children. The reasons:
//!
//! - *A node's value must not depend on the depth of the tree.* Replicas grow their trees at
//!   different times, and equal contents should still have equal roots. So a range must have one
//!   value, whether it is a leaf or has children. Then the value must follow from the values of the
//!   halves *and* from the entries in any order, which requires a commutative, associative
//!   combination, such as a sum. With hashes of concatenations, all replicas would need one fixed
//!   depth, or compare unequal after each growth.
//! - An update needs only the old and the new digest: subtract one hash, add the other. Updates may
//!   come in any order.
//! - Any level follows from any level below it, so only every fifth is stored.
//!
//! Sums are safer than exclusive ors: an entry that is added twice by mistake vanishes from an
//! exclusive or, and linear algebra finds collisions. The hash covers position *and* digest,
//! because sums of raw digests would not show that the digests of two keys were exchanged. Two
//! different sets have equal sums by accident with a probability of 2^-128. An attacker who chooses
//! digests freely *can* build collisions: a tree detects accidents, not attacks.
//!
//! # Leaves
//!
//! The depth is chosen for 16 to 32 entries per leaf on average. So a tree takes 0.5 to 1 byte per
//! entry, and the entries of a leaf, the smallest unit of comparison, some hundred bytes. A tree
//! has no entries, so it cannot split its leaves itself: when [`Tree::resize`] advises another
//! depth, a [`Rebuild`] reads the entries again. The thresholds for growing and shrinking are a
//! factor of four apart, so that trees do not change their depth back and forth.
//!
//! # A comparison
//!
//! ```text
//! initiator                                              responder
//! |  roots: one hash of all                                      |
//! | -----------------------------------------------------------> |
//! |              equal; or a list of roots and depths            |
//! | <----------------------------------------------------------- |
//! |  nodes: my sums, some levels below nodes that differ         |
//! | -----------------------------------------------------------> |   repeated until the leaves are
//! |      which differ, and my sums some levels below those       |   reached; twice for 10^6 keys
//! | <----------------------------------------------------------- |
//! |  nodes: my sums of leaves                                    |
//! | -----------------------------------------------------------> |
//! |      which differ, and a sketch of my entries in the first   |
//! | <----------------------------------------------------------- |
//! |  leaves: what do you have in the others?                     |
//! | -----------------------------------------------------------> |   as often as necessary
//! |                      a sketch of my entries, or a list       |
//! | <----------------------------------------------------------- |
//! ```
//!
//! Both sides compare in each round trip, so each descends two steps of at most six levels. A sum
//! is sent as 48 bits of its salted hash. So a step takes up to 384 bytes for each node that
//! differs.
//!
//! *Sketches.* The entries of a leaf that differs are mostly equal. An invertible Bloom lookup
//! table (Eppstein et al., "What's the Difference?", 2011) takes space for the differences only:
//! each entry is added to three of its cells, and what both sides have cancels out. It needs 1.5
//! cells of 37 bytes for each entry that differs. If there are more than expected, the initiator
//! requests a larger one. If most entries differ, the reply is a plain list.
//!
//! An accident does not produce a wrong difference: each entry is verified with a salted hash, and
//! in the end all cells must be empty.
//!
//! *Only the initiator learns the differences.* To inform the responder as well, all entries would
//! have to be sent in full, or the responder would have to keep state between messages. The
//! initiator can both push what the peer lacks and pull what it lacks itself.
//!
//! *Depths.* The comparison descends to the depth of the shallower tree, and continues with
//! entries. If the responder's tree has become shallower in the meantime, the reply says so.
//!
//! *Why the result is exact for unchanged positions.* If a position differs from beginning to end,
//! the sums of all nodes above it differ whenever they are compared, whatever else changes there
//! (except for a collision). Then the entries of its leaf are compared as they are at that time. If
//! the position is equal on both sides, it cancels out.
//!
//! # Limits
//!
//! | what | at most | beyond it |
//! |---|---|---|
//! | bytes of a [`Request`] or a [`Reply`] | 65,536 | refused |
//! | sums in a message | 4,096 | refused |
//! | leaves in a request | 128 | refused |
//! | entries read for a reply | 1,024 | the reply ends early, and the initiator requests the rest |
//! | depth of a [`Tree`] | [`Tree::DEPTH_MAX`] | reduced to it |
//! | trees in [`Roots`] | [`Roots::TREES_MAX`] | refused |
//!
//! No decoder allocates more than eight times the length of its input.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod answer;
mod codec;
mod comparison;
mod content;
mod entries;
#[cfg(test)]
mod forged;
mod hash;
mod leaves;
mod message;
mod rebuild;
mod reply_error;
mod roots;
mod saved;
#[cfg(feature = "serde")]
mod serde_impls;
mod sketch;
mod span;
mod tree;
mod wire;

pub use answer::PendingAnswer;
pub use comparison::{Comparison, Difference};
pub use entries::{Entries, Entry};
pub use message::{Reply, Request};
pub use rebuild::Rebuild;
pub use roots::{Roots, RootsDifference, RootsReply, RootsRequest};
pub use span::Span;
pub use tree::Tree;

// The module keeps the errors off the front page. Every error has a short path, too.
#[doc(no_inline)]
pub use self::errors::*;

/// Why an entry, a message or a saved tree is refused.
pub mod errors {
    pub use crate::answer::AnswerError;
    pub use crate::codec::DecodeError;
    pub use crate::entries::ReadError;
    pub use crate::reply_error::{HandleError, ReplyError, Unanswered};
    pub use crate::roots::RootsError;
    pub use crate::saved::LoadError;
    pub use crate::tree::OutsideSpan;
}
