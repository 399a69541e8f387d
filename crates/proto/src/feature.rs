//! Protocol features: which ones this version knows, and which ones a cluster has enabled.
//!
//! Nodes announce by gossip which features they know. Enabled features are entries of the
//! membership history, for ever. So a node that was down, or comes back with an older version,
//! learns of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use dynkv_ring::{Change, Layout, Membership, NodeId, Plan};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    DecodeError,
    array::array,
    frame::{from_cbor, to_cbor},
    kinds,
};

/// The kind of the history entries that enable features.
pub const FEATURE_CHANGE_KIND: u16 = Change::FIRST_OTHER_KIND + 1;

/// A change of the protocol that all members must know before any of them uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Feature {
    /// Reconfiguration: changes of members that move partitions to other nodes.
    Moving,
    /// Expiry, conditions, maps and sets, emptying and watching.
    Data,
    /// Certificates and tokens can be withdrawn.
    Revocation,
    /// Buckets in which a delete wins over concurrent writes.
    DeleteWins,
    /// Counters, touches, lifetimes of maps, and changes of maps without an id.
    Counters,
    /// Conditional writes change their leader at once, each replica frees expired values, and
    /// buckets can have quotas.
    Resilience,
    /// A node stores only the new entries of the history, instead of all of it for each change.
    LongHistory,
    /// Changes of n, regions, and named quorums. It requires all earlier features.
    Regions,
    /// With more than nine hosts, only a few nodes may hold each partition, and garbage collection
    /// asks only them. It requires all earlier features.
    Keepers,
    /// The tallies that restarts leave in a counter are joined. It requires [`Feature::Counters`]
    /// and [`Feature::Resilience`].
    Sums,
    /// Buckets whose maps have one expiry, and stay deleted. It requires [`Feature::Counters`].
    OneLife,
}

impl Feature {
    /// The features of dynkv 0.1.0. The length is part of the type, so it cannot grow.
    #[deprecated(note = "use `Feature::known`, which has all features")]
    pub const ALL: [Feature; 1] = [Feature::Moving];

    /// All features that this version knows, sorted by number.
    pub fn known() -> impl Iterator<Item = Feature> + Clone {
        [
            Feature::Moving,
            Feature::Data,
            Feature::Revocation,
            Feature::DeleteWins,
            Feature::Counters,
            Feature::Resilience,
            Feature::LongHistory,
            Feature::Regions,
            Feature::Keepers,
            Feature::Sums,
            Feature::OneLife,
        ]
        .into_iter()
    }

    /// The number of the feature on the wire. Numbers are never reused.
    pub const fn number(self) -> u16 {
        match self {
            Feature::Moving => 1,
            Feature::Data => 2,
            Feature::Revocation => 3,
            Feature::DeleteWins => 4,
            Feature::Counters => 5,
            Feature::Resilience => 6,
            Feature::LongHistory => 7,
            Feature::Regions => 8,
            Feature::Keepers => 9,
            Feature::Sums => 10,
            Feature::OneLife => 11,
        }
    }

