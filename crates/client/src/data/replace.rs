//! Reading a key, and replacing what the read has found.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;

use dynkv_proto::{ContextToken, Digest, FailureCode, parse_dot};
use tokio::time::Instant;

use crate::data::put::Write;
use crate::inner::deadline;
use crate::{Client, Context, Delete, Error, Fetched, Get, Put, Sibling, Stored};

/// A tag that no key has. A repetition with it can find its first attempt, but cannot write.
const NO_TAG: Digest = Digest(u128::MAX);

type Condition = Box<dyn Fn(&Fetched) -> bool + Send + Sync>;

/// A write that reads its key first, created by [`Put::replacing`] or
/// [`Delete::replacing`]. Await it to run it.
///
/// It replaces all values that the read finds, unless it has a context of its own. A value that
/// another client writes in between stays as a sibling. The time limit includes the read.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::ReplaceError> {
/// client.put("carts", "alice", "2 apples").replacing().await?;
/// client.delete("carts", "alice").replacing().await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a replacement does nothing until it is awaited"]
pub struct Replace {
    write: Write,
    r: Option<u8>,
    pr: Option<u8>,
    condition: Option<Condition>,
    /// Whether a delete fails with [`ReplaceError::Absent`] if it finds no value.
    needs_value: bool,
}

/// The result of a successful [`Replace`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replaced {
    /// The result of the write.
    pub stored: Stored,
    /// How many of the values that were read it has replaced.
    pub values: usize,
}

/// Why a [`Replace`] has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplaceError {
    /// The read has failed, so nothing was written.
    #[error("nothing was changed, because reading the key failed: {0}")]
    Read(Error),
    /// A delete has found no value in this read.
    #[error("the key does not exist: nothing was deleted")]
    Absent(Box<Fetched>),
    /// The [condition](Replace::only_if) does not hold for this read.
    #[error("the condition does not hold: nothing was changed")]
    Unmet(Box<Fetched>),
    /// The write has failed, perhaps with an unknown outcome.
    #[error("{error}")]
    Write {
        /// The reason and the outcome.
        error: Box<Error>,
        /// The context of the write, with which it can be [repeated](Put::retry_of).
        context: Option<Context>,
    },
}

impl Put {
    /// Reads the key first, and replaces all values that it finds. Set other options before this.
    pub fn replacing(self) -> Replace {
        Replace::new(self.0)
    }
}

impl Delete {
    /// Also tells how many values it has deleted, or that there were none. Set other options before
    /// this.
    pub fn replacing(self) -> Replace {
        Replace::new(self.0)
    }
}

impl Replace {
    fn new(write: Write) -> Replace {
        Replace { write, r: None, pr: None, condition: None, needs_value: true }
    }

    /// The number of replicas that must answer the read. Default: see [`Get::for_write`].
    pub fn r(mut self, r: u8) -> Replace {
        self.r = Some(r);
        self
    }

    /// The number of home replicas that must answer the read. Default: the bucket's `pr`.
    pub fn pr(mut self, pr: u8) -> Replace {
        self.pr = Some(pr);
        self
    }

    /// Writes only if `holds` accepts the read, and the key is unchanged since then. Otherwise it
    /// reads again. A context of the write must cover all values of that read.
    pub fn only_if(mut self, holds: impl Fn(&Fetched) -> bool + Send + Sync + 'static) -> Replace {
        self.condition = Some(Box::new(holds));
        self
    }

    async fn run(self) -> Result<Replaced, ReplaceError> {
        let failed = |error, context| ReplaceError::Write { error: Box::new(error), context };
        let client = Client { inner: self.write.inner.clone() };
        let deadline = deadline(&client.inner, self.write.timeout);
        let left = || deadline.saturating_duration_since(Instant::now());
        let mut may_read_again = self.takes_context();
        loop {
            let current = self.get(&client).timeout(left()).await.map_err(ReplaceError::Read)?;
            let in_time = client.check_attempt_after(self.write.times, &current).await;
            in_time.map_err(|error| failed(error, None))?;
            let mut write = self.plan(&current)?;
            write.timeout = Some(left());
            let (context, if_tag) = (write.context.clone(), write.if_tag);
            match write.run().await {
                Err(error) if self.is_unmet(&error) && if_tag == Some(NO_TAG) => {
                    return Err(ReplaceError::Unmet(current.into()));
                }
                // The key has changed since the read. The condition may hold all the same.
                Err(error) if self.is_unmet(&error) && !left().is_zero() => {}
                // Garbage collection has removed what was just read.
                Err(Error::NotDone { code: FailureCode::Context, .. })
                    if may_read_again && !left().is_zero() =>
                {
                    may_read_again = false;
                }
                Err(error) => return Err(failed(error, context)),
                Ok(_) if self.finds_nothing(&current) => {
                    return Err(ReplaceError::Absent(current.into()));
                }
                Ok(stored) => {
                    // A repetition leaves the values alone.
                    let others = current.siblings.iter().filter(|it| it.put_id != stored.put_id);
                    return Ok(Replaced { values: covered(others, &stored.context), stored });
                }
            }
        }
    }

