//! The names of nodes and clients, as they stand in certificates.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use dynkv_proto::check_bucket_name;
use dynkv_ring::NodeId;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use thiserror::Error;

/// The scheme of the URI in every certificate of a cluster.
pub(crate) const SCHEME: &str = "dynkv://";

/// The maximum length of a cluster's or client's name, in bytes.
const LABEL_BYTES_MAX: usize = 32;

/// The maximum number of buckets to which a client can be limited.
const NAME_BUCKETS_MAX: usize = 16;

/// The characters of a bucket's name that a URI cannot have as they are.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// What a client may do. Each role may also do all that the lower ones may.
///
/// ```
/// use dynkv_net::Role;
///
/// assert!(Role::Reader < Role::Writer && Role::Writer < Role::Admin);
/// assert!(!Role::Reader.can_write() && Role::Admin.can_write());
/// assert_eq!("writer".parse(), Ok(Role::Writer));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// May read values and the state of the cluster.
    Reader,
    /// May also put and delete.
    Writer,
    /// May also change the membership of the cluster and the properties of buckets.
    Admin,
}

impl Role {
    /// Whether the role may put and delete.
    pub fn can_write(self) -> bool {
        self >= Role::Writer
    }

    /// Whether the role may change membership and bucket properties.
    pub fn can_administer(self) -> bool {
        self == Role::Admin
    }

    /// The role as text, as in certificates.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Reader => "reader",
            Role::Writer => "writer",
            Role::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Role, NameError> {
        match text {
            "reader" => Ok(Role::Reader),
            "writer" => Ok(Role::Writer),
            "admin" => Ok(Role::Admin),
            _ => Err(NameError::Role { text: excerpt(text) }),
        }
    }
}

/// The name of a node or a client. Its text is the URI in the certificate's alternative names.
///
/// ```
/// use dynkv_net::{PeerName, Role};
///
/// let name: PeerName = "dynkv://shop/client/importer?role=writer".parse()?;
/// assert_eq!(name, PeerName::client("shop", "importer", Role::Writer)?);
/// assert_eq!(name.cluster(), "shop");
/// assert_eq!(name.to_string(), "dynkv://shop/client/importer?role=writer");
///
/// let node: PeerName = "dynkv://shop/node/n1".parse()?;
/// assert!(node.node_id().is_some());
/// # Ok::<(), dynkv_net::NameError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerName {
    /// A node, which may do everything: `dynkv://<cluster>/node/<id>`.
    Node {
        /// The name of the cluster.
        cluster: String,
        /// The id of the node.
        id: NodeId,
    },
    /// A client: `dynkv://<cluster>/client/<name>?role=<role>`, followed by `&bucket=<bucket>` for
    /// each bucket to which it is limited.
    Client {
        /// The name of the cluster.
        cluster: String,
        /// The name of the client, for logs.
        name: String,
        /// What the client may do.
        role: Role,
        /// The only buckets with which it may do so; none means all buckets.
        buckets: BTreeSet<String>,
    },
}

impl PeerName {
    /// Creates the name of the node `id` in `cluster`.
    ///
    /// # Errors
    /// [`NameError::Label`] unless `cluster` has 1 to 32 characters of `[a-z0-9._-]`, the first one
    /// a letter or digit.
    pub fn node(cluster: &str, id: NodeId) -> Result<PeerName, NameError> {
        Ok(PeerName::Node { cluster: label("cluster", cluster)?, id })
    }

    /// Creates the name of a client of `cluster`.
    ///
    /// # Errors
    /// [`NameError::Label`] unless `cluster` and `name` each have 1 to 32 characters of
    /// `[a-z0-9._-]`, the first one a letter or digit.
    pub fn client(cluster: &str, name: &str, role: Role) -> Result<PeerName, NameError> {
        Ok(PeerName::Client {
            cluster: label("cluster", cluster)?,
            name: label("client", name)?,
            role,
            buckets: BTreeSet::new(),
        })
    }

