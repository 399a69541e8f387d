//! The rights of those who hold a certificate or a token.

use thiserror::Error;

use crate::name::{PeerName, Role};

/// A right that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right<'a> {
    /// To find the nodes of the cluster.
    Connect,
    /// To read the keys of this bucket.
    Read(&'a str),
    /// To put and delete keys of this bucket.
    Write(&'a str),
    /// To see the state of nodes. That can include keys of all buckets.
    Inspect,
    /// To change membership, properties of buckets and the work of nodes.
    Administer,
    /// To act as a node.
    Replicate,
}

/// Why a peer may not do something.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{peer} may not do this: it needs {needed}; have one issued with `dyn cert`")]
pub struct Forbidden {
    /// The name of the peer, with up to three of its buckets.
    pub peer: String,
    /// The role or certificate that it needs.
    pub needed: String,
}

impl PeerName {
    /// Checks that the peer has a right. Requests over QUIC and over HTTP are both decided here.
    ///
    /// ```
    /// use dynkv_net::{PeerName, Right, Role};
    ///
    /// let till = PeerName::client("shop", "till", Role::Writer)?.limited_to(["carts"])?;
    /// assert!(till.check(Right::Write("carts")).is_ok());
    /// assert!(till.check(Right::Read("orders")).is_err());
    /// # Ok::<(), dynkv_net::NameError>(())
    /// ```
    ///
    /// # Errors
    /// [`Forbidden`].
    pub fn check(&self, right: Right<'_>) -> Result<(), Forbidden> {
        // Nodes may do everything, because they forward the requests of clients.
        let PeerName::Client { role, buckets, .. } = self else { return Ok(()) };
        let (least, bucket) = match right {
            Right::Connect => return Ok(()),
            Right::Read(bucket) => (Role::Reader, Some(bucket)),
            Right::Write(bucket) => (Role::Writer, Some(bucket)),
            Right::Inspect => (Role::Reader, None),
            Right::Administer => (Role::Admin, None),
            Right::Replicate => return Err(self.forbidden("a node's certificate")),
        };
        if *role < least {
            return Err(self.forbidden(match least {
                Role::Admin => "the role admin",
                _ => "the role writer or admin",
            }));
        }
        match bucket {
            _ if buckets.is_empty() => Ok(()),
            Some(bucket) if buckets.contains(bucket) => Ok(()),
            Some(bucket) => Err(self.forbidden(&format!("a role for the bucket '{bucket}'"))),
            None => Err(self.forbidden("a role for all buckets")),
        }
    }

    fn forbidden(&self, needed: &str) -> Forbidden {
        let mut peer = self.to_string();
        // A token for the Redis port has 16 buckets, which would hide the reason.
        if let Some((at, _)) = peer.match_indices("&bucket=").nth(3) {
            peer.replace_range(at.., "&...");
        }
        Forbidden { peer, needed: needed.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_and_buckets_decide() {
        let rights = [
            Right::Connect,
            Right::Read("a"),
            Right::Read("b"),
            Right::Write("a"),
            Right::Write("b"),
            Right::Inspect,
            Right::Administer,
            Right::Replicate,
        ];
        let client = |role| PeerName::client("c", "x", role).unwrap();
        let limited = |role| client(role).limited_to(["a"]).unwrap();
        for (name, expected) in [
            (client(Role::Reader), [1, 1, 1, 0, 0, 1, 0, 0]),
            (client(Role::Writer), [1, 1, 1, 1, 1, 1, 0, 0]),
            (client(Role::Admin), [1, 1, 1, 1, 1, 1, 1, 0]),
            (limited(Role::Reader), [1, 1, 0, 0, 0, 0, 0, 0]),
            (limited(Role::Writer), [1, 1, 0, 1, 0, 0, 0, 0]),
            ("dynkv://c/node/n1".parse().unwrap(), [1; 8]),
        ] {
            let may = rights.map(|right| u8::from(name.check(right).is_ok()));
            assert_eq!(may, expected, "{name}");
        }
        assert!(client(Role::Admin).limited_to(["a"]).is_err());
        let many = (0..=16).map(|number| number.to_string());
        assert!(client(Role::Reader).limited_to(many).is_err());
    }
}
