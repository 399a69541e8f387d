//! Changing a map or a set.

use std::collections::BTreeSet;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{
    ChangeId, ContextToken, Delivery, Digest, EditMap, EditMapReply, Element, FailureCode, Frame,
    Hops, Lifetime, MapLife, Restore, Unread, Version,
};
use dynkv_ring::{PartitionId, Position};
use tokio::time::Instant;

use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, read_reply};
use crate::calls::write::{Attempt, Route};
use crate::data::key::check_key;
use crate::data::put;
use crate::inner::{Inner, deadline};
use crate::{Context, Error, Get, MapContext, Stored, Turn};

/// The repetition of a change [is late](ChangeMap::on_unread) after this time.
const REPETITION_TIME: Duration = Duration::from_millis(250);
/// The time of one that may be refused. Its caller then waits for this time, after the failover.
const REPETITION_TIME_IF_REFUSED: Duration = Duration::from_millis(150);

/// A change of a map or a set, created by [`Client::change`](crate::Client::change). Await it to
/// send it.
///
/// Its edits take effect together, and never twice. Concurrent changes need no merge code:
/// increments add up, and an assignment or a removal replaces only what its writer has read.
/// Without a [context](ChangeMap::context), the client reads the map first.
///
/// The client gives the change an id, and retries it if a node fails. If the map remembers many ids
/// already, the client sends the change [without one](ChangeMap::without_id).
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// client.change("carts", "alice").increment("milk", 2).remove("eggs").await?;
/// for (item, field) in client.get("carts", "alice").await?.map()?.fields {
///     println!("{item}: {:?}", field.quantity());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a change does nothing until it is awaited"]
pub struct ChangeMap {
    inner: Arc<Inner>,
    bucket: String,
    key: Bytes,
    elements: Vec<Element>,
    replaced: BTreeSet<String>,
    clears: bool,
    context: Option<MapContext>,
    /// What a [restore](ChangeMap::restore) replaces, and the values that it adds.
    restored: Option<(Context, Vec<Version>)>,
    id: Option<ChangeId>,
    /// `None` lets the client choose.
    delivery: Option<Delivery>,
    lifetime: Lifetime,
    is_window: bool,
    is_default: bool,
    is_at_leader: bool,
    expected_tag: Option<Digest>,
    is_ordered: bool,
    is_rewrite: bool,
    has_life: bool,
    spares_unread: bool,
    turn: Option<Turn>,
    /// The rule of the first attempt, and the moment from which that attempt is late.
    unread: Option<(Unread, Instant)>,
    retry: bool,
    r: Option<u8>,
    pr: Option<u8>,
    w: Option<u8>,
    dw: Option<u8>,
    pw: Option<u8>,
    timeout: Option<Duration>,
}

impl ChangeMap {
    pub(crate) fn new(inner: Arc<Inner>, bucket: String, key: Bytes) -> ChangeMap {
        ChangeMap {
            inner,
            bucket,
            key,
            elements: Vec::new(),
            replaced: BTreeSet::new(),
            clears: false,
            context: None,
            restored: None,
            id: None,
            delivery: None,
            lifetime: Lifetime::OfBucket,
            is_window: false,
            is_default: false,
            is_at_leader: false,
            expected_tag: None,
            is_ordered: false,
            is_rewrite: false,
            has_life: false,
            spares_unread: false,
            turn: None,
            unread: None,
            retry: false,
            r: None,
            pr: None,
            w: None,
            dw: None,
            pw: None,
            timeout: None,
        }
    }

    /// Adds a member to a set. It survives a removal that has not seen it.
    pub fn insert(self, member: impl Into<String>) -> ChangeMap {
        self.assign(member, Bytes::new())
    }

    /// Replaces the values and increments of a field. A decimal number sets its quantity.
    pub fn assign(self, field: impl Into<String>, value: impl Into<Bytes>) -> ChangeMap {
        let field = field.into();
        let element = Element { field: field.clone(), value: Some(value.into().into()), amount: 0 };
        self.remove(field).element(element)
    }

