//! The epoch and the seal: when a replica serves, and how long a node holds the records.
//!
//! Invariant: a replica that has promised a ballot serves at that epoch no more, because the next
//! replicas may have read its data already.

use crate::{Marks, Partition, Refusal, Role, Round, Seat, partition::Records};

/// The condition of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Disk {
    /// It has all that it has acknowledged.
    Sound,
    /// It may have lost its latest writes. It still acknowledges new ones.
    Torn,
}

/// How a node's answer counts for a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Service {
    /// It counts as that of a replica of this epoch.
    At(u64),
    /// The node is a replica of this epoch, but counts only as a fallback.
    Sealed(u64),
    /// The node counts only as a fallback: see [`Seat::Unconfirmed`].
    Unconfirmed,
    /// The node is no replica, at least not with this disk.
    NoReplica,
    /// The node stores nothing of the partition.
    NoKeeper,
    /// See [`Disk::Torn`].
    Torn,
    /// The partition may have moved during the read, and its records may be deleted.
    Moved,
}

impl Service {
    /// The epoch at which the answer counts as that of a replica.
    pub fn epoch(self) -> Option<u64> {
        if let Service::At(epoch) = self { Some(epoch) } else { None }
    }

    /// Whether the node may lack any write, so that its answer proves no key absent.
    pub fn lacks_data(self) -> bool {
        !matches!(self, Service::At(_) | Service::Sealed(_) | Service::Unconfirmed)
    }
}

/// The service and the marks from before a state was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    service: Service,
    marks: Marks,
}

impl Reading {
    /// The service of the read, if the partition cannot change meanwhile.
    pub fn service(self) -> Service {
        self.service
    }

    /// The marks to send with the state.
    pub fn marks(self) -> Marks {
        self.marks
    }
}

impl<N> Partition<N> {
    /// The number of the latest set of replicas that the node knows.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The highest ballot that the node has promised at this epoch.
    pub fn ballot(&self) -> Option<Round> {
        self.seal
    }

    /// The latest epoch that the node has [joined](Partition::join); 0 if none.
    pub fn joining(&self) -> u64 {
        self.joining
    }

    /// Whether the node may store records of the partition, and not only hints.
    pub fn holds(&self) -> bool {
        self.records == Records::Held
    }

    /// Whether the node holds no records, and none is left on its disk.
    pub fn is_swept(&self) -> bool {
        self.records == Records::Swept
    }

    /// Whether the node is a replica with its present disk.
    pub fn is_replica(&self) -> bool {
        matches!(self.seat, Seat::Unconfirmed | Seat::Replica)
    }

    /// Whether the node is a replica that has promised a ballot.
    pub fn is_sealed(&self) -> bool {
        self.is_replica() && self.seal.is_some()
    }

    /// Says whether the replicas of the present epoch include the node. If so, it holds records.
    pub fn take_seat(&mut self, seat: Seat) {
        self.seat = seat;
        if seat != Seat::Outside {
            self.hold();
        }
    }

    /// The service of a write. Ask within its transaction.
    pub fn service(&self) -> Service {
        match self.seat {
            Seat::Outside | Seat::FormerDisk => Service::NoReplica,
            Seat::Unconfirmed => Service::Unconfirmed,
            Seat::Replica if self.seal.is_some() => Service::Sealed(self.epoch),
            Seat::Replica => Service::At(self.epoch),
        }
    }

    /// To be called before the node reads a state for itself.
    pub fn begin_own_read(&self, disk: Disk) -> Reading {
        let service = if disk == Disk::Torn { Service::Torn } else { self.service() };
        Reading { service, marks: self.durable_marks() }
    }

    /// To be called before the node reads a state for a node with the marks `theirs`. With
    /// [`Service::NoKeeper`], it must answer that it has nothing.
    ///
    /// # Errors
    /// [`Refusal::OldDisk`].
    pub fn begin_read(&self, disk: Disk, theirs: &Marks) -> Result<Reading, Refusal> {
        let is_back_in_time = self.role == Some(Role::Returning) && !self.has_missed(theirs);
        match self.compare(theirs) {
            Err(Refusal::NoKeeper) if is_back_in_time => Ok(self.begin_own_read(disk)),
            // A refusal would let a fallback prove that the key is absent.
            Err(Refusal::NoKeeper) => Ok(Reading { service: Service::NoKeeper, marks: *theirs }),
            compared => compared.map(|()| self.begin_own_read(disk)),
        }
    }

