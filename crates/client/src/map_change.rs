//! Changing a map or a set.

use std::collections::BTreeSet;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    ChangeId, Element, FailureCode, Feature, Frame, Hops, Outcome, Restore, Version,
};
use dynkv_ring::{PartitionId, Position};
use tokio::time::Instant;

use crate::attempts::{Attempts, RetryPolicy};
use crate::client::deadline;
use crate::inner::Inner;
use crate::key::check_key;
use crate::request::{Routing, Target};
use crate::{Context, Error, Get, MapContext, Stored, put};

/// A change of a map or a set, created by [`Client::change`](crate::Client::change). Await it to
/// send it.
///
/// Its edits take effect together, and once, however often the client has to retry. Concurrent
/// changes need no merge code: increments add up, and an assignment or a removal replaces only what
/// its writer has read. Without a [context](ChangeMap::context), the client reads the map first.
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
    retry: bool,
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
            retry: false,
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

    /// Adds to the quantity of a field. Each increment takes room until the field is assigned or
    /// removed, so this is no counter of events.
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

    /// Removes all fields.
    pub fn clear(mut self) -> ChangeMap {
        self.elements.clear();
        self.clears = true;
        self
    }

    /// What assignments and removals replace: the context of an earlier read of this map.
    pub fn context(mut self, context: &MapContext) -> ChangeMap {
        self.context = Some(context.clone());
        self
    }

    /// Writes back an exported key, even one that exceeds the limits of its bucket. The
    /// [elements](ChangeMap::element) of this change and `values` together replace what `replaced`
    /// covers. `values` may include a tombstone; their times and put ids are ignored.
    ///
    /// It needs an admin. Each node is asked once, and the change fails with
    /// [`FailureCode::UnknownKind`] if the nodes are older than 0.1.3.
    pub fn restore(mut self, replaced: &Context, values: Vec<Version>) -> ChangeMap {
        self.restored = Some((replaced.clone(), values));
        self
    }

    /// The id of this change. Default: one with the time of the cluster.
    pub fn id(mut self, id: ChangeId) -> ChangeMap {
        self.id = Some(id);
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

    /// The number of nodes that must have the change on disk. Default: the bucket's `dw`.
    pub fn dw(mut self, dw: u8) -> ChangeMap {
        self.dw = Some(dw);
        self
    }

    /// The number of home replicas that must acknowledge the change. Default: the bucket's `pw`.
    pub fn pw(mut self, pw: u8) -> ChangeMap {
        self.pw = Some(pw);
        self
    }

    /// The time limit, including the read and retries. Default:
    /// [`Options::timeout`](crate::Options::timeout).
    pub fn timeout(mut self, timeout: Duration) -> ChangeMap {
        self.timeout = Some(timeout);
        self
    }

    /// Reads the context and draws the id, as far as they are missing, and changes nothing yet.
    /// Await a clone of the result, and keep it for [`retry_of`](ChangeMap::retry_of).
    ///
    /// # Errors
    /// [`Error`], never with an unknown outcome.
    pub async fn prepare(mut self) -> Result<(ChangeMap, ChangeId), Error> {
        let id = self.complete(deadline(&self.inner, self.timeout)).await?;
        Ok((self, id))
    }

    async fn complete(&mut self, deadline: Instant) -> Result<ChangeId, Error> {
        check_key(&self.bucket, &self.key)?;
        self.inner.ensure_founded(deadline).await?;
        self.inner.ensure_enabled(Feature::Data, deadline).await?;
        if self.context.is_none() && (self.clears || !self.replaced.is_empty()) {
            if self.retry {
                // A new read could contain what was added after the first attempt.
                let message = "a change that assigns or removes can be repeated only with the context that it had: read the map, and send its context with the id";
                return Err(Error::refused(FailureCode::Context, message));
            }
            let get = Get::new(self.inner.clone(), self.bucket.clone(), self.key.clone());
            let left = deadline.saturating_duration_since(Instant::now());
            self.context = Some(get.timeout(left).await?.map()?.context);
        }
        let id = match self.id {
            Some(id) => id,
            None => self.new_id(deadline).await?,
        };
        Ok(*self.id.insert(id))
    }

    async fn new_id(&self, deadline: Instant) -> Result<ChangeId, Error> {
        let now_ms = self.inner.clock(self.partition(), deadline).await?.now_ms;
        Ok(ChangeId::new(now_ms, self.inner.new_put_id().0))
    }

    fn partition(&self) -> PartitionId {
        Position::of(&self.bucket, &self.key).partition(self.inner.view().ring().partitions())
    }

    async fn run(mut self) -> Result<Stored, Error> {
        let (deadline, owns_id) = (deadline(&self.inner, self.timeout), self.id.is_none());
        let id = self.complete(deadline).await.map_err(|error| match self.id {
            Some(id) => self.failed(error, id),
            None => error,
        })?;
        match self.send(id, deadline).await {
            Err(error) if error.code() == Some(FailureCode::ChangeTime) => {
                self.inner.told.lock().clear();
                // A second id is safe only if the first one has certainly had no effect.
                if !owns_id || error.outcome() == Outcome::Unknown {
                    return Err(error);
                }
                let id = self.new_id(deadline).await?;
                self.send(id, deadline).await
            }
            sent => sent,
        }
    }

    async fn send(&self, id: ChangeId, deadline: Instant) -> Result<Stored, Error> {
        let is_replaced = |field: &str| self.clears || self.replaced.contains(field);
        let covered = self.context.as_ref().map(|seen| seen.0.covering(is_replaced));
        let seen = self.context.as_ref().filter(|_| !self.clears);
        let body = seen.map(|seen| seen.0.replacing(&self.replaced).encode()).unwrap_or_default();
        let routing = Routing {
            target: Target::Partition(self.partition()),
            preferred: covered.as_ref().and_then(|token| token.fastest),
            retry: if self.restored.is_some() { RetryPolicy::Once } else { RetryPolicy::Put },
            class: Class::Foreground,
            deadline,
            trace: None,
        };
        let mut message = dynkv_proto::ChangeMap {
            bucket: self.bucket.clone(),
            key: self.key.clone().into(),
            id,
            covered: covered.map(|token| token.encode()).unwrap_or_default().into(),
            elements: self.elements.clone(),
            w: self.w,
            dw: self.dw,
            pw: self.pw,
            timeout_ms: 0,
            hops: Hops::default(),
        };
        let restored = self.restored.as_ref().map(|(replaced, values)| {
            message.covered = replaced.to_wire().into();
            Restore::body(id, &std::mem::take(&mut message.elements), values)
        });
        let request = |timeout_ms, _: &Attempts| {
            message.timeout_ms = timeout_ms;
            match &restored {
                None => Frame::new(&message, body.clone()),
                Some(body) => Frame::new(&Restore::new(message.clone()), body.clone()),
            }
        };
        match self.inner.call(routing, request, put::read).await {
            Ok(stored) => Ok(Stored { put_id: id.into(), ..stored }),
            Err(error) => Err(self.failed(error, id)),
        }
    }

    /// The outcome of a retry stays unknown: the change that it repeats may have been carried out.
    fn failed(&self, error: Error, id: ChangeId) -> Error {
        if self.retry { error.after_unknown() } else { error }.with_put_id(id.into())
    }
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
