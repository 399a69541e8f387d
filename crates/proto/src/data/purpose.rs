//! Why a client reads, as far as that changes which replicas must answer.

use bytes::Bytes;

use crate::kinds::{GET, LIST, LIST_MANY, TAKE_TURN, TOUCH};

/// The body of a get, a turn, a touch or a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadPurpose {
    /// In place of its quorums, the read needs home replicas that
    /// [see all writes](crate::Quorum::sees_all_writes) of the bucket. A `w` beyond a majority
    /// counts as a majority.
    AllWrites,
    /// A put follows, which must stay possible. The read waits at most half of its time for the
    /// proof that a key is absent, and needs no home replica.
    BeforePut,
    /// A delete of all values follows. The read needs a home replica. If it finds no value, it also
    /// asks the other regions, as far as they are up.
    BeforeDelete,
}

impl ReadPurpose {
    /// The body of the request.
    pub fn to_body(self) -> Bytes {
        Bytes::from_static(match self {
            ReadPurpose::AllWrites => &[1],
            ReadPurpose::BeforePut => &[2],
            ReadPurpose::BeforeDelete => &[3],
        })
    }

    /// The purpose in the body of a request of this kind, if it has a known one.
    pub fn of(kind: u16, body: &[u8]) -> Option<ReadPurpose> {
        match (kind, body) {
            (GET | TOUCH | LIST | LIST_MANY, [1]) => Some(ReadPurpose::AllWrites),
            (GET | TAKE_TURN, [2]) => Some(ReadPurpose::BeforePut),
            (GET | TAKE_TURN, [3]) => Some(ReadPurpose::BeforeDelete),
            _ => None,
        }
    }
}