    /// The service of a read. Ask after the state is read.
    pub fn end_read(&self, disk: Disk, reading: Reading) -> Service {
        let began = reading.service;
        let now = self.begin_own_read(disk).service;
        let has_moved = now.lacks_data() || now.epoch() != began.epoch();
        if has_moved && !began.lacks_data() { Service::Moved } else { began }
    }

    /// Promises `ballot`, unless one as high is promised. `all_members` says that all members of
    /// the cluster vote, and not only the replicas.
    pub fn promise_ballot(&mut self, epoch: u64, ballot: Round, all_members: bool) {
        if self.may_vote(epoch, all_members) && self.seal.unwrap_or_default() < ballot {
            self.seal = Some(ballot);
        }
    }

    /// Whether the node accepts the proposal with this ballot. It then promises the ballot, too.
    pub fn accept_ballot(&mut self, epoch: u64, ballot: Round, all_members: bool) -> bool {
        let accepts = self.may_vote(epoch, all_members) && self.seal <= Some(ballot);
        if accepts {
            self.seal = Some(ballot);
        }
        accepts
    }

    fn may_vote(&self, epoch: u64, all_members: bool) -> bool {
        (self.is_replica() || all_members) && self.epoch == epoch
    }

    /// Goes on to a decided epoch, if that is later. Promises are valid for one epoch only.
    pub fn adopt(&mut self, epoch: u64, seat: Seat) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.seal = None;
            self.take_seat(seat);
        }
    }

    /// From now on, the node may store records.
    pub fn hold(&mut self) {
        self.records = Records::Held;
    }

    /// The node may become a replica after `epoch`, and holds its records until it knows.
    pub fn join(&mut self, epoch: u64) {
        self.joining = self.joining.max(epoch.saturating_add(1));
        self.hold();
    }

    /// Stops to hold the records, which the replicas of `epoch` have got. Returns `false` if that
    /// is not the present epoch, or if the node is a replica or may become one.
    pub fn release(&mut self, epoch: u64) -> bool {
        let may_end = self.epoch == epoch && self.seat == Seat::Outside && self.joining <= epoch;
        if may_end && self.holds() {
            self.records = Records::Released;
        }
        may_end
    }

    /// Notes that the released records are deleted.
    pub fn note_swept(&mut self) {
        if self.records == Records::Released {
            self.records = Records::Swept;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica() -> Partition<u8> {
        let mut partition = Partition::default();
        partition.take_seat(Seat::Replica);
        partition
    }

    #[test]
    fn read_that_a_move_overtakes_proves_nothing() {
        let mut partition = replica();
        let reading = partition.begin_own_read(Disk::Sound);
        assert_eq!(partition.end_read(Disk::Sound, reading), Service::At(0));
        partition.promise_ballot(0, Round(1, 0), false);
        assert_eq!(partition.service(), Service::Sealed(0));
        assert_eq!(partition.end_read(Disk::Sound, reading), Service::Moved);
        partition.adopt(1, Seat::Replica);
        assert_eq!(partition.service(), Service::At(1));
        assert_eq!(partition.end_read(Disk::Sound, reading), Service::Moved);
    }

    #[test]
    fn torn_disk_acknowledges_writes_but_vouches_for_no_read() {
        let partition = replica();
        assert_eq!(partition.service(), Service::At(0));
        assert!(partition.begin_own_read(Disk::Torn).service().lacks_data());
    }

    #[test]
    fn lower_ballot_is_not_accepted() {
        let mut partition = replica();
        partition.promise_ballot(0, Round(2, 0), false);
        let accepted = [1, 2].map(|counter| partition.accept_ballot(0, Round(counter, 0), false));
        assert_eq!((accepted, partition.ballot()), ([false, true], Some(Round(2, 0))));
    }

    #[test]
    fn joined_node_holds_its_records_until_it_knows_the_next_epoch() {
        let mut partition = Partition::<u8>::default();
        partition.take_seat(Seat::Outside);
        partition.join(0);
        partition.note_swept();
        assert!(!partition.release(0) && partition.holds());
        partition.adopt(1, Seat::Outside);
        assert!(!partition.release(0) && partition.release(1) && !partition.is_swept());
    }
}
