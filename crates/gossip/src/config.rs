//! The settings and counters of a gossiping node.

use core::time::Duration;

use crate::DetectorConfig;

/// The settings of a [`Gossip`](crate::Gossip). The defaults suit a local network; between
/// continents, double the times.
///
/// Nodes may have different settings. A node with lower limits never has all data of the others.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use dynkv_gossip::Config;
///
/// let mut config = Config::default();
/// config.answer_timeout = Duration::from_secs(1);
/// config.denial_timeout = Duration::from_secs(10);
/// ```
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Config {
    /// The time between rounds, varied by up to a tenth, so that nodes do not synchronize.
    /// Default: 1 s.
    pub interval: Duration,
    /// How long a node waits for an answer before it asks others to try, and then how long it waits
    /// for them. Default: 500 ms.
    pub answer_timeout: Duration,
    /// How long a suspected node has to deny the suspicion before it is taken for dead. It must be
    /// longer than any pause of a node and the time that a change takes to reach all nodes.
    /// Default: 4.5 s.
    pub denial_timeout: Duration,
    /// The greatest number of nodes whose states are kept. Default: 10,000.
    pub nodes_max: usize,
    /// The greatest length of a node's state, in bytes; at most
    /// [`NodeState::BYTES_MAX`](crate::NodeState::BYTES_MAX). Default: 4 KiB.
    pub state_bytes_max: usize,
    /// The greatest number of bytes of states in a message. The payload has its own
    /// [`Limits`](crate::Limits). Default: 8 KiB, so that a message fits a UDP datagram.
    pub message_bytes_max: usize,
    /// The greatest number of messages in an exchange, including the opening. The next exchange
    /// continues with the rest. Less than 16 counts as 16, since finding one difference may take
    /// that many. Default: 64.
    pub steps_max: u16,
    /// How [failed calls](crate::Gossip::call_failed) count.
    pub detector: DetectorConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(1),
            answer_timeout: Duration::from_millis(500),
            denial_timeout: Duration::from_millis(4_500),
            nodes_max: 10_000,
            state_bytes_max: 4 * 1024,
            message_bytes_max: 8 * 1024,
            steps_max: 64,
            detector: DetectorConfig::default(),
        }
    }
}

/// What a [`Gossip`](crate::Gossip) has done and refused since it was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub struct Counters {
    /// Rounds begun.
    pub rounds: u64,
    /// Messages returned for sending.
    pub messages_sent: u64,
    /// Messages received.
    pub messages_received: u64,
    /// Messages ignored because their senders were removed.
    pub messages_ignored: u64,
    /// States refused: too long, of removed nodes, or beyond [`Config::nodes_max`].
    pub states_refused: u64,
    /// Suspicions that this node has raised.
    pub suspicions: u64,
    /// Suspicions of this node that it has denied. Many of them mean that it is overloaded, or that
    /// its network loses messages.
    pub denials: u64,
}
