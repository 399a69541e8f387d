//! Raises the limits of buckets while an export is imported.
//!
//! Limits apply to new writes only. So a bucket may hold keys beyond them: they were lowered since,
//! or replicas have merged their siblings.

use std::collections::BTreeMap;

use dynkv_client::proto::{BucketChange, BucketProperties};
use dynkv_client::{Client, Error};
use tokio::sync::Mutex;

use super::Entry;
use crate::error::CliError;
use crate::nodes::wait_until_known;
use crate::{output, text};

type Limits = BTreeMap<&'static str, u32>;

/// The limits that were raised, by bucket, with their former values.
#[derive(Default)]
pub(crate) struct Room(Mutex<BTreeMap<String, Limits>>);

impl Room {
    /// Raises the limits that `entry` exceeds. It must be within those that any bucket can have.
    pub(crate) async fn make(&self, client: &Client, entry: &Entry) -> Result<(), Error> {
        // Other entries wait until all nodes know the new limits.
        let mut former = self.0.lock().await;
        let bucket = &entry.address.bucket;
        let BucketProperties { key_bytes_max, value_bytes_max, siblings_max, .. } =
            *client.view().buckets().get(bucket);
        let value_bytes = entry.versions.iter().map(|version| version.value.len()).max();
        for (name, limit, needed) in [
            ("key_bytes_max", key_bytes_max, entry.address.key.len()),
            ("value_bytes_max", value_bytes_max, value_bytes.unwrap_or(0)),
            ("siblings_max", siblings_max, entry.versions.len()),
        ] {
            if needed > limit as usize {
                // Each change stays in the history, so there must be few.
                let raised = needed.next_power_of_two() as u32;
                output::note(format_args!(
                    "bucket {bucket}: raising {name} from {limit} to {raised} until the import ends"
                ));
                set(client, bucket, &[(name, raised)].into()).await?;
                former.entry(bucket.clone()).or_default().entry(name).or_insert(limit);
            }
        }
        Ok(())
    }

    /// Gives the buckets their former limits.
    pub(crate) async fn restore(self, client: &Client) -> Result<(), CliError> {
        let mut failed = Vec::new();
        for (bucket, limits) in self.0.into_inner() {
            if let Err(error) = set(client, &bucket, &limits).await {
                let limits = text::join(limits.iter().map(|(name, was)| format!("{name}={was}")));
                failed.push(format!("bucket {bucket} had {limits} ({error})"));
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        Err(CliError::Unknown(format!(
            "limits may still be raised: {}; lower them with `dyn bucket set`",
            failed.join("; ")
        )))
    }
}

async fn set(client: &Client, bucket: &str, limits: &Limits) -> Result<(), Error> {
    let [key_bytes_max, value_bytes_max, siblings_max] =
        ["key_bytes_max", "value_bytes_max", "siblings_max"].map(|name| limits.get(name).copied());
    let change =
        BucketChange { key_bytes_max, value_bytes_max, siblings_max, ..BucketChange::new(bucket) };
    client.propose(change.to_change(), vec![]).await?;
    wait_until_known(client).await;
    Ok(())
}
