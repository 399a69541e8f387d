//! The options of a benchmark.

use std::time::Duration;

use super::Popularity;
use super::values::ValueBytes;
use super::workload::Phase;

/// What is measured, and how.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The bucket for all keys.
    pub(crate) bucket: String,
    /// The phases, in their order.
    pub(crate) phases: Vec<Phase>,
    /// The number of keys.
    pub(crate) keys: u64,
    /// The sizes of the values.
    pub(crate) value_bytes: ValueBytes,
    /// The distribution of the keys; `None` for that of each phase.
    pub(crate) popularity: Option<Popularity>,
    /// The number of clients.
    pub(crate) connections: u16,
    /// Operations in flight on each connection.
    pub(crate) in_flight: u16,
    /// The duration of each phase except the load.
    pub(crate) time: Duration,
    /// The time that each phase runs before it is measured.
    pub(crate) warm_up: Duration,
    /// Operations per second; `None` for as many as possible.
    pub(crate) rate: Option<f64>,
    /// How many replicas must answer a get. Each quorum that is `None` is that of the bucket.
    pub(crate) r: Option<u8>,
    /// How many of those must be home replicas.
    pub(crate) pr: Option<u8>,
    /// How many nodes must acknowledge a write.
    pub(crate) w: Option<u8>,
    /// How many of those must have it on disk.
    pub(crate) dw: Option<u8>,
    /// How many of those must be home replicas.
    pub(crate) pw: Option<u8>,
    /// The named quorum that the clients have.
    pub(crate) quorum: Option<dynkv_client::Quorum>,
    /// The seed for the choice of operations, keys and values.
    pub(crate) seed: u64,
    /// The process ids of nodes on this machine, unless the cluster is temporary.
    pub(crate) pids: Vec<u32>,
}
