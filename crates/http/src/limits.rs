//! Limits for the cost of requests: their number, their time and their memory.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_LENGTH, HeaderMap};
use bytes::{Bytes, BytesMut};
use dynkv_client::Fetched;
use futures_util::StreamExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::json;
use crate::problem::Problem;

/// The connections that a listener serves at once, unless it is told otherwise.
pub(crate) const CONNECTIONS_DEFAULT: usize = 1024;

/// The highest limit of connections: a quarter of the files that the process may open, because a
/// store in the same process fails if it cannot open one.
pub(crate) fn connections_possible() -> usize {
    // Asking for no increase returns the limit, and 0 on systems without one.
    let files = rlimit::increase_nofile_limit(0).ok().filter(|files| *files > 0);
    usize::try_from(files.unwrap_or(u64::MAX) / 4).unwrap_or(usize::MAX)
}

/// The time for a request's head. A connection without a request is closed after it, too.
pub(crate) const HEAD_TIME: Duration = Duration::from_secs(60);

/// The bytes of a request's head.
pub(crate) const HEAD_BYTES_MAX: usize = 64 * 1024;

/// The time for a request's body, or for the next part of a batch.
pub(crate) const BODY_TIME: Duration = Duration::from_secs(30);

/// The rest of a request that was answered early is discarded until it pauses for this time, and
/// at most for [`BODY_TIME`]. Many clients look at the answer only after they have sent everything.
pub(crate) const DISCARD_PAUSE: Duration = Duration::from_secs(2);

/// How long a client may read nothing of an answer.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(30);

/// How long a request waits for memory before it is refused.
const MEMORY_TIME: Duration = Duration::from_secs(1);

/// Any number of messages up to this length may wait for memory.
const SMALL_MESSAGE_BYTES: usize = 16 * 1024;

/// A number of bytes that requests and answers share.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    kib: Arc<Semaphore>,
    kib_max: u32,
    /// For the large messages that wait for `kib`. Their values are in memory already.
    waiting_kib: Arc<Semaphore>,
}

/// A part of the budget with several owners.
pub(crate) type Part = Arc<OwnedSemaphorePermit>;

/// The owner of [`held`] bytes.
struct Held {
    bytes: Bytes,
    _part: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Budget {
        let kib_max = u32::try_from(bytes / 1024).unwrap_or(u32::MAX).clamp(1, 1 << 28);
        let semaphore = || Arc::new(Semaphore::new(kib_max as usize));
        Budget { kib: semaphore(), kib_max, waiting_kib: semaphore() }
    }

    /// The bytes in use.
    pub(crate) fn used(&self) -> usize {
        (self.kib_max as usize).saturating_sub(self.kib.available_permits()) * 1024
    }

    /// Waits for `bytes`, but not long. What is larger than the whole budget gets all of it.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Problem> {
        match timeout(MEMORY_TIME, self.kib.clone().acquire_many_owned(self.kib_of(bytes))).await {
            Ok(Ok(part)) => Ok(part),
            _ => Err(no_memory()),
        }
    }

    /// Like [`reserve`](Budget::reserve), without waiting.
    pub(crate) fn reserve_now(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Problem> {
        self.kib.clone().try_acquire_many_owned(self.kib_of(bytes)).map_err(|_| no_memory())
    }

    /// Like [`reserve_now`](Budget::reserve_now), but leaves half of the budget to others.
    pub(crate) fn reserve_spare(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let has_spare = self.kib.available_permits() > self.kib_max as usize / 2;
        has_spare.then(|| self.reserve_now(bytes).ok()).flatten()
    }

    fn kib_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX).min(self.kib_max)
    }

    /// Waits for `bytes` for a message whose values take `value_bytes` meanwhile. Refuses at once
    /// if the waiting values would exceed the budget.
    async fn reserve_message(
        &self,
        bytes: usize,
        value_bytes: usize,
    ) -> Result<OwnedSemaphorePermit, Problem> {
        let kib = if value_bytes > SMALL_MESSAGE_BYTES { self.kib_of(value_bytes) } else { 0 };
        let _waiting = self.waiting_kib.try_acquire_many(kib).map_err(|_| no_memory())?;
        self.reserve(bytes).await
    }

    /// Like [`reserve`](Budget::reserve), for bytes that are in memory already.
    pub(crate) async fn reserve_used(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Problem> {
        self.reserve_message(bytes, bytes).await
    }

    /// Waits for the memory of the values of an answer.
    pub(crate) async fn reserve_values(
        &self,
        fetched: &Fetched,
    ) -> Result<OwnedSemaphorePermit, Problem> {
        self.reserve_used(value_bytes(fetched)).await
    }

    /// Waits for the memory of an answer as JSON. Call it before building the text.
    pub(crate) async fn reserve_json(
        &self,
        fetched: &Fetched,
    ) -> Result<OwnedSemaphorePermit, Problem> {
        self.reserve_message(json::fetched_bytes(fetched), value_bytes(fetched)).await
    }

    /// Counts bytes against the budget until they have been sent.
    pub(crate) async fn hold(&self, bytes: Bytes) -> Result<Bytes, Problem> {
        let part = self.reserve_used(bytes.len()).await?;
        Ok(held(bytes, part))
    }
}

