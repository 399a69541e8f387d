//! Enables features of the protocol, once all members know them.
//!
//! `docs/internals/protocols/membership.md` has the reasons.

use dynkv_proto::{
    FEATURE_CHANGE_KIND, Failure, FailureCode, Feature, FeatureChange, FeatureDisabled,
};
use dynkv_ring::{Change, NodeId};

use crate::{
    cluster::{Cluster, View},
    core::Core,
};

/// Refuses messages of a feature that this node does not know, or that is not enabled in its
/// history.
///
/// So a disk that contains data of a feature also contains the entry that enabled it. A version
/// that does not know the feature finds this entry, and does not use the disk.
pub(crate) fn check_kind(core: &Core, kind: u16, feature: Feature) -> Result<(), Failure> {
    let cluster = &core.cluster;
    if !cluster.knows.contains(feature) {
        return Err(unknown_kind(cluster, kind));
    }
    match cluster.view().features.is_enabled(feature) {
        true => Ok(()),
        false => Err(Failure::not_done(
            FailureCode::Stale,
            format!(
                "node {} does not know yet that the feature {feature} is enabled: ask again",
                cluster.me.id
            ),
        )),
    }
}

/// The answer to a message of a kind that this version does not know.
pub(crate) fn unknown_kind(cluster: &Cluster, kind: u16) -> Failure {
    let message = format!(
        "node {} (dynkv {}) does not know messages of kind {kind}: upgrade it",
        cluster.me.id, cluster.me.version
    );
    Failure::not_done(FailureCode::UnknownKind, message)
}

/// The feature that `change` enables, if this node knows it.
pub(crate) fn known(cluster: &Cluster, change: &Change) -> Result<Feature, Failure> {
    let Change::Other { kind: FEATURE_CHANGE_KIND, payload } = change else {
        return Err(invalid("this change does not enable a feature".into()));
    };
    let change =
        FeatureChange::from_payload(payload).map_err(|error| invalid(error.to_string()))?;
    match change.feature() {
        // Other versions read the entry's name and number of the feature, so both must be right.
        Some(feature)
            if cluster.knows.contains(feature) && change == FeatureChange::from(feature) =>
        {
            Ok(feature)
        }
        _ => Err(invalid(format!(
            "node {} (dynkv {}) does not know the feature {change}: upgrade it",
            cluster.me.id, cluster.me.version
        ))),
    }
}

/// Whether a feature can be enabled: all members must have announced that they know it, also those
/// that are down. A member that has announced nothing may have any version.
pub(crate) fn check_enabling(core: &Core, view: &View, change: &Change) -> Result<(), Failure> {
    let feature = known(&core.cluster, change)?;
    if view.features.is_enabled(feature) {
        return Err(invalid(format!(
            "the feature {feature} is enabled already: there is nothing to do"
        )));
    }
    let is_required = |other: &Feature| match feature {
        // These rely on the time of the cluster, and on the floors of garbage collection.
        Feature::DeleteWins | Feature::Counters | Feature::Resilience => *other == Feature::Data,
        Feature::OneLife => *other == Feature::Counters,
        Feature::Sums => matches!(other, Feature::Counters | Feature::Resilience),
        _ => feature >= Feature::Regions && *other < feature,
    };
    let mut required = Feature::known().filter(is_required);
    if let Some(feature) = required.find(|it| !view.features.is_enabled(*it)) {
        return Err(invalid(FeatureDisabled { feature }.to_string()));
    }
    let members = view.membership.members().map(|state| state.member.id);
    let lacking: Vec<String> = members.filter_map(|member| lacks(core, member, feature)).collect();
    match lacking.is_empty() {
        true => Ok(()),
        false => Err(invalid(format!(
            "the feature {feature} stays off, because not all members know it: {}; start them with dynkv {} or later, then try again",
            lacking.join("; "),
            feature.since()
        ))),
    }
}

fn lacks(core: &Core, member: NodeId, feature: Feature) -> Option<String> {
    if member == core.cluster.me.id {
        return None;
    }
    match core.gossip.announcement_of(&member) {
        None => {
            Some(format!("{member} has sent nothing since node {} was started", core.cluster.me.id))
        }
        Some(announcement) if announcement.features.contains(feature) => None,
        Some(announcement) => {
            Some(format!("{member} (dynkv {}) does not know it", announcement.version))
        }
    }
}

/// Checks that joining nodes know all enabled features, as far as they have announced theirs. A
/// member that lacks one would not serve.
pub(crate) fn check_newcomers(core: &Core, view: &View, changes: &[Change]) -> Result<(), Failure> {
    for change in changes {
        let (Change::Join(member) | Change::Replace { new: member, .. }) = change else { continue };
        let Some(announcement) = core.gossip.announcement_of(&member.id) else { continue };
        let unknown = view.features.unknown_to(&announcement.features);
        let unknown = unknown.map(ToString::to_string).collect::<Vec<_>>().join(", ");
        if !unknown.is_empty() {
            return Err(invalid(format!(
                "{} (dynkv {}) does not know features that this cluster has enabled ({unknown}): upgrade it",
                member.id, announcement.version
            )));
        }
    }
    Ok(())
}

/// The refusal of an invalid change.
pub(crate) fn invalid(message: String) -> Failure {
    Failure::not_done(FailureCode::Invalid, message)
}
