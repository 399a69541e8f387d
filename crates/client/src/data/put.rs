//! Writing and deleting a key.

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{
    AttemptTimes, Conflict, ContextError, ContextToken, Digest, FailureCode, Frame, Hops, Lifetime,
    PutId, PutReply, PutWith, display_dot, value_hash,
};
use dynkv_ring::{NodeId, Position};
use dynkv_vclock::Dot;
use tracing::Instrument;

use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, read_reply};
use crate::calls::write::{Attempt, Route, Written};
use crate::data::key::check_key;
use crate::inner::{Inner, deadline};
use crate::{Context, Error, Fetched, Trace, Turn};

/// The common part of puts and deletes.
#[derive(Clone)]
pub(crate) struct Write {
    pub(crate) inner: Arc<Inner>,
    pub(crate) bucket: String,
    pub(crate) key: Bytes,
    value: Bytes,
    pub(crate) tombstone: bool,
    pub(crate) context: Option<Context>,
    content_type: String,
    meta: BTreeMap<String, String>,
    pub(crate) w: Option<u8>,
    dw: Option<u8>,
    pw: Option<u8>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) put_id: Option<PutId>,
    pub(crate) retry: bool,
    is_at_leader: bool,
    may_drop_tag: bool,
    is_take: bool,
    has_life: bool,
    turn: Option<Turn>,
    lifetime: Lifetime,
    pub(crate) if_tag: Option<Digest>,
    pub(crate) times: Option<AttemptTimes>,
    pub(crate) trace: Option<Trace>,
}

impl Write {
    fn new(inner: Arc<Inner>, bucket: String, key: Bytes, value: Bytes, tombstone: bool) -> Write {
        Write {
            inner,
            bucket,
            key,
            value,
            tombstone,
            context: None,
            content_type: String::new(),
            meta: BTreeMap::new(),
            w: None,
            dw: None,
            pw: None,
            timeout: None,
            put_id: None,
            retry: false,
            is_at_leader: false,
            may_drop_tag: false,
            is_take: false,
            has_life: false,
            turn: None,
            lifetime: Lifetime::OfBucket,
            if_tag: None,
            times: None,
            trace: None,
        }
    }

