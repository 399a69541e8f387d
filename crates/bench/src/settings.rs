//! The options of a benchmark.

use std::time::Duration;

use super::Popularity;
use super::values::ValueBytes;
use super::workload::Phase;

/// What is measured, and how.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The bucket for all keys.
    pub bucket: String,
    /// The phases, in their order.
    pub phases: Vec<Phase>,
    /// The number of keys.
    pub keys: u64,
    /// The sizes of the values.
    pub value_bytes: ValueBytes,
    /// The distribution of the keys; `None` for that of each phase.
    pub popularity: Option<Popularity>,
    /// The number of clients.
    pub connections: u16,
    /// Operations in flight on each connection.
    pub in_flight: u16,
    /// The duration of each phase except the load.
    pub time: Duration,
    /// The time that each phase runs before it is measured.
    pub warm_up: Duration,
    /// Operations per second; `None` for as many as possible.
    pub rate: Option<f64>,
    /// How many replicas must answer a get. Each quorum that is `None` is that of the bucket.
    pub r: Option<u8>,
    /// How many of those must be home replicas.
    pub pr: Option<u8>,
    /// How many nodes must acknowledge a write.
    pub w: Option<u8>,
    /// How many of those must have it on disk.
    pub dw: Option<u8>,
    /// How many of those must be home replicas.
    pub pw: Option<u8>,
    /// The named quorum that the clients have.
    pub quorum: Option<dynkv_client::Quorum>,
    /// The seed for the choice of operations, keys and values.
    pub seed: u64,
    /// The process ids of nodes on this machine, unless the cluster is temporary.
    pub pids: Vec<u32>,
}
