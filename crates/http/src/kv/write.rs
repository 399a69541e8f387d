//! Puts and deletes, for HTTP, batches and gRPC.
//!
//! Nodes know tags, but no entity tags. So the gateway reads the key, evaluates `If-Match` and
//! `If-None-Match`, and writes on the condition that the key still has the tag of that read.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::header::ETAG;
use bytes::Bytes;
use dynkv_client::proto::{
    AttemptTimes, ContextToken, Digest, FailureCode, Feature, Lifetime, parse_dot,
};
use dynkv_client::{Client, Context, Error, Fetched, Quorum, Sibling, Stored};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::address::Address;
use crate::headers::{ABSENT, Condition, TAG, WriteId, etag, etag_of_dot};
use crate::kv::quorum;
use crate::kv::read::{Purpose, ReadOptions, absent, read};
use crate::late;
use crate::problem::Problem;

/// A tag that no key has. A repetition with it can find its first attempt, but cannot write.
const NO_TAG: Digest = Digest(u128::MAX);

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
        let (mut write, WriteOptions { w, dw, pw, timeout, .. }) = ($write, $options);
        if let Some(w) = w {
            write = write.w(w);
        }
        if let Some(dw) = dw {
            write = write.dw(dw);
        }
        if let Some(pw) = pw {
            write = write.pw(pw);
        }
        if let Some(timeout) = timeout {
            write = write.timeout(timeout);
        }
        write
    }};
}
pub(crate) use with_options;