    pub(crate) async fn run(self) -> Result<Stored, Error> {
        let Write {
            inner,
            bucket,
            key,
            value,
            tombstone,
            context,
            content_type,
            meta,
            w,
            dw,
            pw,
            ..
        } = self;
        check_key(&bucket, &key)?;
        let position = Position::of(&bucket, &key);
        let (context, preferred) = match &context {
            None => (Bytes::new(), None),
            Some(context) => (context.to_wire(), fastest(context, position)?),
        };
        let put_id = self.put_id.unwrap_or_else(|| inner.new_put_id());
        let failed = |error: Error| match self.retry {
            // The outcome stays unknown: the write that this one repeats may have been carried out.
            true => error.after_unknown().with_put_id(put_id),
            false => error.with_put_id(put_id),
        };
        let deadline = deadline(&inner, self.timeout);
        inner.ensure_founded(deadline).await.map_err(failed)?;
        let (lifetime, if_tag) = (self.lifetime, self.if_tag);
        let is_plain = lifetime == Lifetime::OfBucket && if_tag.is_none() && !self.has_life;
        lifetime.check().map_err(|error| Error::refused(FailureCode::Invalid, error))?;
        let view = inner.view();
        let partition = position.partition(view.ring().partitions());
        // The coordinator gives such a write a timestamp or a life, or finds the key absent again.
        let depends_on_arrival = view.buckets().get(&bucket).conflict == Conflict::Lww
            || view.buckets().has_lives(&bucket)
            || self.has_life
            || if_tag == Some(Digest::default());
        // The write of a decided turn is never repeated.
        let depends_on_arrival =
            depends_on_arrival && self.turn.is_none_or(|it| it.ballot.is_none());
        if depends_on_arrival {
            inner.learn_time().await;
        }
        let mut early_until = None;
        let (preferred, retry) = match if_tag {
            Some(_) => (None, RetryPolicy::Promised),
            None => (preferred.filter(|_| !self.is_at_leader), RetryPolicy::Put),
        };
        // Two leaders of a key delay each other.
        let is_at_leader = self.is_at_leader || retry == RetryPolicy::Promised;
        let route = Route {
            partition,
            is_at_leader,
            // All attempts of a resumed write are retries.
            needs_mark: !self.retry,
            preferred,
            retry,
            deadline,
            repeat_after: None,
            trace: self.trace.clone(),
            turn: self.turn,
        };
        let mut message = dynkv_proto::Put {
            bucket,
            key: key.into(),
            context: context.into(),
            put_id,
            retry: false,
            tombstone,
            content_type,
            meta,
            hash: value_hash(&value),
            w,
            dw,
            pw,
            timeout_ms: 0,
            hops: Hops::default(),
            tried: None,
            attempt: 0,
            trace: self.trace.is_some(),
        };
        let request = |timeout_ms, attempts: &Attempts| {
            message.timeout_ms = timeout_ms;
            message.retry = attempts.is_retry() || self.retry;
            message.attempt =
                attempts.count().saturating_add(if self.retry { FIRST_RESUMED_ATTEMPT } else { 0 });
            // Stays `None` for a resumed write: the nodes that were asked before are not known.
            message.tried = (attempts.is_retry() && !self.retry).then(|| attempts.tried().to_vec());
            let own = depends_on_arrival.then(|| {
                let moment =
                    *early_until.get_or_insert_with(|| inner.repeat_after(if_tag.is_some()));
                match attempts.is_late() {
                    // The call has time left, so its estimate of the cluster's time is wrong.
                    true => AttemptTimes::new(0, None),
                    false => inner.attempt_times(moment, deadline),
                }
            });
            let times = own.into_iter().chain(self.times).reduce(AttemptTimes::earliest);
            if is_plain && times.is_none() {
                return Attempt { frame: Frame::new(&message, value.clone()), early_until };
            }
            let if_tag = if_tag.filter(|_| !(self.may_drop_tag && attempts.has_missed_quorum()));
            let request = PutWith {
                put: message.clone(),
                lifetime,
                if_tag,
                times,
                is_take: self.is_take,
                has_life: self.has_life,
            };
            Attempt { frame: Frame::new(&request, value.clone()), early_until }
        };
        // The nodes name the put id in their logs, too.
        let span = tracing::debug_span!("put", %put_id);
        let written = inner.write(route, request, read).instrument(span).await;
        let stored = written.map(|Written { value: stored, is_overtaken }| Stored {
            put_id,
            // The node that was asked later may write the put again, and this one does not know it.
            possible_duplicate: stored.possible_duplicate || is_overtaken,
            ..stored
        });
        stored.map_err(failed)
    }
}

/// The number of the first attempt after [`Put::retry_of`]. It is higher than any number that the
/// earlier call can have reached.
const FIRST_RESUMED_ATTEMPT: u32 = 1 << 20;

/// The home replica that answered fastest when `context` was read.
///
/// Fails if every node would refuse the context, for example because it belongs to another key.
fn fastest(context: &Context, position: Position) -> Result<Option<NodeId>, Error> {
    match ContextToken::decode_for(context.as_bytes(), position) {
        Ok(token) => Ok(token.fastest),
        // The context comes from a newer node, which can read it.
        Err(ContextError::Version { .. }) => Ok(None),
        Err(error) => Err(Error::refused(FailureCode::Context, error)),
    }
}

pub(crate) fn read(frame: &Frame) -> Result<Answer<Stored>, AttemptError> {
    Ok(stored(read_reply(frame)?))
}

pub(crate) fn stored(reply: PutReply) -> Answer<Stored> {
    let stored = Stored {
        context: Context::received(reply.context.0),
        dot: display_dot(&Dot::new(reply.actor, reply.counter)),
        put_id: PutId::default(),
        replicas: reply.replicas,
        homes: reply.homes,
        durable: reply.durable,
        possible_duplicate: reply.possible_duplicate,
        quantities: BTreeMap::new(),
        expires_ms: None,
    };
    Answer { coordinator: reply.coordinator, trace: reply.trace, ..Answer::new(stored, reply.view) }
}