    /// Limits a client to some buckets, in addition to those that it is limited to already.
    ///
    /// ```
    /// use dynkv_net::{PeerName, Role};
    ///
    /// let name = PeerName::client("shop", "till", Role::Writer)?.limited_to(["carts"])?;
    /// assert_eq!(name.to_string(), "dynkv://shop/client/till?role=writer&bucket=carts");
    /// # Ok::<(), dynkv_net::NameError>(())
    /// ```
    ///
    /// # Errors
    /// [`NameError::Bucket`] if a bucket cannot have such a name. [`NameError::Limit`] for nodes
    /// and admins, which act on the whole cluster, and for more than 16 buckets.
    pub fn limited_to<B: Into<String>>(
        mut self,
        more: impl IntoIterator<Item = B>,
    ) -> Result<PeerName, NameError> {
        let mut more = more.into_iter().map(Into::into).peekable();
        if more.peek().is_none() {
            return Ok(self);
        }
        let PeerName::Client { role: Role::Reader | Role::Writer, buckets, .. } = &mut self else {
            return Err(NameError::Limit);
        };
        for bucket in more {
            if check_bucket_name(&bucket).is_err() {
                return Err(NameError::Bucket { text: excerpt(&bucket) });
            }
            buckets.insert(bucket);
        }
        if buckets.len() > NAME_BUCKETS_MAX {
            return Err(NameError::Limit);
        }
        Ok(self)
    }

    /// The name of the cluster.
    pub fn cluster(&self) -> &str {
        match self {
            PeerName::Node { cluster, .. } | PeerName::Client { cluster, .. } => cluster,
        }
    }

    /// The id of the node; `None` for a client.
    pub fn node_id(&self) -> Option<&NodeId> {
        match self {
            PeerName::Node { id, .. } => Some(id),
            PeerName::Client { .. } => None,
        }
    }

    /// Whether this is the name of a node.
    pub fn is_node(&self) -> bool {
        self.node_id().is_some()
    }

    /// Whether the peer may put and delete. Nodes, writers and admins may.
    pub fn can_write(&self) -> bool {
        self.role().is_none_or(Role::can_write)
    }

    /// Whether the peer may change membership and bucket properties. Nodes and admins may.
    pub fn can_administer(&self) -> bool {
        self.role().is_none_or(Role::can_administer)
    }

    fn role(&self) -> Option<Role> {
        match self {
            PeerName::Node { .. } => None,
            PeerName::Client { role, .. } => Some(*role),
        }
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeerName::Node { cluster, id } => write!(f, "{SCHEME}{cluster}/node/{id}"),
            PeerName::Client { cluster, name, role, buckets } => {
                write!(f, "{SCHEME}{cluster}/client/{name}?role={role}")?;
                buckets.iter().try_for_each(|bucket| {
                    write!(f, "&bucket={}", utf8_percent_encode(bucket, ENCODED))
                })
            }
        }
    }
}

impl FromStr for PeerName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<PeerName, NameError> {
        let shape = || NameError::Shape { text: excerpt(text) };
        let rest = text.strip_prefix(SCHEME).ok_or_else(shape)?;
        let (cluster, path) = rest.split_once('/').ok_or_else(shape)?;
        if let Some(id) = path.strip_prefix("node/") {
            let id = id.parse().map_err(|_| NameError::Label {
                what: "node",
                bytes_max: NodeId::MAX_LEN,
                text: excerpt(id),
            })?;
            return PeerName::node(cluster, id);
        }
        let (name, role) = path
            .strip_prefix("client/")
            .and_then(|client| client.split_once("?role="))
            .ok_or_else(shape)?;
        let mut parts = role.split('&');
        let client = PeerName::client(cluster, name, parts.next().unwrap_or_default().parse()?)?;
        let mut buckets = Vec::new();
        for part in parts {
            let bucket = part.strip_prefix("bucket=").ok_or_else(shape)?;
            let bucket = percent_decode_str(bucket).decode_utf8().map_err(|_| shape())?;
            buckets.push(bucket.into_owned());
        }
        let client = client.limited_to(buckets)?;
        // Each name has one text only.
        if client.to_string() == text { Ok(client) } else { Err(shape()) }
    }
}

/// Why a text is not a valid name or role.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NameError {
    /// The text has the form of neither URI.
    #[error(
        "{text:?} is not the name of a peer: write dynkv://<cluster>/node/<id> or dynkv://<cluster>/client/<name>?role=<role>"
    )]
    Shape {
        /// The text, shortened.
        text: String,
    },
    /// A part of the name contains invalid characters, or is empty or too long.
    #[error(
        "{text:?} is not a valid {what} name: use 1 to {bytes_max} of a-z, 0-9, '.', '_' and '-', beginning with a letter or digit"
    )]
    Label {
        /// The part: `cluster`, `node` or `client`.
        what: &'static str,
        /// The maximum length of this part, in bytes.
        bytes_max: usize,
        /// The text, shortened.
        text: String,
    },
    /// The text cannot name a bucket.
    #[error("{text:?} cannot name a bucket: use 1 to 64 bytes without '/' and control characters")]
    Bucket {
        /// The text, shortened.
        text: String,
    },
    /// The name cannot be limited to these buckets.
    #[error(
        "only readers and writers can be limited to buckets, to {NAME_BUCKETS_MAX} at most: change the role, or use fewer buckets"
    )]
    Limit,
    /// The text is not a role.
    #[error("{text:?} is not a role: use reader, writer or admin")]
    Role {
        /// The text, shortened.
        text: String,
    },
}

