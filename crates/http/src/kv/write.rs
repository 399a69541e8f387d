//! Puts and deletes, for HTTP, batches and gRPC.
//!
//! Nodes know tags, but no entity tags. So the gateway reads the key, evaluates `If-Match` and
//! `If-None-Match`, and writes on the condition that the key still has the tag of that read.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::header::ETAG;
use bytes::Bytes;
use dynkv_client::proto::{AttemptTimes, Digest, FailureCode, Lifetime};
use dynkv_client::{
    Client, Context, Error, Fetched, Quorum, Replace, ReplaceError, Replaced, Stored,
};
use serde_json::json;

use crate::address::Address;
use crate::headers::{ABSENT, Condition, TAG, WriteId, etag, etag_of_dot};
use crate::json::StoredJson;
use crate::kv::quorum;
use crate::kv::read::absent;
use crate::problem::Problem;

/// The value of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewValue {
    pub(crate) bytes: Bytes,
    pub(crate) content_type: String,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) lifetime: Lifetime,
}

/// How many nodes must acknowledge a write, and how soon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteOptions {
    pub(crate) w: Option<u8>,
    pub(crate) dw: Option<u8>,
    pub(crate) pw: Option<u8>,
    pub(crate) quorum: Option<Quorum>,
    pub(crate) timeout: Option<Duration>,
    /// When the caller may repeat this attempt, and when it gives it up.
    pub(crate) times: Option<AttemptTimes>,
}

/// A put or a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) address: Address,
    /// `None` deletes.
    pub(crate) value: Option<NewValue>,
    /// Covers the versions that the write replaces. Without a context the key is read first.
    pub(crate) context: Option<Context>,
    /// Replaces nothing, and does not read the key.
    pub(crate) blind: bool,
    pub(crate) id: Option<WriteId>,
    pub(crate) condition: Option<Condition>,
    /// The tag that the values of the key must have. The write then replaces all of them.
    pub(crate) if_tag: Option<Digest>,
    pub(crate) options: WriteOptions,
}

/// The result of a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) stored: Stored,
    /// How many values it has replaced, if the key was read.
    pub(crate) replaced: Option<usize>,
    /// The tag of the key, unless other values remain beside this write.
    pub(crate) tag: Digest,
}

/// Sets those [`WriteOptions`] of a request of the client that are given.
macro_rules! with_options {
    ($write:expr, $options:expr) => {{
        let options: WriteOptions = $options;
        let write = dynkv_admin::with_quorum!($write, options);
        if let Some(timeout) = options.timeout { write.timeout(timeout) } else { write }
    }};
}
pub(crate) use with_options;

impl Write {
    pub(crate) async fn run(self, client: &Client) -> Result<Written, Problem> {
        let run = self.run_once(&quorum::client(client, self.options.quorum)).await;
        if let Ok(Written { stored, .. }) = &run {
            tracing::debug!(put_id = %stored.put_id, "a write is done");
        }
        // The first attempt may have been carried out, whatever has become of this one.
        run.map_err(|problem| if self.is_repeated() { problem.after_unknown() } else { problem })
    }

    fn is_repeated(&self) -> bool {
        matches!(self.id, Some(WriteId::Repeated(_)))
    }

    fn check(&self, client: &Client) -> Result<(), Problem> {
        let replaces = self.context.is_some() || self.if_tag.is_some();
        if self.blind && (replaces || self.value.is_none()) {
            return Err(Problem::invalid(
                "a blind write replaces nothing: it has no context or if_tag, and deletes nothing",
            ));
        }
        let allows_values = |it: &Condition| it.holds(&etag_of_dot("")) || !it.holds(ABSENT);
        if self.blind && self.condition.as_ref().is_some_and(allows_values) {
            return Err(Problem::invalid(
                "a conditional write replaces all values of the key: leave out blind, or the condition",
            ));
        }
        // Where a delete wins, the context is required to tell an edit from a new login. A delete
        // is neither, and a condition tells them apart unless it holds with and without a value.
        let tells = |it: &Condition| !it.holds(ABSENT) || !it.holds(&etag_of_dot(""));
        let is_clear = self.value.is_none() || self.condition.as_ref().is_some_and(tells);
        let is_exempt =
            replaces || is_clear && client.view().buckets().delete_wins(&self.address.bucket);
        if !is_exempt && client.view().buckets().get(&self.address.bucket).require_context {
            let advice = "Read the key, and send the Dynkv-Context of the answer.";
            return Err(Problem::context_required(&self.address.bucket, advice));
        }
        Ok(())
    }

