//! Writes one entry, and reads it back.

use std::time::Duration;

use dynkv_client::proto::{Feature, Lifetime};
use dynkv_client::{ChangeMap, Client, Error, Fetched};

use super::room::Room;
use super::rule::{Decision, Known, decide, holds};
use super::tally::Written;
use super::{Entry, Version};
use crate::address::Address;

/// Writes an entry, unless it has expired, the key holds it already, or was changed since its
/// export.
pub(crate) async fn write(
    client: Client,
    room: Option<&Room>,
    mut entry: Entry,
    timeout: Duration,
    replace_newer: bool,
) -> Result<Written, Error> {
    remove_expired(&client, &mut entry, timeout).await?;
    if entry.versions.is_empty() {
        return Ok(Written::Expired);
    }
    let Address { bucket, key } = &entry.address;
    let get = client.get(bucket, key.clone()).timeout(timeout);
    // An earlier import may have left the map on a single home replica. If this one missed it, each
    // increment would count twice.
    let has_increments = entry.elements().any(|element| element.value.is_none());
    let n = client.view().membership().replicas();
    let mut current = if has_increments { get.clone().r(n).pr(n) } else { get.clone() }.await?;
    match decide(&entry, &Known::of(&current), replace_newer) {
        Decision::Unchanged => return Ok(Written::Unchanged),
        Decision::Newer => return Ok(Written::Newer),
        Decision::Write => {}
    }
    if let Some(room) = room {
        room.make(&client, &entry).await?;
    }
    let siblings = current.siblings.iter().filter(|sibling| sibling.element.is_none()).count();
    // Nodes refuse a map in place of a value, and the reverse. Without `replace_newer`, a repeated
    // import would take this delete for newer data.
    if replace_newer && current.siblings.iter().any(|it| it.element.is_some() != entry.is_map()) {
        client.delete(bucket, key.clone()).context(&current.context).timeout(timeout).await?;
        current = get.await?;
    }
    store(&client, entry, &current, timeout).await?;
    Ok(Written::Stored { siblings_replaced: if siblings > 1 { siblings } else { 0 } })
}

/// Writes all versions in place of those in `current`.
async fn store(
    client: &Client,
    entry: Entry,
    current: &Fetched,
    timeout: Duration,
) -> Result<(), Error> {
    let (all, elements) = (entry.versions.len(), entry.elements().count());
    let Address { bucket, key } = &entry.address;
    if elements > 0 {
        let view = client.view();
        // At least one home replica, so that no attempt is only in hints.
        let pw = view.buckets().get(bucket).pw.max(1);
        let change = client.change(bucket, key.clone()).clear().context(&current.map()?.context);
        entry.elements().cloned().fold(change, ChangeMap::element).pw(pw).timeout(timeout).await?;
    }
    // First, so that an interrupted import undoes no logout.
    if entry.concurrent_delete {
        client.delete(bucket, key.clone()).context(&current.context).timeout(timeout).await?;
    }
    let has_expiry = client.view().features().is_enabled(Feature::Data);
    let values = entry.versions.into_iter().filter(|version| version.element.is_none());
    for (written, version) in (elements..).zip(values) {
        let Version { value, content_type, meta, time_ms, expires_ms, .. } = version;
        let lifetime = match (expires_ms, time_ms) {
            (Some(expires_ms), _) => Lifetime::UntilMs(expires_ms),
            (None, Some(_)) if has_expiry => Lifetime::Unlimited,
            (None, _) => Lifetime::OfBucket,
        };
        // All with the context of the read: they replace what it found, but not each other.
        let put = client.put(bucket, key.clone(), value).context(&current.context);
        let put = meta.into_iter().fold(put, |put, (name, value)| put.meta(name, value));
        let put = put.content_type(content_type).lifetime(lifetime).timeout(timeout);
        put.await.map_err(|error| match written {
            0 => error,
            _ => Error::Unknown {
                code: None,
                node: None,
                put_id: None,
                message: format!("{written} of {all} siblings are stored, then: {error}"),
            },
        })?;
    }
    Ok(())
}

/// Removes the versions that have expired by the time of the cluster: this host's may be wrong.
async fn remove_expired(
    client: &Client,
    entry: &mut Entry,
    timeout: Duration,
) -> Result<(), Error> {
    if entry.versions.iter().any(|version| version.expires_ms.is_some()) {
        // The id of a change has that time. The change is never sent.
        let change = client.change(&entry.address.bucket, entry.address.key.clone());
        let now_ms = change.timeout(timeout).prepare().await?.1.time_ms();
        entry.versions.retain(|version| version.expires_ms.is_none_or(|at_ms| at_ms > now_ms));
    }
    Ok(())
}

/// Whether the key holds the entry. Siblings that other clients have written since do not matter.
pub(crate) async fn read_back(
    client: Client,
    mut entry: Entry,
    timeout: Duration,
) -> Result<bool, Error> {
    let Address { bucket, key } = &entry.address;
    let current = client.get(bucket, key.clone()).timeout(timeout).await?;
    // After the read, so that a value cannot expire in between.
    remove_expired(&client, &mut entry, timeout).await?;
    Ok(holds(&entry, &Known::of(&current)))
}
