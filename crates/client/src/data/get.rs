//! Reading a key.

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    AttemptTimes, Buckets, ContextToken, Digest, Element, FailureCode, Frame, GetReply, Hops,
    Lifetime, Lives, MapLife, Outcome, PutId, Quorum, ReadPurpose, TakeTurn, Touch, display_dot,
    tag_of,
};
use dynkv_ring::Position;
use dynkv_vclock::HybridTime;
use tokio::time::Instant;

use crate::calls::attempts::{AttemptError, Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target, read_reply};
use crate::calls::write::{Attempt, Route};
use crate::data::key::check_key;
use crate::inner::{Inner, deadline};
use crate::{Context, Error, Trace, Turn, TurnRequest};

/// A read, created by [`Client::get`](crate::Client::get). Await it to send it.
///
/// An absent key is no error: [`Fetched::siblings`] is empty then. But the read of an absent key, a
/// map or a counter fails while none of its home replicas answers. After an [`Error`] you can
/// simply read again, because a read changes nothing.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// // With three replicas, this sees every write that was acknowledged with `pw = 2`.
/// let cart = client.get("carts", "alice").r(2).pr(2).await?;
/// for sibling in &cart.siblings {
///     println!("{} bytes, written at {} ms", sibling.value.len(), sibling.time.wall_ms());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a get does nothing until it is awaited"]
pub struct Get {
    inner: Arc<Inner>,
    bucket: String,
    key: Bytes,
    r: Option<u8>,
    pr: Option<u8>,
    all_but: Option<u8>,
    timeout: Option<Duration>,
    trace: Option<Trace>,
    touch: Option<Lifetime>,
    deadline_ms: Option<u64>,
    w: Option<u8>,
    purpose: Option<ReadPurpose>,
    is_for_write: bool,
    needs_whole_r: bool,
    has_life: bool,
    is_at_leader: bool,
    wanted_turn: Option<TurnRequest>,
    ended_turn: Option<Turn>,
}

impl Get {
    pub(crate) fn new(inner: Arc<Inner>, bucket: String, key: Bytes) -> Get {
        Get {
            inner,
            bucket,
            key,
            r: None,
            pr: None,
            all_but: None,
            timeout: None,
            trace: None,
            touch: None,
            deadline_ms: None,
            w: None,
            purpose: None,
            is_for_write: false,
            needs_whole_r: false,
            has_life: false,
            is_at_leader: false,
            wanted_turn: None,
            ended_turn: None,
        }
    }

    /// The number of replicas that must answer. Default: the bucket's `r`.
    pub fn r(mut self, r: u8) -> Get {
        self.r = Some(r);
        self
    }

    /// The number of home replicas that must answer. Default: the bucket's `pr`.
    pub fn pr(mut self, pr: u8) -> Get {
        self.pr = Some(pr);
        self
    }

    /// The time limit, including retries. Default: [`Options::timeout`](crate::Options::timeout).
    pub fn timeout(mut self, timeout: Duration) -> Get {
        self.timeout = Some(timeout);
        self
    }

    /// Records the steps of the request in `trace`. Default: not recorded.
    pub fn trace(mut self, trace: &Trace) -> Get {
        self.trace = Some(trace.clone());
        self
    }

    /// Also prolongs what it reads: each version that expires lives at least this long from now.
    ///
    /// A touch makes no sibling, changes no tag, brings back nothing that is deleted or expired,
    /// and leaves versions without an expiry alone. It needs the right to write. After an
    /// [unknown](crate::Error::Unknown) outcome it can simply be repeated.
    pub fn touch(mut self, lifetime: Lifetime) -> Get {
        self.touch = Some(lifetime);
        self
    }

    /// Sends the request to the replica that leads the key's conditional writes, and takes its
    /// increments. Default: the fastest replica.
    pub fn at_leader(mut self) -> Get {
        self.is_at_leader = true;
        self
    }

