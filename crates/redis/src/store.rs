//! The reads and writes of one key, through the client.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dynkv_client::proto::{FailureCode, Lifetime, Outcome};
use dynkv_client::{Client, Context, Error, Fetched, Get, Stored};
use tokio::time::Instant;

use crate::draft::{Edit, Rules};
use crate::found::Found;
use crate::plan::{Change, Rank, Write};
use crate::reply::{Reply, TRY_AGAIN, UNKNOWN};

/// No step of a command begins with less time, because its outcome would likely be unknown.
const STEP_TIME_MIN: Duration = Duration::from_millis(500);

/// Returns the time for a further step of a command.
pub(crate) fn time_left(deadline: Instant) -> Result<Duration, Reply> {
    let text = "the command ran out of time: repeat it, name fewer keys, or look at `dyn status`";
    let left = deadline.saturating_duration_since(Instant::now());
    if left >= STEP_TIME_MIN { Ok(left) } else { Err(Reply::Error(TRY_AGAIN, text.into())) }
}

/// The time of the cluster, or else that of this machine.
pub(crate) fn now_ms(client: &Client) -> u64 {
    let own_ms = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    client.time_ms().unwrap_or_else(own_ms)
}

impl From<Error> for Reply {
    fn from(error: Error) -> Reply {
        use FailureCode::*;
        let code = match error.code() {
            _ if error.outcome() == Outcome::Unknown => UNKNOWN,
            Some(Forbidden) => "NOPERM",
            Some(Quota) => "OOM",
            Some(Invalid | TooLarge | MapFull | Overflow | UnknownKind) => "ERR",
            _ => TRY_AGAIN,
        };
        Reply::Error(code, error.to_string())
    }
}

pub(crate) enum Failure {
    /// Nothing was written, because the key has changed since it was read.
    Changed,
    /// Nothing was written. Nodes also say this if a value has become a map, or a map a value.
    Invalid(Reply),
    Other(Reply),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error.code().filter(|_| error.outcome() == Outcome::NotDone) {
            Some(FailureCode::Condition | FailureCode::Context) => Failure::Changed,
            Some(FailureCode::Invalid) => Failure::Invalid(error.into()),
            _ => Failure::Other(error.into()),
        }
    }
}

pub(crate) struct Key<'a> {
    pub(crate) client: &'a Client,
    pub(crate) bucket: &'a str,
    pub(crate) name: &'a Bytes,
    pub(crate) deadline: Instant,
}

