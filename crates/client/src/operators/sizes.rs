//! Asks a node for the sizes of buckets.

use std::time::Duration;

use dynkv_proto::{BucketSizes, BucketSizesReply};
use dynkv_ring::NodeId;

use crate::calls::attempts::RetryPolicy;
use crate::client::Client;
use crate::error::Error;
use crate::inner::deadline;
use crate::operators::admin::Recipient;
use crate::operators::maintenance::ask_node;

impl Client {
    /// Asks a node for the sizes of buckets in some of its partitions. `dynkv_admin::usage` adds up
    /// the whole cluster.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`.
    pub async fn bucket_sizes(
        &self,
        node: NodeId,
        request: BucketSizes,
        timeout: Duration,
    ) -> Result<BucketSizesReply, Error> {
        let (to, until) = (Recipient::Node(node), deadline(&self.inner, Some(timeout)));
        ask_node(&self.inner, &to, until, RetryPolicy::Read, &request).await
    }
}