    /// For a gateway: refuses a [touch](Get::touch) after the deadline of its caller's attempt.
    pub fn attempt_times(mut self, times: AttemptTimes) -> Get {
        self.deadline_ms = times.deadline_ms;
        self
    }

    /// The number of nodes that must acknowledge a [touch](Get::touch). Default: the bucket's `w`.
    pub fn w(mut self, w: u8) -> Get {
        self.w = Some(w);
        self
    }

    /// Needs all home replicas of the key except `spare`, and at least one, in place of `r` and
    /// `pr`. Unlike a number, this stays right while n changes. With `w - 1`, the read sees every
    /// write that `w` home replicas have acknowledged, in any region.
    pub fn all_but(mut self, spare: u8) -> Get {
        self.all_but = Some(spare);
        self
    }

    /// Sees every write that home replicas have acknowledged with the bucket's quorums, in any
    /// region. The coordinator chooses the replicas, in place of `r` and `pr`. For example, one of
    /// two regions is enough in a `remote` bucket.
    pub fn all_writes(mut self) -> Get {
        self.purpose = Some(ReadPurpose::AllWrites);
        self
    }

    /// Says that a delete of all values follows. The read then needs a home replica even if a
    /// fallback has a value. If it finds none, it also asks the other regions that are up.
    pub fn before_delete(mut self) -> Get {
        self.purpose = Some(ReadPurpose::BeforeDelete);
        self
    }

    /// Keeps the key writable: the read needs no home replica, and its result may
    /// [be a guess](Fetched::is_guess). Use it only if the put's readers merge siblings.
    ///
    /// The read also keeps half of its time for the put, instead of waiting for slow or new
    /// replicas, unless the bucket has `require_context`.
    pub fn before_put(mut self) -> Get {
        self.purpose = Some(ReadPurpose::BeforePut);
        self
    }

    /// Says that the read serves a write with this `w`, or with the bucket's. If fewer than the
    /// bucket's `r` replicas answer within a quarter of the time, `w` replicas are enough, so that
    /// the read does not fail where the write can succeed. With [`r`](Get::r) this has no effect.
    ///
    /// In a bucket with `delete_wins` or `one_life`, the read also asks up to `w` replicas if fewer
    /// could miss a delete. The write would otherwise be dropped as a late one.
    pub fn for_write(mut self, w: Option<u8>) -> Get {
        (self.is_for_write, self.w) = (true, w);
        self
    }

    /// Lets [`for_write`](Get::for_write) ask more replicas than the bucket's `r`, but never fewer.
    #[doc(hidden)]
    pub fn with_whole_r(mut self) -> Get {
        self.needs_whole_r = true;
        self
    }

    /// For the Redis port: says that the [write](Get::for_write) asks for a life.
    #[doc(hidden)]
    pub fn with_life(mut self, has_life: bool) -> Get {
        self.has_life = has_life;
        self
    }

    /// For the Redis port: waits for the [turn](Fetched::turn) of the key at its leader.
    #[doc(hidden)]
    pub fn in_turn(mut self, request: TurnRequest) -> Get {
        self.wanted_turn = Some(request);
        self.at_leader()
    }

    /// For the Redis port: lets a [touch](Get::touch) end this turn, and fail if it has passed.
    #[doc(hidden)]
    pub fn ending(mut self, turn: Option<Turn>) -> Get {
        self.ended_turn = turn;
        self
    }

    /// The number of replicas to fall back on, if it is below the bucket's `r`.
    fn smaller_r(&self) -> Option<u8> {
        if !self.is_for_write || self.r.is_some() || self.needs_whole_r {
            return None;
        }
        let view = self.inner.view();
        let bucket = view.buckets().get(&self.bucket);
        let r = self.w.unwrap_or(bucket.w.max(bucket.pr)).max(self.pr.unwrap_or(0)).max(1);
        (r < bucket.r).then_some(r)
    }