macro_rules! write_settings {
    ($type:ident) => {
        impl $type {
            /// The context of an earlier read or write of this key. The write replaces the versions
            /// that it covers. Without a context, a put replaces nothing, and a delete reads first.
            pub fn context(mut self, context: &Context) -> $type {
                self.0.context = Some(context.clone());
                self
            }

            /// Writes only if the key still has exactly the values of this read, and replaces them.
            ///
            /// Otherwise the write fails with
            /// [`FailureCode::Condition`](dynkv_proto::FailureCode::Condition). Of several racing
            /// writers one wins. Without a majority of the home replicas, the write is refused.
            pub fn if_unchanged(self, read: &Fetched) -> $type {
                self.context(&read.context).if_tag(read.tag())
            }

            /// Like [`if_unchanged`](Self::if_unchanged), with the [tag](Fetched::tag) of a read or
            /// of a conditional [write](Stored::tag).
            pub fn if_tag(mut self, tag: Digest) -> $type {
                self.0.if_tag = Some(tag);
                self
            }

            /// For the Redis port: goes on without the tag once a leader has missed its majority.
            #[doc(hidden)]
            pub fn may_drop_tag(mut self, may: bool) -> $type {
                self.0.may_drop_tag = may;
                self
            }

            /// For the Redis port: follows the rules of `delete_wins` in any bucket.
            #[doc(hidden)]
            pub fn with_life(mut self, has_life: bool) -> $type {
                self.0.has_life = has_life;
                self
            }

            /// For the Redis port: ends this turn, and fails if it has passed.
            #[doc(hidden)]
            pub fn ending(mut self, turn: Option<Turn>) -> $type {
                self.0.turn = turn;
                self
            }

            /// The number of nodes that must acknowledge the write. Default: the bucket's `w`.
            pub fn w(mut self, w: u8) -> $type {
                self.0.w = Some(w);
                self
            }

            /// The number of nodes that must have the write on disk. Default: the bucket's, or else
            /// `w`.
            pub fn dw(mut self, dw: u8) -> $type {
                self.0.dw = Some(dw);
                self
            }

            /// The number of home replicas that must acknowledge the write. Default: the bucket's
            /// `pw`.
            pub fn pw(mut self, pw: u8) -> $type {
                self.0.pw = Some(pw);
                self
            }

            /// The time limit, including retries. Default:
            /// [`Options::timeout`](crate::Options::timeout).
            pub fn timeout(mut self, timeout: Duration) -> $type {
                self.0.timeout = Some(timeout);
                self
            }

            /// Records the steps of the request in `trace`. Default: not recorded.
            pub fn trace(mut self, trace: &Trace) -> $type {
                self.0.trace = Some(trace.clone());
                self
            }

            /// The id of this write. Default: random.
            ///
            /// Set and store it before the write if you want to [retry](Self::retry_of) the write
            /// even after a crash of your program. Never use an id for two different writes: the
            /// nodes would carry out only one of them.
            pub fn put_id(mut self, id: PutId) -> $type {
                self.0.put_id = Some(id);
                self
            }

            /// For a gateway: the write carries out an attempt of a caller that may repeat it
            /// elsewhere. The nodes then refuse it if it is late. Default: only this client
            /// repeats the write.
            pub fn attempt_times(mut self, times: AttemptTimes) -> $type {
                self.0.times = Some(times);
                self
            }

            /// Retries an earlier write whose outcome is [unknown](crate::Error::Unknown). Key,
            /// value and context must be the same.
            ///
            /// If the earlier write was carried out after all, it is not carried out again.
            pub fn retry_of(mut self, id: PutId) -> $type {
                self.0.put_id = Some(id);
                self.0.retry = true;
                self
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($type))
                    .field("bucket", &self.0.bucket)
                    .field("key", &self.0.key)
                    .field("context", &self.0.context)
                    .finish_non_exhaustive()
            }
        }
    };
}

/// A write, created by [`Client::put`](crate::Client::put). Await it to send it.
///
/// The client retries it until it succeeds, is refused, or the time is up. All attempts have the
/// same put id, so that the write takes effect once. If it fails,
/// [`Error::outcome`](crate::Error::outcome) says whether the value may have been written.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// let cart = client.get("carts", "alice").await?;
/// let stored = client
///     .put("carts", "alice", "2 apples")
///     .context(&cart.context)
///     .content_type("text/plain")
///     .meta("app", "shop/1.4")
///     .await?;
/// // The result contains a new context, so the next write needs no read.
/// client.put("carts", "alice", "3 apples").context(&stored.context).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a put does nothing until it is awaited"]
pub struct Put(pub(crate) Write);

write_settings!(Put);

impl IntoFuture for Put {
    type Output = Result<Stored, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Stored, Error>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.run())
    }
}

impl Put {
    pub(crate) fn new(inner: Arc<Inner>, bucket: String, key: Bytes, value: Bytes) -> Put {
        Put(Write::new(inner, bucket, key, value, false))
    }

