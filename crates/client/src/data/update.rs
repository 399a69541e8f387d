//! Reading, changing and writing a key until no other writer comes between.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{FailureCode, Lifetime};
use tokio::time::{Instant, sleep};

use crate::inner::{Inner, deadline};
use crate::{Delete, Error, Fetched, Get, Put, Stored};

/// The longest pause after a conflict. It doubles each time, up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// What an [`Update`] does with its key. Bytes and strings convert to [`Next::Value`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Next {
    /// Writes this value.
    Value(Bytes),
    /// Deletes the key.
    Delete,
    /// Writes nothing.
    Keep,
}

impl<V: Into<Bytes>> From<V> for Next {
    fn from(value: V) -> Next {
        Next::Value(value.into())
    }
}

/// An update, created by [`Client::update`](crate::Client::update). Await it to run it.
///
/// It writes [if the key is unchanged](Put::if_unchanged), and otherwise calls the function again.
/// The new value keeps the content type, metadata and expiry of the one that was read, or the later
/// expiry of a touch. Of siblings, it keeps the latest type, all metadata and the longest life. The
/// result is `None` after [`Next::Keep`].
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// client
///     .update("stock", "milk", |read| {
///         // A write with an unknown outcome may appear beside the one that has won.
///         let counts = read.siblings.iter().map(|one| str::from_utf8(&one.value).ok()?.parse().ok());
///         (counts.flatten().max().unwrap_or(0_u64) + 1).to_string()
///     })
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "an update does nothing until it is awaited"]
pub struct Update<F> {
    inner: Arc<Inner>,
    bucket: String,
    key: Bytes,
    change: F,
    lifetime: Option<Lifetime>,
    timeout: Option<Duration>,
}

impl<F: FnMut(&Fetched) -> N, N: Into<Next>> Update<F> {
    pub(crate) fn new(inner: Arc<Inner>, bucket: String, key: Bytes, change: F) -> Update<F> {
        Update { inner, bucket, key, change, lifetime: None, timeout: None }
    }

    /// Gives the new value this lifetime; see [`Put::ttl`].
    pub fn ttl(self, ttl: Duration) -> Update<F> {
        self.lifetime(Lifetime::ForMs(ttl.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    /// Gives the new value this lifetime; see [`Put::lifetime`].
    pub fn lifetime(mut self, lifetime: Lifetime) -> Update<F> {
        self.lifetime = Some(lifetime);
        self
    }

    /// The time after which a conflict is returned as [`FailureCode::Condition`]. Each read and
    /// write has this limit, too. Default: [`Options::timeout`](crate::Options::timeout).
    pub fn timeout(mut self, timeout: Duration) -> Update<F> {
        self.timeout = Some(timeout);
        self
    }

    async fn run(mut self) -> Result<Option<Stored>, Error> {
        let deadline = deadline(&self.inner, self.timeout);
        // Not the time that is left: a write with very little of it would end unknown.
        let timeout = self.timeout.unwrap_or(self.inner.options.timeout);
        let mut pause = PAUSE_FIRST;
        loop {
            let (inner, bucket, key) = (self.inner.clone(), self.bucket.clone(), self.key.clone());
            let get = Get::new(inner.clone(), bucket.clone(), key.clone());
            let read = get.timeout(timeout).await?;
            let next: Next = (self.change)(&read).into();
            let written = match next {
                Next::Keep => return Ok(None),
                Next::Delete => {
                    Delete::new(inner, bucket, key).if_unchanged(&read).timeout(timeout).await
                }
                Next::Value(value) => {
                    let put = inherit(Put::new(inner, bucket, key, value), &read, self.lifetime);
                    put.if_unchanged(&read).timeout(timeout).await
                }
            };
            match written {
                Err(Error::NotDone { code: FailureCode::Condition, .. })
                    if Instant::now() < deadline => {}
                written => return written.map(Some),
            }
            sleep(pause * u32::from(self.inner.new_put_id().0 as u8) / 256).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

fn inherit(put: Put, read: &Fetched, lifetime: Option<Lifetime>) -> Put {
    let mut siblings = Vec::from_iter(&read.siblings);
    siblings.sort_by_key(|sibling| sibling.time);
    let Some(latest) = siblings.last() else {
        return put.lifetime(lifetime.unwrap_or_default());
    };
    let last_expiry_ms = siblings.iter().try_fold(0, |ms, it| Some(it.expires_ms?.max(ms)));
    let kept = last_expiry_ms.map_or(Lifetime::Unlimited, Lifetime::KeptMs);
    let put = put.content_type(&latest.content_type).lifetime(lifetime.unwrap_or(kept));
    let meta = siblings.iter().flat_map(|sibling| &sibling.meta);
    meta.fold(put, |put, (name, value)| put.meta(name, value))
}

impl<F> fmt::Debug for Update<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Update")
            .field("bucket", &self.bucket)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

impl<F, N> IntoFuture for Update<F>
where
    F: FnMut(&Fetched) -> N + Send + 'static,
    N: Into<Next> + 'static,
{
    type Output = Result<Option<Stored>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
