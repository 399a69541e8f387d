//! The requests for one key, and what their errors mean.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dynkv_client::proto::{FailureCode, Lifetime, Outcome, PutId};
use dynkv_client::{
    ChangeMap, Client, Context, Delete, Error, Fetched, Get, MapContext, Put, Stored,
};
use tokio::time::Instant;

use crate::buckets::has_safety;
use crate::draft::{Edit, Rules};
use crate::found::{Found, is_from_port, new_put_id};
use crate::operation::{NEVER, Value};
use crate::plan::{Change, Rank};
use crate::reply::{LIMIT, Reply, TRY_AGAIN, UNKNOWN, UNSUPPORTED};

/// No step of a command begins with less time, because its outcome would likely be unknown.
pub(crate) const STEP_TIME_MIN: Duration = Duration::from_millis(500);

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
            Some(Overflow) => "ERR",
            Some(TooLarge | MapFull) => LIMIT,
            Some(Invalid | UnknownKind) => UNSUPPORTED,
            _ => TRY_AGAIN,
        };
        Reply::Error(code, error.to_string())
    }
}

pub(crate) enum Failure {
    /// Nothing was written, and a new read may help.
    Refused(Reply),
    /// Nothing was written. Nodes also say this if a value has become a map, or a map a value.
    Invalid(Reply),
    Other(Reply),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error.code().filter(|_| error.outcome() == Outcome::NotDone) {
            Some(FailureCode::Condition | FailureCode::Context) => Failure::Refused(error.into()),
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
    /// Whether the cluster has enabled that feature. One read and its write go by the same answer.
    pub(crate) has_safety: bool,
}

/// What the nodes have answered to a write.
#[derive(Default)]
pub(crate) struct Written {
    /// The context for a further write; `None` if nothing was stored.
    pub(crate) context: Option<Context>,
    pub(crate) id: Option<PutId>,
    /// The quantities of the incremented fields.
    pub(crate) quantities: BTreeMap<String, Option<i64>>,
    /// The key as a touch has left it, if another write has come between the read and the touch.
    pub(crate) touched: Option<Found>,
}

impl From<Stored> for Written {
    fn from(Stored { context, put_id, quantities, .. }: Stored) -> Written {
        Written { context: Some(context), id: Some(put_id), quantities, touched: None }
    }
}

/// The failure of a write that has followed a delete.
pub(crate) fn after_delete(error: Error) -> Failure {
    Failure::Other(Reply::from(error).after("the old data of the key is deleted"))
}

impl<'a> Key<'a> {
    pub(crate) fn new(client: &'a Client, bucket: &'a str, name: &'a Bytes, by: Instant) -> Self {
        Key { client, bucket, name, deadline: by, has_safety: has_safety(&client.view()) }
    }

    pub(crate) fn rules(&self, found: &Found) -> Rules {
        let view = self.client.view();
        let one_life =
            self.has_safety || view.buckets().one_life(self.bucket) || found.has_one_life;
        Rules {
            ttl_ms: view.buckets().ttl_ms(self.bucket),
            value_bytes_max: view.buckets().get(self.bucket).value_bytes_max as usize,
            one_life,
            // With regions, one order would have to wait for the other region.
            is_ordered: one_life && !self.has_safety && !self.has_regions(),
            has_safety: self.has_safety,
            decides_locally: self.has_regions() && view.buckets().local_decisions(self.bucket),
        }
    }

    pub(crate) fn has_regions(&self) -> bool {
        !self.client.view().membership().regions().is_empty()
    }

    pub(crate) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(crate) fn get(&self) -> Get {
        self.client.get(self.bucket, self.name.clone()).timeout(self.left())
    }

    /// The read before a write. A reply that depends on the key needs the bucket's whole `r`.
    pub(crate) async fn read_for_write(
        &self,
        get: Get,
        only_adds: bool,
        deletes: bool,
    ) -> Result<Fetched, Error> {
        let get = if only_adds { get.before_put() } else { get.with_whole_r() };
        let get = if deletes { get.before_delete() } else { get };
        let get = get.for_write(None).with_life(self.has_safety);
        // The write names its moments in the time of the cluster.
        tokio::join!(get.into_future(), self.client.learn_time()).0
    }