    /// Adds to the quantity of a field. [`Stored::quantities`] has the result.
    pub fn increment(self, field: impl Into<String>, amount: i64) -> ChangeMap {
        self.element(Element { field: field.into(), value: None, amount })
    }

    /// Adds an element and replaces nothing, for example to copy a map with its concurrent values.
    pub fn element(mut self, element: Element) -> ChangeMap {
        self.elements.push(element);
        self
    }

    /// Removes a field, or a member of a set.
    pub fn remove(mut self, field: impl Into<String>) -> ChangeMap {
        let field = field.into();
        self.elements.retain(|element| element.field != field);
        self.replaced.insert(field);
        self
    }

    /// Removes all fields. In a bucket with `one_life`, that ends the life of the map.
    pub fn clear(mut self) -> ChangeMap {
        self.elements.clear();
        self.clears = true;
        self
    }

    /// Like [`clear`](ChangeMap::clear), but the map keeps its life, so a concurrent delete still
    /// ends it. Its lifetime begins anew, as that of a new map.
    ///
    /// It leaves the elements that were not read. In a cluster without the feature `safety`, the
    /// [leader](ChangeMap::at_leader) may refuse the change or replace them instead.
    pub fn rewrite(mut self) -> ChangeMap {
        self.is_rewrite = true;
        self.clear().at_leader()
    }

    /// What assignments and removals replace: the context of an earlier read of this map. If that
    /// map has one life, the whole change belongs to this life, also if it only increments.
    pub fn context(mut self, context: &MapContext) -> ChangeMap {
        self.context = Some(context.clone());
        self
    }

    /// Writes back an exported key, even one that exceeds the limits of its bucket. The
    /// [elements](ChangeMap::element) of this change and `values` together replace what `replaced`
    /// covers. `values` may include a tombstone; their times and put ids are ignored.
    ///
    /// It needs an admin. Each node is asked once.
    pub fn restore(mut self, replaced: &Context, values: Vec<Version>) -> ChangeMap {
        self.restored = Some((replaced.clone(), values));
        self
    }

    /// Lets the whole map live at least this long after the change: a *sliding* lifetime. Default:
    /// the bucket's `ttl`. Without that, new elements expire with the others.
    ///
    /// Only in a bucket with `one_life` does it shorten a longer life. [`Stored::expires_ms`] tells
    /// the expiry that holds.
    pub fn ttl(self, ttl: Duration) -> ChangeMap {
        self.lifetime(lifetime_of(ttl))
    }

    /// Lets the map live this long after its first change: a *window*. Later changes do not prolong
    /// it, and the first one after its end begins the next window.
    pub fn window(self, ttl: Duration) -> ChangeMap {
        self.ttl(ttl).as_window()
    }

    /// Like [`ttl`](ChangeMap::ttl), for any kind of lifetime. With [`Lifetime::Unlimited`], the
    /// map does not expire.
    pub fn lifetime(mut self, lifetime: Lifetime) -> ChangeMap {
        self.lifetime = lifetime;
        self
    }

    /// Makes the lifetime of the change, or else that of the bucket, a [window](ChangeMap::window).
    pub fn as_window(mut self) -> ChangeMap {
        self.is_window = true;
        self
    }

    /// In a bucket with `one_life`, lets the lifetime of the change count like that of the bucket:
    /// it replaces no lifetime that a caller has set. For a copy of a map without
    /// [its own lifetime](crate::Fetched::has_own_lifetime).
    pub fn as_default(mut self) -> ChangeMap {
        self.is_default = true;
        self
    }

    /// For the Redis port: follows the rules of `one_life` in any bucket.
    #[doc(hidden)]
    pub fn with_life(mut self, has_life: bool) -> ChangeMap {
        self.has_life = has_life;
        self
    }

