//! Writes one entry, and reads it back.

use std::time::{Duration, Instant};

use dynkv_admin::address::Address;
use dynkv_client::proto::{Conflict, ContextToken, FailureCode, Level, Lifetime, Lives};
use dynkv_client::{ChangeMap, Client, Context, Error, Fetched};

use super::replicas::Replicas;
use super::restore::restore;
use super::room::Room;
use super::rule::{Decision, Known, decide, holds};
use super::tally::{Imported, LeftOut, Written};
use super::{Entry, Version, stamp};

/// Writes the entries of one import.
pub(crate) struct Writer<'a> {
    pub(crate) client: &'a Client,
    /// `None` unless the source is an export.
    pub(crate) room: Option<&'a Room>,
    pub(crate) replicas: Replicas,
    /// The time limit of each request.
    pub(crate) timeout: Duration,
    pub(crate) replace_newer: bool,
    /// Whether this cluster has written the export, and has lost nothing since: see
    /// [`origin`](super::origin).
    pub(crate) is_origin: bool,
    /// Whether an exported version that the cluster lacks was deleted.
    pub(crate) missing_is_deleted: bool,
    /// The time of the exported data, in milliseconds since 1970, or 0.
    pub(crate) export_ms: u64,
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
        let mut get = client.get(bucket, key.clone()).timeout(timeout);
        // Another region may have newer data.
        if client.view().buckets().quorum(bucket).is_regional() {
            get = get.all_writes();
        }
        let (mut current, awaited) = match entry.has_increments() {
            true => match self.replicas.read_all(client, &entry.address, timeout).await? {
                Ok(current) => (current, None),
                // A key that needs no write does not wait.
                Err(awaited) => (get.clone().await?, Some(awaited)),
            },
            false => (get.clone().await?, None),
        };
        let is_default = entry.is_map()
            && entry.has_default_lifetime()
            && (current.has_one_life() || client.view().buckets().one_life(bucket));
        match decide(&entry, &self.known(bucket, &current), replace_newer) {
            Decision::Unchanged => return Ok(Written::Unchanged),
            // A touch would take the map away from the ttl of its bucket.
            Decision::Touch(until_ms) if is_default => {
                let change = client.change(bucket, key.clone()).timeout(timeout);
                change.lifetime(Lifetime::UntilMs(until_ms)).as_default().await?;
                return Ok(Written::Stored { siblings_replaced: 0 });
            }
            Decision::Touch(until_ms) => {
                get.touch(Lifetime::UntilMs(until_ms)).await?;
                return Ok(Written::Stored { siblings_replaced: 0 });
            }
            Decision::InDoubt if !self.is_origin => return Ok(Written::InDoubt),
            Decision::Newer | Decision::InDoubt => return Ok(Written::Newer),
            Decision::Write if self.is_deleted_if_missing(&entry) => return Ok(Written::Missing),
            Decision::Write => {}
        }
        if let Some(awaited) = awaited {
            return Ok(Written::Waits(awaited));
        }
        let siblings = current.siblings.iter().filter(|sibling| sibling.element.is_none()).count();
        let stored = Written::Stored { siblings_replaced: if siblings > 1 { siblings } else { 0 } };
        if restore(client, &entry, &current.context, timeout).await? {
            return Ok(stored);
        }
        if entry.is_mixed() {
            let message = "the entry has both a map and values: keep one kind, or import the unchanged export";
            return Err(invalid(message.into()));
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
            let deleted = self.delete(&entry.address, &current.context).await?;
            current = get.await.map_err(failed)?;
            current.context = in_next_life(current.context, &deleted);
        }
        self.store(entry, &current).await.map_err(failed)?;
        Ok(stored)
    }

    /// Writes a map, or all values, in place of the versions in `current`.
    async fn store(&self, entry: Entry, current: &Fetched) -> Result<(), Error> {
        let Writer { client, timeout, .. } = *self;
        let Address { bucket, key } = &entry.address;
        let view = client.view();
        let has_life = entry.has_life && view.features().level() >= Level::SAFETY;
        if entry.is_map() {
            let differs = || invalid("the parts of the map expire at different times".into());
            let lifetime = match entry.lifetime().ok_or_else(differs)? {
                // Otherwise the new elements would expire with those that they replace.
                Lifetime::OfBucket if view.buckets().ttl_ms(bucket).is_none() => {
                    Lifetime::Unlimited
                }
                lifetime => lifetime,
            };
            // At least one home replica, so that no attempt is only in hints.
            let pw = view.buckets().get(bucket).pw.max(1);
            let change =
                client.change(bucket, key.clone()).clear().context(&current.map()?.context);
            let change = entry.elements().cloned().fold(change, ChangeMap::element);
            let change = if entry.has_default_lifetime() { change.as_default() } else { change };
            return change
                .lifetime(lifetime)
                .with_life(has_life)
                .pw(pw)
                .timeout(timeout)
                .await
                .map(drop);
        }
        // First, so that an interrupted import undoes no logout.
        let mut context = current.context.clone();
        if entry.concurrent_delete {
            let deleted = self.delete(&entry.address, &context).await?;
            context = in_next_life(context, &deleted);
        }
        let all = entry.versions.len();
        let written_ms = entry.written_ms();
        for (written, version) in entry.versions.into_iter().enumerate() {
            let Version { value, content_type, meta, lifetime, .. } = version;
            // All with the context of the read: they replace what it found, but not each other.
            let mut put =
                client.put(bucket, key.clone(), value).context(&context).with_life(has_life);
            if let Some(written_ms) = written_ms {
                put = put.put_id(stamp::put_id(written_ms));
            }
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

    /// Returns the context of the delete.
    async fn delete(&self, address: &Address, read: &Context) -> Result<Context, Error> {
        let delete = self.client.delete(&address.bucket, address.key.clone());
        Ok(delete.context(read).timeout(self.timeout).await?.context)
    }

    /// Whether the key holds the entry. `None` if an import leaves the entry out.
    pub(crate) async fn read_back(&self, mut entry: Entry) -> Result<Option<bool>, Error> {
        let Address { bucket, key } = entry.address.clone();
        let current = self.client.get(&bucket, key).timeout(self.timeout).await?;
        // After the read, so that a value cannot expire in between.
        self.trim(&mut entry).await?;
        let known = self.known(&bucket, &current);
        let is_left_out = match decide(&entry, &known, false) {
            Decision::Newer | Decision::InDoubt => true,
            Decision::Write => self.is_deleted_if_missing(&entry),
            Decision::Unchanged | Decision::Touch(_) => false,
        };
        if is_left_out || entry.versions.is_empty() {
            return Ok(None);
        }
        Ok(Some(holds(&entry, &known, self.started.elapsed())))
    }

    fn known<'a>(&self, bucket: &str, current: &'a Fetched) -> Known<'a> {
        Known::of(current, self.client.view().buckets().ttl_ms(bucket), self.export_ms)
    }

    fn is_deleted_if_missing(&self, entry: &Entry) -> bool {
        self.missing_is_deleted && entry.is_exported()
    }

    /// Removes the versions that have expired, and those that an `lww` bucket would discard.
    async fn trim(&self, entry: &mut Entry) -> Result<LeftOut, Error> {
        let Entry { address, versions, concurrent_delete, .. } = entry;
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

/// The context `read`, for values that must outlive the delete with the context `deleted`, and need
/// not replace it. In a bucket with `delete_wins`, that delete has ended the life that was read.
fn in_next_life(read: Context, deleted: &Context) -> Context {
    let decode = |context: &Context| ContextToken::decode(context.as_bytes()).ok();
    let (Some(mut token), Some(deleted)) = (decode(&read), decode(deleted)) else { return read };
    let lives = Lives::of(&deleted.context);
    if lives.ended == 0 {
        return read;
    }
    lives.add_to(&mut token.context);
    Context::from_bytes(token.encode()).unwrap_or(read)
}

fn invalid(message: String) -> Error {
    Error::NotDone { code: FailureCode::Invalid, node: None, message }
}

/// The failure of an entry of which a part is `done`.
fn after(done: &str, error: &Error) -> Error {
    let message = format!("{done}, then: {error}");
    Error::Unknown { code: None, node: None, put_id: None, message }
}
