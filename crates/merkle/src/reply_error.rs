//! Why a reply is refused, or missing.

use core::{error, fmt};

use crate::ReadError;

/// A comparison cannot go on, because a request has no reply yet. Differences may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unanswered;

impl fmt::Display for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request has no reply yet; send it again, or begin a new comparison")
    }
}

impl error::Error for Unanswered {}

/// Why a reply was refused. No correct peer of this version sends such a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplyError {
    /// No request in flight has this id; it may have been answered already.
    UnknownId {
        /// The reply's id.
        id: u32,
    },
    /// The reply has entries for a request with nodes, or the reverse, or a sketch where a list was
    /// requested.
    Kind,
    /// The reply has nodes deeper than requested, or a tree depth that contradicts the request.
    TooDeep,
    /// The reply refers to a sum or a leaf that its request does not have.
    Index,
    /// The reply has an entry outside the requested leaves, or out of order.
    Position,
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownId { id } => write!(f, "reply {id} belongs to no request in flight"),
            Self::Kind => f.write_str("the reply has another kind than its request"),
            Self::TooDeep => f.write_str("the reply has a depth that was not requested"),
            Self::Index => {
                f.write_str("the reply refers to a sum or leaf that its request does not have")
            }
            Self::Position => {
                f.write_str("the reply has an entry at a position that was not requested")
            }
        }?;
        f.write_str("; drop the comparison")
    }
}

impl error::Error for ReplyError {}

/// Why [`Comparison::handle`](crate::Comparison::handle) did not process a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandleError<E> {
    /// The peer does not follow the protocol.
    Reply(ReplyError),
    /// This side's store could not be read.
    Read(ReadError<E>),
}

impl<E: fmt::Display> fmt::Display for HandleError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(error) => error.fmt(f),
            Self::Read(error) => error.fmt(f),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> error::Error for HandleError<E> {}

impl<E> From<ReplyError> for HandleError<E> {
    fn from(error: ReplyError) -> Self {
        Self::Reply(error)
    }
}

impl<E> From<ReadError<E>> for HandleError<E> {
    fn from(error: ReadError<E>) -> Self {
        Self::Read(error)
    }
}
