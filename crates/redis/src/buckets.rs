//! Checks that a bucket suits the port.

use std::time::Duration;

use dynkv_admin::bucket::BucketSettings;
use dynkv_admin::nodes::late_after_change;
use dynkv_client::Client;
use dynkv_client::proto::Conflict;
use dynkv_http::port::Guest;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::reply::{Reply, TRY_AGAIN, error};

/// How long a change may take to reach the nodes. A node that is down learns it later.
const KNOWN_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Buckets {
    /// Many connections begin at once, and only one should set the property.
    preparing: Mutex<()>,
}

impl Buckets {
    pub(crate) async fn check(
        &self,
        guest: &Guest,
        bucket: &str,
        by: Instant,
    ) -> Result<(), Reply> {
        if suits(guest.client(), bucket).is_ok() {
            return Ok(());
        }
        // Boxed, so that the future of a command stays small.
        let prepared = timeout_at(by, Box::pin(self.prepare(guest, bucket))).await;
        let text = "no node tells the properties of the bucket: see `dyn status`";
        prepared.map_err(|_| Reply::Error(TRY_AGAIN, text.into()))??;
        suits(guest.client(), bucket)
    }

    /// Learns the latest properties. In development, also sets `delete_wins` and `one_life` on an
    /// unused bucket.
    async fn prepare(&self, guest: &Guest, bucket: &str) -> Result<(), Reply> {
        let (client, _turn) = (guest.client(), self.preparing.lock().await);
        let (view, mut settings) = (client.refresh().await?, BucketSettings::new(bucket));
        settings.delete_wins = Some(true);
        settings.one_life = Some(true);
        if !guest.is_local() || view.buckets().delete_wins(bucket) || settings.check(&view).is_err()
        {
            return Ok(());
        }
        let mut list = client.list(bucket).page_keys(1);
        while let Some(page) = list.next().await {
            if !page?.keys.is_empty() {
                return Ok(());
            }
        }
        if list.is_complete() {
            settings.apply(client).await?;
            late_after_change(client, KNOWN_TIME).await;
        }
        Ok(())
    }
}

fn suits(client: &Client, bucket: &str) -> Result<(), Reply> {
    let view = client.view();
    let properties = view.buckets().get(bucket);
    let needed = match () {
        () if properties.conflict != Conflict::Siblings => {
            let advice = "in which a delete cannot win: name another bucket as the user";
            return Err(error(format!("bucket '{bucket}' has conflict=lww, {advice}")));
        }
        () if !view.buckets().delete_wins(bucket) => "delete_wins=true",
        // Its owner wants no write that replaces whatever it finds.
        () if properties.require_context => "require_context=false",
        () => return Ok(()),
    };
    Err(error(format!(
        "bucket '{bucket}' is not set up for the Redis port: run `dyn bucket set {bucket} {needed}`, or name another bucket as the user"
    )))
}