    /// The name of the feature in commands and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Feature::Moving => "moving",
            Feature::Data => "data",
            Feature::Revocation => "revocation",
            Feature::DeleteWins => "delete_wins",
            Feature::Counters => "counters",
            Feature::Resilience => "resilience",
            Feature::LongHistory => "long_history",
            Feature::Regions => "regions",
            Feature::Keepers => "keepers",
            Feature::Sums => "sums",
            Feature::OneLife => "one_life",
        }
    }

    /// What the feature allows, in one line.
    pub const fn description(self) -> &'static str {
        match self {
            Feature::Moving => "members may join, leave and change in a way that moves data",
            Feature::Data => "expiry, conditions, maps and sets, emptying and watching",
            Feature::Revocation => "certificates and tokens may be revoked",
            Feature::DeleteWins => "buckets may let a delete win over concurrent writes",
            Feature::Counters => "counters, touch, lifetimes of maps, and maps that never fill up",
            Feature::Resilience => "conditions and the freeing of space go on with a member down",
            Feature::LongHistory => "a change of the cluster does not rewrite the stored history",
            Feature::Regions => "changes of n, regions, and the quorums majority, local and remote",
            Feature::Keepers => "a large cluster collects garbage while some hosts are down",
            Feature::Sums => "counters do not grow with the restarts of nodes",
            Feature::OneLife => "buckets may give a map one expiry, and let its delete win",
        }
    }

    /// The first version of dynkv that knows the feature.
    pub const fn since(self) -> &'static str {
        match self {
            Feature::Moving => "0.1.0",
            Feature::Data => "0.1.2",
            Feature::Revocation => "0.1.2",
            Feature::DeleteWins | Feature::Counters | Feature::Resilience => "0.1.3",
            Feature::LongHistory | Feature::Regions | Feature::Keepers => "0.1.4",
            Feature::Sums => "0.1.5",
            Feature::OneLife => "0.1.6",
        }
    }

    /// The feature with this number; `None` if only a later version knows it.
    pub fn from_number(number: u16) -> Option<Feature> {
        Feature::known().find(|feature| feature.number() == number)
    }

    /// The feature that requests of this kind need, if any. They are only sent to nodes that have
    /// announced the feature.
    pub const fn of_kind(kind: u16) -> Option<Feature> {
        match kind {
            kinds::RECONFIG_PREPARE..=kinds::RECONFIG_READY => Some(Feature::Moving),
            kinds::PROMISE | kinds::PROMISED_PUT => Some(Feature::Resilience),
            kinds::PUT_WITH | kinds::CHANGE_MAP | kinds::CLOCK => Some(Feature::Data),
            kinds::LIST_ALL | kinds::RESTORE => Some(Feature::Data),
            kinds::GC_CLOCK | kinds::GC_DROP_BEFORE => Some(Feature::Data),
            kinds::REFILL..=kinds::GC_OFFER => Some(Feature::Resilience),
            kinds::LIST_MANY | kinds::REPLICA_LIST_MANY => Some(Feature::Resilience),
            kinds::WATCH_START | kinds::WATCH_POLL => Some(Feature::Data),
            kinds::EDIT_MAP | kinds::TOUCH => Some(Feature::Counters),
            kinds::ENROL..=kinds::GC_ASK_KEEPER => Some(Feature::Keepers),
            kinds::SCOPED => Some(Feature::Regions),
            _ => None,
        }
    }

    /// The change of the membership history that enables the feature.
    pub fn to_change(self) -> Change {
        FeatureChange::from(self).to_change()
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// This version knows no feature of this name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("this version knows no feature '{name}': use one of {}", Feature::known().map(Feature::name).collect::<Vec<_>>().join(", "))]
pub struct UnknownFeature {
    /// The unknown name.
    pub name: String,
}

impl FromStr for Feature {
    type Err = UnknownFeature;
    fn from_str(name: &str) -> Result<Feature, UnknownFeature> {
        let found = Feature::known().find(|feature| feature.name() == name);
        found.ok_or_else(|| UnknownFeature { name: name.into() })
    }
}

/// The features that a node announces, by number. Can include features that this version does not
/// know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureSet(BTreeSet<u16>);

impl FeatureSet {
    /// All features that this version knows.
    pub fn known() -> FeatureSet {
        Feature::known().collect()
    }

    /// Whether the set contains no feature.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the set contains `feature`.
    pub fn contains(&self, feature: Feature) -> bool {
        self.0.contains(&feature.number())
    }

    /// The numbers of the features, sorted.
    pub fn numbers(&self) -> impl Iterator<Item = u16> {
        self.0.iter().copied()
    }
}

impl FromIterator<Feature> for FeatureSet {
    fn from_iter<I: IntoIterator<Item = Feature>>(features: I) -> FeatureSet {
        FeatureSet(features.into_iter().map(Feature::number).collect())
    }
}

array! {
    /// A history entry that enables a feature.
    ///
    /// It contains the name and the version, so that a node that does not know the feature can tell
    /// its operator what is missing.
    exhaustive pub FeatureChange {
        /// See [`Feature::number`].
        number: u16,
        /// See [`Feature::name`].
        name: String,
        /// See [`Feature::since`].
        since: String,
    }
}

impl From<Feature> for FeatureChange {
    fn from(feature: Feature) -> FeatureChange {
        FeatureChange {
            number: feature.number(),
            name: feature.name().into(),
            since: feature.since().into(),
        }
    }
}

impl FeatureChange {
    /// The change of the membership history that enables the feature.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: FEATURE_CHANGE_KIND, payload: to_cbor(self) }
    }

    /// Decodes the payload of a history entry of kind [`FEATURE_CHANGE_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<FeatureChange, DecodeError> {
        from_cbor(payload)
    }

    /// The feature, if this version knows it.
    pub fn feature(&self) -> Option<Feature> {
        Feature::from_number(self.number)
    }
}