    /// For the Redis port: replaces no lifetime that was not read. It ends the turn, if there is
    /// one, and fails if that has passed.
    #[doc(hidden)]
    pub fn ending(mut self, turn: Option<Turn>) -> ChangeMap {
        self.spares_unread = true;
        self.turn = turn;
        self
    }

    /// Sends the change to the replica that takes the map's increments. Such changes see each
    /// other's lifetimes, except across regions or in a failover. Default: the fastest replica.
    pub fn at_leader(mut self) -> ChangeMap {
        self.is_at_leader = true;
        self
    }

    /// For the Redis port of a cluster without `safety`: fails unless the key still has this
    /// [tag](crate::Fetched::tag). It is refused together with [`restore`](ChangeMap::restore).
    ///
    /// Only the [leader](ChangeMap::at_leader) checks the tag, after it has read a majority. So
    /// unlike with a conditional put, two writers can pass across regions or in a failover.
    #[doc(hidden)]
    pub fn expect_tag(mut self, tag: Digest) -> ChangeMap {
        self.expected_tag = Some(tag);
        self.at_leader()
    }

    /// For the Redis port of a cluster without `safety`: lets the change follow all writes that the
    /// leader has, instead of being merged with them or dropped as a late one.
    ///
    /// It fails with [`FailureCode::Context`] if the life that was read has ended, or if an
    /// incremented field has no quantity.
    #[doc(hidden)]
    pub fn in_order(mut self) -> ChangeMap {
        self.is_ordered = true;
        self.at_leader()
    }

    /// Says what a [rewrite](ChangeMap::rewrite) or an [ordered](ChangeMap::in_order) change does
    /// if its fields have changed since the read.
    ///
    /// Before `late_from`, the client neither repeats the change nor reports an unknown outcome.
    /// Afterwards, the change fails with [`FailureCode::Context`] instead of replacing an unread
    /// element or a later lifetime. A repetition follows [`Unread::Keep`] in place of
    /// [`Unread::Replace`].
    #[doc(hidden)]
    pub fn on_unread(mut self, unread: Unread, late_from: Instant) -> ChangeMap {
        self.unread = Some((unread, late_from));
        self
    }

    /// The id of this change. Default: one with the time of the cluster. With an id of the caller,
    /// a map that remembers 5,000 changes refuses it.
    pub fn id(mut self, id: ChangeId) -> ChangeMap {
        (self.id, self.delivery) = (Some(id), Some(Delivery::WithId));
        self
    }

    /// Like [`id`](ChangeMap::id), but a map that remembers many ids refuses the change with
    /// [`FailureCode::MapBusy`]. The caller can then send it [without](ChangeMap::without_id).
    pub fn id_unless_busy(mut self, id: ChangeId) -> ChangeMap {
        (self.id, self.delivery) = (Some(id), Some(Delivery::WithIdUnlessBusy));
        self
    }

    /// Sends the change at most once, and leaves no id in the map. If its coordinator fails
    /// meanwhile, the outcome is [unknown](crate::Error::Unknown), the error has no put id, and a
    /// second try could count twice.
    pub fn without_id(mut self) -> ChangeMap {
        (self.id, self.delivery) = (None, Some(Delivery::Once));
        self
    }

    /// Retries a change whose outcome is [unknown](crate::Error::Unknown), within a minute of its
    /// id. Edits and context must be the same; see [`prepare`](ChangeMap::prepare).
    pub fn retry_of(mut self, id: ChangeId) -> ChangeMap {
        self.retry = true;
        self.id(id)
    }

    /// The number of nodes that must acknowledge the change. Default: the bucket's `w`.
    pub fn w(mut self, w: u8) -> ChangeMap {
        self.w = Some(w);
        self
    }

    /// The number of nodes that must have the change on disk. Default: the bucket's, or else `w`.
    pub fn dw(mut self, dw: u8) -> ChangeMap {
        self.dw = Some(dw);
        self
    }