    /// The number of replicas that a write must read, if it is above the bucket's `r`.
    fn larger_r(&self) -> Option<u8> {
        if !self.is_for_write || self.r.is_some() {
            return None;
        }
        let view = self.inner.view();
        let buckets = view.buckets();
        let drops_late =
            self.has_life || buckets.delete_wins(&self.bucket) || buckets.one_life(&self.bucket);
        let quorum = self.inner.quorum.unwrap_or_else(|| buckets.quorum(&self.bucket));
        let bucket = buckets.get(&self.bucket);
        let may_miss = view.membership().replicas().saturating_sub(bucket.w);
        let r = may_miss.saturating_add(1).min(self.w.unwrap_or(bucket.w));
        (drops_late && quorum == Quorum::None && bucket.r < r).then_some(r)
    }

    async fn run_or_with(mut self, r: u8) -> Result<Fetched, Error> {
        let until = deadline(&self.inner, self.timeout);
        let left = || until.saturating_duration_since(Instant::now());
        self.is_for_write = false;
        match self.clone().timeout(left() / 4).await {
            Err(error) if error.outcome() == Outcome::NotDone => self.r(r).timeout(left()).await,
            ended => ended,
        }
    }

    async fn run(self) -> Result<Fetched, Error> {
        let Get { inner, bucket, key, mut r, mut pr, all_but, timeout, trace, .. } = self;
        let Get { touch, w, purpose, deadline_ms, is_at_leader, wanted_turn, .. } = self;
        check_key(&bucket, &key)?;
        let deadline = deadline(&inner, timeout);
        inner.ensure_founded(deadline).await?;
        if let Some(lifetime) = touch {
            lifetime.check().map_err(|error| Error::refused(FailureCode::Invalid, error))?;
        }
        let partition = Position::of(&bucket, &key).partition(inner.view().ring().partitions());
        let mut scope = None;
        if let Some(spare) = all_but {
            let view = inner.view();
            r = Some(view.membership().replicas().saturating_sub(spare).max(1));
            // Only the coordinator knows how many replicas the partition has at the moment.
            if view.has_n_changed() {
                scope.insert(inner.scope(&view)).all_but = all_but;
                r = Some(1);
            }
            pr = r;
        }
        let mut message = dynkv_proto::Get {
            bucket,
            key: key.into(),
            r,
            pr,
            timeout_ms: 0,
            hops: Hops::default(),
            trace: trace.is_some(),
        };
        let mut request = |timeout_ms, attempts: &Attempts| {
            message.timeout_ms = timeout_ms;
            let body = purpose.map(ReadPurpose::to_body).unwrap_or_default();
            let frame = match (touch, wanted_turn) {
                (None, None) => Frame::new(&message, body),
                (None, Some(TurnRequest { is_decided, bytes, if_exists })) => {
                    let is_first = attempts.count() == 0 && !inner.has_banned_a_home(partition);
                    let get = message.clone();
                    let mut take = TakeTurn::new(get, is_decided, bytes, is_first, if_exists);
                    take.distance_ms = inner.pool.farthest().as_millis() as u32;
                    Frame::new(&take, body)
                }
                (Some(lifetime), _) => {
                    Frame::new(&Touch { get: message.clone(), lifetime, w, deadline_ms }, body)
                }
            };
            match &scope {
                Some(scope) => scope.wrap(frame),
                None => frame,
            }
        };
        let fetched = if touch.is_some() {
            let route = Route {
                partition,
                is_at_leader,
                needs_mark: false,
                preferred: None,
                retry: RetryPolicy::Put,
                deadline,
                repeat_after: None,
                trace,
                turn: self.ended_turn,
            };
            let attempt = |timeout_ms, attempts: &Attempts| Attempt {
                frame: request(timeout_ms, attempts),
                early_until: None,
            };
            // Boxed, so that the future of a get stays small.
            Box::pin(inner.write(route, attempt, read)).await?.value
        } else {
            let target = if is_at_leader { Target::Leader } else { Target::Partition };
            let routing = Routing {
                target: target(partition),
                preferred: None,
                retry: if wanted_turn.is_some() { RetryPolicy::Turn } else { RetryPolicy::Read },
                class: Class::Foreground,
                deadline,
                repeat_after: None,
                trace,
            };
            match wanted_turn {
                Some(_) => Box::pin(inner.take_turn(routing, request)).await?,
                None => inner.call(routing, request, read).await?,
            }
        };
        // Only a coordinator of the last release gives such an answer.
        if fetched.is_absent() && fetched.homes == 0 && purpose != Some(ReadPurpose::BeforePut) {
            let message = "no home replica answers to tell what the key holds: see `dyn status`";
            return Err(Error::refused(FailureCode::Quorum, message));
        }
        Ok(fetched)
    }
}

