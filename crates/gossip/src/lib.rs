#![doc = include_str!("../README.md")]
//!
//! # Where to begin
//!
//! | to | see |
//! |---|---|
//! | run a node | [`Gossip`], [`Config`], [`Effect`], [`Message`] |
//! | send messages | [`Message::to_bytes`], [`Message::from_bytes`], [`Codec`] |
//! | share data | [`Payload`], [`GrowSet`], [`VersionedMap`], [`Latest`], [`Versioned`] |
//! | publish a node's state | [`Gossip::set_state`], [`NodeState`], [`Incarnation`] |
//! | learn of deaths | [`Effect::Down`], [`Gossip::is_down`] |
//! | decide which node to call | [`Gossip::is_suspect`], [`Gossip::call_failed`], [`PhiAccrual`] |
//! | detect a cloned node | [`Effect::Superseded`], [`Gossip::supersede`], [`Effect::Conflict`] |
//!
//! # The algorithm
//!
//! Changes spread by rumours and by the push-pull anti-entropy of Demers et al. ("Epidemic
//! algorithms for replicated database maintenance", 1987). Deaths are found as in SWIM (Das, Gupta,
//! Motivala, 2002).
//!
//! ## An exchange
//!
//! ```text
//! A                                                B
//! |  0: digest of states, of payload               |
//! | ---------------------------------------------> |
//! |  1: [where we differ]                          |
//! | <--------------------------------------------- |
//! |  2: [what you lack, what I lack]               |   only while something differs
//! | ---------------------------------------------> |
//! |  3: ...                                        |
//! ```
//!
//! Any message may be lost. The exchange then ends, and what it has merged stays merged. Nodes keep
//! no state about an exchange: a message contains everything that its answer depends on. So late,
//! duplicated and reordered messages do no harm, and a node can take part in any number of
//! exchanges at once.
//!
//! ## When exchanges begin
//!
//! *Rounds.* Once a second, a node begins an exchange with a live node. It goes through all of them
//! in random order. Now and then it also tries a dead node or an unknown seed, so that separated
//! groups merge.
//!
//! *News.* A node that has changed something, or has received a change, begins exchanges with three
//! nodes at once, and twice more after 200 ms each. Recent changes are part of the first two
//! messages, so most changes arrive with the first one. A receiver passes on what was new to it.
//! This reaches nearly all nodes within 0.3 s, and rounds reach the others.
//!
//! ## Finding the difference
//!
//! The hashes of the keys form a trie with 16 branches at each node. The digest of a part is the
//! sum of the digests of its entries, each over key and version. If the digests are equal, the part
//! is done. Otherwise it is divided, until one side has at most 16 entries in a part. That side
//! lists them by key and version, and the missing values are sent. With `n` entries, one difference
//! takes about `log16(n) + 4` messages.
//!
//! *Why it converges.* Merging is commutative, associative and idempotent, so a node's data is the
//! union of everything it has received. If two nodes differ, an exchange without lost messages
//! makes them equal, unless it reaches a limit. Each node draws its partners from the nodes that it
//! knows and from its seeds. As long as these pairs connect all live nodes, each change reaches all
//! of them.
//!
//! ## States and versions
//!
//! A node's state is stamped with the [`Incarnation`] of its process and a version that the process
//! counts. Only the boot counter has to be durable: a restarted node begins with version 1 again,
//! but its incarnation is greater, and wins. A node that has lost its boot counter learns of the
//! greater incarnation of its predecessor ([`Effect::Superseded`]) and supersedes it
//! ([`Gossip::supersede`]).
//!
//! ## Deaths
//!
//! ```text
//! A                  three others                  B
//! |  round, no answer for 0.5 s                    |
//! | ---------------------------------------------x |
//! |  Try B                | Ping                   |
//! | --------------------> | ---------------------> |
//! |  Alive                | Pong                   |
//! | <-------------------- | <--------------------- |
//! ```
//!
//! If this brings no answer within 0.5 s, A marks the state of B as suspected. The mark is a
//! version of the state, above the marked one and below the next one. So it spreads like any
//! change, and it needs no memory or messages of its own. If B is alive, it learns of the mark and
//! publishes its state under the next version, which removes the mark everywhere. Each node that
//! sees the mark stand for 4.5 s takes B for dead.
//!
//! *Why no live node stays dead.* Either a node that takes B for dead or B itself soon begins an
//! exchange with the other. B then learns of the mark and denies it.
//!
//! *Why runs do not speak for each other.* The mark and the denial contain the incarnation. A late
//! denial of an old process is below the state of its successor, and so is a suspicion of it.
//!
//! *Pauses.* A node that was paused finds many answers overdue, though they have arrived. Its first
//! late [`tick`](Gossip::tick) therefore restarts all waiting times.
//!
//! ## Clones
//!
//! Suppose that a run, that is one process from start to end, learns of its own id with a greater
//! incarnation. It cannot know whether the other run has ended. But if it has just joined the
//! cluster, the other run was there before. If it has been in the cluster for a while, the other
//! run came later. The caller applies two rules:
//!
//! - A run that has just joined supersedes the other one.
//! - A run that has been there for a while supersedes the other one and [rejects](Stamp::rejects)
//!   it.
//!
//! If the rejected run is dead, nothing follows. If it is alive, it learns of the rejection. This
//! proves that both runs were alive at the same time: the rejection contains the random nonce of
//! the rejected run, so the rejecting run has received a message that was sent after the rejected
//! run had started. Messages of a dead run, however late, cannot reject a run that was started
//! after its death.
//!
//! Two runs of the same age supersede each other until one has been there for a while and rejects
//! the other. Only the superseded run reacts, so the two take turns and cannot both be rejected.
//!
//! # Limits
//!
//! Whatever other nodes send, a node stores and sends no more than this:
//!
//! | what | at most | beyond it |
//! |---|---|---|
//! | nodes, states, suspicions | [`Config::nodes_max`] | refused; [`Counters::states_refused`] |
//! | length of a state | [`Config::state_bytes_max`] | refused; [`Counters::states_refused`] |
//! | entries of a set or map | [`Limits::entries_max`] | refused; [`VersionedMap::refused`] |
//! | bytes of values in a message | [`Limits::message_bytes_max`] or one value | next message |
//! | other parts of a message | [`wire::MapMessage`]'s constants | next message or exchange |
//! | messages in an exchange | [`Config::steps_max`] | next exchange |
//! | answers to a message | 1 | |
//!
//! Other nodes keep offering what a node has refused. So nodes with different limits, or with
//! different [removed](Gossip::remove) nodes, do not become idle.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod codec;
mod config;
mod detector;
mod digest;
mod gossip;
mod handle;
mod map;
mod map_message;
mod message;
mod message_codec;
mod news;
mod own_state;
mod payload;
mod peers;
mod random;
mod reconcile;
mod set;
mod state;
mod versioned;
mod watch;

pub use codec::Codec;
pub use config::{Config, Counters};
pub use detector::{DetectorConfig, PhiAccrual};
pub use digest::Digest;
pub use gossip::Gossip;
pub use map::{Limits, MapFull, VersionedMap};
pub use message::{Effect, Message};
pub use message_codec::DecodeError;
pub use own_state::SetStateError;
pub use payload::{Payload, Reply};
pub use set::GrowSet;
pub use state::{Incarnation, NodeState, Stamp};
pub use versioned::{Element, Latest, Versioned};

/// The parts of a [`Message`]. Only a program that inspects or builds messages needs them.
pub mod wire {
    pub use crate::map_message::{Branch, Leaf, MapMessage, Prefix};
    pub use crate::message::Exchange;
    pub use crate::set::Unversioned;
}
