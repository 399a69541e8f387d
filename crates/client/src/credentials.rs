//! The client's own certificate, and the credentials that its cluster has revoked.

use std::sync::Arc;
use std::time::Duration;

use dynkv_net::{Credential, Identity, IdentityError, RevocationList};
use dynkv_proto::{Expiring, ExpiringCredential};
use dynkv_ring::NodeId;

use crate::calls::attempts::RetryPolicy::Read;
use crate::inner::deadline;
use crate::operators::admin::Recipient;
use crate::operators::maintenance::ask_node;
use crate::{Client, ClusterFile, ClusterFileError, Error};

impl Client {
    /// Takes over the certificate and the seeds of a renewed cluster file. Requests in progress
    /// finish on their connections, and later ones use new connections.
    ///
    /// # Errors
    /// [`ClusterFileError`] if the certificate cannot be used, or belongs to another cluster. The
    /// client is unchanged then.
    pub fn renew(&self, file: &ClusterFile) -> Result<(), ClusterFileError> {
        self.set_identity(file.identity()?)?;
        self.set_seeds(&file.seeds);
        Ok(())
    }

    /// Like [`renew`](Client::renew), for a client that was made
    /// [with an endpoint](Client::with_endpoint).
    ///
    /// # Errors
    /// [`IdentityError`] if the certificate belongs to another cluster, or is known to be revoked.
    pub fn set_identity(&self, identity: Identity) -> Result<(), IdentityError> {
        let pool = &self.inner.pool;
        let is_new = self.credential() != *identity.credential();
        if is_new {
            self.revocations().check(identity.credential())?;
        }
        pool.endpoint().set_client_identity(identity)?;
        if is_new {
            pool.retire_connections();
        }
        Ok(())
    }

    /// The certificate with which the client connects.
    pub fn credential(&self) -> Credential {
        self.inner.pool.endpoint().identity().credential().clone()
    }

    /// The certificate that `node` has presented. `None` without a connection to it.
    pub fn credential_of(&self, node: NodeId) -> Option<Arc<Credential>> {
        self.inner.pool.connected(node).map(|connection| connection.credential().clone())
    }

    /// Asks a node for the credentials of clients that are in use, and end within 14 days.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`.
    pub async fn expiring(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Vec<ExpiringCredential>, Error> {
        let (to, until) = (Recipient::Node(node), deadline(&self.inner, Some(timeout)));
        Ok(ask_node(&self.inner, &to, until, Read, &Expiring::default()).await?.used)
    }

    /// For a gateway: tells a node which such credentials its callers use. The node forgets them
    /// after 30 s.
    ///
    /// # Errors
    /// [`Error`] if no node takes the report.
    pub async fn report_expiring(&self, used: Vec<ExpiringCredential>) -> Result<(), Error> {
        let (mut request, until) = (Expiring::default(), deadline(&self.inner, None));
        request.used = used;
        ask_node(&self.inner, &Recipient::AnyNode, until, Read, &request).await.map(drop)
    }

    /// The revocations in all [views](Client::view) that the client has had.
    pub fn revocations(&self) -> &Arc<RevocationList> {
        self.inner.pool.endpoint().revocations()
    }
}
