//! The standing of a node's answer, and its form in messages, where it takes the place of an epoch.

use std::sync::Arc;

use dynkv_partition::{Reading, Service};
use dynkv_proto::{Marks, PromisedPut, Stamp};

use crate::partitions::{marks::MergeError, members::Members, table::Partitions};

/// As much of a [`Service`] as a message tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node counts as a replica of this epoch.
    At(u64),
    /// It counts only as a fallback, for example because it is sealed.
    Fallback,
    /// It may lack any write, because it is no replica or has a new disk.
    LacksData,
    /// It has stored a conditional write, but has promised a later ballot.
    Overtaken,
}

impl Standing {
    /// The standing that a replica's answer names.
    pub fn of(stamp: Stamp) -> Standing {
        match stamp.0 {
            Stamp::NO_EPOCH => Standing::Fallback,
            Stamp::LACKS_DATA => Standing::LacksData,
            PromisedPut::OVERTAKEN => Standing::Overtaken,
            epoch => Standing::At(epoch),
        }
    }

    pub(crate) fn to_number(self) -> u64 {
        match self {
            Standing::At(epoch) => epoch,
            Standing::Fallback => Stamp::NO_EPOCH,
            Standing::LacksData => Stamp::LACKS_DATA,
            Standing::Overtaken => PromisedPut::OVERTAKEN,
        }
    }

    /// The stamp of an answer with this standing.
    pub fn stamp(self, marks: Marks) -> Stamp {
        Stamp(self.to_number(), marks)
    }

    /// The epoch at which the node serves, if it does.
    pub fn epoch(self) -> Option<u64> {
        if let Standing::At(epoch) = self { Some(epoch) } else { None }
    }

    /// The standing of a node that gives this service.
    pub fn of_service(service: Service) -> Standing {
        match service {
            Service::At(epoch) => Standing::At(epoch),
            _ if service.lacks_data() => Standing::LacksData,
            _ => Standing::Fallback,
        }
    }

    /// The standing of a read during which the partition has not changed.
    pub fn of_read(reading: Reading) -> Standing {
        Standing::of_service(reading.service())
    }
}

impl Partitions {
    /// To be called before this node reads a state.
    pub fn begin_own_read(&self, partition: u32) -> Reading {
        let table = self.table.read();
        table.part(partition).rules.begin_own_read(table.disk)
    }

    /// The same for a read that a node with these marks has asked for. It fails if they show
    /// that this disk is an old copy.
    ///
    /// The members are those of the same moment. With earlier ones, a new replica would look only
    /// into its hints, and then vouch for the answer "nothing".
    pub fn begin_read(
        &self,
        partition: u32,
        theirs: &Marks,
    ) -> Result<(Reading, Arc<Members>), MergeError> {
        let table = self.table.read();
        let part = table.part(partition);
        match part.rules.begin_read(table.disk, theirs) {
            Ok(reading) => Ok((reading, part.members.clone())),
            Err(refusal) => Err(self.refused(partition, refusal, theirs)),
        }
    }

    /// The standing of a read that began with `reading`. The partition may have moved since.
    pub fn end_read(&self, partition: u32, reading: Reading) -> Standing {
        let table = self.table.read();
        Standing::of_service(table.part(partition).rules.end_read(table.disk, reading))
    }

    /// Whether this node may lack keys of a partition, because it is no replica or has a new disk.
    pub fn lacks_data(&self, partition: u32) -> bool {
        self.begin_own_read(partition).service().lacks_data()
    }

    /// The standing of a write. Call this within its transaction.
    pub(crate) fn serving_writes(&self, partition: u32) -> Standing {
        Standing::of_service(self.look(partition, |part| part.rules.service()))
    }
}
