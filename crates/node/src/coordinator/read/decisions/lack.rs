//! Tells why a read has failed.

use dynkv_quorum::Verdict;

use super::{Decisions, Facts, Home, Outlook, Purpose};

/// What a failed read lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack<'a, Id> {
    /// The lost disks for which the partition waits.
    Disks,
    /// A named quorum needs this number of answers from these home replicas.
    Group(usize, &'a [Id]),
    /// The home replicas that together have all writes.
    AllWrites,
    /// Slow home replicas, which may have a later value.
    SlowHomes,
    /// The witnesses that the key is absent.
    Witnesses,
    /// Answers for `pr`.
    Homes { got: u8, need: u8 },
    /// Answers for `r`.
    Replicas { got: u8, need: u8 },
}

impl<Id: Copy + Ord> Decisions<'_, Id> {
    /// The home replicas that were not asked.
    pub(crate) fn unasked(&self) -> impl Iterator<Item = Id> {
        self.with(|it| it == Home::Unasked)
    }

    pub(crate) fn empty_disks(&self) -> impl Iterator<Item = Id> {
        self.with(Home::has_empty_disk)
    }

    pub(crate) fn lack(&self, facts: &impl Facts<Id>) -> Lack<'_, Id> {
        if facts.waits_for_disks() {
            return Lack::Disks;
        }
        if let Some((count, homes)) = self.quorum.unmet_group() {
            return Lack::Group(count, homes);
        }
        if self.goal.purpose == Purpose::AllWrites {
            return Lack::AllWrites;
        }
        let need = self.quorum.need();
        let mut got = self.quorum.got();
        if self.has_empty_disk() {
            got.replicas = got.replicas.min(self.witnesses() as u8);
        } else if self.quorum.verdict() == Verdict::Met && self.outlook(facts) != Outlook::Enough {
            return if self.has_found_value(facts) { Lack::SlowHomes } else { Lack::Witnesses };
        } else if self.witnesses() == 0 && !self.is_before_write() && !self.has_found_value(facts) {
            // Smaller quorums would not help.
            return Lack::Witnesses;
        }
        // If fallbacks have answered for home replicas, `pr` is what the read has missed.
        if got.homes < need.homes {
            Lack::Homes { got: got.homes, need: need.homes }
        } else {
            Lack::Replicas { got: got.replicas, need: need.replicas }
        }
    }
}
