//! Buckets and their properties, which are entries of the membership history.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
};

use dynkv_ring::{Change, Layout, Membership};
use serde::de::IgnoredAny;

use crate::{
    BUCKET_QUORUM_KIND, BUCKET_QUOTA_KIND, BUCKET_TTL_KIND, BucketError, BucketFlag, BucketQuorum,
    BucketQuota, BucketTtl, ChosenQuorums, Conflict, DEFAULT_QUORUM_MIN, DecodeError, Features,
    Quorum,
    array::array,
    data::defaults::{UNCHOSEN, default_quorum},
    frame::{from_cbor, to_cbor},
};

/// The bucket of keys that are given without one.
pub const DEFAULT_BUCKET: &str = "default";

/// The maximum length of a bucket's name, in bytes of UTF-8.
pub const BUCKET_BYTES_MAX: usize = BucketError::NAME_BYTES_MAX;

/// The highest possible [`BucketProperties::key_bytes_max`].
pub const KEY_BYTES_MAX: u32 = 16 * 1024;

/// The highest possible [`BucketProperties::value_bytes_max`]. Three siblings of this length still
/// fit into one frame of 64 MiB.
pub const VALUE_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// The kind of the history entries that set bucket properties.
pub const BUCKET_CHANGE_KIND: u16 = Change::FIRST_OTHER_KIND;

/// The properties of a bucket. Requests can override the quorums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketProperties {
    /// The number of replicas that must answer a read, from 1 to `n`. Default: a majority.
    pub r: u8,
    /// The number of nodes that must acknowledge a write, from 1 to `n`. Default: a majority.
    pub w: u8,
    /// The number of acknowledging nodes that must have the write on disk, from 0 to `w`. Default:
    /// the same as `w`.
    pub dw: u8,
    /// The number of home replicas that must answer a read, from 0 to `r`. Fallbacks, which stand
    /// in for home replicas that are down, do not count. Default: 0.
    pub pr: u8,
    /// The number of home replicas that must acknowledge a write, from 0 to `w`. Fallbacks do not
    /// count. Default: 0.
    pub pw: u8,
    /// How concurrent writes are resolved: `siblings` keeps all of them, and `lww` keeps only the
    /// one with the latest timestamp. Give it when you first set properties of the bucket, because
    /// most other properties fix it for good. Default: siblings.
    pub conflict: Conflict,
    /// The maximum length of a key, in bytes; at most [16 KiB](KEY_BYTES_MAX). Default: 1 KiB.
    pub key_bytes_max: u32,
    /// The maximum length of a value, in bytes; at most [16 MiB](VALUE_BYTES_MAX). Default: 1 MiB.
    pub value_bytes_max: u32,
    /// The maximum number of siblings of a key. A put that would exceed it is refused. Default:
    /// 100.
    pub siblings_max: u32,
    /// How long a key must be unchanged before its tombstone and its old context entries are
    /// removed, in milliseconds. No replica brings a deleted value back, whatever this time is. Two
    /// minutes outlast the repetitions of a write, and suit sessions, caches and queues.
    /// Default: one day.
    pub grace_ms: u64,
    /// Whether puts need a context, so that no client writes without having read. Default: no.
    pub require_context: bool,
}

/// The defaults of a cluster with up to three replicas.
impl Default for BucketProperties {
    fn default() -> BucketProperties {
        BucketProperties {
            r: DEFAULT_QUORUM_MIN,
            w: DEFAULT_QUORUM_MIN,
            dw: DEFAULT_QUORUM_MIN,
            pr: 0,
            pw: 0,
            conflict: Conflict::Siblings,
            key_bytes_max: 1024,
            value_bytes_max: 1024 * 1024,
            siblings_max: 100,
            grace_ms: 24 * 60 * 60 * 1000,
            require_context: false,
        }
    }
}

array! {
    /// A change of a bucket's properties. Properties that are `None` stay as they are.
    exhaustive pub BucketChange {
        /// The bucket.
        bucket: String,
        /// See [`BucketProperties::r`].
        r: Option<u8>,
        /// See [`BucketProperties::w`].
        w: Option<u8>,
        /// See [`BucketProperties::dw`].
        dw: Option<u8>,
        /// See [`BucketProperties::pr`].
        pr: Option<u8>,
        /// See [`BucketProperties::pw`].
        pw: Option<u8>,
        /// See [`BucketProperties::conflict`]. Only the first change of a bucket can set it.
        conflict: Option<Conflict>,
        /// See [`BucketProperties::key_bytes_max`].
        key_bytes_max: Option<u32>,
        /// See [`BucketProperties::value_bytes_max`].
        value_bytes_max: Option<u32>,
        /// See [`BucketProperties::siblings_max`].
        siblings_max: Option<u32>,
        /// See [`BucketProperties::grace_ms`].
        grace_ms: Option<u64> = None,
        /// See [`BucketProperties::require_context`].
        require_context: Option<bool> = None,
    }
}