    /// The number of home replicas that must acknowledge the change. Default: the bucket's `pw`.
    pub fn pw(mut self, pw: u8) -> ChangeMap {
        self.pw = Some(pw);
        self
    }

    /// The number of replicas that must answer if the change reads its context. Default: see
    /// [`Get::for_write`].
    pub fn r(mut self, r: u8) -> ChangeMap {
        self.r = Some(r);
        self
    }

    /// The number of home replicas among them. Default: the bucket's `pr`.
    pub fn pr(mut self, pr: u8) -> ChangeMap {
        self.pr = Some(pr);
        self
    }

    /// The time limit, including the read and retries. Default:
    /// [`Options::timeout`](crate::Options::timeout).
    pub fn timeout(mut self, timeout: Duration) -> ChangeMap {
        self.timeout = Some(timeout);
        self
    }

    /// Reads the context and draws the id, as far as they are missing, and changes nothing yet.
    /// Await a clone of the result, and keep it for [`retry_of`](ChangeMap::retry_of). The result
    /// has an [id of the caller](ChangeMap::id), also after [`without_id`](ChangeMap::without_id).
    ///
    /// # Errors
    /// [`Error`], never with an unknown outcome.
    pub async fn prepare(mut self) -> Result<(ChangeMap, ChangeId), Error> {
        let deadline = deadline(&self.inner, self.timeout);
        self.complete(deadline).await?;
        if let Some(id) = self.id {
            return Ok((self, id));
        }
        let id = self.new_id(deadline).await?;
        Ok((self.id(id), id))
    }

    async fn complete(&mut self, deadline: Instant) -> Result<(), Error> {
        check_key(&self.bucket, &self.key)?;
        self.inner.ensure_founded(deadline).await?;
        self.lifetime.check().map_err(|error| Error::refused(FailureCode::Invalid, error))?;
        if self.expected_tag.is_some() && self.restored.is_some() {
            let message = "a restore cannot expect a tag: leave out one of them";
            return Err(Error::refused(FailureCode::Invalid, message));
        }
        if self.context.is_none() && (self.clears || !self.replaced.is_empty()) {
            if self.retry {
                // A new read could contain what was added after the first attempt.
                let message = "a change that assigns or removes can be repeated only with the context that it had: read the map, and send its context with the id";
                return Err(Error::refused(FailureCode::Context, message));
            }
            let get = Get::new(self.inner.clone(), self.bucket.clone(), self.key.clone());
            let assigned = self.elements.iter().filter(|element| element.value.is_some());
            let assigned = BTreeSet::from_iter(assigned.map(|element| &element.field));
            let removes = self.clears || self.replaced.iter().any(|it| !assigned.contains(it));
            let get =
                if removes { get.before_delete() } else { get.before_put() }.for_write(self.w);
            let get = self.pr.into_iter().fold(self.r.into_iter().fold(get, Get::r), Get::pr);
            let left = deadline.saturating_duration_since(Instant::now());
            self.context = Some(get.timeout(left).await?.map()?.context);
        }
        Ok(())
    }

    async fn new_id(&self, deadline: Instant) -> Result<ChangeId, Error> {
        let now_ms = self.inner.clock(self.partition(), deadline).await?.now_ms;
        Ok(ChangeId::new(now_ms, self.inner.new_put_id().0))
    }

    fn position(&self) -> Position {
        Position::of(&self.bucket, &self.key)
    }

    fn partition(&self) -> PartitionId {
        self.position().partition(self.inner.view().ring().partitions())
    }

    async fn run(mut self) -> Result<Stored, Error> {
        let (deadline, reads) = (deadline(&self.inner, self.timeout), self.context.is_none());
        let sent = self.read_and_send(deadline).await;
        // The tallies that were just read have been joined, or the map has expired.
        if reads && is_refusal(&sent, FailureCode::Context) && self.context.take().is_some() {
            return self.read_and_send(deadline).await;
        }
        sent
    }

