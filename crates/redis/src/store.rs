//! The reads and writes of one key, through the client.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dynkv_client::proto::{FailureCode, Lifetime, Outcome, PutId, Unread};
use dynkv_client::{Client, Context, Error, Fetched, Get, Stored};
use tokio::time::Instant;

use crate::buckets::may_ask_for_life;
use crate::draft::{Edit, Rules};
use crate::found::{Found, is_from_port, new_put_id};
use crate::operation::NEVER;
use crate::plan::{Change, Rank, Write};
use crate::reply::{Reply, TRY_AGAIN, UNKNOWN};

/// No step of a command begins with less time, because its outcome would likely be unknown.
const STEP_TIME_MIN: Duration = Duration::from_millis(500);

/// A change may replace unread writes for this long after its read, plus the time for which it has
/// starved, up to the maximum. In a failover, its repetition waits for the end of this time.
const IN_TIME_MIN: Duration = Duration::from_millis(50);
const IN_TIME_MAX: Duration = Duration::from_secs(1);
/// The maximum for a change that replaces no unread write, and needs the time only for its
/// lifetime. Increments can starve it for long, and a failover must not wait as long again.
const IN_TIME_MAX_IF_REFUSED: Duration = Duration::from_millis(200);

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
    /// Whether the read before a write goes to the leader. After a conflict with another gateway,
    /// only the leader may have the write that has won.
    pub(crate) reads_at_leader: bool,
}

/// The read on which a write rests.
pub(crate) struct Basis {
    pub(crate) read: Fetched,
    read_at: Instant,
    /// The time for which others have refused the write.
    starved: Duration,
    /// Whether only blind commands share the write. Its condition then only keeps the order of a
    /// healthy cluster, and must not refuse a logout in a cut.
    is_blind: bool,
}

impl Basis {
    /// For a write that others have refused since `starves_since`.
    pub(crate) fn new(
        read: Fetched,
        read_at: Instant,
        starves_since: Option<Instant>,
        is_blind: bool,
    ) -> Basis {
        let starved = read_at - starves_since.unwrap_or(read_at);
        Basis { read, read_at, starved, is_blind }
    }

    /// From this moment on, the write replaces nothing that was not read.
    fn late_from(&self, unread: Unread) -> Instant {
        if unread == Unread::Keep {
            // Such a change follows a take, which may have waited for another region.
            return Instant::now() + IN_TIME_MIN;
        }
        let most = if unread == Unread::Refuse { IN_TIME_MAX_IF_REFUSED } else { IN_TIME_MAX };
        self.read_at + (IN_TIME_MIN + self.starved).min(most)
    }
}

/// What the nodes have answered to a write.
#[derive(Default)]
pub(crate) struct Written {
    /// The context for a further write; `None` if nothing was stored.
    context: Option<Context>,
    pub(crate) id: Option<PutId>,
    /// The quantities of the incremented fields.
    pub(crate) quantities: BTreeMap<String, Option<i64>>,
    /// The key as a touch has left it, if another write has come between the read and the touch.
    pub(crate) touched: Option<Found>,
}