fn value_bytes(fetched: &Fetched) -> usize {
    fetched.siblings.iter().map(|sibling| sibling.value.len()).sum()
}

fn no_memory() -> Problem {
    Problem::overloaded("the gateway has no memory left for this request")
}

/// Bytes that keep their part of the budget until the last copy is dropped.
pub(crate) fn held(bytes: Bytes, part: OwnedSemaphorePermit) -> Bytes {
    Bytes::from_owner(Held { bytes, _part: part })
}

/// Reads a request's body of at most `limit` bytes. The bytes count against the budget until the
/// result is dropped.
pub(crate) async fn read_body(
    budget: &Budget,
    headers: &HeaderMap,
    body: Body,
    limit: usize,
    advice: &'static str,
) -> Result<(Bytes, OwnedSemaphorePermit), Problem> {
    let too_large = || {
        let detail = format!("the body is longer than {limit} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail, advice)
    };
    let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if length.is_some_and(|length: usize| length > limit) {
        return Err(too_large());
    }
    let mut part = budget.reserve(length.unwrap_or(limit)).await?;
    let mut chunks = body.into_data_stream();
    let read = async {
        // Most bodies arrive in one piece, which is used as it is.
        let (mut first, mut all) = (Bytes::new(), BytesMut::new());
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| {
                Problem::invalid(format!("the body cannot be read to its end: {error}"))
            })?;
            if first.len() + all.len() + chunk.len() > limit {
                return Err(too_large());
            }
            if first.is_empty() && all.is_empty() {
                first = chunk;
            } else {
                all.extend_from_slice(&std::mem::take(&mut first));
                all.extend_from_slice(&chunk);
            }
        }
        Ok(if all.is_empty() { first } else { all.freeze() })
    };
    match timeout(BODY_TIME, read).await {
        Ok(read) => {
            // A body without a length has reserved the limit.
            let read = read?;
            let used = part.split(budget.kib_of(read.len()) as usize);
            Ok((read, used.unwrap_or(part)))
        }
        Err(_) => Err(Problem::new(
            StatusCode::REQUEST_TIMEOUT,
            "timeout",
            format!("the body did not arrive within {} s", BODY_TIME.as_secs()),
            "Send it faster, or in several requests.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn memory_is_free_again_after_the_last_use() {
        let budget = Budget::new(8 * 1024);
        let held = budget.hold(vec![7; 5000].into()).await.unwrap();
        assert_eq!((held.len(), budget.used()), (5000, 5 * 1024));
        let refused = budget.reserve(4 * 1024).await.unwrap_err();
        assert_eq!(refused.code, "overloaded");
        // A request for more than everything waits for everything.
        assert!(budget.reserve(1 << 30).await.is_err());
        let copy = held.slice(10..20);
        drop(held);
        assert_eq!(budget.used(), 5 * 1024);
        drop(copy);
        assert!(budget.reserve(1 << 30).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_answers_have_a_limit() {
        let budget = Budget::new(100 * 1024);
        let hold = |kib: usize| budget.hold(vec![7; kib * 1024].into());
        let sent = hold(100).await.unwrap();
        let mut waiting = std::pin::pin!(hold(60));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(hold(60).now_or_never().unwrap().unwrap_err().code, "overloaded");
        assert!(hold(1).now_or_never().is_none(), "a small answer may wait");
        drop(sent);
        assert!(waiting.await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_have_a_limit() {
        let budget = Budget::new(1 << 20);
        let read = async |chunks: Vec<&'static str>, limit| {
            let chunks = chunks.into_iter().map(Ok::<_, std::convert::Infallible>);
            let body = Body::from_stream(futures_util::stream::iter(chunks));
            let read = read_body(&budget, &HeaderMap::new(), body, limit, "").await;
            read.map(|(bytes, _)| bytes).map_err(|problem| problem.code)
        };
        assert_eq!(read(vec![], 0).await, Ok(Bytes::new()));
        assert_eq!(read(vec!["ab", "cd", "", "e"], 5).await, Ok("abcde".into()));
        assert_eq!(read(vec!["ab", "cd", "", "e"], 4).await, Err("too_large"));
        assert_eq!(read(vec!["abcdef"], 4).await, Err("too_large"));
        let never = Body::from_stream(futures_util::stream::pending::<std::io::Result<Bytes>>());
        let late = read_body(&budget, &HeaderMap::new(), never, 5, "").await.unwrap_err();
        assert_eq!((late.code, budget.used()), ("timeout", 0));
    }
}
