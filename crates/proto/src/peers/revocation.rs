//! History entries that withdraw certificates and tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dynkv_ring::{Change, History, NodeId};
use serde::{Deserialize, Serialize};

use crate::frame::{from_cbor, to_cbor};

/// The kind of the history entries that contain a [`Revocation`].
pub const REVOCATION_CHANGE_KIND: u16 = Change::FIRST_OTHER_KIND + 5;

/// A history entry that withdraws credentials for ever.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Revocation {
    /// The certificate or token with this serial number, in lowercase hex without leading zeros.
    Serial(String),
    /// All certificates and tokens of a client that were issued until a moment.
    Client {
        /// The client's name.
        name: String,
        /// The moment, in seconds since 1970.
        until_s: u64,
    },
    /// All certificates of a node that were issued until a moment.
    Node {
        /// The node's id.
        id: NodeId,
        /// The moment, in seconds since 1970.
        until_s: u64,
    },
}

impl Revocation {
    /// The change of the membership history.
    pub fn to_change(&self) -> Change {
        Change::Other { kind: REVOCATION_CHANGE_KIND, payload: to_cbor(self) }
    }

    /// Decodes a change. `None` if it has another kind, or only a later version knows it.
    pub fn from_change(change: &Change) -> Option<Revocation> {
        let Change::Other { kind: REVOCATION_CHANGE_KIND, payload } = change else { return None };
        from_cbor(payload).ok()
    }
}

/// What is withdrawn, for example `all credentials of client till issued so far`.
impl fmt::Display for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Revocation::Serial(serial) => {
                write!(f, "the credential with serial {}", serial.escape_debug())
            }
            Revocation::Client { name, .. } => {
                write!(f, "all credentials of client {} issued so far", name.escape_debug())
            }
            Revocation::Node { id, .. } => write!(f, "all certificates of node {id} issued so far"),
        }
    }
}

/// A set of [`Revocation`]s. It only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    serials: BTreeSet<String>,
    clients: BTreeMap<String, u64>,
    nodes: BTreeMap<NodeId, u64>,
}

impl Revocations {
    /// Adds a revocation. Returns whether it withdraws anything more.
    pub fn insert(&mut self, revocation: Revocation) -> bool {
        let (known_s, until_s) = match revocation {
            Revocation::Serial(serial) => return self.serials.insert(serial),
            Revocation::Client { name, until_s } => {
                (self.clients.entry(name).or_default(), until_s)
            }
            Revocation::Node { id, until_s } => (self.nodes.entry(id).or_default(), until_s),
        };
        let is_later = until_s > *known_s;
        *known_s = until_s.max(*known_s);
        is_later
    }

    /// Adds the revocations of `history`. Returns whether they withdraw anything more.
    pub fn learn(&mut self, history: &History) -> bool {
        let all = history.entries().filter_map(|entry| Revocation::from_change(entry.change()));
        all.fold(false, |has_grown, revocation| self.insert(revocation) | has_grown)
    }

    /// Whether the credential with this serial number is withdrawn by itself.
    pub fn has_serial(&self, serial: &str) -> bool {
        self.serials.contains(serial)
    }

    /// Until when the credentials of a client are withdrawn, by their time of issue.
    pub fn client_until_s(&self, name: &str) -> Option<u64> {
        self.clients.get(name).copied()
    }

    /// Until when the certificates of a node are withdrawn, by their time of issue.
    pub fn node_until_s(&self, id: &NodeId) -> Option<u64> {
        self.nodes.get(id).copied()
    }
}