    fn get(&self, client: &Client) -> Get {
        let Write { bucket, key, tombstone, context, trace, w, .. } = &self.write;
        let mut get = client.get(bucket, key.clone());
        if *tombstone && context.is_none() {
            get = get.before_delete();
        } else if self.condition.is_none() {
            get = get.before_put();
        }
        if self.condition.is_none() {
            get = get.for_write(*w);
        }
        get = self.pr.into_iter().fold(self.r.into_iter().fold(get, Get::r), Get::pr);
        trace.iter().fold(get, Get::trace)
    }

    fn takes_context(&self) -> bool {
        self.write.context.is_none()
    }

    /// Whether this is a first delete of all values, and its read has found none.
    fn finds_nothing(&self, current: &Fetched) -> bool {
        let Write { tombstone, retry, if_tag, .. } = self.write;
        let nodes_decide = if_tag.is_some() && self.condition.is_none();
        let deletes_all = tombstone && self.takes_context() && !retry && !nodes_decide;
        self.needs_value && deletes_all && current.is_absent()
    }

    /// Whether the nodes have refused the tag that stands for the condition. If an attempt of this
    /// very call may have changed the key, that is no conflict with another writer.
    fn is_unmet(&self, error: &Error) -> bool {
        self.condition.is_some()
            && error.code() == Some(FailureCode::Condition)
            && (self.write.retry || matches!(error, Error::NotDone { .. }))
    }

    /// The write that follows this read.
    fn plan(&self, current: &Fetched) -> Result<Write, ReplaceError> {
        let (mut write, view) = (self.write.clone(), self.write.inner.view());
        let is_done =
            write.retry && current.siblings.iter().any(|it| Some(it.put_id) == write.put_id);
        let holds = self.condition.as_ref().is_none_or(|holds| {
            // Only a tag makes the condition atomic, and a write with a tag replaces all values.
            let all = &current.siblings;
            holds(current)
                && write.if_tag.is_none_or(|tag| tag == current.tag())
                && write.context.as_ref().is_none_or(|it| covered(all.iter(), it) == all.len())
        });
        // After a successful first attempt the condition cannot hold any more. Only the nodes know
        // of a delete, or of a value that was replaced since.
        if !holds && write.retry {
            write.if_tag = Some(NO_TAG);
            return Ok(write);
        }
        if !holds {
            return Err(ReplaceError::Unmet(current.clone().into()));
        }
        if self.takes_context() {
            let delete_wins = view.buckets().delete_wins(&write.bucket);
            // The logout of an expired session is stored, or a slow edit would bring it back.
            if self.finds_nothing(current) && !current.needs_delete(view.buckets(), &write.bucket) {
                return Err(ReplaceError::Absent(current.clone().into()));
            }
            // Values beside that of the first attempt stay, also if the coordinator does not find
            // that attempt and writes again.
            let keeps_others = is_done && current.siblings.len() > 1;
            let is_plain_put = !write.tombstone && self.condition.is_none();
            let distrusts_read = match view.buckets().get(&write.bucket).require_context {
                // The nodes then refuse the put, which could bring back a deleted session.
                true => delete_wins,
                false => current.is_guess(),
            };
            let is_blind = keeps_others || is_plain_put && distrusts_read;
            write.context = (!is_blind).then(|| current.context.clone());
        }
        if self.condition.is_some() {
            write.if_tag = Some(if write.context.is_some() { current.tag() } else { NO_TAG });
        }
        Ok(write)
    }
}

impl IntoFuture for Delete {
    type Output = Result<Stored, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Stored, Error>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let names_values = self.0.context.is_some() || self.0.if_tag.is_some();
        if names_values { Box::pin(self.0.run()) } else { Box::pin(delete_all(self.0)) }
    }
}

/// Carries out a delete that has neither a context nor a tag.
async fn delete_all(write: Write) -> Result<Stored, Error> {
    let repeated = write.put_id.filter(|_| write.retry);
    match (Replace { needs_value: false, ..Replace::new(write) }).await {
        Ok(replaced) => Ok(replaced.stored),
        Err(ReplaceError::Write { error, .. }) => Err(*error),
        Err(ReplaceError::Read(error)) => Err(match repeated {
            // The delete that this one repeats may have been carried out.
            Some(id) => error.after_unknown().with_put_id(id),
            None => error,
        }),
        Err(ReplaceError::Absent(_) | ReplaceError::Unmet(_)) => {
            unreachable!("this delete needs no value, and has no condition")
        }
    }
}

/// How many of these values a context covers.
fn covered<'a>(siblings: impl Iterator<Item = &'a Sibling>, context: &Context) -> usize {
    let Ok(token) = ContextToken::decode(context.as_bytes()) else { return 0 };
    let dots = siblings.filter_map(|sibling| parse_dot(&sibling.dot));
    dots.filter(|dot| token.context.contains(dot)).count()
}

impl fmt::Debug for Replace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replace")
            .field("bucket", &self.write.bucket)
            .field("key", &self.write.key)
            .finish_non_exhaustive()
    }
}

impl IntoFuture for Replace {
    type Output = Result<Replaced, ReplaceError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
