//! All requests of clients, with their answers.

use std::{fmt, sync::Arc, time::Duration};

use dynkv_client::Context;
use dynkv_proto::{Actor, ContextToken, PutId};
use dynkv_vclock::{CausalContext, Dot, HybridTime};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::buckets::Bucket;

/// A key of the simulation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    /// The bucket.
    pub bucket: Bucket,
    /// The name in the bucket.
    pub name: String,
    /// The number of the only session that writes the key; `None` if several may.
    pub owner: Option<usize>,
}

impl Key {
    /// A key that all sessions may write.
    pub fn shared(bucket: Bucket, name: &str) -> Key {
        Key { bucket, name: name.into(), owner: None }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket.name(), self.name)
    }
}

/// Outcome of a put.
#[derive(Clone, Debug, PartialEq)]
pub enum PutOutcome {
    /// The put was acknowledged.
    Done {
        /// The dot of its version.
        dot: Dot<Actor>,
        /// The time of its version.
        time: HybridTime,
        /// The context in the answer.
        context: CausalContext<Actor>,
        /// Whether the answer reported a possible duplicate.
        possible_duplicate: bool,
    },
    /// The put was certainly not done.
    NotDone,
    /// There is no certain answer, or none yet.
    Unknown,
}

/// A put or delete, with all its retries.
#[derive(Clone, Debug)]
pub struct PutRecord {
    /// The session's number.
    pub session: usize,
    /// The key.
    pub key: Key,
    /// The value; `None` for a delete.
    pub value: Option<String>,
    /// The put id.
    pub put_id: PutId,
    /// The context, which names the versions to replace.
    pub context: CausalContext<Actor>,
    /// Whether the context belongs to another key.
    pub foreign: bool,
    /// The latest time among the versions to replace.
    pub context_time: HybridTime,
    /// Number of attempts.
    pub attempts: u32,
    /// Time of the first attempt.
    pub began_at: Instant,
    /// Time of the answer.
    pub ended_at: Option<Instant>,
    /// The outcome.
    pub outcome: PutOutcome,
    /// The largest number of missing copies at any time after the acknowledgement; `None` if
    /// copies were not counted.
    pub missing: Option<usize>,
}

/// A version in the answer to a get.
#[derive(Clone, Debug, PartialEq)]
pub struct SeenVersion {
    /// The dot.
    pub dot: Dot<Actor>,
    /// The value.
    pub value: String,
    /// The put that wrote the version.
    pub put_id: PutId,
}

/// A successful get.
#[derive(Clone, Debug)]
pub struct GetRecord {
    /// The session's number.
    pub session: usize,
    /// The key.
    pub key: Key,
    /// Time of the request.
    pub began_at: Instant,
    /// The versions in the answer.
    pub versions: Vec<SeenVersion>,
    /// The context in the answer.
    pub context: CausalContext<Actor>,
    /// The latest time among all versions, tombstones included.
    pub time: HybridTime,
}

/// A version on a node's disk at the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredVersion {
    /// The key.
    pub key: Key,
    /// The dot.
    pub dot: Dot<Actor>,
    /// The put that wrote the version.
    pub put_id: PutId,
}

/// All requests of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Puts and deletes, in the order in which they began.
    pub puts: Vec<PutRecord>,
    /// Successful gets, in the order of their answers.
    pub gets: Vec<GetRecord>,
    /// Number of failed gets.
    pub gets_failed: usize,
    /// The longest time until a client had an answer or an error.
    pub longest_wait: Duration,
}

impl History {
    /// Notes the end of a request that began at `began_at`.
    pub(crate) fn note_wait(&mut self, began_at: Instant) {
        self.longest_wait = self.longest_wait.max(began_at.elapsed());
    }
}

/// A history shared by all sessions.
pub type SharedHistory = Arc<Mutex<History>>;

pub(crate) fn lock(history: &SharedHistory) -> MutexGuard<'_, History> {
    history.lock()
}

/// Parses a dot in the form that clients show, `incarnation.birth:counter`.
pub(crate) fn parse_dot(text: &str) -> Dot<Actor> {
    let (actor, counter) = text.split_once(':').expect("actor:counter");
    let (incarnation, birth) = actor.split_once('.').expect("incarnation.birth");
    Dot {
        actor: Actor(
            u64::from_str_radix(incarnation, 16).expect("hexadecimal"),
            birth.parse().expect("a number"),
        ),
        counter: counter.parse().expect("a number"),
    }
}

pub(crate) fn decode(context: &Context) -> (CausalContext<Actor>, HybridTime) {
    let token = ContextToken::decode(context.as_bytes()).expect("a node's token");
    (token.context, token.time)
}
