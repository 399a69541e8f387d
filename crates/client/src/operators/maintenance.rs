//! Requests of operators about replicas: trees, differences, stored keys, repair and verification.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{
    DiffReply, Digest, Frame, HealthReply, InspectKeyReply, RepairReply, RepairStatusReply,
    Request, StopRepairReply, StopVerifyReply, TreesReply, VerifyReply, VerifyStatusReply,
};
use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::Error;
use crate::calls::attempts::RetryPolicy;
use crate::calls::request::{Answer, read_reply};
use crate::inner::{Inner, deadline};
use crate::operators::admin::{Recipient, ask, into_future};

/// Sends a request to one node and decodes its reply.
///
/// Requests that start or stop a run use [`RetryPolicy::Read`] as well: sent twice, they have the
/// same effect as sent once.
pub(crate) async fn ask_node<R: Request<Reply: Send>>(
    inner: &Arc<Inner>,
    recipient: &Recipient,
    deadline: Instant,
    retry: RetryPolicy,
    request: &R,
) -> Result<R::Reply, Error> {
    let read = |frame: &Frame| Ok(Answer::new(read_reply::<R::Reply>(frame)?, Digest::default()));
    ask(inner, recipient, retry, deadline, request, read).await
}

/// A request for a node's Merkle trees. Created by [`Client::trees`](crate::Client::trees); await
/// it to send it.
///
/// Two replicas of a partition are equal if their trees have the same root.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let reply = client.trees("n1".parse()?).await?;
/// for tree in &reply.trees {
///     println!("partition {}: {:?}, {} entries", tree.partition, tree.root, tree.entries);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Trees {
    inner: Arc<Inner>,
    recipient: Recipient,
    partition: Option<u32>,
    after: Option<u32>,
    limit: u32,
    timeout: Option<Duration>,
}

into_future!(Trees -> TreesReply);

impl Trees {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Trees {
        Trees {
            inner,
            recipient: Recipient::Node(node),
            partition: None,
            after: None,
            limit: 1000,
            timeout: None,
        }
    }

    /// Lists only the tree of this partition. Default: all trees.
    pub fn partition(mut self, partition: u32) -> Trees {
        self.partition = Some(partition);
        self
    }

    /// Lists only trees of partitions after this one. For the next page, give the last partition.
    pub fn after(mut self, partition: u32) -> Trees {
        self.after = Some(partition);
        self
    }

    /// The maximum number of trees. Default: 1000. Nodes list at most 4096 in one answer.
    pub fn limit(mut self, limit: u32) -> Trees {
        self.limit = limit;
        self
    }

    async fn run(self) -> Result<TreesReply, Error> {
        let Trees { inner, recipient, partition, after, limit, timeout } = self;
        let request = dynkv_proto::Trees { partition, after, limit };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request to compare two nodes. Created by [`Client::diff`](crate::Client::diff); await it to
/// send it.
///
/// The comparison changes nothing. Writes that have reached only one of the nodes also count as
/// differences, so repeat it on a busy cluster.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let found = client.diff("n1".parse()?, "n2".parse()?).keys(100).await?;
/// for key in &found.keys {
///     println!("{}/{:?}: {:?}", key.bucket, key.key, key.relation);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Diff {
    inner: Arc<Inner>,
    recipient: Recipient,
    peer: NodeId,
    partition: Option<u32>,
    keys: Option<u32>,
    timeout: Option<Duration>,
}

into_future!(Diff -> DiffReply);

impl Diff {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId, peer: NodeId) -> Diff {
        Diff {
            inner,
            recipient: Recipient::Node(node),
            peer,
            partition: None,
            keys: None,
            timeout: None,
        }
    }

    /// Compares only this partition. Default: all that both nodes store as home replicas.
    pub fn partition(mut self, partition: u32) -> Diff {
        self.partition = Some(partition);
        self
    }

    /// Also lists keys that differ, at most `limit`. Nodes list at most 1000 in one answer.
    /// Default: only partitions.
    ///
    /// This takes longer, because both nodes read the states of these keys.
    pub fn keys(mut self, limit: u32) -> Diff {
        self.keys = Some(limit);
        self
    }

    async fn run(self) -> Result<DiffReply, Error> {
        let Diff { inner, recipient, peer, partition, keys, timeout } = self;
        let deadline = deadline(&inner, timeout);
        // A tenth of the time is left for the answer to arrive.
        let left = deadline.saturating_duration_since(Instant::now()) * 9 / 10;
        let request = dynkv_proto::Diff {
            peer,
            partition,
            keys: keys.is_some(),
            limit: keys.unwrap_or_default(),
            timeout_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
        };
        // Sent once, because the comparison is expensive for both nodes.
        ask_node(&inner, &recipient, deadline, RetryPolicy::Once, &request).await
    }
}

/// A request for what one node stores for a key. Created by
/// [`Client::inspect_key`](crate::Client::inspect_key); await it to send it.
///
/// Unlike a read it shows a single replica, including tombstones and hints, and repairs nothing.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let reply = client.inspect_key("n1".parse()?, "carts", "alice").await?;
/// for state in &reply.states {
///     println!("{} versions, hint for {:?}", state.versions.len(), state.hint_for);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct InspectKey {
    inner: Arc<Inner>,
    recipient: Recipient,
    bucket: String,
    key: Bytes,
    timeout: Option<Duration>,
}

