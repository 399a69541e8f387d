//! Named quorums, regions and changes of n. `docs/internals/protocols/regions.md` has the rules.

use std::{fmt, str::FromStr};

use dynkv_ring::{Change, Entry, Layout, Membership, Plan};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    Blob, BucketError, Buckets, DecodeError, Frame,
    array::{array, message},
    frame::{from_cbor, to_cbor},
    kinds,
};

/// The kind of the history entries that set the property `quorum` of a bucket.
pub const BUCKET_QUORUM_KIND: u16 = Change::FIRST_OTHER_KIND + 8;

/// The kind of the history entry which says that all members know the regions. It has no payload.
pub const REGIONS_READY_KIND: u16 = Change::FIRST_OTHER_KIND + 9;

/// Whether the quorums [`Local`](Quorum::Local) and [`Remote`](Quorum::Remote) can be used.
pub fn are_regions_ready(membership: &Membership) -> bool {
    let mut changes = membership.other_entries().iter().map(Entry::change);
    changes.any(|change| matches!(change, Change::Other { kind: REGIONS_READY_KIND, .. }))
}

/// Whether n has ever changed. A partition may then have another number of replicas than the ring
/// says.
pub fn has_n_changed(membership: &Membership) -> bool {
    let mut layouts = membership.other_entries().iter().filter_map(|it| Layout::of(it.change()));
    layouts.any(|layout| matches!(layout, Layout::Replicas(_)))
}

/// The home replicas that a request needs in addition to its `r` or `w`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Quorum {
    /// No further replicas.
    #[default]
    None,
    /// More than half of them. Such a read sees all such writes, for every n.
    Majority,
    /// More than half of those in the client's region. Such a read sees all such writes of that
    /// region.
    Local,
    /// The same as `Local`, and a write also needs one replica in another region.
    Remote,
}

impl Quorum {
    /// The name in commands and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Quorum::None => "none",
            Quorum::Majority => "majority",
            Quorum::Local => "local",
            Quorum::Remote => "remote",
        }
    }

    /// Whether the quorum depends on the client's region.
    pub const fn is_regional(self) -> bool {
        matches!(self, Quorum::Local | Quorum::Remote)
    }
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Quorum {
    type Err = BucketError;
    fn from_str(name: &str) -> Result<Quorum, BucketError> {
        let all = [Quorum::None, Quorum::Majority, Quorum::Local, Quorum::Remote];
        all.into_iter().find(|it| it.name() == name).ok_or_else(|| BucketError::Value {
            property: "quorum".into(),
            value: name.escape_debug().to_string(),
            wanted: "none, majority, local or remote",
        })
    }
}

array! {
    /// A history entry that sets the quorum of the requests that name none.
    pub BucketQuorum {
        /// The bucket.
        bucket: String,
        /// The new value of the property.
        quorum: Quorum,
    }
}

impl BucketQuorum {
    /// Creates the entry.
    pub fn new(bucket: impl Into<String>, quorum: Quorum) -> BucketQuorum {
        BucketQuorum { bucket: bucket.into(), quorum }
    }

    /// The change of the membership history that sets the property.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_QUORUM_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_QUORUM_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketQuorum, DecodeError> {
        from_cbor(payload)
    }
}

array! {
    /// The quorum and the turn of a request, and the region of its client.
    #[derive(Default)]
    pub Scope {
        /// `None` for the quorum of the bucket.
        quorum: Option<Quorum>,
        /// `None` if the client has no region.
        region: Option<String>,
        /// A read needs all home replicas except so many, and at least one.
        all_but: Option<u8>,
        /// The turn that a write ends. The write is refused if the turn has passed.
        turn: Option<crate::TurnId> = None,
    }
}

impl Scope {
    /// Creates the scope.
    pub fn new(quorum: Option<Quorum>, region: Option<String>) -> Scope {
        Scope { quorum, region, all_but: None, turn: None }
    }

    /// Whether a request of this kind needs a scope once [n has changed](has_n_changed). Watches
    /// and exports begin with these kinds, and a client that has missed the change would count
    /// wrongly.
    pub const fn is_required(kind: u16) -> bool {
        use kinds::*;
        matches!(kind, LIST | LIST_ALL | LIST_MANY | LIST_BUCKETS | WATCH_START | WATCH_POLL)
    }

    /// Adds the scope to a request.
    pub fn wrap(&self, Frame { kind, header, body }: Frame) -> Frame {
        Frame::new(&Scoped { scope: self.clone(), kind, header: header.into() }, body)
    }
}

message! {
    /// Another request with a [`Scope`]. The body and the reply are those of that request.
    SCOPED, Scoped {
        /// The scope.
        scope: Scope,
        /// The kind of the request.
        kind: u16,
        /// Its header.
        header: Blob,
    }
}

/// A plan would let the reads of a strict bucket miss its writes.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "with {replicas} replicas, reads of bucket '{bucket}' could miss its writes, because pr + pw would no longer exceed n: first give the bucket quorum=majority with `dyn bucket set`, or pr=0 and pw=0 if it need not be strict"
)]
#[non_exhaustive]
pub struct StrictnessLost {
    /// The first such bucket.
    pub bucket: String,
    /// The n after the plan.
    pub replicas: u8,
}

impl Buckets {
    /// Whether every read of `bucket` sees every write that was acknowledged before, with `n`
    /// replicas.
    pub fn is_strict(&self, bucket: &str, n: u8) -> bool {
        let properties = self.get(bucket);
        self.quorum(bucket) == Quorum::Majority || properties.pr.min(n) + properties.pw.min(n) > n
    }

    /// Whether a get of `bucket` may miss the latest put although nothing fails, because of the `r`
    /// or `w` that an operator has chosen.
    pub fn may_miss_puts(&self, bucket: &str, n: u8) -> bool {
        let chosen = self.chosen_quorums(bucket);
        let properties = self.get(bucket).capped(n);
        (chosen.r.is_some() || chosen.w.is_some())
            && usize::from(properties.r) + usize::from(properties.w) <= n.into()
            && self.quorum(bucket) == Quorum::None
    }

    /// Checks that all [strict](Buckets::is_strict) buckets stay strict after `plan`.
    ///
    /// # Errors
    /// [`StrictnessLost`].
    pub fn check_plan(&self, plan: &Plan) -> Result<(), StrictnessLost> {
        let (before, replicas) = (plan.before().replicas(), plan.after().replicas());
        let is_lost = |name: &&str| self.is_strict(name, before) && !self.is_strict(name, replicas);
        let lost = self.iter().map(|(name, _)| name).find(is_lost);
        lost.map_or(Ok(()), |bucket| Err(StrictnessLost { bucket: bucket.into(), replicas }))
    }
}
