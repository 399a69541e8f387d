//! The options of a client.

use std::time::Duration;

use dynkv_net::slack::slack;

/// Options of a [`Client`](crate::Client). The defaults suit most programs.
///
/// ```
/// use std::time::Duration;
/// use dynkv_client::Options;
///
/// let options = Options { timeout: Duration::from_secs(1), ..Options::default() };
/// assert_eq!(options.refresh_interval, Duration::from_secs(10));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The time limit of a request, including retries. Each request can set its own. Default: 5 s.
    pub timeout: Duration,
    /// How often the client refreshes its view of the cluster. It also does so as soon as an
    /// answer shows that the membership has changed. Default: 10 s.
    pub refresh_interval: Duration,
    /// Limits and timeouts of the connections. A value must fit into its `frame_bytes_max`.
    pub net: dynkv_net::Options,
    /// The seed of the random put ids. Set it in simulations only: if two clients had the same
    /// seed, the nodes would take the puts of one for retries of the other's. Default: `None`,
    /// random.
    pub seed: Option<u64>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            // Each of two attempts must outlast the slack.
            timeout: Duration::from_secs(5) + 2 * slack(),
            refresh_interval: Duration::from_secs(10),
            net: dynkv_net::Options::default(),
            seed: None,
        }
    }
}
