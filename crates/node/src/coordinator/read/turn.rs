//! Counts the states of a get in the node's [queue](crate::coordinator::queue).
//!
//! Most states are small, so most gets do not look up their length. A get that finds a large state
//! while the queue is full drops all that it has, waits for its turn, and reads again.

use dynkv_proto::Failure;
use dynkv_replica::record::Key;
use tokio::sync::SemaphorePermit;

use crate::{
    coordinator::{
        queue::{Queue, covered_bytes, overloaded},
        quorum::Need,
        read::{Read, merged::MergedRead},
        request::Context,
    },
    core::Core,
};

/// The place of a read in the queue of gets.
#[derive(Default)]
pub(super) struct Turn<'a> {
    /// `None` for the read of a write, which has its place among the writes.
    queue: Option<&'a Queue>,
    permit: Option<SemaphorePermit<'a>>,
    counted_bytes: usize,
    /// The longest state that the read has met.
    state_bytes: usize,
}

impl Turn<'_> {
    /// Notes that the read holds a state of this length.
    pub(super) fn note(&mut self, bytes: usize) {
        self.state_bytes = self.state_bytes.max(bytes);
    }

    /// Whether the read may keep its states. Enters the queue if it must, but does not wait.
    pub(super) fn is_granted(&mut self) -> bool {
        let Some(queue) = self.queue else { return true };
        if self.state_bytes <= covered_bytes(self.counted_bytes) {
            return true;
        }
        self.permit = None;
        self.permit = queue.enter_now(self.state_bytes);
        self.counted_bytes = self.state_bytes;
        self.permit.is_some()
    }

    /// Leaves the queue. Returns the length of the read's state, if that is large.
    pub(super) fn end(&mut self) -> Option<usize> {
        self.permit = None;
        Some(self.state_bytes).filter(|bytes| *bytes > covered_bytes(0))
    }
}

impl<'a> Read<'a> {
    /// Begins the read of a get, as soon as the queue has room for a state of `bytes`.
    pub(super) async fn of_get(
        core: &'a Core,
        context: &'a Context,
        key: &'a Key,
        need: Need,
        bytes: usize,
    ) -> Result<Read<'a>, Failure> {
        let queue = &context.queues.gets;
        let mut permit = None;
        if bytes > covered_bytes(0) {
            let entered = queue.enter(bytes, context.deadline).await;
            permit = Some(entered.ok_or_else(|| overloaded(core, context, "large gets"))?);
        }
        let mut read = Read::new(core, context, key, need);
        let counted_bytes = if permit.is_some() { bytes } else { 0 };
        read.turn = Turn { queue: Some(queue), permit, counted_bytes, ..read.turn };
        Ok(read)
    }

    /// Drops all states, waits until the queue has room for the longest, and begins again.
    pub(super) async fn start_over_in_turn(&mut self) -> Result<(), Failure> {
        let Read { core, context, key, need, .. } = *self;
        self.answers.clear();
        self.merged = MergedRead::new(self.conflict);
        *self = Read::of_get(core, context, key, need, self.turn.state_bytes).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::queue::Queues;

    #[test]
    fn only_large_states_need_a_turn() {
        const MIB: usize = 1 << 20;
        let queue = Queues::new(32 * MIB).gets;
        let holding = |state_bytes| Turn { queue: Some(&queue), state_bytes, ..Turn::default() };
        let mut first = holding(5 * MIB);
        assert!(first.is_granted() && holding(1000).is_granted());
        assert!(!holding(5 * MIB).is_granted());

        let mut growing = holding(MIB);
        assert!(growing.is_granted());
        growing.note(4 * MIB);
        assert!(!growing.is_granted(), "a longer state of another replica counts, too");

        assert_eq!((first.end(), holding(1000).end()), (Some(5 * MIB), None));
        assert!(holding(64 * MIB).is_granted(), "a state beyond the limit is read alone");
    }
}
