//! Requests of operators about transfers of partitions.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dynkv_proto::{LimitTransfersReply, ProgressReply, SetBackgroundShareReply, TransfersReply};
use dynkv_ring::NodeId;

use crate::Error;
use crate::calls::attempts::RetryPolicy;
use crate::inner::{Inner, deadline};
use crate::operators::admin::{Recipient, into_future};
use crate::operators::maintenance::ask_node;

/// A request for a node's transfers. Created by [`Client::transfers`](crate::Client::transfers);
/// await it to send it.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let reply = client.transfers("n4".parse()?).await?;
/// println!("{} partitions still to be received", reply.to_receive);
/// for transfer in &reply.transfers {
///     println!("{}: {} bytes per second", transfer.peer, transfer.rate_bytes);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Transfers {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(Transfers -> TransfersReply);

impl Transfers {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Transfers {
        Transfers { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<TransfersReply, Error> {
        let Transfers { inner, recipient, timeout } = self;
        let request = dynkv_proto::Transfers { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request to limit the transfers to a node. Created by
/// [`Client::limit_transfers`](crate::Client::limit_transfers); await it to send it.
///
/// The answer contains the previous limit.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct LimitTransfers {
    inner: Arc<Inner>,
    recipient: Recipient,
    limit_bytes: Option<u64>,
    timeout: Option<Duration>,
}

into_future!(LimitTransfers -> LimitTransfersReply);

impl LimitTransfers {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId, limit_bytes: Option<u64>) -> LimitTransfers {
        LimitTransfers { inner, recipient: Recipient::Node(node), limit_bytes, timeout: None }
    }

    async fn run(self) -> Result<LimitTransfersReply, Error> {
        let LimitTransfers { inner, recipient, limit_bytes, timeout } = self;
        let request = dynkv_proto::LimitTransfers { limit_bytes };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request to set the share of background work. Created by
/// [`Client::set_background_share`](crate::Client::set_background_share); await it to send it.
///
/// The answer contains the previous share.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct SetBackgroundShare {
    inner: Arc<Inner>,
    recipient: Recipient,
    percent: u8,
    timeout: Option<Duration>,
}

into_future!(SetBackgroundShare -> SetBackgroundShareReply);

impl SetBackgroundShare {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId, percent: u8) -> SetBackgroundShare {
        SetBackgroundShare { inner, recipient: Recipient::Node(node), percent, timeout: None }
    }

    async fn run(self) -> Result<SetBackgroundShareReply, Error> {
        let SetBackgroundShare { inner, recipient, percent, timeout } = self;
        let request = dynkv_proto::SetBackgroundShare { percent };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}

/// A request for a node's progress. Created by [`Client::progress`](crate::Client::progress); await
/// it to send it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct NodeProgress {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(NodeProgress -> ProgressReply);

impl NodeProgress {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> NodeProgress {
        NodeProgress { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<ProgressReply, Error> {
        let NodeProgress { inner, recipient, timeout } = self;
        let request = dynkv_proto::Progress { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}
