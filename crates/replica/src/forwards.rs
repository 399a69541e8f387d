//! Remembers where recent conditional puts were forwarded, and which ones have won.
//!
//! Invariant: after a node has named the receivers of a put to a retry, it forwards no earlier
//! attempt. So the nodes that the client has tried, and the nodes that these name, include every
//! node that may write an earlier attempt.

use dynkv_proto::PutId;
use dynkv_ring::NodeId;
use parking_lot::Mutex;

use crate::{
    put_ids::{Attempt, Superseded},
    recent::Recent,
};

/// The fate of recent conditional puts, as far as this node knows it.
pub struct Forwards(Mutex<Recent<PutId, Fate>>);

#[derive(Default)]
struct Fate {
    receivers: Vec<NodeId>,
    /// The latest attempt that has asked for the receivers.
    asked_by: Option<u32>,
    has_won: bool,
}

impl Forwards {
    pub(super) fn new() -> Forwards {
        Forwards(Mutex::new(Recent::new()))
    }

    /// Notes that an attempt is about to be forwarded to `node`.
    pub fn begin(&self, id: PutId, attempt: Attempt, node: NodeId) -> Result<(), Superseded> {
        let mut fates = self.0.lock();
        let fate = fates.entry(id);
        if fate.asked_by.is_some_and(|asked_by| attempt.is_first || attempt.number < asked_by) {
            return Err(Superseded);
        }
        fate.receivers.push(node);
        Ok(())
    }

    /// Notes that `node` has certainly not written the attempt that was forwarded to it.
    pub fn undo(&self, id: PutId, node: NodeId) {
        let mut fates = self.0.lock();
        let receivers = &mut fates.entry(id).receivers;
        if let Some(at) = receivers.iter().position(|receiver| *receiver == node) {
            receivers.swap_remove(at);
        }
    }

    /// Notes that no rival of the put was acknowledged, and that none will be.
    pub fn note_winner(&self, id: PutId) {
        self.0.lock().entry(id).has_won = true;
    }

    /// Whether [`note_winner`](Forwards::note_winner) was called for the put.
    pub fn has_won(&self, id: PutId) -> bool {
        self.0.lock().entry(id).has_won
    }

    /// Names the receivers of the put to a retry. `None` if some may be forgotten.
    pub fn receivers(&self, id: PutId, attempt: u32) -> Option<Vec<NodeId>> {
        let mut fates = self.0.lock();
        let fate = fates.entry(id);
        fate.asked_by = fate.asked_by.max(Some(attempt));
        let receivers = fate.receivers.clone();
        // Asked last, because `entry` may have dropped a generation.
        fates.is_complete().then_some(receivers)
    }
}
