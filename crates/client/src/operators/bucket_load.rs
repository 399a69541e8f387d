//! Asks a node which buckets and keys its clients use most.

use std::time::Duration;

use dynkv_proto::{BucketLoad, BucketLoadReply, FailureCode, KeyLoad, KeyLoadReply, Request};
use dynkv_ring::NodeId;

use crate::calls::attempts::RetryPolicy;
use crate::client::Client;
use crate::error::Error;
use crate::inner::deadline;
use crate::operators::admin::Recipient;
use crate::operators::maintenance::ask_node;

impl Client {
    /// Asks a node for the requests of each bucket that it has received in the last seconds.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`, or if this client is limited to some
    /// buckets.
    pub async fn bucket_load(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<BucketLoadReply, Error> {
        self.ask_busy(node, timeout, &BucketLoad::default()).await
    }

    /// Asks a node for the hottest and the largest keys of the last minute. They are those of
    /// `buckets`, or without any, those of all buckets that this client may read.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`, or if this client may not read one
    /// of `buckets`.
    pub async fn key_load(
        &self,
        node: NodeId,
        buckets: Vec<String>,
        timeout: Duration,
    ) -> Result<KeyLoadReply, Error> {
        let mut request = KeyLoad::default();
        request.buckets = buckets;
        self.ask_busy(node, timeout, &request).await
    }

    /// Sends a read whose first attempt may take all of `timeout`. Usually it gets an eighth, in
    /// which the overloaded node that a report is about does not answer.
    async fn ask_busy<R: Request<Reply: Send>>(
        &self,
        node: NodeId,
        timeout: Duration,
        request: &R,
    ) -> Result<R::Reply, Error> {
        let to = Recipient::Node(node);
        let until = deadline(&self.inner, Some(timeout.saturating_mul(8)));
        let asked = ask_node(&self.inner, &to, until, RetryPolicy::Read, request);
        tokio::time::timeout(timeout, asked).await.unwrap_or_else(|_| {
            let ms = timeout.as_millis();
            let message = format!("node {node}: no answer within {ms} ms: see `dyn status`");
            Err(Error::NotDone { code: FailureCode::Timeout, node: Some(node), message })
        })
    }
}