/// `moving (from dynkv 0.1.0 on)`
impl fmt::Display for FeatureChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (from dynkv {} on)", self.name, self.since)
    }
}

/// The features that a cluster has enabled, computed from its membership history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features {
    enabled: BTreeMap<u16, FeatureChange>,
}

impl Features {
    /// Collects the features that `membership` enables. Skips entries that cannot be read.
    pub fn fold(membership: &Membership) -> Features {
        let mut features = Features::default();
        for entry in membership.other_entries() {
            if let Change::Other { kind: FEATURE_CHANGE_KIND, payload } = entry.change()
                && let Ok(change) = FeatureChange::from_payload(payload)
            {
                features.enabled.entry(change.number).or_insert(change);
            }
        }
        features
    }

    /// Whether `feature` is enabled.
    pub fn is_enabled(&self, feature: Feature) -> bool {
        self.enabled.contains_key(&feature.number())
    }

    /// The enabled features, sorted by number. Can include features that this version does not
    /// know.
    pub fn iter(&self) -> impl Iterator<Item = &FeatureChange> {
        self.enabled.values()
    }

    /// The enabled features that are not in `known`. A node that knows only `known` must not serve
    /// if there are any.
    pub fn unknown_to(&self, known: &FeatureSet) -> impl Iterator<Item = &FeatureChange> {
        self.iter().filter(|change| !known.0.contains(&change.number))
    }

    /// Checks whether all features that `plan` needs are enabled.
    ///
    /// # Errors
    /// [`FeatureDisabled`] if [`Feature::Moving`] is disabled, unless every member stores every
    /// partition both before and after the plan. A [`Layout`] needs [`Feature::Regions`].
    ///
    /// It does not matter whether this plan moves data: two plans that move none by themselves may
    /// do so together if two nodes accept them at the same time.
    pub fn check(&self, plan: &Plan) -> Result<(), FeatureDisabled> {
        let has_layout = plan.changes().iter().any(|change| Layout::of(change).is_some());
        if has_layout && !self.is_enabled(Feature::Regions) {
            return Err(FeatureDisabled { feature: Feature::Regions });
        }
        let on_the_ring = |membership: &Membership| -> BTreeSet<NodeId> {
            membership.ring().members().map(|member| member.id).collect()
        };
        let before = on_the_ring(plan.before());
        let keeps_all = before.len() <= usize::from(plan.before().replicas())
            && before == on_the_ring(plan.after());
        match keeps_all || self.is_enabled(Feature::Moving) {
            true => Ok(()),
            false => Err(FeatureDisabled { feature: Feature::Moving }),
        }
    }
}

/// A change needs a feature that is not enabled. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "this needs the feature '{feature}', which is not enabled: run `dyn cluster enable {feature}` once all nodes know it (see `dyn cluster features`)"
)]
pub struct FeatureDisabled {
    /// The missing feature.
    pub feature: Feature,
}

#[cfg(test)]
mod tests {
    use dynkv_ring::{Entry, Founding, FoundingId, History, Member, PartitionCount};