const KEY_BYTES_WANTED: &str = "a number of bytes up to 16384 (16 KiB)";
const VALUE_BYTES_WANTED: &str = "a number of bytes up to 16777216 (16 MiB)";

/// Checks the name of a bucket.
///
/// # Errors
/// [`BucketError::Name`] unless it has 1 to 64 bytes, and neither `/` nor control characters.
pub fn check_bucket_name(bucket: &str) -> Result<(), BucketError> {
    let fits = (1..=BUCKET_BYTES_MAX).contains(&bucket.len());
    if fits && !bucket.contains(|c: char| c == '/' || c.is_control()) {
        return Ok(());
    }
    Err(BucketError::Name { bucket: bucket.escape_debug().to_string() })
}

impl BucketChange {
    /// The names of all properties, for [`BucketChange::set`].
    pub const PROPERTIES: [&'static str; 11] = BucketError::PROPERTIES;

    /// Creates a change that sets nothing yet.
    pub fn new(bucket: impl Into<String>) -> BucketChange {
        BucketChange {
            bucket: bucket.into(),
            r: None,
            w: None,
            dw: None,
            pr: None,
            pw: None,
            conflict: None,
            key_bytes_max: None,
            value_bytes_max: None,
            siblings_max: None,
            grace_ms: None,
            require_context: None,
        }
    }

    /// The change that drops a bucket in a cluster with `n` replicas: it sets the defaults of all
    /// properties but `conflict`.
    pub fn dropping(bucket: impl Into<String>, n: u8) -> BucketChange {
        let default = BucketProperties::default();
        let (r, w, dw) = UNCHOSEN;
        BucketChange {
            bucket: bucket.into(),
            r: Some(r.min(n)),
            w: Some(w.min(n)),
            dw: Some(dw),
            pr: Some(default.pr),
            pw: Some(default.pw),
            conflict: None,
            key_bytes_max: Some(default.key_bytes_max),
            value_bytes_max: Some(default.value_bytes_max),
            siblings_max: Some(default.siblings_max),
            grace_ms: Some(default.grace_ms),
            require_context: Some(default.require_context),
        }
    }

    /// Sets one property from text.
    ///
    /// # Errors
    /// [`BucketError::Property`] if there is no such property, [`BucketError::Value`] if it cannot
    /// have this value.
    pub fn set(&mut self, property: &str, value: &str) -> Result<(), BucketError> {
        fn parse<T: FromStr>(
            property: &str,
            value: &str,
            wanted: &'static str,
        ) -> Result<Option<T>, BucketError> {
            let error =
                || BucketError::Value { property: property.into(), value: value.into(), wanted };
            value.parse().map(Some).map_err(|_| error())
        }
        let (quorum, count) = ("a whole number up to n", "a whole number up to 4294967295");
        let mut changed = self.clone();
        match property {
            "r" => changed.r = parse(property, value, quorum)?,
            "w" => changed.w = parse(property, value, quorum)?,
            "dw" => changed.dw = parse(property, value, quorum)?,
            "pr" => changed.pr = parse(property, value, quorum)?,
            "pw" => changed.pw = parse(property, value, quorum)?,
            "conflict" => changed.conflict = Some(value.parse()?),
            "key_bytes_max" => changed.key_bytes_max = parse(property, value, KEY_BYTES_WANTED)?,
            "value_bytes_max" => {
                changed.value_bytes_max = parse(property, value, VALUE_BYTES_WANTED)?;
            }
            "siblings_max" => changed.siblings_max = parse(property, value, count)?,
            "grace_ms" => {
                changed.grace_ms =
                    parse(property, value, "a number of milliseconds (a day has 86400000)")?;
            }
            "require_context" => {
                changed.require_context = parse(property, value, "true or false")?;
            }
            _ => return Err(BucketError::Property { property: property.into() }),
        }
        changed.check_sizes()?;
        *self = changed;
        Ok(())
    }

    /// Checks the limits of keys and values.
    fn check_sizes(&self) -> Result<(), BucketError> {
        for (property, value, most, wanted) in [
            ("key_bytes_max", self.key_bytes_max, KEY_BYTES_MAX, KEY_BYTES_WANTED),
            ("value_bytes_max", self.value_bytes_max, VALUE_BYTES_MAX, VALUE_BYTES_WANTED),
        ] {
            if let Some(value) = value.filter(|&value| value > most) {
                return Err(BucketError::Value {
                    property: property.into(),
                    value: value.to_string(),
                    wanted,
                });
            }
        }
        Ok(())
    }

    /// The change of the membership history that sets these properties.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: BUCKET_CHANGE_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`BUCKET_CHANGE_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<BucketChange, DecodeError> {
        from_cbor(payload)
    }

