//! The part of a history on which verdicts rest.
//!
//! Invariant: nodes with the same members may be compared, whatever else their histories contain.
//! Where their quorums differ, a verdict must hold for the quorums of each.

use std::{collections::BTreeSet, fmt};

use dynkv_ring::{Change, History};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::{
    BUCKET_CHANGE_KIND, BUCKET_DELETE_WINS_KIND, BUCKET_LOCAL_DECISIONS_KIND, BUCKET_ONE_LIFE_KIND,
    BUCKET_QUORUM_KIND, BUCKET_QUOTA_KIND, BUCKET_TTL_KIND, Buckets, Digest, Quorum,
    REVOCATION_CHANGE_KIND, array::array, frame::to_cbor,
};

array! {
    /// The parts of a history that decide which disks can hold a write.
    pub Basis {
        /// The digest of all entries except those about buckets and credentials.
        members: Digest,
        /// The digest of the quorums of all buckets.
        quorums: Digest,
        /// Each distinct combination of quorums, with one bucket that has it.
        rules: Vec<QuorumRule>,
    }
}

array! {
    /// The quorums of a bucket.
    pub QuorumRule {
        /// Its name; empty for the buckets with default properties.
        bucket: String,
        /// Its named quorum.
        named: Quorum,
        /// Its `w`.
        w: usize,
        /// The greater of `r` and `w`.
        replicas: usize,
        /// The greater of `pr` and `pw`.
        homes: usize,
    }
}

impl Basis {
    /// `buckets` must be the fold of `history`.
    pub fn of(history: &History, buckets: &Buckets) -> Basis {
        let mut members = Xxh3::new();
        for entry in history.entries().filter(|entry| may_move_data(entry.change())) {
            members.update(&entry.to_bytes());
        }
        let names = set_buckets(buckets);
        let default = QuorumRule::of(buckets, "").quorums();
        let rules = names.iter().map(|name| QuorumRule::of(buckets, name));
        let own =
            Vec::from_iter(rules.filter(|it| it.bucket.is_empty() || it.quorums() != default));
        Basis {
            members: Digest(members.digest128()),
            quorums: Digest(xxh3_128(&to_cbor(&own))),
            rules: QuorumRule::distinct(own),
        }
    }
}

/// A kind of a later release counts, too.
fn may_move_data(change: &Change) -> bool {
    const HARMLESS: [u16; 8] = [
        BUCKET_CHANGE_KIND,
        BUCKET_DELETE_WINS_KIND,
        BUCKET_LOCAL_DECISIONS_KIND,
        BUCKET_ONE_LIFE_KIND,
        BUCKET_QUORUM_KIND,
        BUCKET_QUOTA_KIND,
        BUCKET_TTL_KIND,
        REVOCATION_CHANGE_KIND,
    ];
    !matches!(change, Change::Other { kind, .. } if HARMLESS.contains(kind))
}

/// The names of the buckets that were set, after the empty name.
pub(super) fn set_buckets(buckets: &Buckets) -> Vec<&str> {
    let set = buckets.iter().map(|(name, _)| name).filter(|name| buckets.is_set(name));
    let named = buckets.quorums().map(|(name, _)| name);
    BTreeSet::from_iter(set.chain(named).chain([""])).into_iter().collect()
}

impl QuorumRule {
    pub(super) fn of(buckets: &Buckets, bucket: &str) -> QuorumRule {
        let properties = buckets.get(bucket);
        QuorumRule {
            bucket: bucket.into(),
            named: buckets.quorum(bucket),
            w: properties.w.into(),
            replicas: properties.r.max(properties.w).into(),
            homes: properties.pr.max(properties.pw).into(),
        }
    }

    /// The first rule of each combination of quorums.
    pub(super) fn distinct(rules: impl IntoIterator<Item = QuorumRule>) -> Vec<QuorumRule> {
        let mut seen = BTreeSet::new();
        rules.into_iter().filter(|rule| seen.insert(rule.quorums())).collect()
    }

    fn quorums(&self) -> (&'static str, usize, usize, usize) {
        (self.named.name(), self.w, self.replicas, self.homes)
    }
}

impl fmt::Display for QuorumRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bucket.as_str() {
            "" => f.write_str("a bucket with default properties"),
            name => write!(f, "bucket '{name}'"),
        }
    }
}
