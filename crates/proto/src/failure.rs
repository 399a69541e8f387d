//! Failures: the answers to requests that did not succeed.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Digest, Marks, TraceStep, array::message};

/// Whether a failed request may have taken effect.
///
/// A request has one of three outcomes: done, not done, or unknown. Only failures have an
/// `Outcome`, so "done" is missing here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The request has changed nothing and never will.
    NotDone,
    /// The request may have been carried out, or may still be.
    Unknown,
}

/// Why a request failed, for programs.
///
/// The first paragraph on each code gives its meaning, and the second one says what to do.
/// `docs/reference/errors.md` is generated from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailureCode {
    /// The request is invalid.
    ///
    /// Correct it as the message says.
    Invalid,
    /// The key, value, metadata or message exceeds a limit.
    ///
    /// Send less, or raise the limit of the bucket.
    TooLarge,
    /// The context token is damaged or belongs to another key.
    ///
    /// Read the key again, and use the new context.
    Context,
    /// The key has the maximum number of siblings.
    ///
    /// Read the key, merge the siblings, and put the result with the context.
    SiblingLimit,
    /// The role or the buckets in the caller's certificate or token do not allow the request.
    ///
    /// Use credentials that allow it.
    Forbidden,
    /// The node does not serve: the cluster has not been founded, the node is not a member, or it
    /// is not ready.
    ///
    /// Ask another node, or see `dyn status`.
    NotServing,
    /// By its own view of the cluster, the node is not a home replica of the key's partition.
    ///
    /// Try again after a pause, with a refreshed view.
    NotHome,
    /// The nodes disagree for the moment about the members, the replicas of a partition or the
    /// progress of garbage collection.
    ///
    /// Try again after a pause.
    Stale,
    /// Fewer replicas answered than the quorum demands. A write may have taken effect.
    ///
    /// See `dyn status` for nodes that are down, then try again.
    Quorum,
    /// The time limit of the request was reached. A write may have taken effect.
    ///
    /// Try again, or allow more time. If it happens often, see `dyn diag`.
    Timeout,
    /// The node has too many pending requests.
    ///
    /// Try again after a pause.
    Overloaded,
    /// The node's disk has failed, is full, or holds a damaged record. A write may have taken
    /// effect.
    ///
    /// See `dyn diag`, which names the node and the remedy.
    Storage,
    /// The node does not know this kind of request, because it runs an older version.
    ///
    /// Upgrade all nodes to one version.
    UnknownKind,
    /// The node stopped, or dropped the request without an answer. A write may have taken effect.
    ///
    /// Try again after a pause.
    NoAnswer,
    /// A node has no room for another hint, so another node must keep the hint.
    ///
    /// Bring back the nodes that are down, or raise the setting `hint_bytes_max`.
    HintsFull,
    /// A node sent a state that it had read before the receiver's latest round of garbage
    /// collection.
    ///
    /// A client tries again after a pause. A node makes the promise in `Failure::marks`, and reads
    /// the state again.
    Behind,
    /// The membership history has changed since the change was planned.
    ///
    /// Make a new plan.
    HistoryMoved,
    /// The cluster is founded already, or the node belongs to another founding.
    ///
    /// Check with `dyn status` that the cluster file and the seeds name the intended cluster.
    Founded,
    /// The condition of a write does not hold: the key has changed. With the outcome unknown, an
    /// earlier attempt of the same write may have changed it.
    ///
    /// Read the key again, and decide whether the write is still wanted.
    Condition,
    /// The id of a change of a map is too old, or from the future. The message names a time that
    /// the node accepts.
    ///
    /// Read the map, and use the id from that read for a new change.
    ChangeTime,
    /// The map has too many elements, bytes or recent changes. It still accepts removals.
    ///
    /// Remove fields, or spread the data over several keys.
    MapFull,
    /// The map already remembers the ids of many recent changes.
    ///
    /// Send the change [without an id](crate::Delivery::Once), and do not repeat it.
    MapBusy,
    /// The quantity of a field would not fit into 64 bits.
    ///
    /// Assign a new quantity to the field, or remove the field.
    Overflow,
    /// The write would take its bucket beyond its quota. With the outcome unknown, an earlier
    /// attempt of the same write may be stored.
    ///
    /// Delete keys, or raise the quota with `dyn bucket set`.
    Quota,
    /// The attempt has arrived after the deadline that its caller gave it, and was not carried out.
    ///
    /// Repeat the request with a new deadline, counted from the time in this answer.
    Late,
    /// A node of a newer version sent a code that this version does not know.
    ///
    /// Read the message, and upgrade the client or the gateway.
    Other(u16),
}

