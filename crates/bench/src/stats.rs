//! Counts and latencies of operations.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_client::Error;
use dynkv_client::proto::Outcome;
use hdrhistogram::Histogram;

/// The longest latency that is recorded.
const LATENCY_NS_MAX: u64 = 3600 * 1_000_000_000;
const SIGNIFICANT_DIGITS: u8 = 3;

/// The kinds of operations in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Get,
    Put,
    List,
    /// A get and a put with its context, measured together.
    Rmw,
    /// A change of a map or a counter, with its read if it needs one.
    Change,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Operation::Get => "get",
            Operation::Put => "put",
            Operation::List => "list",
            Operation::Rmw => "rmw",
            Operation::Change => "change",
        }
    }
}

/// The latencies of one kind of operation.
#[derive(Clone, Debug)]
pub(crate) struct Latency(Histogram<u64>);

impl Latency {
    fn new() -> Latency {
        let histogram = Histogram::new_with_max(LATENCY_NS_MAX, SIGNIFICANT_DIGITS);
        Latency(histogram.expect("the limits are valid"))
    }

    fn record(&mut self, latency: Duration) {
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.0.saturating_record(nanos.max(1));
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency that `share` of the operations did not exceed, in microseconds.
    pub(crate) fn quantile_us(&self, share: f64) -> f64 {
        micros(self.0.value_at_quantile(share))
    }

    pub(crate) fn max_us(&self) -> f64 {
        micros(self.0.max())
    }

    pub(crate) fn mean_us(&self) -> f64 {
        (self.0.mean() / 100.0).round() / 10.0
    }
}

/// Nanoseconds as microseconds, rounded to a tenth.
fn micros(nanos: u64) -> f64 {
    (nanos as f64 / 100.0).round() / 10.0
}

/// The counts of a phase.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stats {
    latencies: BTreeMap<Operation, Latency>,
    /// Operations that succeeded.
    pub(crate) done: u64,
    /// Operations that failed with certainty.
    pub(crate) not_done: u64,
    /// Operations whose outcome is unknown.
    pub(crate) unknown: u64,
    /// Operations of a fixed rate that could not start in time.
    pub(crate) not_started: u64,
    pub(crate) first_error: Option<Error>,
    /// Gets that returned siblings.
    pub(crate) siblings: u64,
    /// The most siblings that a get returned.
    pub(crate) siblings_max: u64,
    /// Gets that found no value, though the key should exist.
    pub(crate) absent: u64,
    /// Gets that only read the context for a put. They are not counted as operations.
    pub(crate) contexts_read: u64,
    /// The size of new keys and their values.
    pub(crate) inserted_bytes: u64,
}

impl Stats {
    /// Counts a successful operation.
    pub(crate) fn done(&mut self, operation: Operation, latency: Duration) {
        self.done += 1;
        self.latencies.entry(operation).or_insert_with(Latency::new).record(latency);
    }

    /// Counts a failed operation. Its latency is not recorded: quick refusals would make the
    /// cluster look fast.
    pub(crate) fn failed(&mut self, error: &Error) {
        match error.outcome() {
            Outcome::Unknown => self.unknown += 1,
            _ => self.not_done += 1,
        }
        self.first_error.get_or_insert_with(|| error.clone());
    }

    /// Counts the number of values that a get of an existing key returned.
    pub(crate) fn got(&mut self, values: usize) {
        self.absent += u64::from(values == 0);
        self.siblings += u64::from(values > 1);
        self.siblings_max = self.siblings_max.max(values as u64);
    }

    pub(crate) fn errors(&self) -> u64 {
        self.not_done + self.unknown + self.not_started
    }

    pub(crate) fn latencies(&self) -> impl Iterator<Item = (Operation, &Latency)> {
        self.latencies.iter().map(|(operation, latency)| (*operation, latency))
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::FailureCode;

    use super::*;

    #[test]
    fn quantiles_have_three_digits() {
        let mut stats = Stats::default();
        for micros in 1..=10_000 {
            stats.done(Operation::Get, Duration::from_micros(micros));
        }
        let (operation, latency) = stats.latencies().next().unwrap();
        assert_eq!((operation.name(), latency.count(), stats.done), ("get", 10_000, 10_000));
        for (share, expected) in [(0.5, 5000.0), (0.99, 9900.0), (0.999, 9990.0)] {
            let seen = latency.quantile_us(share);
            assert!((seen / expected - 1.0).abs() < 0.001, "{share}: {seen}");
        }
        assert!((latency.max_us() / 10_000.0 - 1.0).abs() < 0.001);
        assert!((latency.mean_us() / 5000.5 - 1.0).abs() < 0.001);
    }

    #[test]
    fn any_duration_is_recorded() {
        let mut stats = Stats::default();
        stats.done(Operation::Put, Duration::ZERO);
        stats.done(Operation::Put, Duration::MAX);
        let (_, latency) = stats.latencies().next().unwrap();
        assert_eq!(latency.count(), 2);
        assert!(latency.max_us() >= 3.6e9);
    }

    #[test]
    fn failures_are_counted_by_outcome() {
        let mut stats = Stats::default();
        stats.failed(&Error::NotDone {
            code: FailureCode::Quorum,
            node: None,
            message: "first".into(),
        });
        stats.failed(&Error::Connect { message: "second".into() });
        stats.failed(&Error::Unknown {
            code: None,
            node: None,
            put_id: None,
            message: "third".into(),
        });
        assert_eq!((stats.not_done, stats.unknown, stats.errors(), stats.done), (2, 1, 3, 0));
        assert_eq!(stats.first_error.as_ref().map(ToString::to_string).as_deref(), Some("first"));
        for values in [0, 1, 3, 2] {
            stats.got(values);
        }
        assert_eq!((stats.absent, stats.siblings, stats.siblings_max), (1, 2, 3));
    }
}