    async fn run_once(&self, client: &Client) -> Result<Written, Problem> {
        self.check(client)?;
        client.check_attempt(self.options.times)?;
        let names_values = self.context.is_some() || self.if_tag.is_some() || self.blind;
        // Puts and deletes have the same methods, but different types.
        macro_rules! send {
            ($write:expr) => {{
                let mut write = with_options!($write, self.options);
                if let Some(context) = &self.context {
                    write = write.context(context);
                }
                if let Some(tag) = self.if_tag {
                    write = write.if_tag(tag);
                }
                // A caller with an id but without times may have repeated the write at any moment.
                let at_any_moment = self.id.map(|_| AttemptTimes::new(0, None));
                if let Some(times) = self.options.times.or(at_any_moment) {
                    write = write.attempt_times(times);
                }
                write = match self.id {
                    None => write,
                    Some(WriteId::First(id)) => write.put_id(id),
                    Some(WriteId::Repeated(id)) => write.retry_of(id),
                };
                if names_values && self.condition.is_none() {
                    (write.await.map_err(|error| self.failed(error, self.context.clone()))?, None)
                } else {
                    let Replaced { stored, values, .. } = self.replace(write.replacing()).await?;
                    (stored, (!names_values).then_some(values))
                }
            }};
        }
        let Address { bucket, key } = self.address.clone();
        let (stored, replaced) = match self.value.clone() {
            None => send!(client.delete(bucket, key)),
            Some(NewValue { bytes, content_type, meta, lifetime }) => {
                let put =
                    client.put(bucket, key, bytes).content_type(content_type).lifetime(lifetime);
                send!(meta.into_iter().fold(put, |put, (name, value)| put.meta(name, value)))
            }
        };
        let tag = if self.value.is_some() { stored.tag() } else { Digest::default() };
        Ok(Written { stored, replaced, tag })
    }

    async fn replace(&self, mut replace: Replace) -> Result<Replaced, Problem> {
        if let Some(condition) = self.condition.clone() {
            replace = replace.only_if(move |current| condition.holds(&etag(current)));
        }
        replace.await.map_err(|error| match error {
            ReplaceError::Read(error) => Problem::from(error).before_write(),
            ReplaceError::Absent(current) => absent(&self.address, &current),
            ReplaceError::Unmet(current) if self.has_only_outdated_context(&current) => Problem {
                detail: "the condition holds, but Dynkv-Context lacks a value of the key".into(),
                ..self.unmet(&current)
            },
            ReplaceError::Unmet(current) => self.unmet(&current),
            ReplaceError::Write { error, context } => self.failed(*error, context),
        })
    }

    /// A failed condition, with what the key has instead.
    fn unmet(&self, current: &Fetched) -> Problem {
        let etag = etag(current);
        let problem = match &self.condition {
            Some(condition) => condition.failure(&etag),
            None => Problem::condition_failed(),
        };
        problem
            .header(ETAG, &etag)
            .header(TAG, &current.tag().to_string())
            .context(&current.context)
    }

    fn has_only_outdated_context(&self, current: &Fetched) -> bool {
        let holds = self.condition.as_ref().is_some_and(|it| it.holds(&etag(current)));
        holds && self.context.is_some() && self.if_tag.is_none() && !self.is_repeated()
    }

    fn failed(&self, error: Error, context: Option<Context>) -> Problem {
        // If an attempt of this very request may have changed the key, the caller must not take the
        // refused condition for a conflict with another writer.
        let is_unmet = error.code() == Some(FailureCode::Condition)
            && (self.is_repeated() || matches!(error, Error::NotDone { .. }));
        match context {
            _ if is_unmet => Problem::condition_failed(),
            // With the context, the same write can be repeated.
            Some(context) => {
                Problem::from(error).with(json!({"context": context.to_string()})).context(&context)
            }
            None => error.into(),
        }
    }
}

impl Written {
    pub(crate) fn to_json<'a>(&'a self, Address { bucket, key }: &'a Address) -> StoredJson<'a> {
        let mut object = StoredJson::new(bucket, key, &self.stored, self.replaced);
        object.tag = Some(self.tag.to_string());
        object
    }
}