impl FailureCode {
    const NUMBERS: [(FailureCode, u16); 25] = [
        (FailureCode::Invalid, 1),
        (FailureCode::TooLarge, 2),
        (FailureCode::Context, 3),
        (FailureCode::SiblingLimit, 4),
        (FailureCode::Forbidden, 5),
        (FailureCode::NotServing, 6),
        (FailureCode::NotHome, 7),
        (FailureCode::Stale, 8),
        (FailureCode::Quorum, 9),
        (FailureCode::Timeout, 10),
        (FailureCode::Overloaded, 11),
        (FailureCode::Storage, 12),
        (FailureCode::UnknownKind, 14),
        (FailureCode::NoAnswer, 15),
        (FailureCode::HintsFull, 16),
        (FailureCode::Behind, 17),
        (FailureCode::HistoryMoved, 18),
        (FailureCode::Founded, 19),
        (FailureCode::Condition, 20),
        (FailureCode::ChangeTime, 21),
        (FailureCode::MapFull, 22),
        (FailureCode::MapBusy, 23),
        (FailureCode::Overflow, 24),
        (FailureCode::Quota, 25),
        (FailureCode::Late, 26),
    ];
}

impl Serialize for FailureCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let known = Self::NUMBERS.iter().find(|(code, _)| code == self).map(|&(_, number)| number);
        serializer.serialize_u16(match (known, self) {
            (Some(number), _) => number,
            (None, FailureCode::Other(number)) => *number,
            (None, _) => 0,
        })
    }
}

impl<'de> Deserialize<'de> for FailureCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<FailureCode, D::Error> {
        let number = u16::deserialize(deserializer)?;
        let known = Self::NUMBERS.iter().find(|&&(_, n)| n == number).map(|&(code, _)| code);
        Ok(known.unwrap_or(FailureCode::Other(number)))
    }
}

impl Serialize for Outcome {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bool(*self == Outcome::Unknown)
    }
}

impl<'de> Deserialize<'de> for Outcome {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Outcome, D::Error> {
        Ok(if bool::deserialize(deserializer)? { Outcome::Unknown } else { Outcome::NotDone })
    }
}

message! {
    /// The answer to a request that did not succeed.
    exhaustive FAILURE, Failure {
        /// The reason, for programs.
        code: FailureCode,
        /// Whether the request may have taken effect.
        outcome: Outcome,
        /// The reason and what to do next, for people.
        message: String,
        /// The digest of the responder's membership history; zero if it is not given.
        view: Digest,
        /// With [`FailureCode::Behind`], the responder's marks of the partition.
        marks: Marks = Marks::default(),
        /// The steps of the request, if it asked for them.
        trace: Vec<TraceStep> = Vec::new(),
    }
}

impl Failure {
    /// Creates a failure of a request that was not carried out.
    pub fn not_done(code: FailureCode, message: impl Into<String>) -> Failure {
        Failure {
            code,
            outcome: Outcome::NotDone,
            message: message.into(),
            view: Digest::default(),
            marks: Marks::default(),
            trace: Vec::new(),
        }
    }

    /// Creates a failure of a request that may have been carried out, or may still be.
    pub fn unknown(code: FailureCode, message: impl Into<String>) -> Failure {
        Failure {
            code,
            outcome: Outcome::Unknown,
            message: message.into(),
            view: Digest::default(),
            marks: Marks::default(),
            trace: Vec::new(),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}
