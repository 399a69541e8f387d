//! The gateway's own metrics, and the union of the metrics of several nodes.

use std::fmt::Write;
use std::time::Duration;

use axum::http::StatusCode;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum Operation {
    Get,
    Put,
    Delete,
    List,
    Batch,
    Other,
    RedisRead,
    RedisWrite,
}

/// The class of an answer's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub enum Answer {
    /// The status is below 400.
    Ok,
    /// The status is from 400 to 499, which includes a key without a value.
    Refused,
    /// The status is 500 or above.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    operation: Operation,
    answer: Answer,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OperationLabel {
    operation: Operation,
}

pub(crate) struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    seconds: Family<OperationLabel, Histogram>,
    pub(crate) connections: Gauge,
    pub(crate) connections_max: Gauge,
    pub(crate) connections_displaced: Counter,
    pub(crate) connections_over_limit: Counter,
    pub(crate) handshakes_failed: Counter,
    pub(crate) crashes: Counter,
    pub(crate) leaders_left: Counter,
    pub(crate) body_bytes: Gauge,
    pub(crate) waiting: Gauge,
    pub(crate) viewers: Gauge,
    pub(crate) watches: Gauge,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let seconds = Family::new_with_constructor(
            (|| Histogram::new(exponential_buckets(0.000_1, 2.0, 17))) as fn() -> Histogram,
        );
        let mut registry = Registry::with_prefix("dynkv_http");
        let requests =
            register(&mut registry, "requests", "HTTP requests, by operation and answer");
        registry.register(
            "request_seconds",
            "Time from a request's arrival until its answer begins",
            seconds.clone(),
        );
        Metrics {
            requests,
            seconds,
            connections: register(&mut registry, "connections", "Open HTTP connections"),
            connections_max: register(
                &mut registry,
                "connections_max",
                "The gateway's limit of HTTP connections",
            ),
            connections_displaced: register(
                &mut registry,
                "connections_displaced",
                "Idle connections that were closed at the limit, to make room for new ones",
            ),
            connections_over_limit: register(
                &mut registry,
                "connections_over_limit",
                "Connections beyond the gateway's limit, on which only a health probe is answered",
            ),
            handshakes_failed: register(
                &mut registry,
                "handshakes_failed",
                "Connections that ended before TLS was established",
            ),
            crashes: register(&mut registry, "crashes", "Connections that a bug has ended"),
            leaders_left: register(
                &mut registry,
                "leaders_left",
                "Times that the gateway has left a failed node, so that other replicas lead its \
                 keys",
            ),
            body_bytes: register(
                &mut registry,
                "body_bytes",
                "Bytes of the bodies of requests and answers in memory",
            ),
            waiting: register(&mut registry, "waiting", "Requests that wait for a change of a key"),
            viewers: register(&mut registry, "viewers", "Open streams of /v1/events"),
            watches: register(&mut registry, "watches", "Open watches of buckets"),
            registry,
        }
    }

    pub(crate) fn answered(&self, operation: Operation, status: StatusCode, time: Duration) {
        let answer = match status.as_u16() {
            0..400 => Answer::Ok,
            400..500 => Answer::Refused,
            _ => Answer::Failed,
        };
        self.count(operation, answer, time);
    }

    pub(crate) fn count(&self, operation: Operation, answer: Answer, time: Duration) {
        self.requests.get_or_create(&RequestLabels { operation, answer }).inc();
        self.seconds.get_or_create(&OperationLabel { operation }).observe(time.as_secs_f64());
    }

    /// The metrics as OpenMetrics text.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &self.registry);
        text
    }
}

/// A new metric that `registry` shows.
fn register<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

/// The OpenMetrics texts of several nodes as one. Each sample gets the label `node`.
///
/// In OpenMetrics, all samples of a metric stand together.
pub(crate) fn merge(texts: &[(String, String)]) -> String {
    // The metrics in the order of their first appearance: name, description, samples.
    let mut metrics: Vec<(&str, String, String)> = Vec::new();
    for (node, text) in texts {
        let mut at = 0;
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# ") {
                let mut words = rest.split(' ');
                let (Some(_), Some(name)) = (words.next(), words.next()) else { continue };
                let known = metrics.iter().position(|(other, ..)| *other == name);
                at = known.unwrap_or_else(|| {
                    metrics.push((name, String::new(), String::new()));
                    metrics.len() - 1
                });
                // Only the first node describes a metric.
                if !metrics[at].1.contains(line) && metrics[at].2.is_empty() {
                    metrics[at].1.push_str(line);
                    metrics[at].1.push('\n');
                }
            } else if let Some((_, _, samples)) = metrics.get_mut(at) {
                // Writing to a string cannot fail.
                let _ = match line.split_once(['{', ' ']) {
                    Some((name, rest)) if line[name.len()..].starts_with('{') => {
                        writeln!(samples, "{name}{{node=\"{node}\",{rest}")
                    }
                    Some((name, value)) => writeln!(samples, "{name}{{node=\"{node}\"}} {value}"),
                    None => Ok(()),
                };
            }
        }
    }
    metrics.into_iter().map(|(_, description, samples)| description + &samples).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_several_nodes_stand_together() {
        let text = |value: u32| {
            format!(
                "# HELP a Things.\n# TYPE a counter\na_total{{kind=\"x y\"}} {value}\n# HELP b More.\n# TYPE b gauge\nb {value}\n# EOF\n"
            )
        };
        let merged = merge(&[("n1".into(), text(1)), ("n2".into(), text(2))]);
        assert_eq!(
            merged,
            "# HELP a Things.\n# TYPE a counter\na_total{node=\"n1\",kind=\"x y\"} 1\n\
             a_total{node=\"n2\",kind=\"x y\"} 2\n# HELP b More.\n# TYPE b gauge\nb{node=\"n1\"} 1\n\
             b{node=\"n2\"} 2\n"
        );
    }

    #[test]
    fn own_metrics_are_text() {
        let metrics = Metrics::new();
        metrics.answered(Operation::Get, StatusCode::OK, Duration::from_millis(1));
        let text = metrics.text();
        let expected = "dynkv_http_requests_total{operation=\"Get\",answer=\"Ok\"} 1";
        assert!(text.contains(expected) && text.ends_with("# EOF\n"), "{text}");
    }
}