impl Key<'_> {
    pub(crate) fn rules(&self) -> Rules {
        let view = self.client.view();
        Rules {
            ttl_ms: view.buckets().ttl_ms(self.bucket),
            value_bytes_max: view.buckets().get(self.bucket).value_bytes_max as usize,
            one_life: view.buckets().one_life(self.bucket),
        }
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(crate) fn get(&self) -> Get {
        self.client.get(self.bucket, self.name.clone()).timeout(self.left())
    }

    /// The read before a write. A reply that depends on the key needs the bucket's whole `r`.
    pub(crate) async fn read_for_write(&self, only_adds: bool) -> Result<Fetched, Error> {
        if only_adds {
            return self.get().before_put().for_write(None).await;
        }
        let view = self.client.view();
        let properties = view.buckets().get(self.bucket);
        // With a `w` of at least `r`, `for_write` may ask more replicas, but never fewer.
        self.get().witnessed().for_write(Some(properties.w.max(properties.r))).await
    }

    /// A reply cannot show that no home replica has answered, so "absent" needs one.
    pub(crate) async fn read(&self) -> Result<Found, Error> {
        Ok(self.found(&self.get().witnessed().await?))
    }

    pub(crate) fn found(&self, read: &Fetched) -> Found {
        let found = Found::of(&read.siblings, || now_ms(self.client));
        Found { has_own_lifetime: read.has_own_lifetime, ..found }
    }

    /// Carries out a plan. Returns the quantities of the fields that it has incremented.
    pub(crate) async fn write(
        &self,
        read: &Fetched,
        writes: Vec<Write>,
    ) -> Result<BTreeMap<String, Option<i64>>, Failure> {
        let mut stored: Option<Stored> = None;
        for write in writes {
            let context = stored.as_ref().map_or(&read.context, |deleted| &deleted.context);
            stored = match self.send(read, context, write).await {
                Err(error) if stored.is_some() => {
                    let error = Reply::from(error).after("the old data of the key is deleted");
                    return Err(Failure::Other(error));
                }
                sent => sent?,
            };
        }
        Ok(stored.map(|stored| stored.quantities).unwrap_or_default())
    }

    /// Gives a map this lifetime.
    pub(crate) async fn expire(&self, lifetime: Lifetime) -> Result<(), Error> {
        let change = self.client.change(self.bucket, self.name.clone()).at_leader();
        change.lifetime(lifetime).timeout(self.left()).await.map(drop)
    }

    /// The logout of an expired session is stored, or a slow request would bring it back. With
    /// regions, the condition of the delete finds a login that has not arrived here yet.
    fn has_nothing_to_delete(&self, read: &Fetched) -> bool {
        let has_regions = !self.client.view().membership().regions().is_empty();
        read.is_absent() && !read.has_open_life() && !has_regions
    }

    async fn send(
        &self,
        read: &Fetched,
        context: &Context,
        write: Write,
    ) -> Result<Option<Stored>, Error> {
        let (Key { client, bucket, .. }, name, left) = (self, self.name.clone(), self.left());
        let stored = match write {
            Write::Touch(lifetime) if self.get().touch(lifetime).await?.is_absent() => {
                let message = "the key has ended before the touch".into();
                Err(Error::NotDone { code: FailureCode::Condition, node: None, message })
            }
            Write::Touch(_) => return Ok(None),
            Write::Delete { .. } if self.has_nothing_to_delete(read) => return Ok(None),
            Write::Delete { is_conditional } => {
                let delete = client.delete(*bucket, name).context(context).timeout(left);
                // At another replica, an increment could outlive the delete without the reply 1.
                if is_conditional { delete.if_tag(read.tag()) } else { delete.at_leader() }.await
            }
            Write::Put { value, lifetime, is_conditional } => {
                let put = client.put(*bucket, name, value.bytes).content_type(value.content_type);
                let put =
                    value.meta.into_iter().fold(put, |put, (name, text)| put.meta(name, text));
                let put = match is_conditional {
                    true => put.if_unchanged(read),
                    false if read.is_guess() => put,
                    false => put.context(context),
                };
                put.lifetime(lifetime).timeout(left).await
            }
            Write::Change(Change { clears, edits, lifetime, rank, is_guarded }) => {
                // A value that was read is deleted by now, so there is nothing to replace.
                let mut elements = read.clone();
                elements.siblings.retain(|sibling| sibling.element.is_some());
                // With the context of the read, the change would be a late one of the deleted map.
                elements.context = context.clone();
                let mut change = client.change(*bucket, name).context(&elements.map()?.context);
                change = if clears { change.clear() } else { change };
                change = if is_guarded { change.expect_tag(read.tag()) } else { change };
                change = match rank {
                    Rank::Sliding => change,
                    Rank::Window => change.as_window(),
                    Rank::Default => change.as_default(),
                };
                for (field, edit) in edits {
                    let field = String::from_utf8_lossy(&field);
                    change = match edit {
                        Edit::Assign(value) => change.assign(field, value),
                        Edit::Add(amount) => change.increment(field, amount).without_id(),
                        Edit::Remove => change.remove(field),
                    };
                }
                // At another replica, a concurrent change would miss the first `EXPIRE`.
                change.at_leader().lifetime(lifetime).timeout(left).await
            }
        };
        stored.map(Some)
    }
}
