//! History entries and messages about lost, returned and restored disks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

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
        /// A random number, which tells this restore of the entry's issuer from any other.
        #[serde(default)]
        nonce: u32,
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

/// The latest restore of a whole cluster, as far as one history knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Past {
    generation: u16,
    set: Option<u64>,
    nonces: BTreeMap<NodeId, u32>,
}

impl Past {
    /// Whether both may describe one restore: they have the same generation and backup, and no
    /// node was restored once for each. A stored history may have only the generation.
    pub fn agrees_with(&self, other: &Past) -> bool {
        let is_same = |(node, own)| other.nonces.get(node).is_none_or(|theirs| theirs == own);
        self.generation == other.generation
            && self.set.zip(other.set).is_none_or(|(own, theirs)| own == theirs)
            && self.nonces.iter().all(is_same)
    }

    /// Moves on to `generation` if that is later. Returns whether it is the latest one.
    fn advance(&mut self, generation: u16) -> bool {
        if generation > self.generation {
            *self = Past { generation, ..Past::default() };
        }
        generation == self.generation
    }
}

/// All [`RecoveryChange`]s of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recoveries {
    /// The former id of each returned disk.
    returned: BTreeMap<(NodeId, u64), u64>,
    accepted: BTreeSet<(NodeId, u64)>,
    past: Past,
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
                    all.past.advance(generation);
                }
                Some(RecoveryChange::RestoredFrom { generation, set, nonce }) => {
                    let is_latest = all.past.advance(generation);
                    if is_latest {
                        all.past.set = all.past.set.max(Some(set));
                        all.past.nonces.insert(entry.issuer(), nonce);
                    }
                }
                None => {}
            }
        }
        all
    }

    /// The ids that the store `disk` of `node` had before, the latest first.
    pub(crate) fn former_ids(&self, node: NodeId, disk: u64) -> impl Iterator<Item = u64> {
        let before = move |disk: &u64| self.returned.get(&(node, *disk)).copied();
        std::iter::successors(before(&disk), before).take(self.returned.len())
    }

    /// Whether an operator has given up the disk.
    pub fn is_given_up(&self, disk: &Holder) -> bool {
        self.accepted.contains(&(disk.node, disk.disk))
    }

    /// 0 at the founding, and greater after each restore of the whole cluster.
    pub fn generation(&self) -> u16 {
        self.past.generation
    }

    /// The set of the snapshots that began this generation, if the restore has recorded it.
    pub fn restored_set(&self) -> Option<u64> {
        self.past.set
    }

    /// The restore that began this generation.
    pub fn past(&self) -> &Past {
        &self.past
    }

    /// The founding that nodes of this generation tell each other. So nodes of another generation
    /// refuse them, whatever their version.
    pub fn founding_among_nodes(&self, founding: FoundingId) -> FoundingId {
        FoundingId::new(founding.get() ^ u64::from(self.generation()))
    }

    /// The generation of a node that has `told` this to another node. `None` if it does not belong
    /// to `founding`.
    pub fn generation_of(told: FoundingId, founding: FoundingId) -> Option<u16> {
        u16::try_from(told.get() ^ founding.get()).ok()
    }
}

message! {
    /// Asks a node whether any data that it knows of lacks copies.
    exhaustive REDUNDANCY, Redundancy => RedundancyReply {
        /// Unused.
        reserved: (),
    }
}

message! {
    /// What a node knows about missing copies.
    exhaustive REDUNDANCY_REPLY, RedundancyReply {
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

/// One of the [`RedundancyReply::obstacles`]. They travel as sentences, so the words that this type
/// writes and reads are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle<'a> {
    /// The node keeps hints for this member.
    Hints(NodeId),
    /// The node has a new or restored disk, of which too few hosts know yet. The whole sentence.
    UnadmittedDisk(&'a str),
    /// A reason that only operators need to understand.
    Other(&'a str),
}

const KEEPS_HINTS: &str = "it keeps hints for ";
const UNADMITTED: &str = " has a new or restored disk ";

impl<'a> Obstacle<'a> {
    /// Reads a sentence of a node.
    pub fn of(text: &'a str) -> Obstacle<'a> {
        if text.contains(UNADMITTED) {
            return Obstacle::UnadmittedDisk(text);
        }
        let target = text.strip_prefix(KEEPS_HINTS).and_then(|target| target.parse().ok());
        target.map_or(Obstacle::Other(text), Obstacle::Hints)
    }
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Hints(target) => write!(f, "{KEEPS_HINTS}{target}"),
            Obstacle::UnadmittedDisk(text) | Obstacle::Other(text) => f.write_str(text),
        }
    }
}

message! {
    /// A question of a node with a new disk. The member passes it if its reply has no obstacles.
    ///
    /// Body: one byte if it concerns only the partitions that want the node as a keeper.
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
    fn obstacle_has_the_words_of_released_nodes() {
        let (text, obstacle) = ("it keeps hints for n1", Obstacle::Hints("n1".parse().unwrap()));
        assert_eq!((Obstacle::of(text), &*obstacle.to_string()), (obstacle, text));
    }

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
