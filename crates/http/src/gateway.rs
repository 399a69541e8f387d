//! The gateway: what all its requests share.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_client::ring::NodeId;
use parking_lot::RwLock;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::limits::Budget;
use crate::metrics::Metrics;
use crate::playground::Playground;
use crate::viewers::Events;
use crate::watchers::Watchers;

/// The requests that wait for a change of a key at the same time.
pub(crate) const WAITING_MAX: usize = 1000;

/// The default of [`Options::body_bytes_max`].
const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A report about the cluster, as JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The state of every node.
    Status,
    /// The reason, and a way to solve it.
    Problems,
    /// The members and their shares.
    Ring,
    /// The hints that nodes keep for others.
    Hints,
    /// The transfers of partitions.
    Transfers,
    /// The repairs that were requested.
    Repairs,
    /// The place of a key on the ring.
    Locate {
        /// The bucket.
        bucket: String,
        /// The key.
        key: Bytes,
        /// Whether to ask each node what it stores of the key.
        versions: bool,
    },
    /// The effect of changes of the members.
    Plan(Value),
    /// The result of such changes. The report makes them.
    Apply(Value),
}

/// Why there is no report.
#[derive(Clone, Debug)]
pub enum ReportError {
    /// The request is wrong.
    Invalid(String),
    /// The state of the cluster does not allow it.
    Refused(String),
    /// A request to the cluster has failed.
    Failed(dynkv_client::Error),
}

/// Makes a report.
pub type MakeReport =
    fn(Client, Report) -> Pin<Box<dyn Future<Output = Result<Value, ReportError>> + Send>>;

/// The options of a [`Gateway`].
#[derive(Clone)]
pub struct Options {
    /// The nodes that run in the same process. `GET /readyz` says whether they serve, and
    /// `GET /metrics` has their metrics. Default: none.
    pub nodes: Vec<NodeId>,
    /// Makes the reports about the cluster, and changes its members: usually
    /// [`report`](crate::report). Default: none, and these requests are refused.
    pub report: Option<MakeReport>,
    /// Controls the nodes of a development cluster. Default: none.
    pub playground: Option<Playground>,
    /// The memory for the bodies of requests and answers, in bytes. Default: 64 MiB.
    pub body_bytes_max: usize,
    /// The origins whose pages may call the gateway from a browser, for example
    /// `https://shop.example.com`. They need a token, except at a
    /// [local](crate::Listener::bind_local) listener. Default: none.
    pub cors_origins: Vec<String>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            nodes: Vec::new(),
            report: None,
            playground: None,
            body_bytes_max: BODY_BYTES_MAX,
            cors_origins: Vec::new(),
        }
    }
}

/// Answers HTTP requests with the help of a [`Client`]. Clones share everything.
///
/// It keeps no state of its own. Any number of gateways can serve one cluster.
#[derive(Clone)]
pub struct Gateway(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) client: Client,
    pub(crate) options: Options,
    /// The nodes that run in this process now.
    pub(crate) nodes: RwLock<Vec<NodeId>>,
    pub(crate) budget: Budget,
    /// A permit for each request that may wait for a change.
    pub(crate) waiting: Arc<Semaphore>,
    pub(crate) metrics: Metrics,
    pub(crate) events: Events,
    pub(crate) watchers: Watchers,
    /// Whether the process was ready once.
    pub(crate) was_ready: AtomicBool,
}

impl Gateway {
    /// Creates a gateway to the cluster of `client`. Pass it to
    /// [`Listener::serve`](crate::Listener::serve).
    pub fn new(client: Client, options: Options) -> Gateway {
        Gateway(Arc::new(Inner {
            client,
            nodes: RwLock::new(options.nodes.clone()),
            budget: Budget::new(options.body_bytes_max),
            options,
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            metrics: Metrics::new(),
            events: Events::new(),
            watchers: Watchers::new(),
            was_ready: AtomicBool::new(false),
        }))
    }

    /// Replaces [`Options::nodes`], when the process has got a node or lost one.
    pub fn set_nodes(&self, nodes: Vec<NodeId>) {
        *self.0.nodes.write() = nodes;
    }

    /// The client that the gateway uses.
    pub fn client(&self) -> &Client {
        &self.0.client
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway")
            .field("client", &self.0.client)
            .field("nodes", &*self.0.nodes.read())
            .finish_non_exhaustive()
    }
}
