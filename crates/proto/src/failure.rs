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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FailureCode {
    /// The request is invalid. Correct it.
    Invalid,
    /// The key, value, metadata or message exceeds a limit.
    TooLarge,
    /// The context token is damaged or belongs to another key. Read the key again.
    Context,
    /// The key has the maximum number of siblings. Read it, merge the siblings, and put the result
    /// with the context.
    SiblingLimit,
    /// The caller's certificate does not allow the request.
    Forbidden,
    /// The node does not serve: the cluster has not been founded, the node is not a member, or it
    /// is not ready. Ask another node.
    NotServing,
    /// By its own view, the node is not a home replica of the partition. Refresh the view and ask
    /// another node.
    NotHome,
    /// The nodes disagree about the history, the epoch or the marks. Try again.
    Stale,
    /// Too few replicas answered.
    Quorum,
    /// The time limit of the request was reached.
    Timeout,
    /// The node has too many pending requests. Try again after a pause.
    Overloaded,
    /// The node's disk has failed, is full, or holds a damaged record.
    Storage,
    /// The node does not know this kind of message.
    UnknownKind,
    /// The node stopped, or dropped the request without an answer.
    NoAnswer,
    /// The node has no room for another hint. Another node must keep it.
    HintsFull,
    /// When the sender read the state, it had not yet made the garbage collection promise of the
    /// replica. It must make the promise in `Failure::marks` and read the state again.
    Behind,
    /// The membership history has changed since the change was planned. Make a new plan.
    HistoryMoved,
    /// The cluster is founded already, or the node belongs to another founding.
    Founded,
    /// The condition of a write does not hold: the key has changed. Read it again.
    Condition,
    /// The id of a change of a map is too old, or from the future. The message names a good time.
    ChangeTime,
    /// The map has too many elements, bytes or recent changes. It still accepts removals.
    MapFull,
    /// The map remembers many ids. The change can be sent [without one](crate::Delivery::Once).
    MapBusy,
    /// The quantity of a field would not fit into 64 bits.
    Overflow,
    /// A code of a newer version of dynkv.
    Other(u16),
}

impl FailureCode {
    const NUMBERS: [(FailureCode, u16); 23] = [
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
    FAILURE, Failure {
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
