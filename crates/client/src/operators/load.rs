//! The load of nodes: requests, errors and latencies, computed from their metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_ring::NodeId;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Client;

/// How long a node may take to send its metrics.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The load of one node since the previous sample of a [`LoadSampler`].
#[derive(Clone, Debug, PartialEq)]
pub struct NodeLoad {
    /// The node.
    pub node: NodeId,
    /// Requests of clients that the node has coordinated, per second. A forwarded request counts at
    /// the node that coordinates it, so the sum over all nodes is the load of the cluster.
    pub requests_per_second: f64,
    /// The requests among them that failed, or whose outcome is unknown.
    pub errors_per_second: f64,
    /// Half of the requests were answered within this time. `None`: there were no requests.
    pub p50_ms: Option<f64>,
    /// 99 % of the requests were answered within this time.
    pub p99_ms: Option<f64>,
    /// 99.9 % of the requests were answered within this time.
    pub p999_ms: Option<f64>,
}

/// Measures the load of all members. Each sample covers the time since the previous one.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) {
/// use std::time::Duration;
/// use dynkv_client::LoadSampler;
///
/// let mut sampler = LoadSampler::new(client.clone());
/// sampler.sample().await;
/// tokio::time::sleep(Duration::from_secs(1)).await;
/// for load in sampler.sample().await {
///     println!("{}: {:.0} requests per second", load.node, load.requests_per_second);
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct LoadSampler {
    client: Client,
    /// The counters of each node in the previous sample, and when they arrived.
    previous: BTreeMap<NodeId, (Instant, Counters)>,
}

impl LoadSampler {
    /// Creates a sampler. It asks no node yet.
    pub fn new(client: Client) -> LoadSampler {
        LoadSampler { client, previous: BTreeMap::new() }
    }

    /// Asks all members for their metrics, at the same time, and returns the load of each, ordered
    /// by id.
    ///
    /// A rate needs two answers. So the first sample is empty, and later ones leave out nodes that
    /// did not answer twice in a row, or were restarted in between.
    pub async fn sample(&mut self) -> Vec<NodeLoad> {
        let limit = self.client.options().timeout.min(ANSWER_WITHIN);
        let mut asked = JoinSet::new();
        for state in self.client.view().membership().members() {
            let (node, client) = (state.member.id, self.client.clone());
            asked.spawn(async move {
                let text = client.metrics(node).timeout(limit).await.ok()?;
                Some((node, (Instant::now(), Counters::parse(&text))))
            });
        }
        let answers = asked.join_all().await.into_iter().flatten();
        let previous = std::mem::replace(&mut self.previous, answers.collect());
        let since = |(node, (at, now)): (&NodeId, &(Instant, Counters))| {
            let (before_at, before) = previous.get(node)?;
            now.since(before, *at - *before_at, *node)
        };
        self.previous.iter().filter_map(since).collect()
    }
}

/// The counters of a node since its start.
#[derive(Clone, Debug, Default, PartialEq)]
struct Counters {
    /// Requests that were coordinated, not forwarded.
    requests: f64,
    errors: f64,
    /// The histogram of latencies: upper bounds in seconds, and how many requests took at most so
    /// long.
    latencies: Vec<(f64, f64)>,
}

impl Counters {
    fn parse(text: &str) -> Counters {
        let mut counters = Counters::default();
        for (labels, value) in metric_samples(text, "dynkv_requests_total") {
            let outcome = label(labels, "outcome");
            if outcome != Some("Forwarded") {
                counters.requests += value;
            }
            if matches!(outcome, Some("NotDone" | "Unknown")) {
                counters.errors += value;
            }
        }
        for (labels, count) in metric_samples(text, "dynkv_request_seconds_bucket") {
            let Some(bound) = label(labels, "le").and_then(|le| le.parse().ok()) else { continue };
            // Each operation has a histogram of its own, with the same bounds.
            match counters.latencies.iter_mut().find(|(known, _)| *known == bound) {
                Some((_, sum)) => *sum += count,
                None => counters.latencies.push((bound, count)),
            }
        }
        counters
    }

    /// The load between two samples; `None` if the node was restarted in between.
    fn since(&self, before: &Counters, time: Duration, node: NodeId) -> Option<NodeLoad> {
        let seconds = time.as_secs_f64().max(1e-3);
        let (requests, errors) = (self.requests - before.requests, self.errors - before.errors);
        if requests < 0.0 || errors < 0.0 || self.latencies.len() != before.latencies.len() {
            return None;
        }
        let pairs = self.latencies.iter().zip(&before.latencies);
        let latencies: Vec<_> = pairs.map(|(now, then)| (now.0, now.1 - then.1)).collect();
        let within = |share| quantile(&latencies, share).map(|seconds| seconds * 1000.0);
        Some(NodeLoad {
            node,
            requests_per_second: requests / seconds,
            errors_per_second: errors / seconds,
            p50_ms: within(0.5),
            p99_ms: within(0.99),
            p999_ms: within(0.999),
        })
    }
}

