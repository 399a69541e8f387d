//! A gentle load, to have something to watch.

use std::time::Duration;

use dynkv_client::{Client, Error};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval};

/// The bucket that the load uses.
pub const BUCKET: &str = "load";

const KEYS: u64 = 200;

/// The most requests at the same time. While nodes are down, the load becomes slower instead.
const RUNNING_MAX: usize = 64;

/// Ends the load when dropped.
pub(crate) struct RunningLoad(AbortHandle);

impl RunningLoad {
    pub(crate) fn start(client: Client, per_second: u32) -> RunningLoad {
        RunningLoad(tokio::spawn(run(client, per_second)).abort_handle())
    }
}

impl Drop for RunningLoad {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn run(client: Client, per_second: u32) {
    // Ten steps send 14 requests, because four of them read before they write.
    let mut ticks = interval(Duration::from_millis(1400) / per_second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut running = JoinSet::new();
    for number in 0..u64::MAX {
        ticks.tick().await;
        while running.try_join_next().is_some() {}
        if running.len() < RUNNING_MAX {
            let client = client.clone();
            // A failed request is no fault of the load: the metrics of the nodes count it.
            running.spawn(async move { drop(request(&client, number).await) });
        }
    }
}

/// Half of the requests are gets. A tenth write without reading first, like a second client that
/// writes at the same time, and so cause siblings. The others replace all that they have read.
async fn request(client: &Client, number: u64) -> Result<(), Error> {
    // All keys in turn, in an order without a pattern. Each gets all kinds of requests.
    let key = format!("key-{}", number * 7 % KEYS + 1);
    let value = format!("value {number}");
    match (number + number / KEYS) % 10 {
        0 => drop(client.put(BUCKET, key, value).await?),
        1..5 => {
            let read = client.get(BUCKET, key.clone()).await?;
            client.put(BUCKET, key, value).context(&read.context).await?;
        }
        _ => drop(client.get(BUCKET, key).await?),
    }
    Ok(())
}
