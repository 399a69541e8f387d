//! Decides when a read may say that a key does not exist.
//!
//! A replica whose disk was replaced lacks data until it has copied the partition. What it has is
//! merged as usual. But if it has nothing for a key, the key may still exist. If two of three disks
//! are replaced at once, two such answers would meet the default quorum, although the third replica
//! still has the key.
//!
//! Invariant: if a replica without the data has answered, "does not exist" needs the answers of `r`
//! other home replicas. If there are fewer than `r` others, all home replicas must answer, and at
//! least one of them must have its data. In a partition that waits for lost disks, it always needs
//! `r` home replicas with their data.

use dynkv_proto::Stamp;
use dynkv_ring::NodeId;

use crate::{
    coordinator::{
        quorum::{Contact, Verdict, is_same_epoch},
        read::Read,
    },
    placement::losses,
    planted::{self, Bug},
};

impl Read<'_> {
    /// Counts the answer of `contact`, which serves the partition at `epoch`.
    pub(super) fn answered(&mut self, contact: Contact, epoch: u64) {
        let lacks_data = epoch == Stamp::LACKS_DATA && !planted::is(Bug::EmptyDiskProvesAbsence);
        if lacks_data && contact.node == contact.slot {
            self.without_data.insert(contact.node);
        }
        match is_same_epoch(epoch, self.context.members.epoch) {
            true => self.quorum.answered(contact),
            false => self.quorum.answered_uncounted(contact),
        }
    }

    /// Whether the answers so far suffice.
    pub(super) fn verdict(&self) -> Verdict {
        let verdict = self.quorum.verdict();
        let found = || self.merged.state.visible().next().is_some();
        let waits = || losses::waits(&self.context.view, &self.context.members);
        if verdict != Verdict::Met || found() || self.without_data.is_empty() && !waits() {
            return verdict;
        }
        let proofs = self.proofs_of_absence();
        let all = proofs > 0 && self.held.len() == self.context.members.homes.len();
        if all && !waits() || proofs >= self.need.replicas.into() {
            Verdict::Met
        } else if self.unasked.is_empty() && self.quorum.outstanding().next().is_some() {
            Verdict::Waiting
        } else {
            Verdict::Missed
        }
    }

    /// Whether `home` has answered, and has copied the partition.
    pub(super) fn has_copy_of(&self, home: &NodeId) -> bool {
        self.held.contains_key(home) && !self.without_data.contains(home)
    }

    /// The number of home replicas that have answered and have copied the partition.
    pub(super) fn proofs_of_absence(&self) -> usize {
        self.held.keys().filter(|home| !self.without_data.contains(home)).count()
    }
}
