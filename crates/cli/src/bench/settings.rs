//! The options of a benchmark.

use std::time::Duration;

use super::Popularity;
use super::values::ValueBytes;
use crate::quorum::WriteQuorum;

/// What is measured, and how.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) bucket: String,
    pub(crate) keys: u64,
    pub(crate) value_bytes: ValueBytes,
    /// The distribution of the keys; `None` for that of each phase.
    pub(crate) popularity: Option<Popularity>,
    pub(crate) connections: u16,
    /// Operations in flight on each connection.
    pub(crate) in_flight: u16,
    /// The duration of each phase except the load.
    pub(crate) time: Duration,
    pub(crate) warm_up: Duration,
    /// Operations per second; `None` for as many as possible.
    pub(crate) rate: Option<f64>,
    pub(crate) r: Option<u8>,
    pub(crate) pr: Option<u8>,
    pub(crate) write_quorum: WriteQuorum,
    pub(crate) quorum: Option<dynkv_client::Quorum>,
    pub(crate) seed: u64,
}