into_future!(InspectKey -> InspectKeyReply);

impl InspectKey {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId, bucket: String, key: Bytes) -> InspectKey {
        InspectKey { inner, recipient: Recipient::Node(node), bucket, key, timeout: None }
    }

    async fn run(self) -> Result<InspectKeyReply, Error> {
        let InspectKey { inner, recipient, bucket, key, timeout } = self;
        let request = dynkv_proto::InspectKey { bucket, key: key.into() };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request to repair a node's replicas. Created by [`Client::repair`](crate::Client::repair);
/// await it to send it.
///
/// The answer comes when the repair has started. Use
/// [`Client::repair_status`](crate::Client::repair_status) to see its progress. A node runs one
/// repair at a time: if one is already running, the answer describes that one, and its `started` is
/// `false`.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use dynkv_client::proto::RunState;
///
/// let node = "n1".parse()?;
/// client.repair(node).await?;
/// while client.repair_status(node).await?.run.is_some_and(|run| run.state == RunState::Running) {
///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Repair {
    inner: Arc<Inner>,
    recipient: Recipient,
    partition: Option<u32>,
    timeout: Option<Duration>,
}

into_future!(Repair -> RepairReply);

impl Repair {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Repair {
        Repair { inner, recipient: Recipient::Node(node), partition: None, timeout: None }
    }

    /// Repairs only this partition. Default: all partitions of the node.
    pub fn partition(mut self, partition: u32) -> Repair {
        self.partition = Some(partition);
        self
    }

    async fn run(self) -> Result<RepairReply, Error> {
        let Repair { inner, recipient, partition, timeout } = self;
        let request = dynkv_proto::Repair { partition };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request to verify a node's disk. Created by [`Client::verify`](crate::Client::verify); await
/// it to send it.
///
/// The answer comes when the verification has started, or at once if one is already running. Use
/// [`Client::verify_status`](crate::Client::verify_status) to see its progress.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let reply = client.verify("n1".parse()?).rate(8 * 1024 * 1024).await?;
/// println!("verification {}: {} bytes per second", reply.run.number, reply.run.rate_bytes);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Verify {
    inner: Arc<Inner>,
    recipient: Recipient,
    rate_bytes: Option<u64>,
    timeout: Option<Duration>,
}

into_future!(Verify -> VerifyReply);

impl Verify {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Verify {
        Verify { inner, recipient: Recipient::Node(node), rate_bytes: None, timeout: None }
    }

    /// The maximum number of bytes to read per second. Default: the node's setting.
    ///
    /// It also applies to a verification that is already running.
    pub fn rate(mut self, bytes: u64) -> Verify {
        self.rate_bytes = Some(bytes);
        self
    }

    async fn run(self) -> Result<VerifyReply, Error> {
        let Verify { inner, recipient, rate_bytes, timeout } = self;
        let request = dynkv_proto::Verify { rate_bytes };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request for the progress of a node's repair. Created by
/// [`Client::repair_status`](crate::Client::repair_status); await it to send it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct RepairStatus {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(RepairStatus -> RepairStatusReply);

impl RepairStatus {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> RepairStatus {
        RepairStatus { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<RepairStatusReply, Error> {
        let RepairStatus { inner, recipient, timeout } = self;
        let request = dynkv_proto::RepairStatus { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request to stop a node's repair. Created by
/// [`Client::stop_repair`](crate::Client::stop_repair); await it to send it.
///
/// It does not stop the comparisons that nodes make by themselves.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct StopRepair {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(StopRepair -> StopRepairReply);

impl StopRepair {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> StopRepair {
        StopRepair { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<StopRepairReply, Error> {
        let StopRepair { inner, recipient, timeout } = self;
        let request = dynkv_proto::StopRepair { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request for the progress of a node's verification. Created by
/// [`Client::verify_status`](crate::Client::verify_status); await it to send it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct VerifyStatus {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(VerifyStatus -> VerifyStatusReply);

impl VerifyStatus {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> VerifyStatus {
        VerifyStatus { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<VerifyStatusReply, Error> {
        let VerifyStatus { inner, recipient, timeout } = self;
        let request = dynkv_proto::VerifyStatus { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request to stop a node's verification. Created by
/// [`Client::stop_verify`](crate::Client::stop_verify); await it to send it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct StopVerify {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(StopVerify -> StopVerifyReply);

impl StopVerify {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> StopVerify {
        StopVerify { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<StopVerifyReply, Error> {
        let StopVerify { inner, recipient, timeout } = self;
        let request = dynkv_proto::StopVerify { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request for a node's health. Created by [`Client::health`](crate::Client::health); await
/// it to send it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct NodeHealth {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(NodeHealth -> HealthReply);

impl NodeHealth {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> NodeHealth {
        NodeHealth { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<HealthReply, Error> {
        let NodeHealth { inner, recipient, timeout } = self;
        let request = dynkv_proto::Health { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}
