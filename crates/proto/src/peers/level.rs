//! The levels of the protocol: which one a node knows, and which one a cluster has enabled.
//!
//! Each level adds one feature, which all members must know before any of them uses it. Nodes
//! announce their level by gossip. Enabled features are entries of the membership history, for
//! ever. So a node that was down, or comes back with an older version, learns of them.
//!
//! A release adds at most one level. The next release raises [`Level::FLOOR`] to that level, and
//! deletes the code that asks for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use dynkv_ring::{Change, Entry, History};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    DecodeError,
    array::array,
    frame::{from_cbor, to_cbor},
    peers::release::{OLDEST_PEER, VERSION},
};

/// The kind of the history entries that enable features.
pub const FEATURE_CHANGE_KIND: u16 = Change::FIRST_OTHER_KIND + 1;

/// The features of the levels from 1 on. Each has the name and the version that histories store,
/// and a description.
const FEATURES: [(&str, &str, &str); 12] = [
    ("moving", "0.1.0", "members may join, leave and change in a way that moves data"),
    ("data", "0.1.2", "expiry, conditions, maps and sets, emptying and watching"),
    ("revocation", "0.1.2", "certificates and tokens may be revoked"),
    ("delete_wins", "0.1.3", "buckets may let a delete win over concurrent writes"),
    ("counters", "0.1.3", "counters, touch, lifetimes of maps, and maps that never fill up"),
    ("resilience", "0.1.3", "conditions and the freeing of space go on with a member down"),
    ("long_history", "0.1.4", "a change of the cluster does not rewrite the stored history"),
    ("regions", "0.1.4", "changes of n, regions, and the quorums majority, local and remote"),
    ("keepers", "0.1.4", "a large cluster collects garbage while some hosts are down"),
    ("sums", "0.1.5", "counters do not grow with the restarts of nodes"),
    ("one_life", "0.1.6", "buckets may give a map one expiry, and let its delete win"),
    ("safety", "0.2.0", "no repeated put undoes a delete, and default quorums are majorities"),
];

/// A level of the protocol. It includes the features with its number and with all lower numbers.
///
/// Messages contain it as the list of these numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "BTreeSet<u16>", into = "BTreeSet<u16>")]
pub struct Level(pub u16);

impl Level {
    /// The level that every cluster must have enabled. No code asks for this level or a lower one.
    pub const FLOOR: Level = Level(11);

    /// From this level on, a repeated put stores a mark, a write may ask for a life, and the
    /// defaults of `r` and `w` are majorities.
    pub const SAFETY: Level = Level(12);

    /// The highest level that this version knows.
    pub const LATEST: Level = Level(FEATURES.len() as u16);

    /// The numbers of its features, sorted.
    pub fn numbers(self) -> impl Iterator<Item = u16> {
        1..=self.0
    }

    /// Its features, as far as this version knows them.
    pub fn features(self) -> impl Iterator<Item = Feature> {
        self.numbers().zip(FEATURES).map(|(number, (name, since, _))| Feature {
            number,
            name: name.into(),
            since: since.into(),
        })
    }
}

/// The highest level whose features are all among the numbers.
impl From<BTreeSet<u16>> for Level {
    fn from(numbers: BTreeSet<u16>) -> Level {
        let without_gap = (1..=u16::MAX).take_while(|number| numbers.contains(number));
        Level(without_gap.last().unwrap_or(0))
    }
}

impl From<Level> for BTreeSet<u16> {
    fn from(level: Level) -> BTreeSet<u16> {
        level.numbers().collect()
    }
}

array! {
    /// What one level adds to the protocol. An entry of the history with these fields enables it.
    ///
    /// The name and the version let a node that does not know the feature tell its operator what is
    /// missing.
    exhaustive pub Feature {
        /// The number of its level.
        number: u16,
        /// Its name in commands and messages.
        name: String,
        /// The first version of dynkv that knows it.
        since: String,
    }
}

impl Feature {
    /// All features that this version knows, sorted by number.
    pub fn known() -> impl Iterator<Item = Feature> {
        Level::LATEST.features()
    }

    /// The feature with this number; `None` if only a later version knows it.
    pub fn from_number(number: u16) -> Option<Feature> {
        Feature::known().find(|feature| feature.number == number)
    }

    /// The level that adds the feature.
    pub fn level(&self) -> Level {
        Level(self.number)
    }

    /// What the feature allows, in one line; empty if only a later version knows it.
    pub fn description(&self) -> &'static str {
        let row = FEATURES.iter().find(|(name, ..)| *name == self.name);
        row.map_or("", |(.., description)| description)
    }

    /// The change of the membership history that enables the feature.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: FEATURE_CHANGE_KIND, payload: to_cbor(self) }
    }

    /// The feature that `change` enables; `None` for any other change, and for an unreadable one.
    pub fn enabled_by(change: &Change) -> Option<Feature> {
        let Change::Other { kind: FEATURE_CHANGE_KIND, payload } = change else { return None };
        Feature::from_payload(payload).ok()
    }

    /// Decodes the payload of a history entry of kind [`FEATURE_CHANGE_KIND`].
    ///
    /// # Errors
    /// [`DecodeError::Header`].
    pub fn from_payload(payload: &[u8]) -> Result<Feature, DecodeError> {
        from_cbor(payload)
    }
}

/// `flying (from dynkv 9.0.0 on)`
impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (from dynkv {} on)", self.name, self.since)
    }
}

