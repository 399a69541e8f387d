//! Writes one entry, and reads it back.

use std::time::{Duration, Instant};

use dynkv_client::proto::{Conflict, FailureCode, Feature, Lifetime};
use dynkv_client::{ChangeMap, Client, Error, Fetched};

use super::restore::restore;
use super::room::Room;
use super::rule::{Decision, Known, decide, holds};
use super::tally::{Imported, LeftOut, Written};
use super::{Entry, Version};
use crate::address::Address;

/// Writes the entries of one import.
pub(crate) struct Writer<'a> {
    pub(crate) client: &'a Client,
    /// `None` unless the source is an export.
    pub(crate) room: Option<&'a Room>,
    /// The time limit of each request.
    pub(crate) timeout: Duration,
    pub(crate) replace_newer: bool,
    /// Whether an exported version that the cluster lacks was deleted: see
    /// [`origin`](super::origin).
    pub(crate) missing_is_deleted: bool,
    /// When the import began.
    pub(crate) started: Instant,
}

impl Writer<'_> {
    /// Writes an entry, unless it has expired, the key holds it already, or was changed since its
    /// export.
    pub(crate) async fn write(&self, mut entry: Entry) -> Result<Imported, Error> {
        let left_out = self.trim(&mut entry).await?;
        let written = match entry.versions.is_empty() {
            true => Written::Expired,
            false => self.write_trimmed(entry).await?,
        };
        Ok(Imported { written, left_out })
    }

    async fn write_trimmed(&self, entry: Entry) -> Result<Written, Error> {
        let Writer { client, timeout, replace_newer, .. } = *self;
        let Address { bucket, key } = &entry.address;
        let get = client.get(bucket, key.clone()).timeout(timeout);
        // An earlier import may have left the map on a single home replica. If this one missed it,
        // each increment would count twice.
        let has_increments = entry.elements().any(|element| element.value.is_none());
        let n = client.view().membership().replicas();
        let mut current = if has_increments { get.clone().r(n).pr(n) } else { get.clone() }.await?;
        match decide(&entry, &self.known(bucket, &current), replace_newer) {
            Decision::Unchanged => return Ok(Written::Unchanged),
            Decision::Newer => return Ok(Written::Newer),
            Decision::Write if self.is_deleted_if_missing(&entry) => return Ok(Written::Missing),
            Decision::Write => {}
        }
        let siblings = current.siblings.iter().filter(|sibling| sibling.element.is_none()).count();
        let stored = Written::Stored { siblings_replaced: if siblings > 1 { siblings } else { 0 } };
        if restore(client, &entry, &current.context, timeout).await? {
            return Ok(stored);
        }
        if entry.is_mixed() {
            let message = "the entry has both a map and values: keep one kind, or import the unchanged export into nodes of 0.1.3 or later";
            let code = FailureCode::Invalid;
            return Err(Error::NotDone { code, node: None, message: message.into() });
        }
        if let Some(room) = self.room {
            room.make(client, &entry).await?;
        }
        // Nodes refuse a map in place of a value, and the reverse. Without `replace_newer`, a
        // repeated import would take this delete for newer data.
        let deletes = replace_newer
            && current.siblings.iter().any(|it| it.element.is_some() != entry.is_map());
        let failed = |error| if deletes { after("the key is deleted", &error) } else { error };
        if deletes {
            client.delete(bucket, key.clone()).context(&current.context).timeout(timeout).await?;
            current = get.await.map_err(failed)?;
        }
        self.store(entry, &current).await.map_err(failed)?;
        Ok(stored)
    }

    /// Writes a map, or all values, in place of the versions in `current`.
    async fn store(&self, entry: Entry, current: &Fetched) -> Result<(), Error> {
        let Writer { client, timeout, .. } = *self;
        let Address { bucket, key } = &entry.address;
        let view = client.view();
        if entry.is_map() {
            // At least one home replica, so that no attempt is only in hints.
            let pw = view.buckets().get(bucket).pw.max(1);
            let change =
                client.change(bucket, key.clone()).clear().context(&current.map()?.context);
            let change = entry.elements().cloned().fold(change, ChangeMap::element);
            return change.pw(pw).timeout(timeout).await.map(drop);
        }
        // First, so that an interrupted import undoes no logout.
        if entry.concurrent_delete {
            client.delete(bucket, key.clone()).context(&current.context).timeout(timeout).await?;
        }
        let (all, has_expiry) = (entry.versions.len(), view.features().is_enabled(Feature::Data));
        for (written, version) in entry.versions.into_iter().enumerate() {
            let Version { value, content_type, meta, lifetime, .. } = version;
            let lifetime = match lifetime {
                Lifetime::Unlimited if !has_expiry => Lifetime::OfBucket,
                lifetime => lifetime,
            };
            // All with the context of the read: they replace what it found, but not each other.
            let put = client.put(bucket, key.clone(), value).context(&current.context);
            let put = meta.into_iter().fold(put, |put, (name, value)| put.meta(name, value));
            let put = put.content_type(content_type).lifetime(lifetime).timeout(timeout);
            put.await.map_err(|error| match written {
                0 if entry.concurrent_delete => after("its delete is stored", &error),
                0 => error,
                _ => after(&format!("{written} of {all} siblings are stored"), &error),
            })?;
        }
        Ok(())
    }

    /// Whether the key holds the entry. Siblings that other clients have written since do not
    /// matter.
    pub(crate) async fn read_back(&self, mut entry: Entry) -> Result<bool, Error> {
        let Address { bucket, key } = entry.address.clone();
        let current = self.client.get(&bucket, key).timeout(self.timeout).await?;
        // After the read, so that a value cannot expire in between.
        self.trim(&mut entry).await?;
        let known = self.known(&bucket, &current);
        Ok(self.is_deleted_if_missing(&entry) || holds(&entry, &known, self.started.elapsed()))
    }

    fn known<'a>(&self, bucket: &str, current: &'a Fetched) -> Known<'a> {
        Known::of(current, self.client.view().buckets().ttl_ms(bucket))
    }

    fn is_deleted_if_missing(&self, entry: &Entry) -> bool {
        self.missing_is_deleted && entry.is_exported()
    }

    /// Removes the versions that have expired, and those that an `lww` bucket would discard.
    async fn trim(&self, entry: &mut Entry) -> Result<LeftOut, Error> {
        let Entry { address, versions, concurrent_delete } = entry;
        let all = versions.len();
        if versions.iter().any(|version| matches!(version.lifetime, Lifetime::UntilMs(_))) {
            // A value that may be alive is written. Nodes hide it if it has expired.
            let now_ms = self.client.passed_ms(self.timeout).await?.unwrap_or(0);
            versions.retain(|it| !matches!(it.lifetime, Lifetime::UntilMs(ms) if ms <= now_ms));
        }
        let live = versions.len();
        let mut left_out = LeftOut { expired: all - live, concurrent: 0 };
        let values = versions.iter().filter(|version| version.element.is_none());
        if self.client.view().buckets().get(&address.bucket).conflict == Conflict::Lww
            && let Some(latest) = values.max_by_key(|version| version.time_ms).cloned()
        {
            versions.retain(|version| version.element.is_some());
            versions.push(latest);
            left_out.concurrent =
                live - versions.len() + usize::from(std::mem::take(concurrent_delete));
        }
        Ok(left_out)
    }
}

/// The failure of an entry of which a part is `done`.
fn after(done: &str, error: &Error) -> Error {
    let message = format!("{done}, then: {error}");
    Error::Unknown { code: None, node: None, put_id: None, message }
}