    /// Like [`from_payload`](Self::from_payload), for a change that is not in the history yet.
    ///
    /// # Errors
    /// Also [`DecodeError::Newer`] if it sets a property that this version would not enforce.
    pub fn from_proposal(payload: &[u8]) -> Result<BucketChange, DecodeError> {
        let fields: Vec<Option<IgnoredAny>> = from_cbor(payload)?;
        if fields.iter().skip(1 + Self::PROPERTIES.len()).any(Option::is_some) {
            return Err(DecodeError::Newer { what: "a property of the bucket" });
        }
        Self::from_payload(payload)
    }

    /// Applies the change. It sets the property `conflict` only if it is the bucket's `first`.
    fn apply(&self, to: &mut BucketProperties, first: bool) {
        fn set<T: Copy>(to: &mut T, value: Option<T>) {
            if let Some(value) = value {
                *to = value;
            }
        }
        set(&mut to.r, self.r);
        set(&mut to.w, self.w);
        set(&mut to.dw, self.dw);
        set(&mut to.pr, self.pr);
        set(&mut to.pw, self.pw);
        // The entry may come from a node with higher limits, so cap the values here, too.
        set(&mut to.key_bytes_max, self.key_bytes_max.map(|bytes| bytes.min(KEY_BYTES_MAX)));
        set(&mut to.value_bytes_max, self.value_bytes_max.map(|bytes| bytes.min(VALUE_BYTES_MAX)));
        set(&mut to.siblings_max, self.siblings_max);
        set(&mut to.grace_ms, self.grace_ms);
        set(&mut to.require_context, self.require_context);
        if first {
            set(&mut to.conflict, self.conflict);
        }
    }
}

impl BucketProperties {
    /// The properties with no quorum above `n`.
    #[must_use]
    pub fn capped(&self, n: u8) -> BucketProperties {
        let (r, w, dw) = (self.r.min(n), self.w.min(n), self.dw.min(n));
        BucketProperties { r, w, dw, pr: self.pr.min(n), pw: self.pw.min(n), ..self.clone() }
    }

    /// Checks the quorums for a cluster with `n` replicas.
    ///
    /// # Errors
    /// [`BucketError::Quorum`] for the first invalid one.
    pub fn check(&self, n: u8) -> Result<(), BucketError> {
        let within = |name, value: u8, limit_name, limit: u8, least| {
            if (least..=limit).contains(&value) {
                return Ok(());
            }
            Err(BucketError::Quorum { name, value, limit_name, limit, least })
        };
        within("r", self.r, "n", n, 1)?;
        within("w", self.w, "n", n, 1)?;
        within("dw", self.dw, "w", self.w, 0)?;
        within("pr", self.pr, "r", self.r, 0)?;
        within("pw", self.pw, "w", self.w, 0)
    }
}

/// The properties of all buckets, computed from the membership history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Buckets {
    /// The buckets that have been set.
    set: BTreeMap<String, BucketProperties>,
    /// The properties of all other buckets.
    default: BucketProperties,
    /// The quorums that operators have chosen in the buckets of `set`.
    chosen_quorums: BTreeMap<String, ChosenQuorums>,
    /// The default lifetimes, in milliseconds.
    ttls_ms: BTreeMap<String, u64>,
    /// The buckets whose `delete_wins` was ever set, and its present value.
    delete_wins: BTreeMap<String, bool>,
    /// The buckets whose maps have one life.
    one_life: BTreeSet<String>,
    /// The buckets in which each region decides alone.
    local_decisions: BTreeSet<String>,
    /// The quotas, in bytes.
    quotas: BTreeMap<String, u64>,
    /// The named quorums.
    quorums: BTreeMap<String, Quorum>,
    /// The buckets of `set` whose latest change has dropped them.
    dropped: BTreeSet<String>,
    /// For each bucket, the kinds of the entries that have named it since it was last dropped.
    chosen: BTreeMap<String, BTreeSet<u16>>,
}