/// The value below which `share` of the observations lie, interpolated within its bucket. `None` if
/// there are no observations.
fn quantile(buckets: &[(f64, f64)], share: f64) -> Option<f64> {
    let all = buckets.last().map(|(_, count)| *count).filter(|count| *count > 0.0)?;
    let (mut lower, mut below) = (0.0, 0.0);
    for &(upper, count) in buckets {
        if count >= all * share {
            // The last bucket has no upper bound.
            let is_open = upper.is_infinite() || count <= below;
            let part = if is_open { 0.0 } else { (all * share - below) / (count - below) };
            return Some(if is_open { lower } else { lower + (upper - lower) * part });
        }
        (lower, below) = (upper, count);
    }
    Some(lower)
}

/// The samples of one metric in an OpenMetrics text, as
/// [`Client::metrics`](crate::Client::metrics) returns it: their labels as they are written there,
/// and their values.
///
/// ```
/// let text = "# TYPE a counter\na_total{kind=\"x\"} 2\na_total{kind=\"y\"} 3\nb 4\n";
/// let samples: Vec<_> = dynkv_client::metric_samples(text, "a_total").collect();
/// assert_eq!(samples, [("kind=\"x\"", 2.0), ("kind=\"y\"", 3.0)]);
/// ```
pub fn metric_samples<'a>(
    text: &'a str,
    name: &'a str,
) -> impl Iterator<Item = (&'a str, f64)> + 'a {
    text.lines().filter_map(move |line| {
        let (sample, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let labels = match sample {
            "" => "",
            labels => labels.strip_prefix('{')?.strip_suffix('}')?,
        };
        Some((labels, value.parse().ok()?))
    })
}

/// The value of a label. Labels of nodes contain neither commas nor quotes.
fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let value = labels.split(',').find_map(|label| label.strip_prefix(name)?.strip_prefix('='))?;
    value.strip_prefix('"')?.strip_suffix('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Metrics with so many requests of each outcome, and these counts of latencies of gets up to
    /// 1 ms, 2 ms, and in all.
    fn text(done: u32, failed: u32, forwarded: u32, latencies: [u32; 3]) -> String {
        let [fast, slow, all] = latencies;
        format!(
            "# HELP dynkv_requests Requests.\n# TYPE dynkv_requests counter\n\
             dynkv_requests_total{{operation=\"Get\",outcome=\"Done\"}} {done}\n\
             dynkv_requests_total{{operation=\"Put\",outcome=\"NotDone\"}} {failed}\n\
             dynkv_requests_total{{operation=\"Put\",outcome=\"Forwarded\"}} {forwarded}\n\
             dynkv_requests_in_flight 7\n\
             dynkv_request_seconds_sum 0.5\ndynkv_request_seconds_count {all}\n\
             dynkv_request_seconds_bucket{{le=\"0.001\",operation=\"Get\"}} {fast}\n\
             dynkv_request_seconds_bucket{{le=\"2e-3\",operation=\"Get\"}} {slow}\n\
             dynkv_request_seconds_bucket{{le=\"+Inf\",operation=\"Get\"}} {all}\n\
             dynkv_request_seconds_bucket{{le=\"0.001\",operation=\"Put\"}} 0\n\
             dynkv_request_seconds_bucket{{le=\"2e-3\",operation=\"Put\"}} 0\n\
             dynkv_request_seconds_bucket{{le=\"+Inf\",operation=\"Put\"}} 0\n# EOF\n"
        )
    }

    fn load(before: &str, after: &str) -> Option<NodeLoad> {
        let time = Duration::from_secs(2);
        Counters::parse(after).since(&Counters::parse(before), time, "n1".parse().unwrap())
    }

    #[test]
    fn load_is_the_difference_of_two_samples() {
        let before = text(100, 10, 5, [50, 50, 50]);
        let load = load(&before, &text(296, 14, 50, [149, 150, 150])).unwrap();
        assert_eq!((load.requests_per_second, load.errors_per_second), (100.0, 2.0));
        // 99 of 100 requests took up to 1 ms, and one up to 2 ms.
        assert!((load.p50_ms.unwrap() - 50.0 / 99.0).abs() < 1e-9, "{load:?}");
        assert!((load.p99_ms.unwrap() - 1.0).abs() < 1e-9, "{load:?}");
        assert!((load.p999_ms.unwrap() - 1.9).abs() < 1e-9, "{load:?}");
    }

    #[test]
    fn idle_and_restarted_nodes_have_no_latencies() {
        let before = text(100, 10, 5, [50, 50, 50]);
        let idle = load(&before, &before).unwrap();
        assert_eq!((idle.requests_per_second, idle.p50_ms, idle.p999_ms), (0.0, None, None));
        assert_eq!(load(&before, &text(3, 0, 0, [3, 3, 3])), None);
        assert_eq!(load("", &before), None);
    }

    #[test]
    fn quantiles_beyond_the_last_bound_are_that_bound() {
        let inf = f64::INFINITY;
        for (buckets, share, expected) in [
            (vec![(1.0, 0.0), (2.0, 10.0), (inf, 10.0)], 0.5, Some(1.5)),
            (vec![(1.0, 0.0), (2.0, 0.0), (inf, 10.0)], 0.5, Some(2.0)),
            (vec![(1.0, 10.0), (2.0, 10.0), (inf, 10.0)], 1.0, Some(1.0)),
            (vec![(1.0, 0.0), (inf, 0.0)], 0.5, None),
            (vec![], 0.5, None),
        ] {
            assert_eq!(quantile(&buckets, share), expected, "{buckets:?}");
        }
    }
}
