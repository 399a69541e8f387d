//! The column in which one client has hundreds of requests in flight when the fault begins.

use std::{cell::Cell, time::Duration};

use futures_util::future::try_join_all;
use tokio::time::sleep_until;

use super::{
    probe::{Judged, Probe, expect},
    requests::{changed, check},
    row::{CATALOG, some_item},
};

/// The requests begin this long before the fault, at 2,000 a second.
const LEAD: Duration = Duration::from_millis(100);
const PERIOD: Duration = Duration::from_micros(500);
const REQUESTS: usize = 1_200;

/// The most increments and conditional puts that the sick member may take with it.
const UNKNOWN_MAX: usize = 25;

pub(super) async fn crowd(probe: &Probe) -> Judged {
    let client = probe.client();
    let unknown = Cell::new(0);
    let request = async |number: usize| {
        sleep_until(probe.onset - LEAD + PERIOD * number as u32).await;
        let (bucket, key) = probe.key("crowd", number);
        let is_known = match number % 9 {
            0 | 4 => probe.done("a put", client.put(bucket, key, "v")).await.map(|_| true)?,
            2 => {
                let change = client.change(bucket, key).at_leader().increment("n", 1);
                probe.done("a change", change).await.map(|_| true)?
            }
            6 => changed(probe, client.count(bucket, key, 1)).await?,
            8 => changed(probe, client.put(bucket, key, "v").if_absent()).await?,
            _ => {
                let (key, is_kept) = some_item(number);
                check(probe, &(CATALOG, key.clone()), is_kept.then_some(&key))
                    .await
                    .map(|_| true)?
            }
        };
        unknown.set(unknown.get() + usize::from(!is_known));
        Judged::Ok(())
    };
    try_join_all((0..REQUESTS).map(request)).await?;
    expect(unknown.get() <= UNKNOWN_MAX, || format!("{} requests were unknown", unknown.get()))
}