    use super::*;

    fn history(changes: impl IntoIterator<Item = Change>) -> History {
        history_of(&["n1", "n2", "n3", "n4"], changes)
    }

    fn history_of(members: &[&str], changes: impl IntoIterator<Item = Change>) -> History {
        let id = |text: &str| text.parse().expect("a good id");
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(16).expect("a power of two"),
            replicas: 3,
            members: members.iter().map(|node| Member::new(id(node))).collect(),
        };
        let mut history = History::new();
        for (time, change) in (1..).zip([Change::Create(founding)].into_iter().chain(changes)) {
            let entry = Entry::new(time, id("n1"), change).expect("a good change");
            history.insert(entry).expect("room");
        }
        history
    }

    fn features(changes: impl IntoIterator<Item = Change>) -> Features {
        Features::fold(&Membership::fold(&history(changes)))
    }

    #[test]
    fn numbers_and_names_identify_features() {
        for feature in Feature::known() {
            assert_eq!(Feature::from_number(feature.number()), Some(feature));
            assert_eq!(feature.name().parse(), Ok(feature));
            assert!(FeatureSet::known().contains(feature));
        }
        assert_eq!(FeatureSet::known().numbers().count(), Feature::known().count());
        let error = "mooving".parse::<Feature>().unwrap_err();
        assert!(error.to_string().contains("'mooving': use one of moving"), "{error}");
    }

    #[test]
    fn unknown_enabled_features_are_listed() {
        let later = FeatureChange { number: 900, name: "flying".into(), since: "9.0.0".into() };
        let garbage = Change::Other { kind: FEATURE_CHANGE_KIND, payload: vec![0xff] };
        let other = Change::Other { kind: 300, payload: to_cbor(&later) };
        let none = features([garbage.clone(), other]);
        assert_eq!((none.iter().count(), none.is_enabled(Feature::Moving)), (0, false));

        let moving = Feature::Moving.to_change();
        let on = features([moving.clone(), later.to_change(), garbage, moving]);
        assert!(on.is_enabled(Feature::Moving));
        assert_eq!(on.iter().map(|change| change.number).collect::<Vec<_>>(), [1, 900]);
        assert_eq!(on.unknown_to(&FeatureSet::known()).collect::<Vec<_>>(), [&later]);
        assert_eq!(on.unknown_to(&FeatureSet::default()).count(), 2);
        assert_eq!(
            (later.feature(), later.to_string().as_str()),
            (None, "flying (from dynkv 9.0.0 on)")
        );
    }

    #[test]
    fn changes_that_can_move_data_need_the_feature() {
        let (four, three) = (history([]), history_of(&["n1", "n2", "n3"], []));
        let plan = |history: &History, change: Change| {
            Plan::new(history, [change]).expect("a possible change")
        };
        let node = |text: &str| text.parse().expect("a good id");
        let (off, on) = (features([]), features([Feature::Moving.to_change()]));
        let refused = Err(FeatureDisabled { feature: Feature::Moving });
        let place = Change::Place { node: node("n1"), zone: String::new(), host: "rack".into() };
        let weight = Change::Weight { node: node("n1"), weight: 100 };
        for change in [
            Change::Join(Member::new(node("n5"))),
            Change::Leave(node("n1")),
            Change::Remove(node("n1")),
            Change::Replace { old: node("n1"), new: Member::new(node("n5")) },
            weight.clone(),
            // It moves nothing by itself, but could together with another change.
            place.clone(),
        ] {
            let plan = plan(&four, change);
            assert_eq!((off.check(&plan), on.check(&plan)), (refused, Ok(())));
        }
        assert_eq!(off.check(&plan(&three, Change::Join(Member::new(node("n5"))))), refused);
        // If every member stores every partition, no data can move.
        assert_eq!(off.check(&plan(&three, weight)), Ok(()));
        assert_eq!(off.check(&plan(&three, place)), Ok(()));
    }
}