impl Key<'_> {
    pub(crate) fn rules(&self, found: &Found) -> Rules {
        let view = self.client.view();
        Rules {
            ttl_ms: view.buckets().ttl_ms(self.bucket),
            value_bytes_max: view.buckets().get(self.bucket).value_bytes_max as usize,
            one_life: self.has_life() || view.buckets().one_life(self.bucket) || found.has_one_life,
            has_regions: self.has_regions(),
        }
    }

    fn has_life(&self) -> bool {
        may_ask_for_life(&self.client.view())
    }

    fn has_regions(&self) -> bool {
        !self.client.view().membership().regions().is_empty()
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(crate) fn get(&self) -> Get {
        self.client.get(self.bucket, self.name.clone()).timeout(self.left())
    }

    /// The read before a write. A reply that depends on the key needs the bucket's whole `r`.
    pub(crate) async fn read_for_write(
        &self,
        only_adds: bool,
        deletes: bool,
    ) -> Result<Fetched, Error> {
        let get = if self.reads_at_leader { self.get().at_leader() } else { self.get() };
        let get = if only_adds { get.before_put() } else { get.with_whole_r() };
        let get = if deletes { get.before_delete() } else { get };
        let get = get.for_write(None).with_life(self.has_life());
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

    /// Carries out a plan.
    pub(crate) async fn write(
        &self,
        basis: &Basis,
        writes: Vec<Write>,
    ) -> Result<Written, Failure> {
        let mut written = Written::default();
        for write in writes {
            let context = written.context.as_ref().unwrap_or(&basis.read.context);
            written = match self.send(basis, context, write).await {
                Err(error) if written.context.is_some() => {
                    let error = Reply::from(error).after("the old data of the key is deleted");
                    return Err(Failure::Other(error));
                }
                sent => sent?,
            };
        }
        Ok(written)
    }

    /// Gives a map this lifetime.
    pub(crate) async fn expire(&self, lifetime: Lifetime) -> Result<(), Error> {
        let change = self.client.change(self.bucket, self.name.clone()).at_leader();
        change.lifetime(lifetime).timeout(self.left()).await.map(drop)
    }

    /// The logout of an expired session is stored, or a slow request would bring it back. With
    /// regions, the condition of the delete finds a login that has not arrived here yet.
    fn has_nothing_to_delete(&self, read: &Fetched, write: &Write) -> bool {
        let ends_life = read.has_open_life() && !(*write == Write::Take && read.has_open_map());
        read.is_absent() && !ends_life && !self.has_regions()
    }

    async fn send(&self, basis: &Basis, context: &Context, write: Write) -> Result<Written, Error> {
        let read = &basis.read;
        let (Key { client, bucket, .. }, name, left) = (self, self.name.clone(), self.left());
        let has_life = self.has_life();
        let delete = |name| client.delete(*bucket, name).context(context).with_life(has_life);
        let stored = match write {
            Write::Touch(lifetime) => return self.touch(read, lifetime).await,
            Write::Delete { .. } | Write::Take if self.has_nothing_to_delete(read, &write) => {
                return Ok(Written::default());
            }
            Write::Delete { is_conditional } => {
                let delete = delete(name).may_drop_tag(basis.is_blind).timeout(left);
                // At another replica, an increment could outlive the delete without the reply 1.
                if is_conditional { delete.if_tag(read.tag()) } else { delete.at_leader() }.await
            }
            Write::Take => delete(name).taking(read.tag()).timeout(left).await,
            Write::Put { value, lifetime, is_conditional } => {
                let put = client.put(*bucket, name, value.bytes).content_type(value.content_type);
                let put =
                    value.meta.into_iter().fold(put, |put, (name, text)| put.meta(name, text));
                let put = match is_conditional {
                    true => put.if_unchanged(read).may_drop_tag(basis.is_blind),
                    false if read.is_guess() => put,
                    false => put.context(context),
                };
                put.put_id(new_put_id()).lifetime(lifetime).with_life(has_life).timeout(left).await
            }
            Write::Change(change) => self.change(basis, context, change).await,
        };
        let Stored { context, put_id, quantities, .. } = stored?;
        Ok(Written { context: Some(context), id: Some(put_id), quantities, touched: None })
    }

    async fn touch(&self, read: &Fetched, lifetime: Lifetime) -> Result<Written, Error> {
        // At another replica, a conditional put could keep the former expiry.
        let touched = self.get().at_leader().touch(lifetime).await?;
        if touched.is_absent() {
            return Err(has_ended());
        }
        let touched = (touched.tag() != read.tag()).then(|| self.found(&touched));
        Ok(Written { touched, ..Written::default() })
    }

    async fn change(
        &self,
        basis: &Basis,
        context: &Context,
        plan: Change,
    ) -> Result<Stored, Error> {
        let read = &basis.read;
        // At another replica, a concurrent change would miss the first `EXPIRE`.
        let mut change = self.client.change(self.bucket, self.name.clone()).at_leader();
        if plan.has_context {
            // A value that was read is deleted by now, so there is nothing to replace.
            let mut elements = read.clone();
            elements.siblings.retain(|sibling| sibling.element.is_some());
            // With the context of the read, the change would be a late one of the deleted map.
            elements.context = context.clone();
            change = change.context(&elements.map()?.context);
        }
        if plan.is_rewrite {
            change = change.rewrite();
        } else if plan.clears {
            change = change.clear();
        }
        if plan.is_guarded {
            change = change.expect_tag(read.tag());
        }
        if plan.is_ordered {
            change = change.in_order();
        }
        if let Some(unread) = plan.unread {
            change = change.on_unread(unread, basis.late_from(unread));
        }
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
        change.lifetime(plan.lifetime).with_life(self.has_life()).timeout(self.left()).await
    }
}

fn has_ended() -> Error {
    let message = "the key has ended since it was read".into();
    Error::NotDone { code: FailureCode::Condition, node: None, message }
}