/// What a write replaces, and on which condition.
struct Plan {
    context: Option<Context>,
    if_tag: Option<Digest>,
}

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

    fn delete_wins(&self, client: &Client) -> bool {
        client.view().buckets().delete_wins(&self.address.bucket)
    }

    /// Whether this is a first delete without a context, and its read has found nothing.
    fn finds_nothing(&self, current: &Fetched) -> bool {
        self.value.is_none() && self.context.is_none() && current.is_absent() && !self.is_repeated()
    }

    fn check(&self, client: &Client) -> Result<(), Problem> {
        let replaces = self.context.is_some() || self.if_tag.is_some();
        if self.blind && (replaces || self.value.is_none()) {
            return Err(Problem::invalid(
                "a blind write replaces nothing: it has no context or if_tag, and deletes nothing",
            ));
        }
        // Where a delete wins, the context is required to tell an edit from a new login. A delete
        // is neither, and a condition tells them apart unless it holds with and without a value.
        let tells = |it: &Condition| !it.holds(ABSENT) || !it.holds(&etag_of_dot(""));
        let is_clear = self.value.is_none() || self.condition.as_ref().is_some_and(tells);
        let is_exempt = replaces || is_clear && self.delete_wins(client);
        if !is_exempt && client.view().buckets().get(&self.address.bucket).require_context {
            let advice = "Read the key, and send the Dynkv-Context of the answer.";
            return Err(Problem::context_required(&self.address.bucket, advice));
        }
        Ok(())
    }

    async fn run_once(&self, client: &Client) -> Result<Written, Problem> {
        self.check(client)?;
        late::check(self.options.times, client)?;
        let names_values = self.context.is_some() || self.if_tag.is_some() || self.blind;
        if names_values && self.condition.is_none() {
            let plan = Plan { context: self.context.clone(), if_tag: self.if_tag };
            let sent = self.send(client, &plan, self.options).await;
            return self.ended(sent, plan, None);
        }
        let deadline = Instant::now() + self.options.timeout.unwrap_or(client.options().timeout);
        let left = || Some(deadline.saturating_duration_since(Instant::now()));
        let purpose = match (&self.value, &self.condition) {
            (None, _) if self.context.is_none() => Purpose::Delete,
            (Some(_), None) => Purpose::Put,
            _ => Purpose::Get,
        };
        let mut is_second = false;
        loop {
            let reading = ReadOptions { timeout: left(), purpose, ..ReadOptions::default() };
            let current =
                read(client, &self.address, reading).await.map_err(Problem::before_write)?;
            late::check(self.options.times, client)?;
            let plan = self.plan(client, &current)?;
            let sent = self.send(client, &plan, WriteOptions { timeout: left(), ..self.options });
            match sent.await {
                Err(error) if self.is_unmet(&error) && plan.if_tag == Some(NO_TAG) => {
                    return Err(unmet(&current));
                }
                // The key has changed since the read. `If-Match: *` may hold all the same.
                Err(error) if self.is_unmet(&error) && Instant::now() < deadline => {}
                Ok(_) if self.finds_nothing(&current) && current.homes > 0 => {
                    return Err(absent(&self.address, &current));
                }
                // Garbage collection has removed what the gateway has just read.
                Err(Error::NotDone { code: FailureCode::Context, .. })
                    if !names_values && Instant::now() < deadline && !is_second =>
                {
                    is_second = true;
                }
                sent => return self.ended(sent, plan, (!names_values).then_some(&current)),
            }
        }
    }

    /// Decides about a write after the key was read.
    fn plan(&self, client: &Client, current: &Fetched) -> Result<Plan, Problem> {
        let nodes_check = client.view().features().is_enabled(Feature::Data);
        let is_done = matches!(self.id, Some(WriteId::Repeated(id))
            if current.siblings.iter().any(|sibling| sibling.put_id == id));
        let holds = self.condition.as_ref().is_none_or(|it| it.holds(&etag(current)))
            && self.if_tag.is_none_or(|tag| tag == current.tag());
        // After a successful first attempt the condition cannot hold any more. Only the nodes know
        // of a delete, or of a value that was replaced since.
        if !holds && self.is_repeated() && nodes_check {
            return Ok(Plan { context: self.context.clone(), if_tag: Some(NO_TAG) });
        }
        if !holds && !is_done {
            return Err(unmet(current));
        }
        let mut context = self.context.clone();
        if context.is_none() && !self.blind {
            // The logout of an expired session is stored, or a slow edit would bring it back.
            let ends_life = self.delete_wins(client) && current.has_open_life();
            if self.finds_nothing(current) && !ends_life {
                return Err(absent(&self.address, current));
            }
            // Values beside that of the first attempt stay, also if the coordinator does not find
            // that attempt and writes again.
            let keeps_others = is_done && current.siblings.len() > 1;
            let is_blind = self.value.is_some() && self.condition.is_none() && current.is_guess();
            context = (!keeps_others && !is_blind).then(|| current.context.clone());
        }
        // A write with a tag replaces all values. One that is meant to leave some cannot have it.
        let replaces_all = || {
            let all = current.siblings.iter();
            context.as_ref().map_or(0, |context| covered(all, context)) == current.siblings.len()
        };
        let is_guarded = self.condition.is_some() && nodes_check && replaces_all();
        Ok(Plan { context, if_tag: self.if_tag.or_else(|| is_guarded.then(|| current.tag())) })
    }

    async fn send(
        &self,
        client: &Client,
        plan: &Plan,
        options: WriteOptions,
    ) -> Result<Stored, Error> {
        macro_rules! send {
            ($write:expr) => {{
                let mut write = with_options!($write, options);
                if let Some(context) = &plan.context {
                    write = write.context(context);
                }
                if let Some(tag) = plan.if_tag {
                    write = write.if_tag(tag);
                }
                // A caller with an id but without times may have repeated the write at any moment.
                if let Some(times) = options.times.or(self.id.map(|_| AttemptTimes::new(0, None))) {
                    write = write.attempt_times(times);
                }
                match self.id {
                    None => write.await,
                    Some(WriteId::First(id)) => write.put_id(id).await,
                    Some(WriteId::Repeated(id)) => write.retry_of(id).await,
                }
            }};
        }
        let Address { bucket, key } = self.address.clone();
        let Some(NewValue { bytes, content_type, meta, lifetime }) = self.value.clone() else {
            return send!(client.delete(bucket, key));
        };
        let put = client.put(bucket, key, bytes).content_type(content_type).lifetime(lifetime);
        send!(meta.into_iter().fold(put, |put, (name, value)| put.meta(name, value)))
    }

    /// Whether the nodes have refused the condition. If an attempt of this very request may have
    /// changed the key, the caller must not take that for a conflict with another writer.
    fn is_unmet(&self, error: &Error) -> bool {
        error.code() == Some(FailureCode::Condition)
            && (self.is_repeated() || matches!(error, Error::NotDone { .. }))
    }

    /// `found` is the read whose context the write has used.
    fn ended(
        &self,
        sent: Result<Stored, Error>,
        plan: Plan,
        found: Option<&Fetched>,
    ) -> Result<Written, Problem> {
        match (sent, plan.context) {
            (Ok(stored), _) => {
                let replaced = found.map(|found| {
                    // A repetition leaves the values alone.
                    let others = found.siblings.iter().filter(|it| it.put_id != stored.put_id);
                    covered(others, &stored.context)
                });
                let tag = if self.value.is_some() { stored.tag() } else { Digest::default() };
                Ok(Written { stored, replaced, tag })
            }
            (Err(error), _) if self.is_unmet(&error) => Err(Problem::condition_failed()),
            // With the context, the same write can be repeated.
            (Err(error), Some(context)) => Err(Problem::from(error)
                .with(json!({"context": context.to_string()}))
                .context(&context)),
            (Err(error), None) => Err(error.into()),
        }
    }
}

/// A failed condition, with what the key has instead.
fn unmet(current: &Fetched) -> Problem {
    Problem::condition_failed()
        .header(ETAG, &etag(current))
        .header(TAG, &current.tag().to_string())
        .context(&current.context)
}

/// How many of these values a context covers.
fn covered<'a>(siblings: impl Iterator<Item = &'a Sibling>, context: &Context) -> usize {
    let Ok(token) = ContextToken::decode(context.as_bytes()) else { return 0 };
    let dots = siblings.filter_map(|sibling| parse_dot(&sibling.dot));
    dots.filter(|dot| token.context.contains(dot)).count()
}

impl Written {
    pub(crate) fn to_json(&self, Address { bucket, key }: &Address) -> Value {
        let mut object = crate::json::stored(bucket, key, &self.stored, self.replaced);
        object["tag"] = self.tag.to_string().into();
        object
    }
}
