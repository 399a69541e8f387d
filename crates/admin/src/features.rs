//! Which nodes know which features.

use std::collections::BTreeSet;

use dynkv_client::proto::{Feature, Features, Level};
use dynkv_client::ring::NodeId;

use crate::nodes::NodeStatus;
use crate::text;

/// The features that one node knows.
#[derive(Debug)]
pub struct NodeFeatures {
    /// The node.
    pub node: NodeId,
    /// Its version of dynkv.
    pub version: String,
    /// Its level. From the node itself, or else what other nodes last heard.
    pub known: Option<Level>,
}

impl NodeFeatures {
    /// The features of each node, in the order of `rows`.
    pub fn all(rows: &[NodeStatus]) -> Vec<NodeFeatures> {
        let answers = || rows.iter().filter_map(|row| row.answer.as_ref().ok());
        let of = |NodeStatus { info, answer }: &NodeStatus| {
            let (node, own) = (info.id, answer.as_ref().ok());
            let heard = answers().flat_map(|status| &status.peers).filter(|peer| peer.id == node);
            let latest = heard.filter(|peer| peer.level.is_some()).max_by_key(|peer| peer.boot);
            let version =
                own.map(|status| &status.node.version).or(latest.map(|peer| &peer.version));
            NodeFeatures {
                node,
                version: version.unwrap_or(&info.version).clone(),
                known: own.map(|status| status.level).or(latest.and_then(|peer| peer.level)),
            }
        };
        rows.iter().map(of).collect()
    }

    /// Whether the node knows a feature; `None` if that is unknown.
    pub fn knows(&self, number: u16) -> Option<bool> {
        self.known.map(|level| Level(number) <= level)
    }
}

/// A note on the features that `node` does not know, among those that are enabled or that another
/// node knows.
pub fn missing(on: &Features, all: &[NodeFeatures], node: &NodeFeatures) -> Option<String> {
    let missing = numbers(on, all).into_iter().filter(|number| node.knows(*number) == Some(false));
    let names = text::join(missing.map(|number| name(on, number)));
    (!names.is_empty()).then(|| format!("does not know the feature {names}"))
}

/// The numbers of all features that are enabled or that a node knows.
pub fn numbers(on: &Features, all: &[NodeFeatures]) -> BTreeSet<u16> {
    let known = all.iter().filter_map(|node| node.known).flat_map(Level::numbers);
    on.iter().map(|change| change.number).chain(known).collect()
}

/// The name of a feature, which may be newer than this program.
pub fn name(on: &Features, number: u16) -> String {
    let switched_on =
        || on.iter().find(|change| change.number == number).map(|change| change.name.clone());
    let known = Feature::from_number(number).map(|feature| feature.name);
    known.or_else(switched_on).unwrap_or_else(|| format!("feature {number}"))
}
