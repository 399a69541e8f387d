//! What a request knows of the turn that it begins or ends.

use dynkv_proto::TurnId;
use dynkv_ring::NodeId;
use dynkv_vclock::HybridTime;
use tokio::time::Instant;

/// The turn that a read asks for.
#[derive(Clone, Copy, Debug)]
pub struct TurnRequest {
    /// Whether a reply depends on the read, so that the turn needs a ballot.
    pub is_decided: bool,
    /// The approximate bytes that its write adds.
    pub bytes: u32,
    /// A write is expected only if the key exists, or with `false`, if it is absent.
    pub if_exists: Option<bool>,
}

/// The right to write a key next, after a read of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    pub(crate) id: TurnId,
    /// The node that has answered. It is the leader, or forwards to it.
    pub(crate) node: NodeId,
    pub(crate) asked_at: Instant,
    /// The time of its ballot, if it is decided.
    pub ballot: Option<HybridTime>,
    /// Whether no reply may use the read until the write or `end_turn` has succeeded.
    pub needs_write: bool,
    /// Whether it needs no `end_turn`, and its write would be refused.
    pub has_passed: bool,
}
