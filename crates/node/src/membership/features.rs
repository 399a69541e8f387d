//! Enables features of the protocol, once all members know them.
//!
//! `docs/internals/protocols/membership.md` has the reasons.

use dynkv_proto::{Failure, FailureCode, Feature, Level};
use dynkv_ring::{Change, NodeId};

use crate::{cluster::View, core::Core};

/// Whether a feature can be enabled: all members must have announced that they know it, also those
/// that are down. A member that has announced nothing may have any version.
pub(crate) fn check_enabling(core: &Core, view: &View, payload: &[u8]) -> Result<(), Failure> {
    let me = &core.cluster.me;
    let feature = Feature::from_payload(payload).map_err(|error| invalid(error.to_string()))?;
    let Feature { name, since, .. } = &feature;
    // Other versions read the name of the feature from the entry, so it must be right.
    let is_misnamed = Feature::from_number(feature.number).is_some_and(|known| known != feature);
    if feature.level() > core.cluster.knows || is_misnamed {
        return Err(invalid(format!(
            "node {} (dynkv {}) does not know the feature {feature}: upgrade it",
            me.id, me.version
        )));
    }
    if feature.level() <= view.features.level() {
        return Err(invalid(format!(
            "the feature {name} is enabled already: there is nothing to do"
        )));
    }
    let members = view.membership.members().map(|state| state.member.id);
    let lacking = Vec::from_iter(members.filter_map(|member| lacks(core, member, feature.level())));
    if lacking.is_empty() {
        return Ok(());
    }
    Err(invalid(format!(
        "the feature {name} stays off, because not all members know it: {}; start them with dynkv {since} or later, then try again",
        lacking.join("; ")
    )))
}

fn lacks(core: &Core, member: NodeId, level: Level) -> Option<String> {
    if member == core.cluster.me.id {
        return None;
    }
    match core.gossip.announcement_of(&member) {
        None => {
            Some(format!("{member} has sent nothing since node {} was started", core.cluster.me.id))
        }
        Some(announcement) if announcement.level >= level => None,
        Some(announcement) => {
            Some(format!("{member} (dynkv {}) does not know it", announcement.version))
        }
    }
}

/// Checks that joining nodes are not too old and know all enabled features, as far as they have
/// announced that. Such a member would not serve.
pub(crate) fn check_newcomers(core: &Core, view: &View, changes: &[Change]) -> Result<(), Failure> {
    for change in changes {
        let (Change::Join(member) | Change::Replace { new: member, .. }) = change else { continue };
        let release = core.cluster.addresses.check_release(&member.id);
        release.map_err(|error| invalid(error.to_string()))?;
        let Some(announcement) = core.gossip.announcement_of(&member.id) else { continue };
        let unknown = view.features.above(announcement.level);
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
