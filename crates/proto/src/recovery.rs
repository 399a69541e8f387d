//! History entries and messages about lost, returned and restored disks.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_ring::{Change, FoundingId, History, NodeId};
use serde::{Deserialize, Serialize};

use crate::{
    Digest, Holder,
    array::message,
    frame::{from_cbor, to_cbor},
};

/// The kind of the history entries that contain a [`RecoveryChange`].
pub const RECOVERY_CHANGE_KIND: u16 = Change::FIRST_OTHER_KIND + 2;

/// A history entry about the fate of disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RecoveryChange {
    /// A store that was replaced has come back, under a new disk id.
    Returned {
        /// Its node.
        node: NodeId,
        /// Its former id.
        was: u64,
        /// Its new id.
        disk: u64,
    },
    /// An operator has given up these disks, with all writes that only they hold.
    LossAccepted(Vec<Holder>),
    /// All nodes were restored from snapshots, which began this generation of the cluster.
    Restored(u16),
    /// The snapshots that began a generation.
    RestoredFrom {
        /// The generation.
        generation: u16,
        /// The number that the files of these snapshots have in common.
        set: u64,
    },
}

impl RecoveryChange {
    /// The change of the membership history.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: RECOVERY_CHANGE_KIND, payload: to_cbor(self) }
    }

    /// Decodes a change. `None` if it has another kind, or only a later version knows it.
    pub fn from_change(change: &Change) -> Option<RecoveryChange> {
        let Change::Other { kind: RECOVERY_CHANGE_KIND, payload } = change else { return None };
        from_cbor(payload).ok()
    }
}

/// All [`RecoveryChange`]s of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recoveries {
    /// The former id of each returned disk.
    returned: BTreeMap<(NodeId, u64), u64>,
    accepted: BTreeSet<(NodeId, u64)>,
    generation: u16,
    /// The latest generation whose snapshots are known, and their set.
    source: Option<(u16, u64)>,
}

impl Recoveries {
    /// Collects the changes in `history`.
    pub fn fold(history: &History) -> Recoveries {
        let mut all = Recoveries::default();
        for entry in history.entries() {
            match RecoveryChange::from_change(entry.change()) {
                Some(RecoveryChange::Returned { node, was, disk }) => {
                    all.returned.insert((node, disk), was);
                }
                Some(RecoveryChange::LossAccepted(disks)) => {
                    all.accepted.extend(disks.iter().map(|lost| (lost.node, lost.disk)));
                }
                Some(RecoveryChange::Restored(generation)) => {
                    all.generation = all.generation.max(generation);
                }
                Some(RecoveryChange::RestoredFrom { generation, set }) => {
                    all.source = all.source.max(Some((generation, set)));
                }
                None => {}
            }
        }
        all
    }

    /// The ids that the store `disk` of `node` had before, the latest first.
    pub fn former_ids(&self, node: NodeId, disk: u64) -> impl Iterator<Item = u64> {
        let before = move |disk: &u64| self.returned.get(&(node, *disk)).copied();
        std::iter::successors(before(&disk), before).take(self.returned.len())
    }

    /// Whether an operator has given up the disk.
    pub fn is_given_up(&self, disk: &Holder) -> bool {
        self.accepted.contains(&(disk.node, disk.disk))
    }

    /// 0 at the founding, and greater after each restore of the whole cluster.
    pub fn generation(&self) -> u16 {
        self.generation
    }

    /// The set of the snapshots that began this generation, if the restore has recorded it.
    pub fn restored_set(&self) -> Option<u64> {
        self.source.filter(|(generation, _)| *generation == self.generation).map(|(_, set)| set)
    }

    /// The founding that nodes of this generation tell each other. So nodes of another generation
    /// refuse them, whatever their version.
    pub fn founding_among_nodes(&self, founding: FoundingId) -> FoundingId {
        FoundingId::new(founding.get() ^ u64::from(self.generation))
    }

    /// The generation of a node that has `told` this to another node. `None` if it does not belong
    /// to `founding`.
    pub fn generation_of(told: FoundingId, founding: FoundingId) -> Option<u16> {
        u16::try_from(told.get() ^ founding.get()).ok()
    }
}

message! {
    /// Asks a node whether any data that it knows of lacks copies.
    REDUNDANCY, Redundancy => RedundancyReply {
        /// Only from nodes: the id of the sender's refill. The receiver sends the other replicas
        /// what they lack, once for each id, because the lost disk may have had the second copy.
        spread_for: Option<u64>,
    }
}

message! {
    /// What a node knows about missing copies.
    REDUNDANCY_REPLY, RedundancyReply {
        /// The digest of its history.
        view: Digest,
        /// Why copies may be missing, apart from `is_refilling`. Sentences for operators.
        obstacles: Vec<String>,
        /// Whether its disk replaces a lost one, and the lost copies are not all made again.
        is_refilling: bool,
        /// The number of partitions that wait for lost disks, or for an operator.
        waiting: u32,
        /// The disks for which they wait.
        awaited: Vec<Holder>,
        /// The paths of its stores that were set aside.
        set_aside: Vec<String>,
    }
}

message! {
    /// A question of a node with a new disk. The member passes it if its reply has no obstacles.
    #[non_exhaustive]
    REFILL, Refill => RedundancyReply {
        /// Identifies the refill. The member does its part once for each id.
        id: u64,
        /// `false`: has the member delivered the hints that it had when it was first asked?
        /// `true`: has it sent the other replicas of its partitions what they lack?
        spreads: bool,
    }
}

impl Refill {
    /// The first question of a refill, or with `spreads` the second.
    pub fn new(id: u64, spreads: bool) -> Refill {
        Refill { id, spreads }
    }
}

#[cfg(test)]
mod tests {
    use dynkv_ring::Entry;

    use super::*;

    #[test]
    fn store_is_followed_through_its_ids() {
        let [node, other] = ["n1", "n2"].map(|name| name.parse().unwrap());
        let mut history = History::new();
        for (time, (was, disk)) in (1..).zip([(1, 2), (2, 3), (1, 4), (9, 9)]) {
            let change = RecoveryChange::Returned { node, was, disk }.to_change();
            history.insert(Entry::new(time, node, change).unwrap()).unwrap();
        }
        let all = Recoveries::fold(&history);
        assert_eq!(all.former_ids(node, 3).collect::<Vec<_>>(), [2, 1]);
        // A second copy of disk 1 lacks what was written to 2 and 3.
        assert_eq!(all.former_ids(node, 4).collect::<Vec<_>>(), [1]);
        assert_eq!(all.former_ids(other, 3).count(), 0);
        assert_eq!(all.former_ids(node, 9).count(), 4, "a circle ends");
    }
}
