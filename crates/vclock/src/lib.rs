//! Tells which value replaced which in a store whose replicas accept writes without asking each
//! other.
//!
//! Concurrent values stay as siblings: none is lost, and they do not pile up.
//!
//! ```
//! use dynkv_vclock::{CausalContext, Siblings};
//!
//! // One key at one replica. The replica, "x", is the actor; clients need no identity. A real
//! // replica draws a new actor at each start, because a reused one can lose writes.
//! let mut cart: Siblings<&str, &str> = Siblings::new();
//!
//! // Ann and Bob both write without having read anything: neither replaces the other.
//! let nothing = CausalContext::new();
//! cart.put("x", &nothing, "milk")?;
//! cart.put("x", &nothing, "eggs")?;
//! assert!(cart.values().eq(&["milk", "eggs"]));
//!
//! // Ann reads all values, and the context of what she has read. Bob writes again without reading.
//! let read = cart.context().clone();
//! cart.put("x", &nothing, "bread")?;
//!
//! // Ann's write replaces the values that she has read, and no other.
//! cart.put("x", &read, "milk, eggs")?;
//! assert!(cart.values().eq(&["bread", "milk, eggs"]));
//! # Ok::<(), dynkv_vclock::PutError>(())
//! ```
//!
//! # Types
//!
//! | type | meaning |
//! |---|---|
//! | [`Dot`] | the name of one event: an actor and the counter it gave the event |
//! | [`CausalContext`] | a set of events: a version vector plus isolated dots |
//! | [`Siblings`] | a key's concurrent values with their dots, and the context of all events seen |
//! | [`VectorClock`] | the plain vector clock of the Dynamo paper, with its truncation |
//! | [`Causality`] | equal, before, after or concurrent |
//! | [`HybridClock`], [`HybridTime`] | timestamps that never go back, for last-writer-wins values |
//! | [`Canonical`] | stable bytes of dots, contexts and siblings, for any hash |
//!
//! # Why not something simpler
//!
//! Two clients write the same key at the same time, at replicas that cannot ask each other which
//! write came first. Four simpler designs fail, here in the order in which people try them.
//!
//! ## Timestamps lose
//!
//! The greatest timestamp wins. Of two concurrent writes one is lost, although both were
//! acknowledged. With a wrong clock, even a write that had *read* the other is lost:
//!
//! ```
//! /// The stored value and its timestamp.
//! fn put(stored: &mut (u64, &'static str), now_ms: u64, value: &'static str) {
//!     *stored = (*stored).max((now_ms, value));
//! }
//!
//! let mut cart = (0, "");
//! put(&mut cart, 5_000, "milk"); // by a client whose clock is four seconds ahead
//! put(&mut cart, 1_000, "milk, eggs"); // by a client that has read "milk"
//! assert_eq!(cart.1, "milk"); // the eggs are gone
//! ```
//!
//! ## A vector clock of servers loses, too
//!
//! Each value carries a [`VectorClock`]. A client sends back the clock it has read, and the server
//! increments its own entry. The order of events is now right as long as two writes meet at
//! different servers. At one server, the clock cannot say which of them had read the other:
//!
//! ```
//! use dynkv_vclock::{Causality, VectorClock};
//!
//! let read: VectorClock<&str> = VectorClock::new(); // neither client has read anything
//!
//! // Server x stores Ann's write as {x:1}, then Bob's. Another {x:1} would be a second value with
//! // the same clock, so it must count on from its own: {x:2}.
//! let mut ann = read.clone();
//! ann.increment("x");
//! let mut bob = read.clone();
//! bob.merge(&ann);
//! bob.increment("x");
//!
//! // Every replica now believes that Bob had read Ann's value, and drops it.
//! assert_eq!(ann.compare(&bob), Causality::Before);
//! ```
//!
//! ## One clock for all siblings keeps too many
//!
//! So the server keeps one clock for *all* values of the key. It drops them only if the client has
//! read all of them; otherwise it adds the new value. Nothing is lost, but two clients that merely
//! take turns never get rid of a value, because the clock cannot say which values they have read:
//!
//! ```
//! use dynkv_vclock::VectorClock;
//!
//! let mut clock = VectorClock::new();
//! let mut values = Vec::new();
//! let mut read = [VectorClock::new(), VectorClock::new()];
//! for n in 0..1_000 {
//!     let client = n % 2; // writes under what it read after its last write
//!     if read[client].includes(&clock) {
//!         values.clear();
//!     }
//!     clock.increment("x");
//!     values.push(n);
//!     read[client] = clock.clone();
//! }
//! assert_eq!(values.len(), 1_000);
//! ```
//!
//! ## A vector clock of clients grows
//!
//! With an entry per *client* the clock is right, but it has as many entries as there ever were
//! clients. The Dynamo paper [truncates](VectorClock::truncate) it. With the oldest entry goes the
//! knowledge of what was read, so replaced values reappear:
//!
//! ```
//! use dynkv_vclock::{Causality, VectorClock};
//!
//! let mut old = VectorClock::new();
//! old.increment("client 0");
//! let mut new = old.clone();
//! for n in 1..=10 {
//!     new.increment(["client A", "client B", "client C"][n % 3]);
//!     new.truncate(3, n as u64);
//! }
//! assert_eq!(old.compare(&new), Causality::Concurrent); // it was replaced ten times over
//! ```
//!
//! ## What works
//!
//! Two things have to be kept apart: which event wrote a value (its dot), and which events a client
//! has read (a context: a set of events). A value is replaced if its dot is in the context of a
//! later write. This is the only rule. Actors are servers, so there are few:
//!
//! ```
//! use dynkv_vclock::{CausalContext, Siblings};
//!
//! let mut store = Siblings::new();
//! let mut read = [CausalContext::new(), CausalContext::new()];
//! for n in 0..1_000 {
//!     let client = n % 2;
//!     store.put("x", &read[client], n)?;
//!     read[client] = store.context().clone();
//! }
//! assert!(store.values().eq(&[998, 999])); // each client's last; neither had read the other's
//! assert_eq!(store.context().to_string(), "{x:1000}");
//! # Ok::<(), dynkv_vclock::PutError>(())
//! ```
//!
//! # The argument
//!
//! To a replica an event is *unseen*, *live* (its value is stored) or *replaced* (it is in the
//! context, its value is not stored). An event only ever moves forward through these stages.
//! [`Siblings::merge`] takes for each event the later of two replicas' stages: a maximum per event,
//! therefore commutative, associative and idempotent. So replicas that have received the same
//! writes are equal, and a value disappears only if the context of some write or delete contained
//! its dot.
//!
//! # What this crate does not do
//!
//! * **No I/O, no clock, no randomness.** Time is passed in, and actors are whatever the caller
//!   picks.
//! * **It does not pick actors.** If a disk was wiped, restored or cloned, and its actor numbers
//!   events from the start again, [`Siblings::clash`] shows it only while both values are there.
//!   Otherwise a merge drops the new write, so such a replica must continue as a new actor.
//! * **It does not combine values.** The application reconciles siblings.
//! * **It does not decide when to forget.** [`Siblings::compact`] forgets actors on request; one
//!   replica cannot see when that is safe.
//! * **It does not bound anything.** How many siblings and actors are too many is the store's
//!   policy.
//! * **No authentication.** A context from a client is trusted. If you do not trust clients, give
//!   them contexts in a form that they cannot alter.
//! * **No deltas.** Two replicas exchange whole states of a key, which are small.
//!
//! # Features
//!
//! `serde` (off by default) implements `Serialize` and `Deserialize` as short sequences without
//! field names. Input is normalized or refused, so hostile input cannot break an invariant. It
//! takes memory in proportion to the input, which the caller should limit.
//!
//! `gossip` (off by default) adds `Siblings::to_bytes` and `Siblings::from_bytes`, and implements
//! the `Codec` of `dynkv-gossip` for siblings and contexts.

#![no_std]

extern crate alloc;

mod canonical;
mod causality;
#[cfg(feature = "gossip")]
mod codec;
mod context;
mod dot;
mod hybrid;
#[cfg(feature = "serde")]
mod serde_impls;
mod siblings;
mod vector_clock;

pub use canonical::Canonical;
pub use causality::Causality;
#[cfg(feature = "gossip")]
pub use codec::DecodeError;
pub use context::CausalContext;
pub use dot::Dot;
pub use hybrid::{HybridClock, HybridTime, SkewError};
pub use siblings::{Iter, PutError, Siblings, Written};
pub use vector_clock::{ClockEntry, VectorClock};

/// Runs the README's examples.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