    pub(crate) async fn read(&self) -> Result<Found, Error> {
        Ok(self.found(&self.get().await?))
    }

    pub(crate) fn found(&self, read: &Fetched) -> Found {
        let found = Found::of(&read.siblings, || now_ms(self.client));
        let has_one_life = read.has_one_life();
        // A map from before the property does not tell who has set its expiry, and keeps it.
        let is_inherited = found.has_elements && !has_one_life && found.expires_ms != NEVER;
        let has_own_lifetime = read.has_own_lifetime || is_inherited;
        let is_shared = read.siblings.len() > 1
            && !read.siblings.iter().all(is_from_port)
            && !self.client.view().buckets().delete_wins(self.bucket);
        Found { has_one_life, has_own_lifetime, is_shared, ..found }
    }

    /// The put of a value, without a context.
    pub(crate) fn put(&self, value: Value, lifetime: Lifetime) -> Put {
        let put = self.client.put(self.bucket, self.name.clone(), value.bytes);
        let put = value.meta.into_iter().fold(put, |put, (name, text)| put.meta(name, text));
        let put = put.content_type(value.content_type).put_id(new_put_id());
        put.lifetime(lifetime).with_life(self.has_safety).timeout(self.left())
    }

    pub(crate) fn delete(&self, context: &Context) -> Delete {
        let delete = self.client.delete(self.bucket, self.name.clone()).context(context);
        delete.with_life(self.has_safety).timeout(self.left())
    }

    /// The logout of an expired session is stored, or a slow request would bring it back. With
    /// regions, so is that of a key whose login may not have arrived yet.
    pub(crate) fn has_nothing_to_delete(&self, read: &Fetched, ends_life: bool) -> bool {
        read.is_absent() && !ends_life && !self.has_regions()
    }

    /// Adds the edits and the lifetime of a plan to a change.
    pub(crate) fn edit(&self, mut change: ChangeMap, plan: Change) -> ChangeMap {
        change = match plan.rank {
            Rank::Sliding => change,
            Rank::Window => change.as_window(),
            Rank::Default => change.as_default(),
        };
        for (field, edit) in plan.edits {
            let field = String::from_utf8_lossy(&field);
            change = match edit {
                Edit::Assign(value) => change.assign(field, value),
                Edit::Add(amount) => change.increment(field, amount).without_id(),
                Edit::Remove => change.remove(field),
            };
        }
        change.lifetime(plan.lifetime).with_life(self.has_safety).timeout(self.left())
    }

    /// An empty change. At another replica than the leader, it could miss the first `EXPIRE`.
    pub(crate) fn change(&self) -> ChangeMap {
        self.client.change(self.bucket, self.name.clone()).at_leader()
    }

    /// Sends a touch that follows `read`.
    pub(crate) async fn touch(&self, touch: Get, read: &Fetched) -> Result<Written, Error> {
        // At another replica, a concurrent put could keep the former expiry.
        let touched = touch.at_leader().await?;
        if touched.is_absent() {
            let message = "the key has ended since it was read".into();
            return Err(Error::NotDone { code: FailureCode::Condition, node: None, message });
        }
        let touched = (touched.tag() != read.tag()).then(|| self.found(&touched));
        Ok(Written { touched, ..Written::default() })
    }
}

/// The context for a change that follows this `read`. If a delete has come between them, `context`
/// is that of the delete. Otherwise it is that of the read.
pub(crate) fn map_context(read: &Fetched, context: &Context) -> Result<MapContext, Error> {
    if *context == read.context {
        return Ok(read.map()?.context);
    }
    // With the context of the read, the change would be a late one of the deleted map.
    let mut elements = read.clone();
    elements.siblings.retain(|sibling| sibling.element.is_some());
    elements.context = context.clone();
    Ok(elements.map()?.context)
}