/// Checks one part of a name. The rules are those for node ids, but for the length.
pub(crate) fn label(what: &'static str, text: &str) -> Result<String, NameError> {
    let inner = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-".contains(b);
    let bytes = text.as_bytes();
    let begins = bytes.first().is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    if begins && bytes.len() <= LABEL_BYTES_MAX && bytes.iter().all(inner) {
        Ok(text.to_owned())
    } else {
        Err(NameError::Label { what, bytes_max: LABEL_BYTES_MAX, text: excerpt(text) })
    }
}

/// The first 96 characters of a text, so that errors stay short.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().take(96).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_role_includes_the_lower_ones() {
        let can = |role: Role| (role.can_write(), role.can_administer());
        assert_eq!(
            [Role::Reader, Role::Writer, Role::Admin].map(can),
            [(false, false), (true, false), (true, true)]
        );
        let node: PeerName = "dynkv://c/node/n".parse().unwrap();
        assert!(node.can_write() && node.can_administer() && node.is_node());
        let reader = PeerName::client("c", "r", Role::Reader).unwrap();
        assert!(!reader.can_write() && !reader.can_administer() && !reader.is_node());
    }

    #[test]
    fn invalid_names_are_refused() {
        for text in [
            "",
            "dynkv://",
            "dynkv:///node/n1",
            "dynkv://c/node/",
            "dynkv://c/node/n1/",
            "dynkv://c/node/N1",
            "dynkv://c/node/n1?role=admin",
            "dynkv://c/client/x",
            "dynkv://c/client/x?role=",
            "dynkv://c/client/x?role=root",
            "dynkv://c/client/x?role=reader&role=admin",
            "dynkv://c/client/x?role=reader&bucket=",
            "dynkv://c/client/x?role=reader&bucket=a/b",
            "dynkv://c/client/x?role=reader&bucket=%61",
            "dynkv://c/client/x?role=reader&bucket=b&bucket=a",
            "dynkv://c/client/x?role=reader&bucket=a&bucket=a",
            "dynkv://c/client/x?role=reader&bucket=%ff",
            "dynkv://c/client/x?role=admin&bucket=a",
            "dynkv://c/token/x?role=reader",
            "dynkv://c/client/?role=admin",
            "dynkv://c/client/x y?role=admin",
            "dynkv://-c/node/n1",
            "dynkv://c/ca",
            "DYNKV://c/node/n1",
            "https://c/node/n1",
            "dynkv://aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa/node/n1",
        ] {
            assert!(text.parse::<PeerName>().is_err(), "{text:?} was taken for a name");
        }
    }

    proptest! {
        #[test]
        fn limited_name_survives_its_text(buckets in prop::collection::vec("[^/\\pC]{1,16}", 0..4)) {
            let name = PeerName::client("c", "x", Role::Writer).unwrap().limited_to(buckets).unwrap();
            prop_assert!(name.to_string().is_ascii());
            prop_assert_eq!(name.to_string().parse(), Ok(name));
        }

        #[test]
        fn name_survives_its_text(cluster in "[a-z0-9][a-z0-9._-]{0,31}", part in "[a-z0-9][a-z0-9._-]{0,31}", kind in 0..4) {
            let name = match kind {
                0 => PeerName::node(&cluster, part.parse().unwrap()).unwrap(),
                1 => PeerName::client(&cluster, &part, Role::Reader).unwrap(),
                2 => PeerName::client(&cluster, &part, Role::Writer).unwrap(),
                _ => PeerName::client(&cluster, &part, Role::Admin).unwrap(),
            };
            prop_assert_eq!(name.to_string().parse(), Ok(name));
        }

        #[test]
        fn accepted_text_is_canonical(text in ".{0,80}") {
            for text in [text.clone(), format!("dynkv://{text}"), format!("dynkv://c/client/{text}")] {
                if let Ok(name) = text.parse::<PeerName>() {
                    prop_assert_eq!(name.to_string(), text);
                }
            }
        }
    }
}
