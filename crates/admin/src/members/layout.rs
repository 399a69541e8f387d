//! The parts of a plan that change n or concern regions.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use dynkv_client::proto::Buckets;
use dynkv_client::ring::{Change, Layout, Plan, Regions};

use crate::error::AdminError;
use crate::regions::{self, EVEN_OUT, GROW, Region};
use crate::text;

/// The region of some zones: `eu=a,b,c`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Naming {
    /// The region.
    pub region: String,
    /// The zones.
    pub zones: Vec<String>,
}

impl FromStr for Naming {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Naming, &'static str> {
        let (region, zones) = text.split_once('=').unwrap_or((text, ""));
        let zones: Vec<String> = zones.split(',').map(|zone| zone.trim().into()).collect();
        if zones.iter().any(String::is_empty) {
            return Err("write REGION=ZONE,ZONE, for example eu=a,b,c");
        }
        match Regions::is_name(region) {
            true => Ok(Naming { region: region.into(), zones }),
            false => Err("the name of a region has 1 to 32 letters, digits, '-' and '_'"),
        }
    }
}

impl fmt::Display for Naming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.region, self.zones.join(","))
    }
}

/// The region of each zone that the `namings` mention.
pub(super) fn zones(namings: &[Naming]) -> Result<BTreeMap<String, String>, AdminError> {
    let mut all = BTreeMap::new();
    for (zone, region) in namings.iter().flat_map(|it| it.zones.iter().map(|z| (z, &it.region))) {
        if all.insert(zone.clone(), region.clone()).is_some() {
            return Err(AdminError::Invalid(format!("zone {zone:?} is named twice: name it once")));
        }
    }
    Ok(all)
}

pub(super) fn change(layout: Layout) -> Result<Change, AdminError> {
    layout.to_change().map_err(|error| AdminError::Invalid(error.to_string()))
}

/// What applications may notice of another n, or of other regions.
pub(super) fn warnings(plan: &Plan) -> Vec<String> {
    let (buckets, was, n) =
        (Buckets::fold(plan.before()), plan.before().replicas(), plan.after().replicas());
    let (before, after) = (regions::all(plan.before()), regions::all(plan.after()));
    let uneven = after.iter().find_map(Region::unevenness);
    let mut warnings = Vec::from_iter(uneven.map(|text| format!("{text}; {EVEN_OUT}")));
    warnings.extend(after.iter().filter_map(Region::fragility).map(|it| format!("{it}; {GROW}")));
    let mut warn = |names: Vec<&str>, what: &str| {
        warnings.extend((!names.is_empty()).then(|| format!("{what}: {}", text::join(names))));
    };
    let planned = Buckets::fold(plan.after());
    let turns_stale =
        |name: &&str| planned.may_miss_puts(name, n) && !buckets.may_miss_puts(name, was);
    warn(
        buckets.iter().map(|(name, _)| name).filter(turns_stale).collect(),
        &format!(
            "r + w will not exceed {n}, so gets can miss the latest put until you set the property quorum of"
        ),
    );
    let holding = |all: &[Region]| all.iter().filter(|it| it.replicas_max > 0).count();
    if holding(&before) == 1 && holding(&after) > 1 {
        warn(
            buckets.quorums().filter(|(_, it)| it.is_regional()).map(|(name, _)| name).collect(),
            "reads will be sure to see only the writes of their own region in",
        );
    }
    let (known, named) = (plan.before().regions().names(), plan.after().regions().names());
    let is_empty = |name: &&str| !after.iter().any(|it| it.region == *name);
    warn(
        named.difference(&known).copied().filter(is_empty).collect(),
        "check the zones, because a naming is final and this region has no member",
    );
    let removed: Vec<_> = plan.removed_at_once().collect();
    let is_lost = |region: &&Region| region.nodes.iter().all(|node| removed.contains(node));
    warn(
        before.iter().filter(is_lost).map(|it| &*it.region).collect(),
        "all remaining members must be up, and every write is lost that exists only in this region",
    );
    if n > was {
        warnings.push(format!(
            "requests that set pr and pw themselves are strict only if their sum exceeds {n}: let them use quorum=majority"
        ));
    } else if n < was {
        warnings.push(format!("each key keeps {n} of its {was} copies, and requests with r or w above {n} will be refused"));
    }
    warnings
}
