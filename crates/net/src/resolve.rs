//! Connecting to a node by its host name.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::connect::ConnectError;
use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::verify::Expect;

/// The head start of each address of a host over the next one, and of a lookup over the last
/// address of the node.
const HEAD_START: Duration = Duration::from_millis(250);

const SILENT: &str = "the name server has not answered";

impl Endpoint {
    /// Connects to the node at `host:port`. The name is looked up each time, because a host may get
    /// another address. If the lookup fails or is slow, an [expected node](Expect::Node) is tried
    /// at the address of its last connection: its certificate proves that it is still there.
    ///
    /// A host may have several addresses, for example one for IPv6 and one for IPv4, and the node
    /// may listen on one of them only. All are tried, and the first connection is returned.
    ///
    /// # Errors
    /// [`ConnectError::Name`] if the name has no address, otherwise like
    /// [`connect`](Endpoint::connect).
    pub async fn connect_to(
        &self,
        address: &str,
        expect: Expect,
    ) -> Result<Connection, ConnectError> {
        let connection = match address.parse() {
            Ok(address) => self.connect(address, expect).await?,
            Err(_) => self.connect_by_name(address, expect).await?,
        };
        // Also without a name: a node may have been dialled only as a seed, by its IP address.
        if let Some(node) = connection.peer().node_id() {
            self.names().set_last_address(*node, connection.remote_address());
        }
        Ok(connection)
    }

    /// The error of an attempt to [connect](Endpoint::connect_to) to `address` that is given up
    /// now, if it still waits for the name server.
    pub fn pending_lookup(&self, address: &str) -> Option<ConnectError> {
        self.names().is_pending(address).then(|| unresolved(address, SILENT))
    }

    async fn connect_by_name(
        &self,
        name: &str,
        expect: Expect,
    ) -> Result<Connection, ConnectError> {
        let last = match expect {
            Expect::Node(node) => self.names().last_address(node),
            Expect::AnyNode => None,
        };
        let lookup = self.names().look_up(name);
        let found = match last {
            Some(_) => timeout(HEAD_START, lookup).await.unwrap_or_else(|_| Err(SILENT.into())),
            None => lookup.await,
        };
        match (found, last) {
            (Ok(found), _) => {
                let connected = self.connect_first(found, expect).await;
                connected.unwrap_or_else(|| Err(unresolved(name, "it has no address")))
            }
            (Err(reason), Some(last)) => {
                let connection = self.connect(last, expect).await.map_err(|error| {
                    unresolved(name, &format!("{reason}; the last address fails too: {error}"))
                })?;
                tracing::warn!(%reason, "no address for {name}: connected to its last one, {last}");
                Ok(connection)
            }
            (Err(reason), None) => Err(unresolved(name, &reason)),
        }
    }

    /// Connects to the first of `addresses` at which the node answers. `None` if there are none.
    async fn connect_first(
        &self,
        mut addresses: Vec<SocketAddr>,
        expect: Expect,
    ) -> Option<Result<Connection, ConnectError>> {
        // A socket for IPv4 reaches no IPv6 address.
        if self.local_addr().is_ipv4() && addresses.iter().any(SocketAddr::is_ipv4) {
            addresses.retain(SocketAddr::is_ipv4);
        }
        let mut attempts = JoinSet::new();
        for (number, address) in (0..).zip(addresses) {
            let endpoint = self.clone();
            attempts.spawn(async move {
                sleep(HEAD_START * number).await;
                endpoint.connect(address, expect).await
            });
        }
        let mut outcome = None;
        while let Some(Ok(connected)) = attempts.join_next().await {
            let is_silent = matches!(connected, Err(ConnectError::Unreachable { .. }));
            if connected.is_ok() {
                return Some(connected);
            }
            // Silence says less than any other error.
            if !is_silent || outcome.is_none() {
                outcome = Some(connected);
            }
        }
        outcome
    }
}

fn unresolved(name: &str, reason: &str) -> ConnectError {
    ConnectError::Name { address: name.to_owned(), reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dynkv_proto::Frame;

    use super::*;
    use crate::certs::{CertificateAuthority, Validity};
    use crate::{Identity, Options, PeerName, Responder, Role};

    #[tokio::test]
    async fn all_addresses_of_a_host_are_tried() {
        crate::slack::set_slack(Duration::from_secs(3));
        let ca = CertificateAuthority::create("c1").unwrap();
        let identity = |name: PeerName| {
            let issued = ca.issue(&name, Validity::default()).unwrap();
            Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap()
        };
        let node = |id: &str| {
            let name = PeerName::node("c1", id.parse().unwrap()).unwrap();
            let any_port = "127.0.0.1:0".parse().unwrap();
            Endpoint::bind(any_port, identity(name), Options::default()).unwrap()
        };
        let (one, two) = (node("n1"), node("n2"));
        let serving = one.clone();
        let refuse = |_: &Arc<PeerName>, _: Frame, _: Responder| {};
        let serving = tokio::spawn(async move { serving.serve(Arc::new(refuse)).await });
        let client = identity(PeerName::client("c1", "x", Role::Reader).unwrap());
        let client = Endpoint::client(client, Options::default()).unwrap();
        // The node does not listen on the first address of its host.
        let v6 = SocketAddr::new("::1".parse().unwrap(), one.local_addr().port());
        for from in [&two, &client] {
            let found = from.connect_first(vec![v6, one.local_addr()], Expect::AnyNode).await;
            assert!(matches!(found, Some(Ok(_))), "{found:?}");
        }
        assert!(client.connect_first(Vec::new(), Expect::AnyNode).await.is_none());
        let unknown = client.connect_to("no port", Expect::AnyNode).await;
        assert!(matches!(unknown, Err(ConnectError::Name { .. })), "{unknown:?}");
        serving.abort();
    }
}
