//! The scrub: a walk through all stored data that checks trees, index, records and hints.
//!
//! Each node repeats it slowly ([`upkeep`](super::upkeep)), and an operator can request a fast one
//! ([`verify`](super::verify)).
//!
//! The scrub reads the index, then each record by its key. So a block that the store cannot read
//! costs only the records in it, not those after it. Records that the index does not name would be
//! missed, so a second part lists all records and looks them up in the index.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_proto::VerifyPhase;
use dynkv_replica::{
    Replica,
    hints::check::{Checked, check_page},
    scrub::{CHUNK_BYTES, Found, is_lost, look_up_records, verify_some},
    trees::build::{Progress, ToCheck},
};
use tokio::time::sleep;

use crate::{
    background::{Permit, Work},
    core::Core,
};

/// The pause after an error.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The pause after [`CHUNK_BYTES`].
const CHUNK_PAUSE: Duration = Duration::from_millis(1);

/// The position of a scrub. It ends after the hints and then starts again.
#[derive(Default)]
pub(super) struct Walk {
    at: Position,
}

enum Position {
    /// Reading the records that the index names, after this partition.
    Records(Option<u32>),
    /// Listing all records, from this one on.
    Index(Bytes),
    /// Reading the hints, from this key on.
    Hints(Bytes),
}

impl Default for Position {
    fn default() -> Position {
        Position::Records(None)
    }
}

/// Receives the findings of a scrub.
pub(super) trait Observer {
    /// A record that the index names, with its length, and whether it is whole.
    fn record(&mut self, record: &Bytes, bytes: u64, whole: bool);
    /// Records that were listed and looked up in the index, with their length.
    fn listed(&mut self, records: u64, bytes: u64);
    fn hints(&mut self, checked: &Checked);
    /// Something that could not be read.
    fn error(&mut self, error: String);
}

/// The result of one step of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// It has checked this many records or hints.
    Advanced(usize),
    /// It must wait until a tree is built, or until other work is done.
    Blocked,
    /// It has reached its end.
    Finished,
}

impl Walk {
    /// The phase and the partition. It has no key, which would outlast the erasure of its record.
    pub(super) fn to_bytes(&self) -> Bytes {
        match &self.at {
            Position::Records(None) => Bytes::new(),
            Position::Records(Some(done)) => {
                [&[0], &(*done as u16).to_be_bytes()[..]].concat().into()
            }
            Position::Index(from) => [&[1], from.get(..2).unwrap_or_default()].concat().into(),
            Position::Hints(_) => Bytes::from_static(&[2]),
        }
    }

    /// Unknown bytes stand for the beginning.
    pub(super) fn from_bytes(bytes: &[u8]) -> Walk {
        let at = match *bytes {
            [0, high, low] => Position::Records(Some(u16::from_be_bytes([high, low]).into())),
            [1, ref partition @ ..] => Position::Index(Bytes::copy_from_slice(partition)),
            [2] => Position::Hints(Bytes::new()),
            _ => Position::default(),
        };
        Walk { at }
    }

    pub(super) fn phase(&self) -> VerifyPhase {
        match self.at {
            Position::Records(_) => VerifyPhase::Records,
            Position::Index(_) => VerifyPhase::Index,
            Position::Hints(_) => VerifyPhase::Hints,
        }
    }

    /// Checks at most `max` records or hints, and fewer at the end of a partition.
    pub(super) async fn advance(
        &mut self,
        core: &Core,
        max: usize,
        observer: &mut impl Observer,
    ) -> Step {
        let Some(permit) = core.background.permit(Work::TreeUpkeep).await else {
            return Step::Blocked;
        };
        match &self.at {
            Position::Records(done) => self.records(core, *done, max, observer, permit).await,
            Position::Index(from) => self.listed(core, from.clone(), max, observer).await,
            Position::Hints(from) => self.hints(core, from.clone(), max, observer).await,
        }
    }

    async fn records(
        &mut self,
        core: &Core,
        done: Option<u32>,
        max: usize,
        observer: &mut impl Observer,
        _permit: Permit<'_>,
    ) -> Step {
        let trees = &core.replica.trees;
        let partition = match trees.next_to_check(done) {
            ToCheck::Partition(partition) => partition,
            ToCheck::Unbuilt => return Step::Blocked,
            ToCheck::NoMore => {
                self.at = Position::Index(Bytes::new());
                return Step::Advanced(0);
            }
        };
        let build = move |replica: &Arc<Replica>| replica.trees.build_page(partition, max);
        let built = core.read_apart(Work::TreeUpkeep, build).await.flatten();
        let (progress, page) = match built {
            Ok((Progress::Disturbed, _)) => return Step::Blocked,
            Ok(read) => read,
            Err(error) => {
                tracing::warn!(partition, %error, "the digest index cannot be read");
                observer.error(format!("the digest index of partition {partition}: {error}"));
                self.at = Position::Records(Some(partition));
                return Step::Advanced(0);
            }
        };
        let partitions = core.cluster.view().membership.partitions();
        let (count, mut page) = (page.len(), page.into_iter());
        while page.len() > 0 {
            let verify = move |replica: &Arc<Replica>| verify_some(replica, page, partitions);
            let Ok((verified, rest)) = core.read_apart(Work::TreeUpkeep, verify).await else {
                return Step::Blocked;
            };
            for (key, found) in verified {
                let checked = match found {
                    Ok(Found::Whole(bytes)) => Ok((bytes, true)),
                    Ok(Found::Damaged) => Ok((0, false)),
                    Ok(Found::OnlyEntry) => {
                        is_lost(&core.replica, &key).await.map(|is_lost| (0, !is_lost))
                    }
                    Err(error) => Err(error.into()),
                };
                match checked {
                    Ok((bytes, whole)) => observer.record(&key.record, bytes, whole),
                    Err(error) => {
                        observer.error(format!("a record of partition {partition}: {error}"));
                    }
                }
            }
            page = rest;
            if page.len() > 0 {
                sleep(CHUNK_PAUSE).await;
            }
        }
        if progress == Progress::Done {
            self.at = Position::Records(Some(partition));
        }
        Step::Advanced(count)
    }

    /// Checks that the index names every record.
    async fn listed(
        &mut self,
        core: &Core,
        from: Bytes,
        max: usize,
        observer: &mut impl Observer,
    ) -> Step {
        let partitions = core.cluster.view().membership.partitions();
        let look_up = move |replica: &Arc<Replica>| look_up_records(replica, from, max, partitions);
        let Ok(listed) = core.read_apart(Work::TreeUpkeep, look_up).await else {
            return Step::Blocked;
        };
        listed.errors.into_iter().for_each(|error| observer.error(error));
        observer.listed(listed.records as u64, listed.bytes);
        self.at = listed.next.map_or_else(|| Position::Hints(Bytes::new()), Position::Index);
        Step::Advanced(listed.records)
    }

    async fn hints(
        &mut self,
        core: &Core,
        from: Bytes,
        max: usize,
        observer: &mut impl Observer,
    ) -> Step {
        let check =
            move |replica: &Arc<Replica>| check_page(&*replica.storage, &from, max, CHUNK_BYTES);
        let read = core.read_apart(Work::TreeUpkeep, check).await.flatten();
        let (checked, next) = read.unwrap_or_else(|error| {
            observer.error(format!("the store of hints: {error}"));
            (Checked::default(), None)
        });
        observer.hints(&checked);
        let went = if next.is_some() { Step::Advanced(checked.seen) } else { Step::Finished };
        self.at = next.map_or_else(Position::default, Position::Hints);
        went
    }
}
