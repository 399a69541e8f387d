//! The defaults of `r`, `w` and `dw`, and which of these numbers an operator has chosen.
//!
//! Invariant: no coordinator acknowledges a write with less than [`default_quorum`] of its history,
//! unless `w` is chosen. Verdicts rest on that, so a rise ends a [stage](crate::FormerQuorums).

use crate::{BucketChange, Level, majority};

/// The least default of `r` and `w`: a write must survive one disk.
pub const DEFAULT_QUORUM_MIN: u8 = 2;

/// The `r`, `w` and `dw` that stand for "not chosen" in a change that names all properties.
///
/// Dropping a bucket stores such a change, and so does the import of an export up to release 0.1.8.
pub(crate) const UNCHOSEN: (u8, u8, u8) = (2, 2, 1);

/// The `r` and `w` of a bucket that has chosen none. With fewer nodes than n, only these nodes
/// count as `replicas`.
///
/// With regions this is only the least value. A coordinator raises it to a majority of the replicas
/// in the client's region.
pub(crate) fn default_quorum(level: Level, has_regions: bool, replicas: usize) -> u8 {
    if level < Level::SAFETY || has_regions {
        return DEFAULT_QUORUM_MIN;
    }
    DEFAULT_QUORUM_MIN.max(majority(replicas) as u8)
}

/// The quorums that an operator has chosen for a bucket. The other ones follow the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChosenQuorums {
    /// See [`BucketProperties::r`](crate::BucketProperties::r).
    pub r: Option<u8>,
    /// See [`BucketProperties::w`](crate::BucketProperties::w).
    pub w: Option<u8>,
    /// See [`BucketProperties::dw`](crate::BucketProperties::dw).
    pub dw: Option<u8>,
}

impl ChosenQuorums {
    /// The choices after `change`.
    #[must_use]
    pub fn after(self, change: &BucketChange) -> ChosenQuorums {
        if !change.names_all() {
            return ChosenQuorums {
                r: change.r.or(self.r),
                w: change.w.or(self.w),
                dw: change.dw.or(self.dw),
            };
        }
        let (r, w, dw) = UNCHOSEN;
        ChosenQuorums {
            r: change.r.filter(|value| *value != r),
            w: change.w.filter(|value| *value != w),
            dw: change.dw.filter(|value| *value != dw),
        }
    }
}

impl BucketChange {
    /// Whether it names all quorums and limits. The exports of the first releases lack the others.
    fn names_all(&self) -> bool {
        let quorums = [self.r, self.w, self.dw, self.pr, self.pw];
        let limits = [self.key_bytes_max, self.value_bytes_max, self.siblings_max];
        quorums.iter().all(Option::is_some) && limits.iter().all(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use dynkv_ring::{
        Change, Entry, Founding, FoundingId, History, Layout, Member, Membership, PartitionCount,
    };

    use super::*;
    use crate::Buckets;

    fn set(properties: &str) -> BucketChange {
        let mut change = BucketChange::new("b");
        for property in properties.split_whitespace() {
            let (name, value) = property.split_once('=').unwrap();
            change.set(name, value).unwrap();
        }
        change
    }

    fn buckets(level: Level, n: u8, changes: impl IntoIterator<Item = Change>) -> Buckets {
        let members = (0..7).map(|number| Member::new(format!("n{number}").parse().unwrap()));
        let founding = Change::Create(Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(8).unwrap(),
            replicas: n,
            members: members.collect(),
        });
        let features = level.features().map(|feature| feature.to_change());
        let mut history = History::new();
        for (time, change) in (1..).zip([founding].into_iter().chain(features).chain(changes)) {
            history.insert(Entry::new(time, "n0".parse().unwrap(), change).unwrap()).unwrap();
        }
        Buckets::fold(&Membership::fold(&history))
    }

    fn quorums(level: Level, n: u8, changes: &[BucketChange]) -> [u8; 3] {
        let buckets = buckets(level, n, changes.iter().map(BucketChange::to_change));
        let properties = buckets.get("b");
        [properties.r, properties.w, properties.dw]
    }

    #[test]
    fn defaults_are_majorities_from_the_level_on() {
        for (n, majority) in [(1, 2), (2, 2), (3, 2), (4, 3), (5, 3), (7, 4)] {
            assert_eq!(quorums(Level::SAFETY, n, &[]), [majority; 3], "n={n}");
            assert_eq!(quorums(Level::SAFETY, n, &[set("grace_ms=5")]), [majority; 3], "n={n}");
            assert_eq!(quorums(Level::FLOOR, n, &[]), [2; 3], "n={n}");
        }
    }

    #[test]
    fn chosen_quorums_stay() {
        assert_eq!(quorums(Level::SAFETY, 5, &[set("r=2 w=2 dw=1")]), [2, 2, 1]);
        assert_eq!(quorums(Level::SAFETY, 5, &[set("dw=1"), set("r=1")]), [1, 3, 1]);
        assert_eq!(quorums(Level::SAFETY, 5, &[set("w=1")]), [3, 1, 1]);
        assert_eq!(quorums(Level::FLOOR, 5, &[set("w=4")]), [2, 4, 4]);
    }

    #[test]
    fn drops_and_old_exports_choose_no_default() {
        let dropped = [set("r=1 w=5 dw=0"), BucketChange::dropping("b", 5)];
        assert_eq!(quorums(Level::SAFETY, 5, &dropped), [3; 3]);
        let rest = "dw=1 pr=0 pw=0 key_bytes_max=9 value_bytes_max=9 siblings_max=9";
        assert_eq!(quorums(Level::SAFETY, 5, &[set(&format!("r=2 w=2 {rest}"))]), [3; 3]);
        assert_eq!(quorums(Level::SAFETY, 5, &[set(&format!("r=1 w=4 {rest}"))]), [1, 4, 4]);
    }

    #[test]
    fn defaults_never_fall_below_chosen_parts() {
        let fewer = Layout::Replicas(3).to_change().unwrap();
        let buckets = buckets(Level::SAFETY, 5, [set("pr=3 dw=3").to_change(), fewer]);
        assert_eq!(buckets.get("b").check(3), Ok(()));
        assert_eq!(buckets.get("other").w, 2);
        assert!(buckets.preview(&set("siblings_max=5"), 3).is_ok());
    }

    #[test]
    fn lower_w_is_valid_unless_dw_is_chosen() {
        assert!(buckets(Level::SAFETY, 3, []).preview(&set("w=1"), 3).is_ok());
        let chosen = buckets(Level::SAFETY, 3, [set("dw=2").to_change()]);
        assert!(chosen.preview(&set("w=1"), 3).is_err());
    }
}