impl Buckets {
    /// Applies the bucket changes of `membership` in the order of the history. Skips changes that
    /// this version cannot read.
    pub fn fold(membership: &Membership) -> Buckets {
        let level = Features::of_entries(membership.other_entries()).level();
        let has_regions = !membership.regions().is_empty();
        let replicas = membership.ring().members().len().min(membership.replicas().into());
        let quorum = default_quorum(level, has_regions, replicas);
        let default = BucketProperties { r: quorum, w: quorum, dw: quorum, ..Default::default() };
        let mut buckets = Buckets { default, ..Buckets::default() };
        let mut n = membership.founding().map_or(membership.replicas(), |it| it.replicas);
        for entry in membership.other_entries() {
            if let Change::Other { kind: BUCKET_CHANGE_KIND, payload } = entry.change()
                && let Ok(change) = BucketChange::from_payload(payload)
            {
                buckets.apply(&change);
                if change == BucketChange::dropping(&*change.bucket, n) {
                    // The defaults must not stay capped when n rises.
                    buckets.apply(&BucketChange::dropping(&*change.bucket, u8::MAX));
                    buckets.chosen.remove(&change.bucket);
                    buckets.dropped.insert(change.bucket);
                } else {
                    buckets.dropped.remove(&change.bucket);
                }
            } else if let Some(Layout::Replicas(replicas)) = Layout::of(entry.change()) {
                n = replicas;
            } else if let Change::Other { kind: BUCKET_QUORUM_KIND, payload } = entry.change()
                && let Ok(change) = BucketQuorum::from_payload(payload)
            {
                buckets.choose(&change.bucket, BUCKET_QUORUM_KIND);
                match change.quorum {
                    default if default == buckets.quorum("") && !change.bucket.is_empty() => {
                        buckets.quorums.remove(&change.bucket)
                    }
                    quorum => buckets.quorums.insert(change.bucket, quorum),
                };
            } else if let Change::Other { kind: BUCKET_TTL_KIND, payload } = entry.change()
                && let Ok(BucketTtl { bucket, ttl_ms }) = BucketTtl::from_payload(payload)
            {
                buckets.choose(&bucket, BUCKET_TTL_KIND);
                match ttl_ms {
                    Some(ttl_ms) => buckets.ttls_ms.insert(bucket, ttl_ms),
                    None => buckets.ttls_ms.remove(&bucket),
                };
            } else if let Some((flag, bucket, value)) = BucketFlag::set_by(entry.change()) {
                buckets.set_flag(flag, bucket, value);
            } else if let Change::Other { kind: BUCKET_QUOTA_KIND, payload } = entry.change()
                && let Ok(change) = BucketQuota::from_payload(payload)
            {
                buckets.choose(&change.bucket, BUCKET_QUOTA_KIND);
                match change.quota_bytes.filter(|bytes| *bytes > 0) {
                    Some(bytes) => buckets.quotas.insert(change.bucket, bytes),
                    None => buckets.quotas.remove(&change.bucket),
                };
            }
        }
        buckets
    }

    fn set_flag(&mut self, flag: BucketFlag, bucket: String, value: bool) {
        self.choose(&bucket, flag.kind());
        let with_flag = match flag {
            BucketFlag::DeleteWins => {
                self.delete_wins.insert(bucket, value);
                return;
            }
            BucketFlag::OneLife => &mut self.one_life,
            BucketFlag::LocalDecisions => &mut self.local_decisions,
        };
        if value {
            with_flag.insert(bucket);
        } else {
            with_flag.remove(&bucket);
        }
    }

    fn choose(&mut self, bucket: &str, kind: u16) {
        self.chosen.entry(bucket.into()).or_default().insert(kind);
    }

    /// Whether an operator has chosen the property with this kind of entry, such as
    /// [`BUCKET_TTL_KIND`], even if the choice was its default. In a bucket that
    /// [is set](Buckets::is_set), all properties count as chosen.
    pub fn is_chosen(&self, bucket: &str, kind: u16) -> bool {
        self.is_set(bucket) || self.chosen.get(bucket).is_some_and(|kinds| kinds.contains(&kind))
    }

