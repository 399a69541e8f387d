//! The commands that the Redis ports have refused.

use std::time::Duration;

use dynkv_proto::{Refusals, RefusedCommand};
use dynkv_ring::NodeId;

use super::admin::Recipient;
use super::maintenance::ask_node;
use crate::calls::attempts::RetryPolicy::Read;
use crate::inner::deadline;
use crate::{Client, Error};

impl Client {
    /// For a diagnosis: asks a node for the refusals that gateways have reported to it.
    #[doc(hidden)]
    pub async fn refusals(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Vec<RefusedCommand>, Error> {
        let until = deadline(&self.inner, Some(timeout));
        let request = Refusals::default();
        Ok(ask_node(&self.inner, &Recipient::Node(node), until, Read, &request).await?.refused)
    }

    /// For the Redis port: tells a node its refusals. The node forgets them after 30 s.
    #[doc(hidden)]
    pub async fn report_refusals(&self, refused: Vec<RefusedCommand>) -> Result<(), Error> {
        let until = deadline(&self.inner, None);
        let mut request = Refusals::default();
        request.refused = refused;
        ask_node(&self.inner, &Recipient::AnyNode, until, Read, &request).await.map(drop)
    }
}
