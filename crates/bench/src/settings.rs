//! The options of a benchmark.

use std::time::Duration;

use clap::Args;

use super::Popularity;
use super::values::ValueBytes;
use super::workload::Phase;

/// The most keys. More would take days to load.
const KEYS_MAX: u64 = 1_000_000_000;
/// The default warm-up, as a share of the phase's time.
const WARM_UP_SHARE: f64 = 0.1;

/// What is measured, and how.
#[derive(Clone, Debug, Args)]
pub struct Settings {
    /// The phases, in this order
    #[arg(
        long,
        value_name = "PHASE,...",
        value_delimiter = ',',
        default_value = "load,a,c",
        value_parser = |text: &str| text.trim().parse::<Phase>()
    )]
    pub phases: Vec<Phase>,
    /// The number of keys, for example 100k or 1M
    #[arg(long, value_name = "N", default_value = "100k", value_parser = parse_keys)]
    pub keys: u64,
    /// The size of the values: BYTES, uniform:MIN-MAX or lognormal:MEDIAN:SIGMA
    #[arg(long, value_name = "BYTES", default_value = "1024")]
    pub value_bytes: ValueBytes,
    /// How often each key is used [default: zipfian; latest in phase d]
    #[arg(long, value_name = "DISTRIBUTION")]
    pub popularity: Option<Popularity>,
    /// The number of connections; each has its own client and socket
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub connections: u16,
    /// The number of operations in flight on each connection
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub in_flight: u16,
    /// The duration of each phase; the load ends when all keys are written
    #[arg(long = "seconds", value_name = "SECONDS", default_value = "15", value_parser = parse_seconds)]
    pub time: Duration,
    /// The time that each phase runs before it is measured [default: a tenth of --seconds]
    #[arg(long, value_name = "SECONDS", value_parser = parse_warm_up)]
    pub warm_up: Option<Duration>,
    /// Start this many operations per second, whether or not earlier ones have ended (open loop);
    /// latencies count from the planned start. Without it, an operation starts when another one
    /// ends (closed loop), which the load always does
    #[arg(long, value_name = "OPS", value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// The bucket to use
    #[arg(long, value_name = "BUCKET", default_value = "bench")]
    pub bucket: String,
    /// The seed for the choice of operations, keys and values
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// The process ids of nodes on this machine, to report their CPU time and memory (not needed
    /// with --dev)
    #[arg(long, value_name = "PID,...", value_delimiter = ',', conflicts_with = "dev")]
    pub pids: Vec<u32>,
    /// How many replicas must answer a get. Each quorum that is `None` is that of the bucket.
    #[arg(skip)]
    pub r: Option<u8>,
    /// How many of those must be home replicas.
    #[arg(skip)]
    pub pr: Option<u8>,
    /// How many nodes must acknowledge a write.
    #[arg(skip)]
    pub w: Option<u8>,
    /// How many of those must have it on disk.
    #[arg(skip)]
    pub dw: Option<u8>,
    /// How many of those must be home replicas.
    #[arg(skip)]
    pub pw: Option<u8>,
    /// The named quorum that the clients have.
    #[arg(skip)]
    pub quorum: Option<dynkv_client::Quorum>,
}

impl Settings {
    /// The time that each phase runs before it is measured.
    pub fn warm_up(&self) -> Duration {
        self.warm_up.unwrap_or_else(|| self.time.mul_f64(WARM_UP_SHARE))
    }
}

/// Reads `500`, `100k` or `1M`.
fn parse_keys(text: &str) -> Result<u64, String> {
    let (digits, factor) = match text.strip_suffix(['k', 'K']) {
        Some(digits) => (digits, 1000),
        None => text.strip_suffix(['m', 'M']).map_or((text, 1), |digits| (digits, 1_000_000)),
    };
    let keys = digits.parse::<u64>().ok().and_then(|keys| keys.checked_mul(factor));
    match keys {
        Some(keys @ 1..=KEYS_MAX) => Ok(keys),
        _ => Err(format!("write a number from 1 to {KEYS_MAX}, for example 500, 100k or 1M")),
    }
}

fn parse_number(text: &str, range: std::ops::RangeInclusive<f64>) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => Err(format!("write a number from {} to {}", range.start(), range.end())),
    }
}

/// Reads seconds, or a time with its unit.
fn parse_time(text: &str, least_s: f64) -> Result<Duration, String> {
    let with_unit = dynkv_client::typed::parse_time(text, Duration::from_secs(1));
    let seconds = with_unit.map_or_else(|| text.to_owned(), |time| time.as_secs_f64().to_string());
    parse_number(&seconds, least_s..=86_400.0).map(Duration::from_secs_f64)
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    parse_time(text, 0.01)
}

fn parse_warm_up(text: &str) -> Result<Duration, String> {
    parse_time(text, 0.0)
}

fn parse_rate(text: &str) -> Result<f64, String> {
    parse_number(text, 0.001..=10_000_000.0)
}
