//! The buckets of the simulation. Each has other quorums, and so other promises.

use std::fmt;

use dynkv_proto::{BucketChange, Quorum};
use serde::{Deserialize, Serialize};

/// A bucket, named after its special property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Bucket {
    /// Defaults: r = w = dw = 2. Plans that lose no disk try dw = 1.
    Plain,
    /// r = w = dw = pr = pw = 2: reads return every acknowledged write, even after crashes.
    Strict,
    /// Defaults, but conflict = lww.
    Lww,
    /// w = dw = pw = 3 and r = pr = 1: fresh reads from any home replica.
    All,
    /// r = w = dw = 1, and at most [`SIBLINGS_MAX`] siblings.
    One,
    /// dw = 0: acknowledged from memory.
    Fast,
    /// w = 3. Hints count, too.
    Wide,
    /// w = dw = pw = 1 and r = pr = 3: fresh reads, and puts at any home replica.
    Each,
    /// Like `Strict`, and values expire after [`TTL_MS`] unless their put says otherwise.
    Timed,
    /// quorum = majority, with r = 1 and w = dw = 2.
    Majority,
    /// The same with quorum = local.
    Local,
    /// The same with quorum = remote.
    Remote,
}

/// The lifetime of values in [`Bucket::Timed`].
pub const TTL_MS: u64 = 4_000;

/// Limit of siblings in [`Bucket::One`]. A put that would exceed it is refused.
pub const SIBLINGS_MAX: u32 = 3;

impl Bucket {
    /// The buckets of random plans. In [`Bucket::Each`], partitions move only while all their
    /// replicas are up.
    pub const ALL: [Bucket; 7] = [
        Bucket::Plain,
        Bucket::Strict,
        Bucket::Lww,
        Bucket::All,
        Bucket::One,
        Bucket::Fast,
        Bucket::Wide,
    ];

    /// The buckets in which each session also has a key of its own.
    pub const OWN: [Bucket; 2] = [Bucket::Plain, Bucket::Strict];

    /// Name of the bucket in the cluster.
    pub fn name(self) -> &'static str {
        match self {
            Bucket::Plain => "plain",
            Bucket::Strict => "strict",
            Bucket::Lww => "lww",
            Bucket::All => "all",
            Bucket::One => "one",
            Bucket::Fast => "fast",
            Bucket::Wide => "wide",
            Bucket::Each => "each",
            Bucket::Timed => "timed",
            Bucket::Majority | Bucket::Local | Bucket::Remote => self.quorum().name(),
        }
    }

    /// The named quorum of the bucket.
    pub fn quorum(self) -> Quorum {
        match self {
            Bucket::Majority => Quorum::Majority,
            Bucket::Local => Quorum::Local,
            Bucket::Remote => Quorum::Remote,
            _ => Quorum::None,
        }
    }

    /// Properties of the bucket. With `two_disks`, a write is on two disks before it is
    /// acknowledged, if the bucket allows that.
    pub fn change(self, two_disks: bool, grace_ms: Option<u64>) -> BucketChange {
        let dw = if two_disks { "2" } else { "1" };
        let properties: &[(&str, &str)] = match self {
            Bucket::Plain if two_disks => &[],
            Bucket::Plain => &[("dw", dw)],
            Bucket::Strict | Bucket::Timed => &[("dw", "2"), ("pr", "2"), ("pw", "2")],
            Bucket::Lww => &[("dw", dw), ("conflict", "lww")],
            Bucket::All => &[("w", "3"), ("dw", "3"), ("pw", "3"), ("r", "1"), ("pr", "1")],
            Bucket::One => &[("w", "1"), ("dw", "1"), ("r", "1"), ("siblings_max", "3")],
            Bucket::Fast => &[("dw", "0")],
            Bucket::Wide => &[("w", "3"), ("dw", dw)],
            Bucket::Each => &[("w", "1"), ("dw", "1"), ("pw", "1"), ("r", "3"), ("pr", "3")],
            Bucket::Majority | Bucket::Local | Bucket::Remote => &[("r", "1"), ("dw", "2")],
        };
        let mut change = BucketChange::new(self.name());
        for (property, value) in properties {
            change.set(property, value).expect("good properties");
        }
        change.grace_ms = grace_ms;
        change
    }

    /// Number of home replicas for which an acknowledged write is stored, directly or as a hint.
    pub fn copies(self) -> usize {
        match self {
            Bucket::Plain | Bucket::Strict | Bucket::Lww | Bucket::Fast | Bucket::Timed => 2,
            Bucket::All | Bucket::Wide => 3,
            Bucket::Majority | Bucket::Remote => 2,
            Bucket::One | Bucket::Each | Bucket::Local => 1,
        }
    }

    /// Number of disks that hold an acknowledged write.
    pub fn disks(self, two_disks: bool) -> u32 {
        match self {
            Bucket::Plain | Bucket::Lww | Bucket::Wide => 1 + u32::from(two_disks),
            Bucket::Strict | Bucket::Timed => 2,
            Bucket::Majority | Bucket::Local | Bucket::Remote => 2,
            Bucket::All => 3,
            Bucket::One | Bucket::Each => 1,
            Bucket::Fast => 0,
        }
    }

    /// Whether each read quorum shares a home replica with each write quorum. In other buckets
    /// hints count, so a read may miss a write until its hints are delivered.
    pub fn quorums_meet(self) -> bool {
        matches!(self, Bucket::Strict | Bucket::All | Bucket::Each | Bucket::Timed)
            || self.quorum() != Quorum::None
    }

    /// Whether write quorums are on disk, so that fresh reads survive power losses.
    pub fn is_durable(self) -> bool {
        matches!(self, Bucket::Strict | Bucket::All | Bucket::Each | Bucket::Timed)
            || self.quorum() != Quorum::None
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_match_the_checker() {
        for bucket in Bucket::ALL.into_iter().chain([Bucket::Each, Bucket::Timed]) {
            for two_disks in [false, true] {
                let change = bucket.change(two_disks, None);
                let (r, w) = (change.r.unwrap_or(2), change.w.unwrap_or(2));
                let homes_only = change.pr == Some(r) && change.pw == Some(w);
                assert_eq!(r + w > 3 && homes_only, bucket.quorums_meet(), "{bucket}");
                assert_eq!(usize::from(w), bucket.copies(), "{bucket}");
                let dw = change.dw.unwrap_or(w);
                assert_eq!(u32::from(dw), bucket.disks(two_disks), "{bucket}");
                if bucket.is_durable() {
                    assert!(bucket.quorums_meet() && dw == w);
                }
            }
        }
        assert_eq!(Bucket::One.change(false, None).siblings_max, Some(SIBLINGS_MAX));
    }
}