    /// Writes only if the key has no value. See [`if_unchanged`](Put::if_unchanged).
    pub fn if_absent(self) -> Put {
        self.if_tag(Digest::default())
    }

    /// Lets the value expire after this time, from 1 ms to 100 years. Default: the bucket's `ttl`.
    pub fn ttl(self, ttl: Duration) -> Put {
        self.lifetime(Lifetime::ForMs(ttl.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    /// Like [`ttl`](Put::ttl), also for values that never expire, or at a given time.
    pub fn lifetime(mut self, lifetime: Lifetime) -> Put {
        self.0.lifetime = lifetime;
        self
    }

    /// A MIME type to store with the value. Default: none.
    pub fn content_type(mut self, content_type: impl Into<String>) -> Put {
        self.0.content_type = content_type.into();
        self
    }

    /// Adds one entry of metadata to store with the value. It replaces an entry of the same name.
    pub fn meta(mut self, name: impl Into<String>, value: impl Into<String>) -> Put {
        self.0.meta.insert(name.into(), value.into());
        self
    }
}

/// A delete, created by [`Client::delete`](crate::Client::delete). Await it to send it.
///
/// A delete writes a tombstone under the same rules as a [`Put`] writes a value, so its outcome can
/// be unknown. It removes the versions that its [context](Delete::context) covers. Without a
/// context or a tag, it first reads the key, and removes all that it finds. It also succeeds if the
/// key is absent, unlike [`replacing`](Delete::replacing). Its [repetition](Delete::retry_of) reads
/// again, and may remove a later value. To avoid that, repeat it with a context.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// client.delete("sessions", "a1").await?;
///
/// // A value that another client writes after this read stays.
/// let cart = client.get("carts", "alice").await?;
/// client.delete("carts", "alice").context(&cart.context).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a delete does nothing until it is awaited"]
pub struct Delete(pub(crate) Write);

write_settings!(Delete);

impl Delete {
    pub(crate) fn new(inner: Arc<Inner>, bucket: String, key: Bytes) -> Delete {
        Delete(Write::new(inner, bucket, key, Bytes::new(), true))
    }

    /// Sends the delete to the replica that takes the key's increments. An increment then counts
    /// from zero, or its answer includes the deleted ones. Default: the fastest replica.
    pub fn at_leader(mut self) -> Delete {
        self.0.is_at_leader = true;
        self
    }

    /// For the Redis port: removes only the elements of a map that has this tag, and ends no life.
    #[doc(hidden)]
    pub fn taking(mut self, tag: Digest) -> Delete {
        self.0.is_take = true;
        self.if_tag(tag)
    }
}

/// The result of a successful [`Put`] or [`Delete`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stored {
    /// The context for your next write of the key. It covers this version and does not grow with
    /// the number of writes.
    ///
    /// It does not cover what other clients have written since you read the key. Those versions
    /// stay as siblings until a client reads and replaces them.
    pub context: Context,
    /// The unique name of the new version as text, `actor:counter`. For logs and comparisons.
    pub dot: String,
    /// The id of the write.
    pub put_id: PutId,
    /// The number of nodes that had acknowledged the write when it succeeded.
    pub replicas: u8,
    /// The number of home replicas among them.
    pub homes: u8,
    /// The number of nodes among them that had the write on disk.
    pub durable: u8,
    /// Whether two attempts may each have stored a copy. Programs can ignore this: readers see one
    /// value, and a write that replaces it removes all copies.
    pub possible_duplicate: bool,
    /// The new quantity of each field that a change has incremented, as its coordinator sees it.
    /// `None` for a field [without a quantity](dynkv_proto::Field::quantity).
    pub quantities: BTreeMap<String, Option<i64>>,
    /// After a change, when its map expires, in milliseconds since 1970. That is later than the
    /// [ttl](crate::ChangeMap::ttl) of the change if the map had a longer life already.
    pub expires_ms: Option<u64>,
}

impl Stored {
    /// The new value of a [counter](crate::Client::count).
    pub fn count(&self) -> Option<i64> {
        *self.quantities.get(dynkv_proto::COUNTER_FIELD)?
    }

    /// The [tag](Fetched::tag) of the key while the value of this put is its only one.
    pub fn tag(&self) -> Digest {
        dynkv_proto::tag_of([self.put_id], false)
    }
}