    async fn read_and_send(&mut self, deadline: Instant) -> Result<Stored, Error> {
        self.complete(deadline).await.map_err(|error| match self.id {
            Some(id) => self.failed(error, id),
            None => error,
        })?;
        if let Some(id) = self.id {
            if id.time_ms() == 0 {
                let message = "this id names a change that was sent without an id, so it cannot be repeated: read the map";
                return Err(self.failed(Error::refused(FailureCode::ChangeTime, message), id));
            }
            return self.send_with(id, self.delivery.unwrap_or(Delivery::WithId), deadline).await;
        }
        let is_busy =
            || self.restored.is_none() && self.inner.busy_maps.lock().contains(self.position());
        if self.delivery.is_none() && !is_busy() {
            let mut sent = self.send_with_new_id(deadline).await;
            // A second id is safe only if the first one has certainly had no effect.
            if is_refusal(&sent, FailureCode::ChangeTime) {
                sent = self.send_with_new_id(deadline).await;
            }
            // A change without an id needs no clock.
            let lacks_time = is_refusal(&sent, FailureCode::ChangeTime) && self.restored.is_none();
            if !is_refusal(&sent, FailureCode::MapBusy) && !lacks_time {
                return sent;
            }
            self.inner.busy_maps.lock().insert(self.position());
        }
        // The id only names the write in logs and tags.
        self.send(ChangeId::new(0, self.inner.new_put_id().0), Delivery::Once, deadline).await
    }

    async fn send_with_new_id(&self, deadline: Instant) -> Result<Stored, Error> {
        self.send_with(self.new_id(deadline).await?, Delivery::WithIdUnlessBusy, deadline).await
    }

    async fn send_with(
        &self,
        id: ChangeId,
        delivery: Delivery,
        deadline: Instant,
    ) -> Result<Stored, Error> {
        let mut sent = self.send(id, delivery, deadline).await;
        // A slow first attempt may be refused as busy, which ends the call while a second is open.
        if delivery == Delivery::WithIdUnlessBusy
            && matches!(&sent, Err(Error::Unknown { .. }))
            && Instant::now() < deadline
        {
            let repetition = ChangeMap { retry: true, turn: None, ..self.clone() };
            let repeated = Box::pin(repetition.send(id, Delivery::WithId, deadline));
            sent = repeated.await.map_err(Error::after_unknown);
        }
        if sent.as_ref().is_err_and(|error| error.code() == Some(FailureCode::ChangeTime)) {
            self.inner.told.lock().clear();
        }
        sent.map_err(|error| self.failed(error, id))
    }

