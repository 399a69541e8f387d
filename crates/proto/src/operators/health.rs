//! Messages about the problems that a node knows of.

use dynkv_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::array::{array, message};

/// The subject of a [`Warning`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WarningKind {
    /// The node's certificate expires soon, or has expired.
    Certificate,
    /// The certificate of its CA does.
    Ca,
    /// Its clock differs from those of most other members.
    Clock,
    /// One key takes a large share of the node's time.
    HotKey,
    /// A key has many siblings.
    Siblings,
    /// All clocks were ahead, and garbage collection has recorded their time.
    ClocksWereAhead,
    /// The journals of its store stay beyond their limit.
    Journals,
    /// A map has many tallies.
    Tallies,
    /// The refill of its new disk waits for other members.
    Refill,
    /// The ring does not have all nodes of its process on one host.
    Host,
    /// Two sides of the cluster have removed each other, and both run.
    Split,
    /// Nodes have run after their removal, and may have writes that the cluster lacks.
    Stranded,
    /// No node answers at some of its seeds, although all members are up.
    Seeds,
    /// The certificate of its HTTPS listener is for other addresses.
    Https,
    /// It has cut writes off its journal that it may have acknowledged.
    Torn,
    /// It could not reload its settings, and would not start with them.
    Settings,
    /// Any other subject, including those of newer versions.
    #[serde(other)]
    Other,
}

array! {
    /// A warning of a node for its operator.
    exhaustive pub Warning {
        /// The subject, for programs.
        kind: WarningKind,
        /// The beginning of `BUCKET/KEY` if the warning is about a key, and the nodes with spaces
        /// between them for [`WarningKind::Stranded`]. Otherwise it is empty.
        key: String,
        /// The warning, for people.
        text: String,
    }
}

impl Warning {
    /// A warning that is about no key.
    pub fn new(kind: WarningKind, text: String) -> Warning {
        Warning { kind, key: String::new(), text }
    }

    /// The warning that these nodes may have run after their removal; `None` without nodes.
    pub fn of_stranded(nodes: &[NodeId]) -> Option<Warning> {
        let names = Vec::from_iter(nodes.iter().map(NodeId::as_str));
        let text = format!(
            "acknowledged writes may be stranded on {}: a node has run after its removal",
            names.join(", ")
        );
        let warning = Warning { kind: WarningKind::Stranded, key: names.join(" "), text };
        (!nodes.is_empty()).then_some(warning)
    }
}

message! {
    /// Asks a node for the problems that it knows of.
    exhaustive HEALTH, Health => HealthReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The problems that a node knows of.
    exhaustive HEALTH_REPLY, HealthReply {
        /// The warnings whose texts [`StatusReply`](crate::StatusReply) has.
        warnings: Vec<Warning>,
        /// Partitions of which the node reaches no majority of the replicas.
        partitions_without_majority: u64,
        /// Damaged records that no replica could repair yet.
        records_unhealed: u64,
        /// Puts refused since the start, because their keys had too many siblings.
        puts_refused_siblings: u64,
        /// Requests refused since the start for want of memory.
        requests_refused_memory: u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_of_newer_versions_keep_their_text() {
        let mut bytes = Vec::new();
        ciborium::into_writer(&("weather", "", "it rains"), &mut bytes).unwrap();
        let read: Warning = ciborium::from_reader(&bytes[..]).unwrap();
        assert_eq!(read, Warning::new(WarningKind::Other, "it rains".into()));
    }
}
