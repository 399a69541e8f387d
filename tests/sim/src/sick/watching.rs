//! The columns for watches.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dynkv_client::{Client, WatchEvent};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    probe::{BUCKETS, Judged, Probe},
    requests::values,
    row::{CATALOG, catalog},
};

/// The longest time until a watch reports a change or an expiry, or has listed a small bucket.
const REPORT_MAX: Duration = Duration::from_secs(2);

const TTL: Duration = Duration::from_secs(1);
const PREFIX: &str = "watch";

/// The keys that have values, according to a watch.
#[derive(Default)]
struct Copy {
    keys: BTreeMap<String, Vec<String>>,
    /// The keys that were reported since the latest reset.
    listed: BTreeSet<String>,
}

impl Copy {
    /// Follows the recipe of `docs/watch.md`. Returns whether the copy is called complete.
    fn apply(&mut self, event: WatchEvent) -> bool {
        match event {
            WatchEvent::Change { key, fetched } => {
                let key = String::from_utf8_lossy(&key).into_owned();
                self.listed.insert(key.clone());
                match fetched.is_absent() {
                    true => self.keys.remove(&key),
                    false => self.keys.insert(key, values(&fetched)),
                };
            }
            WatchEvent::Reset => self.listed.clear(),
            WatchEvent::Synced => {
                self.keys.retain(|key, _| self.listed.contains(key));
                return true;
            }
            _ => {}
        }
        false
    }
}

/// Several watches stay open, and must report each put, delete and expiry.
pub(super) async fn changes(probe: &Probe) -> Judged {
    let (writer, watchers) = (probe.client(), &probe.clients[1..]);
    let copies: Vec<RefCell<Copy>> = watchers.iter().map(|_| RefCell::default()).collect();
    let follow = async |(client, copy): (&Client, &RefCell<Copy>)| -> Judged {
        let mut watch = client.watch(BUCKETS[0]).prefix(PREFIX);
        loop {
            let event = watch.next().await.map_err(|error| format!("the watch ends: {error}"))?;
            copy.borrow_mut().apply(event);
        }
    };
    let reported = async |what: &str, key: &str, value: Option<&str>| {
        let (since, right) = (Instant::now(), value.map(|value| vec![value.to_owned()]));
        while copies.iter().any(|copy| copy.borrow().keys.get(key) != right.as_ref()) {
            sleep(Duration::from_millis(10)).await;
            probe.waited(what, since, REPORT_MAX)?;
        }
        Judged::Ok(())
    };
    let life = async |number: usize| {
        let (bucket, key) = probe.key(PREFIX, number * BUCKETS.len());
        let stored = probe.done("a put", writer.put(bucket, key.clone(), "v")).await?;
        reported("the report of a put", &key, Some("v")).await?;
        let context = stored.context;
        if number.is_multiple_of(2) {
            probe.done("a delete", writer.delete(bucket, key.clone()).context(&context)).await?;
            return reported("the report of a delete", &key, None).await;
        }
        probe
            .done("a put", writer.put(bucket, key.clone(), "w").context(&context).ttl(TTL))
            .await?;
        sleep(TTL).await;
        reported("the report of an expiry", &key, None).await
    };
    let round = async |number| try_join_all((number * 8..number * 8 + 8).map(life)).await.map(drop);
    tokio::select! {
        biased;
        judged = probe.repeat(1, round) => judged,
        ended = try_join_all(watchers.iter().zip(&copies).map(follow)) => ended.map(drop),
    }
}

/// Watches begin again and again. At `synced`, each must have the whole catalog.
pub(super) async fn synced(probe: &Probe) -> Judged {
    let right: BTreeMap<_, _> = catalog().into_iter().map(|key| (key.clone(), vec![key])).collect();
    let once = async |client: &Client| {
        let (since, mut copy, mut watch) = (Instant::now(), Copy::default(), client.watch(CATALOG));
        loop {
            let event = timeout(REPORT_MAX * 2 * probe.slowness, watch.next()).await;
            probe.waited("the listing of a watch", since, REPORT_MAX)?;
            let event = event.map_err(|error| error.to_string())?;
            if copy.apply(event.map_err(|error| format!("the watch fails: {error}"))?) {
                let is_wrong = |key: &&String| copy.keys.get(*key) != right.get(*key);
                let wrong: BTreeSet<_> =
                    copy.keys.keys().chain(right.keys()).filter(is_wrong).collect();
                return probe.same("wrong keys at synced", wrong.len(), 0);
            }
        }
    };
    // A node that has returned catches up within moments, so many watches begin in these.
    let early = probe.clients.iter().cycle().zip(0..12).map(async |(client, number)| {
        sleep_until(probe.onset + Duration::from_millis(10) * number).await;
        once(client).await
    });
    try_join_all(early).await?;
    let mut clients = probe.clients.iter().cycle();
    probe.repeat(2, async |_| once(clients.next().expect("a cycle has no end")).await).await
}
