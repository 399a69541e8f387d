//! States received from other nodes.

use bytes::Bytes;
use dynkv_proto::{Actor, DecodeError, Digest, Marks, PutId, ReplacedState, State};
use dynkv_vclock::Dot;

/// A received state, decoded and verified.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The state as it has arrived.
    pub bytes: Bytes,
    /// The same state, decoded.
    pub state: State,
    /// The sender's garbage collection marks, taken before it read the state from its store.
    pub marks: Marks,
    /// What the state has replaced on the sender, if the sender has told.
    pub replaced: Option<Box<ReplacedState>>,
}

impl Incoming {
    /// Decodes `bytes` and verifies every value.
    ///
    /// # Errors
    /// [`DecodeError`] if `bytes` is not a state, or if a value fails its checksum.
    pub fn verify(bytes: Bytes, marks: Marks) -> Result<Incoming, DecodeError> {
        let state = State::decode(bytes.clone())?;
        if !state.is_intact() {
            return Err(DecodeError::Body { reason: "a value fails its checksum".into() });
        }
        Ok(Incoming::new(bytes, state, marks))
    }

    /// `state` must be the verified content of `bytes`.
    pub fn new(bytes: Bytes, state: State, marks: Marks) -> Incoming {
        Incoming { bytes, state, marks, replaced: None }
    }

    /// The digest of the state.
    pub fn digest(&self) -> Result<Digest, DecodeError> {
        State::digest(&self.bytes)
    }

    /// The put ids and dots of the versions that puts and deletes have written.
    pub fn puts(&self) -> impl Iterator<Item = (PutId, Dot<Actor>)> {
        // A change of a map is recognized by its dot.
        let puts = self.state.siblings().iter().filter(|(_, version)| !version.is_element());
        puts.map(|(dot, version)| (version.put_id, *dot))
    }
}