impl fmt::Debug for Get {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Get")
            .field("bucket", &self.bucket)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

impl IntoFuture for Get {
    type Output = Result<Fetched, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Fetched, Error>> + Send>>;

    fn into_future(mut self) -> Self::IntoFuture {
        self.r = self.larger_r().or(self.r);
        if let Some(r) = self.smaller_r() {
            return Box::pin(self.run_or_with(r));
        }
        Box::pin(self.run())
    }
}

fn read(frame: &Frame) -> Result<Answer<Fetched>, AttemptError> {
    fetched(read_reply(frame)?, frame.body.clone())
}

/// Checks the values in `body`, and joins them with their headers.
pub(crate) fn fetched(reply: GetReply, mut body: Bytes) -> Result<Answer<Fetched>, AttemptError> {
    let (now_ms, expiries) = reply.expiry.unwrap_or_default();
    let mut expiries = expiries.into_iter();
    let mut siblings = Vec::with_capacity(reply.versions.len());
    let mut has_own_lifetime = false;
    for header in reply.versions {
        let expires_ms = expiries.next().flatten();
        let (dot, mut version) = header
            .into_version(&mut body)
            .map_err(|error| AttemptError::Damaged(error.to_string()))?;
        if !version.is_intact() {
            return Err(AttemptError::Damaged("a value does not match its checksum".to_owned()));
        }
        // Nodes do not send tombstones to clients. If one does, it must not appear as an empty
        // value.
        if version.tombstone {
            continue;
        }
        let element = Element::of(&version);
        if element.is_some() {
            has_own_lifetime |= version.has_own_lifetime();
            version.meta.clear();
        }
        siblings.push(Sibling {
            element,
            expires_ms,
            ttl: expires_ms.map(|ms| Duration::from_millis(ms.saturating_sub(now_ms))),
            value: version.value,
            dot: display_dot(&dot),
            time: version.time,
            content_type: version.content_type,
            meta: version.meta,
            put_id: version.put_id,
        });
    }
    if !body.is_empty() {
        return Err(AttemptError::Damaged(format!(
            "{} surplus bytes after the last value",
            body.len()
        )));
    }
    let context = Context::received(reply.context.0);
    let fetched = Fetched {
        siblings,
        context,
        replicas: reply.replicas,
        homes: reply.homes,
        concurrent_delete: reply.concurrent_delete,
        has_own_lifetime,
        turn: None,
    };
    Ok(Answer {
        is_partial: false,
        value: fetched,
        view: reply.view,
        coordinator: reply.coordinator,
        trace: reply.trace,
    })
}

/// The result of a [`Get`]: all current values of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetched {
    /// The current versions. Usually there is one. There are none if the key is absent, and
    /// several if clients wrote concurrently: merge them, then put the result with this
    /// context.
    pub siblings: Vec<Sibling>,
    /// Give this to the next put or delete of the key, which then replaces exactly these versions.
    pub context: Context,
    /// The number of replicas that answered.
    pub replicas: u8,
    /// The number of home replicas that answered. If it is 0, the key may have further values.
    pub homes: u8,
    /// Whether the key was also deleted, by a delete that a writer of these values had not seen.
    /// Treat the key as absent if the delete should win, as a logout should.
    ///
    /// The next write with this context ends the report. If a value never expires, so does garbage
    /// collection after the bucket's `grace_ms`. An `lww` bucket keeps only the later of the two,
    /// and never reports it.
    pub concurrent_delete: bool,
    /// Whether the key is a map with [one life](Fetched::has_one_life) whose lifetime a caller has
    /// set or removed. The bucket's `ttl` then leaves it alone.
    pub has_own_lifetime: bool,
    /// For the Redis port: the turn that the read has begun.
    #[doc(hidden)]
    pub turn: Option<Box<Turn>>,
}

