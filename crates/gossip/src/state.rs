//! The state that a node publishes about itself.

use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};

use crate::Versioned;

/// Identifies one run of a node: one process from start to end.
///
/// Store the incremented boot counter before the node takes part, so that the later run is the
/// greater one. A run that has lost its counter with the disk finds itself below an earlier run,
/// and [supersedes](crate::Gossip::supersede) it. The nonce is a random number, drawn at each start
/// and kept by the run. It distinguishes two processes that were started from copies of one disk
/// and have equal counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Incarnation {
    /// The number of starts of the node, or a greater number.
    pub boot: u64,
    /// The random number of this run, not 0.
    pub nonce: u64,
}

impl Incarnation {
    /// Whether this is not a run, but stands for a state that another node has
    /// [introduced](crate::Gossip::introduce).
    #[must_use]
    pub fn is_placeholder(self) -> bool {
        self.nonce == 0
    }
}

/// These bytes are part of the protocol: see [`Digest`](crate::Digest).
impl Hash for Incarnation {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.boot.to_le_bytes());
        state.write(&self.nonce.to_le_bytes());
    }
}

impl From<(u64, u64)> for Incarnation {
    fn from((boot, nonce): (u64, u64)) -> Self {
        Self { boot, nonce }
    }
}

impl From<Incarnation> for (u64, u64) {
    fn from(of: Incarnation) -> Self {
        (of.boot, of.nonce)
    }
}

/// `boot/nonce`, the nonce in hexadecimal.
impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:x}", self.boot, self.nonce)
    }
}

/// The version of a node's state. The greatest one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The run that has set the state.
    pub incarnation: Incarnation,
    /// The number of the state in that run, from 1.
    pub version: u64,
    /// Another run of the same id, which this run demands to stop; see
    /// [`Effect::Conflict`](crate::Effect::Conflict).
    pub rejects: Option<Incarnation>,
    /// Whether another node suspects that the run is dead. The run denies it with a greater
    /// version.
    pub suspected: bool,
}

/// These bytes are part of the protocol: see [`Digest`](crate::Digest).
impl Hash for Stamp {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { incarnation, version, rejects, suspected } = self;
        incarnation.hash(state);
        state.write(&version.to_le_bytes());
        state.write(&u64::from(rejects.is_some()).to_le_bytes());
        if let Some(rejected) = rejects {
            rejected.hash(state);
        }
        state.write(&[u8::from(*suspected)]);
    }
}

/// A node's published state: any data that the caller encodes, such as addresses or load, with its
/// version.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NodeState {
    /// The version.
    pub stamp: Stamp,
    /// The content.
    pub bytes: Vec<u8>,
}

impl NodeState {
    /// The longest state that any message can have, in bytes: 64 KiB.
    pub const BYTES_MAX: usize = 64 * 1024;

    pub(crate) fn placeholder(boot: u64, bytes: Vec<u8>) -> Self {
        let incarnation = Incarnation { boot, nonce: 0 };
        Self { stamp: Stamp { incarnation, version: 0, rejects: None, suspected: false }, bytes }
    }
}

impl Versioned for NodeState {
    type Version = Stamp;

    fn version(&self) -> Stamp {
        self.stamp
    }

    fn merge(&mut self, other: Self) {
        if other.stamp > self.stamp {
            *self = other;
        }
    }

    fn size_bytes(&self) -> usize {
        size_of::<Stamp>() + self.bytes.len()
    }
}