    /// The lifetime of values whose put names none, in milliseconds. [`BucketTtl`] sets it.
    pub fn ttl_ms(&self, bucket: &str) -> Option<u64> {
        self.ttls_ms.get(bucket).copied()
    }

    /// The buckets with a [default lifetime](Buckets::ttl_ms), sorted by name.
    pub fn ttls_ms(&self) -> impl Iterator<Item = (&str, u64)> {
        self.ttls_ms.iter().map(|(name, ttl_ms)| (name.as_str(), *ttl_ms))
    }

    /// The limit for the bytes of `bucket`, which is never 0. [`BucketQuota`] sets it.
    pub fn quota_bytes(&self, bucket: &str) -> Option<u64> {
        self.quotas.get(bucket).copied()
    }

    /// The buckets with a [quota](Buckets::quota_bytes), sorted by name.
    pub fn quotas(&self) -> impl Iterator<Item = (&str, u64)> {
        self.quotas.iter().map(|(name, bytes)| (name.as_str(), *bytes))
    }

    /// The quorum of requests that name none. [`BucketQuorum`] sets it.
    pub fn quorum(&self, bucket: &str) -> Quorum {
        self.quorums.get(bucket).or_else(|| self.quorums.get("")).copied().unwrap_or_default()
    }

    /// The buckets with a [named quorum](Buckets::quorum), sorted by name. In a cluster of
    /// `dyn dev --regions`, the empty name has the quorum of all other buckets.
    pub fn quorums(&self) -> impl Iterator<Item = (&str, Quorum)> {
        self.quorums.iter().map(|(name, quorum)| (name.as_str(), *quorum))
    }

    /// Whether a delete in `bucket` wins over concurrent writes.
    /// [`BucketDeleteWins`](crate::BucketDeleteWins) sets it.
    pub fn delete_wins(&self, bucket: &str) -> bool {
        // Two nodes may have accepted both properties at the same time.
        self.delete_wins.get(bucket) == Some(&true) && self.get(bucket).conflict != Conflict::Lww
    }

    /// The buckets with [`delete_wins`](Buckets::delete_wins), sorted by name.
    pub fn with_delete_wins(&self) -> impl Iterator<Item = &str> {
        self.delete_wins.keys().map(String::as_str).filter(|name| self.delete_wins(name))
    }

    /// Whether a map in `bucket` has one expiry, and stays deleted.
    /// [`BucketOneLife`](crate::BucketOneLife) sets it.
    pub fn one_life(&self, bucket: &str) -> bool {
        self.one_life.contains(bucket)
    }

    /// The buckets with [`one_life`](Buckets::one_life), sorted by name.
    pub fn with_one_life(&self) -> impl Iterator<Item = &str> {
        self.one_life.iter().map(String::as_str)
    }

    /// Whether each region decides the conditional writes of `bucket` alone, if the cluster has
    /// regions. [`BucketLocalDecisions`](crate::BucketLocalDecisions) sets it.
    pub fn local_decisions(&self, bucket: &str) -> bool {
        self.local_decisions.contains(bucket)
    }

    /// The buckets with [`local_decisions`](Buckets::local_decisions), sorted by name.
    pub fn with_local_decisions(&self) -> impl Iterator<Item = &str> {
        self.local_decisions.iter().map(String::as_str)
    }

    /// Whether `flag` is true in `bucket`.
    pub fn has_flag(&self, bucket: &str, flag: BucketFlag) -> bool {
        match flag {
            BucketFlag::DeleteWins => self.delete_wins(bucket),
            BucketFlag::OneLife => self.one_life(bucket),
            BucketFlag::LocalDecisions => self.local_decisions(bucket),
        }
    }

    /// Whether keys of `bucket` may have [`Lives`](crate::Lives): its `delete_wins` was ever set.
    pub fn has_lives(&self, bucket: &str) -> bool {
        self.delete_wins.contains_key(bucket)
    }

    fn apply(&mut self, change: &BucketChange) {
        let first = !self.set.contains_key(&change.bucket);
        let properties = self.set.entry(change.bucket.clone()).or_default();
        change.apply(properties, first);
        let chosen = self.chosen_quorums.entry(change.bucket.clone()).or_default();
        *chosen = chosen.after(change);
        // A default falls with n, but a chosen `pr`, `pw` or `dw` must stay valid.
        let least_w = properties.pw.max(chosen.dw.unwrap_or(0));
        properties.r = chosen.r.unwrap_or(self.default.r.max(properties.pr));
        properties.w = chosen.w.unwrap_or(self.default.w.max(least_w));
        properties.dw = chosen.dw.unwrap_or(properties.w);
    }

