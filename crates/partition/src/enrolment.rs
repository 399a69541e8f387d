//! How a node becomes a keeper, and how it resigns.

use crate::{Marks, Partition, Refusal, Role, Round, Service, Unsynced};

/// Counts the answers that a node needs to become a keeper. Count each node once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enrolment {
    role: Role,
    /// The epoch at which an answer must be given; `None` if all members are asked.
    epoch: Option<u64>,
    missing: usize,
    latest: Marks,
}

impl Enrolment {
    /// It needs a majority of the so many replicas of `epoch`, unsealed.
    pub fn by_majority(epoch: u64, replicas: usize) -> Enrolment {
        Enrolment { epoch: Some(epoch), ..Enrolment::by_all(replicas / 2 + 1) }
    }

    /// It needs all of the so many members.
    pub fn by_all(members: usize) -> Enrolment {
        Enrolment { role: Role::Keeper, epoch: None, missing: members, latest: Marks::default() }
    }

    /// It needs one replica of `epoch`, and makes the node a [`Role::Guest`]. Only for the empty
    /// new disk of a replica that [may be a guest](Partition::may_be_guest).
    pub fn as_guest(epoch: u64) -> Enrolment {
        Enrolment { role: Role::Guest, ..Enrolment::by_majority(epoch, 1) }
    }

    /// Counts the answer of [`Partition::enlist`] at another node, with its [`Service::epoch`].
    pub fn count(&mut self, epoch: Option<u64>, marks: Marks) {
        if self.epoch.is_none() || self.epoch == epoch {
            self.missing = self.missing.saturating_sub(1);
        }
        self.latest = self.latest.latest(marks);
    }

    /// The number of answers that it still needs.
    pub fn missing(&self) -> usize {
        self.missing
    }

    /// The latest marks in the answers.
    pub fn latest(&self) -> Marks {
        self.latest
    }
}

impl<N: Clone + Ord> Partition<N> {
    /// To be called before the node asks to be enlisted. It denies being a keeper no more.
    pub fn begin_enrolment(&mut self) {
        self.role.get_or_insert(Role::Changing);
    }

    /// Lists `node` as a keeper. Store the list, and then send the result to that node.
    pub fn enlist(&mut self, node: N) -> (Service, Marks) {
        self.list.get_or_insert_default().add([node]);
        // The new keeper would never learn that the round was decided.
        self.void_agreement();
        (self.service(), self.announced_marks())
    }

    /// Whether nothing on this disk speaks against a guest. A returned disk may have last copies,
    /// and earlier marks would vouch for an old replica.
    pub fn may_be_guest(&self) -> bool {
        matches!(self.role, None | Some(Role::Changing)) && self.promised() == Round::default()
    }

    /// Takes over the latest marks, and gives the node its role once that is on disk.
    ///
    /// # Errors
    /// [`Refusal::NoKeeper`] if answers are missing, and [`Refusal::OldDisk`] if the node has data
    /// that has missed a round.
    pub fn enrol(&mut self, enrolment: &Enrolment) -> Result<Unsynced, Refusal> {
        let mut latest = enrolment.latest;
        if enrolment.missing > 0 {
            return Err(Refusal::NoKeeper);
        }
        if self.has_unlisted_data() && self.has_missed(&latest) {
            return Err(Refusal::OldDisk);
        }
        // A single replica may be an old copy, and its guest must then look as old.
        if enrolment.role == Role::Guest {
            latest.promise = latest.agreed;
        }
        let inherited = self.inherit(latest, self.has_unlisted_data());
        Ok(Unsynced { role: Some(Some(enrolment.role)), ..inherited })
    }

    /// Ends the role of a node that has no hint of the partition, and drops its list. It
    /// keeps its marks. `None` if it may still have records.
    pub fn resign(&mut self) -> Option<Unsynced> {
        if !self.is_swept() {
            return None;
        }
        self.list = None;
        self.role = Some(Role::Changing);
        Some(Unsynced { marks: None, role: Some(None) })
    }

    /// A new, restored or returned disk keeps nothing until it enrols. Store the role.
    pub fn admit(&mut self, has_data: bool) {
        self.role = has_data.then_some(Role::Returning);
    }
}
