//! Raises the limits of buckets while an export is imported, for all clients.
//!
//! This serves exports that were edited by hand. An entry without times, or with a `ttl`, cannot
//! be [restored](super::restore), so ordinary writes must store it.

use std::collections::BTreeMap;
use std::mem::take;

use dynkv_admin::nodes::wait_until_known;
use dynkv_admin::text;
use dynkv_client::proto::{BucketChange, BucketProperties, VALUE_BYTES_MAX};
use dynkv_client::{Client, Error};
use tokio::sync::Mutex;

use super::{Entry, ImportError};

type Limits = BTreeMap<&'static str, u32>;

/// The changes of buckets that an import has to undo.
pub(crate) struct Room {
    /// The limits that were raised, by bucket, with their former values.
    raised: Mutex<BTreeMap<String, Limits>>,
    note: fn(String),
}

impl Room {
    pub(crate) fn new(note: fn(String)) -> Room {
        Room { raised: Mutex::default(), note }
    }

    /// Raises the limits that `entry` exceeds. It must be within those that any bucket can have.
    pub(crate) async fn make(&self, client: &Client, entry: &Entry) -> Result<(), Error> {
        // Other entries wait until all nodes know the new limits.
        let mut former = self.raised.lock().await;
        let bucket = &entry.address.bucket;
        let BucketProperties { key_bytes_max, value_bytes_max, siblings_max, .. } =
            *client.view().buckets().get(bucket);
        let lengths = entry.versions.iter().map(|version| version.value.len());
        let (value_bytes, siblings) = match entry.is_map() {
            true => (lengths.sum::<usize>().min(VALUE_BYTES_MAX as usize), 0),
            false => (
                lengths.max().unwrap_or(0),
                entry.versions.len() + usize::from(entry.concurrent_delete),
            ),
        };
        for (name, limit, needed) in [
            ("key_bytes_max", key_bytes_max, entry.address.key.len()),
            ("value_bytes_max", value_bytes_max, value_bytes),
            ("siblings_max", siblings_max, siblings),
        ] {
            if needed > limit as usize {
                // Each change stays in the history, so there must be few.
                let raised = needed.next_power_of_two() as u32;
                (self.note)(format!(
                    "bucket {bucket}: raising {name} from {limit} to {raised} until the import ends"
                ));
                set(client, bucket, &[(name, raised)].into(), self.note).await?;
                former.entry(bucket.clone()).or_default().entry(name).or_insert(limit);
            }
        }
        Ok(())
    }

    /// Gives the buckets their former limits.
    pub(crate) async fn restore(&self, client: &Client) -> Result<(), ImportError> {
        let mut failed = Vec::new();
        for (bucket, limits) in take(&mut *self.raised.lock().await) {
            if let Err(error) = set(client, &bucket, &limits, self.note).await {
                let limits = text::join(limits.iter().map(|(name, was)| format!("{name}={was}")));
                failed.push(format!("bucket {bucket} had {limits} ({error})"));
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        Err(ImportError::Incomplete(format!(
            "limits may still be raised: {}; lower them with `dyn bucket set`",
            failed.join("; ")
        )))
    }
}

async fn set(
    client: &Client,
    bucket: &str,
    limits: &Limits,
    note: fn(String),
) -> Result<(), Error> {
    let [key_bytes_max, value_bytes_max, siblings_max] =
        ["key_bytes_max", "value_bytes_max", "siblings_max"].map(|name| limits.get(name).copied());
    let change =
        BucketChange { key_bytes_max, value_bytes_max, siblings_max, ..BucketChange::new(bucket) };
    client.propose(change.to_change(), vec![]).await?;
    wait_until_known(client, note).await;
    Ok(())
}
