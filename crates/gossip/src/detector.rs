//! The phi-accrual failure detector.

use core::time::Duration;

/// The settings of a [`PhiAccrual`] detector.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct DetectorConfig {
    /// The phi from which a node is suspected. Default: 8, which gives one false suspicion in 10^8
    /// heartbeats if their intervals follow the model.
    pub threshold: f64,
    /// Silence that is ignored, to allow for pauses of the node or the network. Default: 500 ms.
    pub pause: Duration,
    /// The least assumed standard deviation of heartbeat intervals, so that a perfectly regular
    /// sender is not suspected at its first delay. Default: 200 ms.
    pub deviation_min: Duration,
    /// The phi that each failed call adds. Default: 2, so four failures make a node suspected.
    pub failure_phi: f64,
    /// The time within which several failures count as one, since one pause can delay a hundred
    /// calls. Default: 100 ms.
    pub failure_gap: Duration,
}

impl Default for DetectorConfig {
    fn default() -> Self {
        Self {
            threshold: 8.0,
            pause: Duration::from_millis(500),
            deviation_min: Duration::from_millis(200),
            failure_phi: 2.0,
            failure_gap: Duration::from_millis(100),
        }
    }
}

/// A phi-accrual failure detector for one node (Hayashibara, Défago, Yared, Katayama: "The phi
/// accrual failure detector", 2004).
///
/// Instead of "up" or "down" it returns phi: with the intervals seen so far, a live node is silent
/// for this long once in 10^phi heartbeats. The caller decides what follows;
/// [`is_suspect`](Self::is_suspect) compares phi with a threshold. Outcomes of calls count as well:
/// a failure raises phi at once, a success sets it to 0.
///
/// Times are durations since a fixed moment, of a clock that does not go back. An earlier time than
/// the last one counts as the last one.
///
/// # The model
///
/// Hayashibara et al. assume normally distributed heartbeat intervals, which fits heartbeats
/// received directly. With gossip, a heartbeat arrives after a random number of hops, and the
/// intervals are closer to exponential; a normal distribution would suspect live nodes all the
/// time. So this detector assumes a gamma distribution, which includes both extremes, with the
/// estimated mean and variance. With `r = silence / mean` and `k = mean² / variance`, Chernoff's
/// bound on the gamma tail gives
///
/// ```text
/// P(silent for r means) <= e^(-k (r - 1 - ln r))        for r > 1
/// phi = k (r - 1 - ln r) / ln 10
/// ```
///
/// [`phi`](Self::phi) returns this value (0 for `r <= 1`) plus that of the failed calls. Since it
/// is an upper bound on the probability, the detector is cautious: it suspects a little later than
/// the exact distribution would.
///
/// Mean and variance are moving averages in which an interval weighs 1/64. The expected interval
/// replaces the first four. An interval counts as at most eight means, so an hour of partition does
/// not blind the detector, and yet it follows a node that really slows down within some heartbeats.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use dynkv_gossip::{DetectorConfig, PhiAccrual};
///
/// let second = Duration::from_secs;
/// let mut node = PhiAccrual::new(DetectorConfig::default(), second(1), second(0));
/// for now in 1..=60 {
///     node.heartbeat(second(now));
/// }
/// assert!(node.phi(second(62)) < 1.0);
/// assert!(node.is_suspect(second(70)));
///
/// node.heartbeat(second(71));
/// assert!(!node.is_suspect(second(72)));
///
/// // Failed calls raise phi faster.
/// for tenth in 0..10 {
///     node.failure(second(72) + Duration::from_millis(100) * tenth);
/// }
/// assert!(node.is_suspect(second(73)));
/// node.success(second(73));
/// assert_eq!(node.phi(second(73)), 0.0);
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct PhiAccrual {
    config: DetectorConfig,
    /// The mean interval between heartbeats, in seconds.
    mean: f64,
    variance: f64,
    /// The number of intervals in the averages, up to `WINDOW`.
    intervals: u8,
    failures: u8,
    last_failure: Duration,
    last_heartbeat: Duration,
    /// The time of the last heartbeat or success.
    last_alive: Duration,
}

/// The number of intervals that the expected one replaces.
const PRIOR: u8 = 4;
/// The weight of the newest interval is at least one in this many.
const WINDOW: u8 = 64;
/// An interval counts as at most this many means.
const MEANS_MAX: f64 = 8.0;
/// The most failures that count, so that a few heartbeats are enough after a recovery.
const FAILURES_MAX: u8 = 8;