impl Fetched {
    /// The value, if there is exactly one. `None` if the key is absent or has several siblings.
    pub fn value(&self) -> Option<&Bytes> {
        match &self.siblings[..] {
            [only] => Some(&only.value),
            _ => None,
        }
    }

    /// Names these values, for [`Put::if_tag`](crate::Put::if_tag). Zero for an absent key.
    pub fn tag(&self) -> Digest {
        tag_of(self.siblings.iter().map(|sibling| sibling.put_id), self.concurrent_delete)
    }

    /// Whether the key has no value: it was never written, was deleted, or has expired.
    pub fn is_absent(&self) -> bool {
        self.siblings.is_empty()
    }

    /// Whether the read has found no trace of the key, and has counted nodes that would hardly
    /// have one. A put should then go without this context: in a bucket with `delete_wins`, it
    /// could otherwise count as an edit of a deleted value.
    pub fn is_guess(&self) -> bool {
        self.homes < self.replicas
            && ContextToken::decode(self.context.as_bytes()).is_ok_and(|it| it.context.is_empty())
    }

    /// Whether the key has had a value that no winning delete has ended, perhaps an expired one.
    /// In a bucket with `delete_wins`, a logout must then be stored even if the key is absent. The
    /// same holds for a map in a bucket with `one_life`.
    pub fn has_open_life(&self) -> bool {
        let of_values = ContextToken::decode(self.context.as_bytes()).is_ok_and(
            |ContextToken { context, .. }| {
                !context.is_empty() && Lives::of(&context).begun >= Lives::of(&context).ended
            },
        );
        of_values || self.has_open_map()
    }

    /// Whether the key is a map that has one life. Such a map keeps its life after the bucket has
    /// lost `one_life`. A map from before the property gets one with its next change.
    pub fn has_one_life(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.element.is_some()) && self.has_open_map()
    }

    /// For the Redis port: whether a map has a life that has not ended, even without an element.
    #[doc(hidden)]
    pub fn has_open_map(&self) -> bool {
        let token = ContextToken::decode(self.context.as_bytes());
        token.is_ok_and(|token| MapLife::of(&token.context).is_open())
    }

    /// Whether a delete of the key would end a life, even if the key is absent.
    pub(crate) fn needs_delete(&self, buckets: &Buckets, bucket: &str) -> bool {
        let token = ContextToken::decode(self.context.as_bytes());
        let is_optional = token.is_ok_and(|token| Lives::of(&token.context).is_optional);
        (is_optional || buckets.delete_wins(bucket)) && self.has_open_life() || self.has_open_map()
    }
}

/// One version of a key, as returned in [`Fetched`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sibling {
    /// The value. It matches the checksum that its writer computed.
    pub value: Bytes,
    /// The unique name of this version as text, `actor:counter`. For logs and comparisons.
    pub dot: String,
    /// When it was written, by the clock of the coordinator.
    pub time: HybridTime,
    /// The MIME type that the writer gave, or an empty string.
    pub content_type: String,
    /// The metadata that the writer gave.
    pub meta: BTreeMap<String, String>,
    /// The id of the put that wrote it.
    pub put_id: PutId,
    /// When it expires, in milliseconds since 1970 by the clocks of the cluster.
    pub expires_ms: Option<u64>,
    /// The time that was left until then when it was read.
    pub ttl: Option<Duration>,
    /// What it means, if it is part of a map or a set. [`Fetched::map`] gathers these.
    pub element: Option<Element>,
}
