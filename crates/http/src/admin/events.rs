//! `GET /v1/events`: the state of the cluster, as server-sent events.
//!
//! While there are viewers, one sampler asks the nodes. All viewers get the same bytes, so a
//! further viewer costs the nodes nothing.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::http::request::Parts;
use bytes::Bytes;
use dynkv_client::LoadSampler;
use futures_util::future::{join, join_all};
use futures_util::stream::unfold;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::reports::make_report;
use crate::address::Query;
use crate::gateway::{Inner, Report};
use crate::problem::{Answer, Problem};
use crate::viewers::Latest;

/// How often a report is made. Large ones are made less often, see [`pause_after`].
const INTERVAL: Duration = Duration::from_secs(1);

/// The same for the load, which costs the nodes more, because it needs their metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(3);

/// The bytes per second and kind of report that a viewer gets at most, on average.
const RATE_MAX: usize = 256 * 1024;

/// After this time without news, viewers get an empty comment. It tells them that the gateway is
/// still there.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The events from now on. Starts the sampler if it does not run.
fn subscribe(gateway: &Arc<Inner>) -> watch::Receiver<Latest> {
    let mut sampler = gateway.events.sampler.lock();
    if let Some(running) = sampler.upgrade() {
        return running.subscribe();
    }
    let (sender, receiver) = watch::channel(Latest::default());
    let sender = Arc::new(sender);
    *sampler = Arc::downgrade(&sender);
    tokio::spawn(sample(gateway.clone(), sender));
    receiver
}

/// Answers with a stream that first has the latest event of each kind, then every change.
pub(crate) fn stream(gateway: &Arc<Inner>, request: &Parts) -> Answer {
    Query::parse(&request.uri, &[])?;
    let Ok(viewer) = gateway.events.viewers.clone().try_acquire_owned() else {
        return Err(Problem::overloaded("too many viewers follow the events"));
    };
    let state = (subscribe(gateway), BTreeMap::new(), viewer);
    let events = unfold(state, async |(mut latest, mut sent, viewer)| {
        loop {
            let next = {
                let latest = latest.borrow_and_update();
                if latest.has_ended {
                    return None;
                }
                let is_new = |(name, event): &(&&str, &Bytes)| sent.get(*name) != Some(*event);
                latest.events.iter().find(is_new).map(|(name, event)| (*name, event.clone()))
            };
            if let Some((name, event)) = next {
                sent.insert(name, event.clone());
                return Some((Ok::<_, Infallible>(event), (latest, sent, viewer)));
            }
            match timeout(SILENCE_MAX, latest.changed()).await {
                // If the sampler has crashed, the viewer connects again and gets a new one.
                Ok(changed) => changed.ok()?,
                Err(_) => return Some((Ok(Bytes::from_static(b":\n\n")), (latest, sent, viewer))),
            }
        }
    });
    Ok(crate::headers::event_stream(Body::from_stream(events)))
}

/// Makes reports until there are no viewers.
async fn sample(gateway: Arc<Inner>, sender: Arc<watch::Sender<Latest>>) {
    let reports = [
        ("ring", Some(Report::Ring)),
        ("status", Some(Report::Status)),
        ("hints", Some(Report::Hints)),
        ("transfers", Some(Report::Transfers)),
        ("repairs", Some(Report::Repairs)),
        ("problems", Some(Report::Problems)),
        ("playground", None),
    ];
    let repeat = |(name, report)| repeat(&gateway, &sender, name, report);
    // A report that waits for a node does not delay the others.
    let mut sampling = pin!(join(join_all(reports.map(repeat)), repeat_load(&gateway, &sender)));
    loop {
        tokio::select! {
            _ = &mut sampling => return,
            () = sender.closed() => {}
        }
        // Viewers subscribe under this lock: either they find the sampler gone, or it goes on.
        let mut running = gateway.events.sampler.lock();
        if sender.is_closed() {
            *running = Weak::new();
            return;
        }
    }
}

/// Makes one report again and again: one of the cluster, or that of the playground.
async fn repeat(
    gateway: &Arc<Inner>,
    sender: &watch::Sender<Latest>,
    name: &'static str,
    report: Option<Report>,
) {
    loop {
        let begun = Instant::now();
        let made = match (&report, &gateway.options.playground) {
            (Some(report), _) => make_report(gateway, report.clone()).await.ok(),
            (None, Some(playground)) => playground.act(None).await.ok(),
            (None, None) => return,
        };
        // Without an answer, viewers keep the last one. The state of the nodes shows the reason.
        let bytes = made.map_or(0, |value| publish(sender, name, &value));
        sleep_until(begun + pause_after(bytes, INTERVAL)).await;
    }
}

async fn repeat_load(gateway: &Inner, sender: &watch::Sender<Latest>) {
    let mut sampler = LoadSampler::new(gateway.client.clone());
    let mut previous = Instant::now();
    loop {
        let begun = Instant::now();
        let seconds = (begun - previous).as_secs_f64();
        previous = begun;
        let loads = sampler.sample().await;
        let nodes = loads.iter().map(|load| {
            json!({
                "node": load.node.to_string(),
                "requests_per_second": load.requests_per_second,
                "errors_per_second": load.errors_per_second,
                "errors": (load.errors_per_second * seconds).round() as u64,
                "p50_ms": load.p50_ms,
                "p99_ms": load.p99_ms,
                "p999_ms": load.p999_ms,
            })
        });
        // The time makes each sample an event, also if its numbers equal those of the last one.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let sample = json!({"time_ms": now.as_millis() as u64, "nodes": Vec::from_iter(nodes)});
        let bytes = publish(sender, "load", &sample);
        // The first sample is empty, and viewers wait for the second one.
        let interval = if loads.is_empty() { INTERVAL } else { METRICS_INTERVAL };
        sleep_until(begun + pause_after(bytes, interval)).await;
    }
}

/// Hands an event to the viewers, if it differs from the last one. Returns its length.
fn publish(sender: &watch::Sender<Latest>, name: &'static str, value: &Value) -> usize {
    let event = Bytes::from(format!("event: {name}\ndata: {value}\n\n"));
    let bytes = event.len();
    sender.send_if_modified(|latest| latest.events.insert(name, event.clone()) != Some(event));
    bytes
}

fn pause_after(bytes: usize, interval: Duration) -> Duration {
    interval.max(Duration::from_secs_f64(bytes as f64 / RATE_MAX as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_reports_are_rarer() {
        assert_eq!(pause_after(1000, INTERVAL), INTERVAL);
        assert_eq!(pause_after(10 * RATE_MAX, INTERVAL), 10 * INTERVAL);
    }
}