    async fn send(
        &self,
        id: ChangeId,
        delivery: Delivery,
        deadline: Instant,
    ) -> Result<Stored, Error> {
        let partition = self.partition();
        let replaces = self.clears || !self.replaced.is_empty();
        let has_life = |MapContext(seen): &&MapContext| MapLife::of(&seen.token.context).is_open();
        let seen = self.context.as_ref().filter(|seen| replaces || has_life(seen));
        let covered = seen.map(|MapContext(seen)| &seen.token);
        let body = seen.filter(|_| !self.clears).map(|seen| seen.0.replacing(&self.replaced));
        let mut body = body.map(|replaced| replaced.encode()).unwrap_or_default();
        // If all clients count at one replica, it has one tally, and its quantities are current.
        let counts = self.elements.iter().any(|element| element.value.is_none());
        let is_at_leader = counts || self.is_at_leader;
        let mut late_from = self.unread.map(|(_, moment)| moment.min(deadline));
        if late_from.is_some() {
            self.inner.learn_time().await;
        }
        let route = Route {
            partition,
            is_at_leader,
            needs_mark: false,
            preferred: covered.and_then(|token| token.fastest),
            retry: match delivery {
                _ if self.restored.is_some() => RetryPolicy::Once,
                Delivery::Once => RetryPolicy::AtMostOnce,
                _ => RetryPolicy::Put,
            },
            deadline,
            repeat_after: late_from,
            trace: None,
            turn: self.turn,
        };
        let mut message = EditMap::new(dynkv_proto::ChangeMap {
            bucket: self.bucket.clone(),
            key: self.key.clone().into(),
            id,
            covered: covered.map(ContextToken::encode).unwrap_or_default().into(),
            elements: self.elements.clone(),
            w: self.w,
            dw: self.dw,
            pw: self.pw,
            timeout_ms: 0,
            hops: Hops::default(),
        });
        (message.lifetime, message.is_window) = (self.lifetime, self.is_window);
        message.is_default = self.is_default;
        message.expected_tag = self.expected_tag;
        message.is_ordered = self.is_ordered;
        message.is_rewrite = self.is_rewrite;
        message.has_life = self.has_life;
        message.spares_unread = self.spares_unread;
        if let Some((replaced, values)) = &self.restored {
            message.change.covered = replaced.to_wire().into();
            body = Restore::body(id, &std::mem::take(&mut message.change.elements), values);
        }
        let request = |timeout_ms, attempts: &Attempts| {
            message.change.timeout_ms = timeout_ms;
            // After an attempt that may have been applied, the change must keep its id.
            let keeps_id = attempts.is_retry() && delivery == Delivery::WithIdUnlessBusy;
            message.delivery = if keeps_id { Delivery::WithId } else { delivery };
            message.unread = self.unread.map(|(unread, _)| unread);
            if let Some(first) = message.unread.filter(|_| attempts.is_retry() || self.retry) {
                let (unread, time) = match first {
                    Unread::Refuse => (Unread::Refuse, REPETITION_TIME_IF_REFUSED),
                    _ => (Unread::Keep, REPETITION_TIME),
                };
                message.unread = Some(unread);
                late_from = Some((Instant::now() + time).min(deadline));
            }
            message.late_from_ms = late_from.and_then(|moment| self.inner.time_ms_at(moment));
            let frame = match &self.restored {
                Some(_) => {
                    let mut restore = Restore::new(message.change.clone());
                    restore.is_default = self.is_default;
                    Frame::new(&restore, body.clone())
                }
                None => Frame::new(&message, body.clone()),
            };
            Attempt { frame, early_until: late_from }
        };
        let read = if self.restored.is_some() { put::read } else { read_edit };
        let stored = self.inner.write(route, request, read).await.map(|written| written.value);
        if late_from.is_some() && is_refusal(&stored, FailureCode::Context) {
            // After a jump of the clocks, each change would be late.
            self.inner.check_time();
        }
        Ok(Stored { put_id: id.into(), ..stored? })
    }

    /// The outcome of a retry stays unknown: the change that it repeats may have been carried out.
    fn failed(&self, error: Error, id: ChangeId) -> Error {
        if self.retry { error.after_unknown() } else { error }.with_put_id(id.into())
    }
}

pub(crate) fn lifetime_of(ttl: Duration) -> Lifetime {
    Lifetime::ForMs(ttl.as_millis().try_into().unwrap_or(u64::MAX))
}

/// Whether the change has certainly had no effect, for this reason.
fn is_refusal(sent: &Result<Stored, Error>, reason: FailureCode) -> bool {
    matches!(sent, Err(Error::NotDone { code, .. }) if *code == reason)
}

fn read_edit(frame: &Frame) -> Result<Answer<Stored>, AttemptError> {
    let reply: EditMapReply = read_reply(frame)?;
    let mut answer = put::stored(reply.put);
    answer.value.quantities = reply.quantities.into_iter().collect();
    answer.value.expires_ms = reply.expires_ms;
    Ok(answer)
}

impl fmt::Debug for ChangeMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeMap")
            .field("bucket", &self.bucket)
            .field("key", &self.key)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl IntoFuture for ChangeMap {
    type Output = Result<Stored, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Stored, Error>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