    /// The `r`, `w` and `dw` that an operator has chosen for `bucket`.
    pub fn chosen_quorums(&self, bucket: &str) -> ChosenQuorums {
        self.chosen_quorums.get(bucket).copied().unwrap_or_default()
    }

    /// The properties of `bucket`. Every bucket exists; the defaults apply unless it was set.
    pub fn get(&self, bucket: &str) -> &BucketProperties {
        self.set.get(bucket).unwrap_or(&self.default)
    }

    /// Whether `bucket` has been set, and not [dropped](BucketChange::dropping) since.
    pub fn is_set(&self, bucket: &str) -> bool {
        self.set.contains_key(bucket) && !self.dropped.contains(bucket)
    }

    /// The buckets that have been set, sorted by name. Includes dropped ones: they keep `conflict`.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &BucketProperties)> {
        self.set.iter().map(|(name, properties)| (name.as_str(), properties))
    }

    /// The properties that a bucket would have after `change`, in a cluster with `n` replicas.
    ///
    /// # Errors
    /// [`BucketError`] if the change is invalid.
    pub fn preview(&self, change: &BucketChange, n: u8) -> Result<BucketProperties, BucketError> {
        check_bucket_name(&change.bucket)?;
        change.check_sizes()?;
        let mut after = self.clone();
        after.apply(change);
        let properties = after.get(&change.bucket).clone();
        match change.conflict {
            Some(Conflict::Lww) if self.delete_wins(&change.bucket) => {
                Err(BucketError::DeleteWinsInLww { bucket: change.bucket.clone() })
            }
            Some(wanted) if wanted != properties.conflict => Err(BucketError::ConflictFixed {
                bucket: change.bucket.clone(),
                current: properties.conflict,
                wanted,
            }),
            _ => {
                // The defaults may exceed the n of a small cluster, and so may earlier values after
                // n has fallen. Only the values of this change must fit.
                let mut capped = self.get(&change.bucket).capped(n);
                change.apply(&mut capped, false);
                if after.chosen_quorums(&change.bucket).dw.is_none() {
                    capped.dw = capped.w;
                }
                capped.check(n).map(|()| properties)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_keys_and_values_are_capped() {
        for (property, most, wanted) in [
            ("key_bytes_max", KEY_BYTES_MAX, KEY_BYTES_WANTED),
            ("value_bytes_max", VALUE_BYTES_MAX, VALUE_BYTES_WANTED),
        ] {
            assert!(wanted.contains(&most.to_string()));
            let mut change = BucketChange::new("b");
            change.set(property, &most.to_string()).unwrap();
            assert!(Buckets::default().preview(&change, 3).is_ok());

            let value = (most + 1).to_string();
            let refused =
                Err(BucketError::Value { property: property.into(), value: value.clone(), wanted });
            let before = change.clone();
            assert_eq!((change.set(property, &value), &change), (refused.clone(), &before));
            // A change from the wire has not passed through `set`.
            match property {
                "key_bytes_max" => change.key_bytes_max = Some(most + 1),
                _ => change.value_bytes_max = Some(most + 1),
            }
            assert_eq!(Buckets::default().preview(&change, 3).map(drop), refused);
            let mut buckets = Buckets::default();
            buckets.apply(&change);
            let folded = buckets.get("b");
            assert!(
                folded.key_bytes_max <= KEY_BYTES_MAX && folded.value_bytes_max <= VALUE_BYTES_MAX
            );
        }
    }

    #[test]
    fn unknown_property_cannot_be_proposed() {
        let change = BucketChange { require_context: Some(true), ..BucketChange::new("b") };
        let with = |surplus: Option<u8>| {
            let mut payload = [to_cbor(&change), to_cbor(&surplus)].concat();
            payload[0] += 1;
            payload
        };
        assert_eq!(BucketChange::from_proposal(&with(None)).as_ref(), Ok(&change));
        assert_eq!(BucketChange::from_payload(&with(Some(5))).as_ref(), Ok(&change));
        let refused = BucketChange::from_proposal(&with(Some(5)));
        assert!(matches!(refused, Err(DecodeError::Newer { .. })), "{refused:?}");
    }
}