impl PhiAccrual {
    /// A detector for a node that is assumed to be alive `now` and to send heartbeats about every
    /// `expected_interval`. A rough guess is enough; if it is too short, the node is suspected
    /// early at the beginning.
    #[must_use]
    pub fn new(config: DetectorConfig, expected_interval: Duration, now: Duration) -> Self {
        let mean = expected_interval.as_secs_f64();
        Self {
            config,
            mean,
            variance: mean * mean,
            intervals: PRIOR,
            failures: 0,
            last_failure: now,
            last_heartbeat: now,
            last_alive: now,
        }
    }

    /// A detector for a node that sends no heartbeats. Its silence means nothing, and only failed
    /// calls raise phi.
    pub(crate) fn for_calls(config: DetectorConfig, now: Duration) -> Self {
        Self { mean: f64::INFINITY, ..Self::new(config, Duration::ZERO, now) }
    }

    /// Records a heartbeat. Call this once for each heartbeat, even if it arrives several times.
    ///
    /// It also removes one failure. It does not remove all, since the heartbeat may have come
    /// through another node while calls to this one keep failing.
    pub fn heartbeat(&mut self, now: Duration) {
        if self.mean.is_finite() {
            self.learn(now.saturating_sub(self.last_heartbeat).as_secs_f64());
        }
        self.last_heartbeat = self.last_heartbeat.max(now);
        self.last_alive = self.last_alive.max(now);
        self.failures = self.failures.saturating_sub(1);
    }

    fn learn(&mut self, interval: f64) {
        self.intervals = (self.intervals + 1).min(WINDOW);
        let weight = 1.0 / f64::from(self.intervals);
        let off = interval.min(MEANS_MAX * self.mean()) - self.mean;
        self.mean += weight * off;
        self.variance = (1.0 - weight) * (self.variance + weight * off * off);
    }

    /// Records an answered call: the node is alive and can be reached from here.
    pub fn success(&mut self, now: Duration) {
        self.last_alive = self.last_alive.max(now);
        self.failures = 0;
    }

    /// Records a call without an answer. (Any answer, even a refusal, is a
    /// [`success`](Self::success).)
    pub fn failure(&mut self, now: Duration) {
        if self.failures == 0 || now.saturating_sub(self.last_failure) >= self.config.failure_gap {
            self.failures = (self.failures + 1).min(FAILURES_MAX);
            self.last_failure = self.last_failure.max(now);
        }
    }

    /// The suspicion of the node: at least 0, growing while the node is silent.
    #[must_use]
    pub fn phi(&self, now: Duration) -> f64 {
        let silence =
            now.saturating_sub(self.last_alive).saturating_sub(self.config.pause).as_secs_f64();
        let means = silence / self.mean();
        let by_silence = if means > 1.0 {
            let deviation_min = self.config.deviation_min.as_secs_f64();
            let shape =
                self.mean() * self.mean() / self.variance.max(deviation_min * deviation_min);
            shape * (means - 1.0 - ln(means)) * core::f64::consts::LOG10_E
        } else {
            0.0
        };
        by_silence + f64::from(self.failures) * self.config.failure_phi
    }

    /// Whether phi has reached the threshold.
    #[must_use]
    pub fn is_suspect(&self, now: Duration) -> bool {
        self.phi(now) >= self.config.threshold
    }

    /// The time of the last heartbeat or success.
    #[must_use]
    pub fn last_alive(&self) -> Duration {
        self.last_alive
    }

    /// The mean, but never 0: after many heartbeats at one instant, any silence would be
    /// suspicious.
    fn mean(&self) -> f64 {
        self.mean.max(self.config.deviation_min.as_secs_f64()).max(1e-9)
    }
}

/// The natural logarithm of a number of at least 1. `core` has none.
fn ln(number: f64) -> f64 {
    // number = m * 2^exponent with m from 1 to 2, and ln m = 2 artanh ((m - 1) / (m + 1)).
    let bits = number.to_bits();
    let exponent = f64::from((bits >> 52) as u32) - 1023.0;
    let m = f64::from_bits(bits << 12 >> 12 | 1.0f64.to_bits());
    let x = (m - 1.0) / (m + 1.0);
    // The series of artanh; x is at most 1/3, so ten terms leave an error below 10^-10.
    let artanh = (0..10).rev().fold(0.0, |sum, k| sum * x * x + 1.0 / f64::from(2 * k + 1)) * x;
    exponent * core::f64::consts::LN_2 + 2.0 * artanh
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ln_is_that_of_the_standard_library() {
        let mut number = 1.0f64;
        while number < 1e300 {
            assert!((ln(number) - number.ln()).abs() < 1e-9, "{number}");
            number *= 1.037;
        }
    }
}