/// This version knows no feature of this name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "this version knows no feature '{name}': use one of {}",
    FEATURES.map(|(name, ..)| name).join(", ")
)]
pub struct UnknownFeature {
    /// The unknown name.
    pub name: String,
}

impl FromStr for Feature {
    type Err = UnknownFeature;
    fn from_str(name: &str) -> Result<Feature, UnknownFeature> {
        let found = Feature::known().find(|feature| feature.name == name);
        found.ok_or_else(|| UnknownFeature { name: name.into() })
    }
}

/// The features that a cluster has enabled, computed from its membership history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features {
    enabled: BTreeMap<u16, Feature>,
    level: Level,
}

impl Features {
    /// Collects the features that `history` enables. Skips entries that cannot be read.
    pub fn fold(history: &History) -> Features {
        Features::of_entries(history.entries())
    }

    pub(crate) fn of_entries<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Features {
        let mut enabled = BTreeMap::new();
        for entry in entries {
            if let Some(feature) = Feature::enabled_by(entry.change()) {
                enabled.entry(feature.number).or_insert(feature);
            }
        }
        let level = BTreeSet::from_iter(enabled.keys().copied()).into();
        Features { enabled, level }
    }

    /// The level of the cluster.
    pub fn level(&self) -> Level {
        self.level
    }

    /// The enabled features, sorted by number. Can include features that this version does not
    /// know.
    pub fn iter(&self) -> impl Iterator<Item = &Feature> {
        self.enabled.values()
    }

    /// The enabled features above `known`. A node of that level must not serve if there are any.
    pub fn above(&self, known: Level) -> impl Iterator<Item = &Feature> {
        self.iter().filter(move |feature| feature.level() > known)
    }

    /// The features up to [`Level::FLOOR`] that are not enabled.
    pub fn missing(&self) -> impl Iterator<Item = Feature> {
        Level::FLOOR.features().filter(|feature| !self.enabled.contains_key(&feature.number))
    }

    /// Checks that this version can work with a founded cluster that has these features.
    ///
    /// # Errors
    /// [`BelowFloor`].
    pub fn check_floor(&self) -> Result<(), BelowFloor> {
        let missing = Vec::from_iter(self.missing().map(|feature| feature.name));
        if missing.is_empty() { Ok(()) } else { Err(BelowFloor { missing }) }
    }
}

/// A cluster has not enabled all features up to [`Level::FLOOR`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "dynkv {VERSION} {}: {}. Either run dynkv {OLDEST_PEER} on all nodes, and enable each with its `dyn cluster enable`. Or stop all nodes, and run `dyn node migrate` for each, which cannot be undone",
    Self::CAUSE,
    missing.join(", ")
)]
pub struct BelowFloor {
    /// The names of the features that are not enabled.
    pub missing: Vec<String>,
}

impl BelowFloor {
    /// The words by which its message can be recognised.
    pub const CAUSE: &str = "needs features that are not enabled";
}

#[cfg(test)]
mod tests {
    use super::*;

    fn features(changes: impl IntoIterator<Item = Change>) -> Features {
        let mut history = History::new();
        for (time, change) in (1..).zip(changes) {
            history.insert(Entry::new(time, "n1".parse().unwrap(), change).unwrap()).unwrap();
        }
        Features::fold(&history)
    }

    #[test]
    fn numbers_and_names_identify_features() {
        for feature in Feature::known() {
            assert_eq!(Feature::from_number(feature.number).as_ref(), Some(&feature));
            assert!(!feature.description().is_empty());
            assert_eq!(feature.name.parse(), Ok(feature));
        }
        let error = "mooving".parse::<Feature>().unwrap_err();
        assert!(error.to_string().contains("'mooving': use one of moving"), "{error}");
    }

    #[test]
    fn level_is_sent_as_its_numbers() {
        assert_eq!(to_cbor(&Level(3)), to_cbor(&[1, 2, 3]));
        for (numbers, level) in [(&[][..], 0), (&[1, 2, 3], 3), (&[1, 3], 1), (&[2], 0)] {
            assert_eq!(from_cbor(&to_cbor(&numbers)), Ok(Level(level)));
        }
    }

    #[test]
    fn unknown_enabled_features_are_listed() {
        let later = Feature { number: 900, name: "flying".into(), since: "9.0.0".into() };
        let garbage = Change::Other { kind: FEATURE_CHANGE_KIND, payload: vec![0xff] };
        let other = Change::Other { kind: 300, payload: to_cbor(&later) };
        assert_eq!(features([garbage.clone(), other]), Features::default());

        let first = Feature::from_number(1).unwrap().to_change();
        let on = features([first.clone(), later.to_change(), garbage, first]);
        assert_eq!(on.level(), Level(1));
        assert_eq!(Vec::from_iter(on.iter().map(|feature| feature.number)), [1, 900]);
        assert_eq!(Vec::from_iter(on.above(Level::LATEST)), [&later]);
        assert_eq!(on.above(Level(0)).count(), 2);
        assert_eq!(later.to_string(), "flying (from dynkv 9.0.0 on)");
    }

    #[test]
    fn each_missing_feature_is_below_the_floor() {
        assert_eq!(
            features(Level::FLOOR.features().map(|it| it.to_change())).check_floor(),
            Ok(())
        );
        for off in Level::FLOOR.features() {
            let on = Level::FLOOR.features().filter(|it| *it != off).map(|it| it.to_change());
            assert_eq!(features(on).check_floor(), Err(BelowFloor { missing: vec![off.name] }));
        }
    }
}
