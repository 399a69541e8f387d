//! `PUT`, `POST` and `DELETE /v1/kv/BUCKET/KEY`: writes that replace what their context covers.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, ETAG, HeaderValue};
use axum::http::request::Parts;
use axum::http::{Response, StatusCode};
use bytes::Bytes;
use dynkv_client::proto::{ContextToken, parse_dot};
use dynkv_client::{Client, Context, Fetched, Stored};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::headers::{self, CONTEXT, Condition, WriteId, context_value, etag, etag_of_dot};
use crate::json::json_response;
use crate::kv::read::{ReadOptions, absent, condition_failed, read};
use crate::limits::read_body;
use crate::problem::Problem;

const FORM: &str = "application/x-www-form-urlencoded";

/// The value of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewValue {
    pub(crate) bytes: Bytes,
    pub(crate) content_type: String,
    pub(crate) meta: BTreeMap<String, String>,
}

/// How many nodes must acknowledge a write, and how soon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteOptions {
    pub(crate) w: Option<u8>,
    pub(crate) dw: Option<u8>,
    pub(crate) pw: Option<u8>,
    pub(crate) timeout: Option<Duration>,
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
    pub(crate) options: WriteOptions,
}

/// The result of a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) stored: Stored,
    /// How many values it has replaced, if the key was read.
    pub(crate) replaced: Option<usize>,
}

/// Applies options and id to a put or a delete of the client, and sends it.
macro_rules! send {
    ($write:expr, $options:expr, $id:expr) => {{
        let (mut write, WriteOptions { w, dw, pw, timeout }) = ($write, $options);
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
        match $id {
            None => {}
            Some(WriteId::First(id)) => write = write.put_id(id),
            Some(WriteId::Repeated(id)) => write = write.retry_of(id),
        }
        write.await
    }};
}

impl Write {
    pub(crate) async fn run(self, client: &Client) -> Result<Written, Problem> {
        let is_repeated = matches!(self.id, Some(WriteId::Repeated(_)));
        let run = self.run_once(client).await;
        if let Ok(Written { stored, .. }) = &run {
            tracing::debug!(put_id = %stored.put_id, "a write is done");
        }
        // The first attempt may have been carried out, whatever has become of this one.
        run.map_err(|problem| if is_repeated { problem.after_unknown() } else { problem })
    }

    async fn run_once(self, client: &Client) -> Result<Written, Problem> {
        let Write { address, value, context, blind, id, condition, mut options } = self;
        if blind && (context.is_some() || value.is_none()) {
            return Err(Problem::invalid(
                "a blind write replaces nothing: it has no context, and deletes nothing",
            ));
        }
        let is_required = client.view().buckets().get(&address.bucket).require_context;
        if is_required && context.is_none() {
            return Err(Problem::new(
                StatusCode::PRECONDITION_REQUIRED,
                "context_required",
                format!("the bucket '{}' requires a context", address.bucket),
                "Read the key, and send the Dynkv-Context of the answer.",
            ));
        }
        let needs_read = condition.is_some() || (context.is_none() && !blind);
        let current = if needs_read {
            let (begun, limit) =
                (Instant::now(), options.timeout.unwrap_or(client.options().timeout));
            let reading = ReadOptions { timeout: Some(limit), ..ReadOptions::default() };
            let current = read(client, &address, reading).await.map_err(|mut problem| {
                let detail = "nothing was changed, because reading the key failed";
                problem.detail = format!("{detail}: {}", problem.detail);
                problem
            })?;
            options.timeout = Some(limit.saturating_sub(begun.elapsed()));
            Some(current)
        } else {
            None
        };
        let mut siblings = current.iter().flat_map(|current| &current.siblings);
        let is_done = matches!(id, Some(WriteId::Repeated(id))
            if siblings.any(|sibling| sibling.put_id == id));
        if let (Some(condition), Some(current)) = (&condition, &current) {
            let etag = etag(&current.siblings);
            // After a successful first attempt the condition cannot hold any more.
            if !is_done && !condition.holds(&etag) {
                return Err(condition_failed().header(ETAG, &etag).context(&current.context));
            }
        }
        let (context, found) = match (context, &current) {
            (Some(context), _) => (Some(context), None),
            (None, Some(current)) if !blind => {
                let is_first = !matches!(id, Some(WriteId::Repeated(_)));
                if value.is_none() && current.is_absent() && is_first {
                    return Err(absent(&address, current));
                }
                // Values beside that of the first attempt stay, also if the coordinator does not
                // find that attempt and writes again.
                let keeps_others = is_done && current.siblings.len() > 1;
                ((!keeps_others).then(|| current.context.clone()), Some(current))
            }
            (None, _) => (None, None),
        };
        let Address { bucket, key } = address;
        let stored = match value {
            Some(NewValue { bytes, content_type, meta }) => {
                let mut put = client.put(bucket, key, bytes).content_type(content_type);
                for (name, value) in meta {
                    put = put.meta(name, value);
                }
                if let Some(context) = &context {
                    put = put.context(context);
                }
                send!(put, options, id)
            }
            None => {
                let mut delete = client.delete(bucket, key);
                if let Some(context) = &context {
                    delete = delete.context(context);
                }
                send!(delete, options, id)
            }
        };
        match stored {
            Ok(stored) => {
                let replaced = found.map(|found| replaced(found, &stored));
                Ok(Written { stored, replaced })
            }
            Err(error) => {
                // With the context, the same write can be repeated.
                let problem = Problem::from(error);
                Err(match context {
                    Some(context) => {
                        problem.with(json!({"context": context.to_string()})).context(&context)
                    }
                    None => problem,
                })
            }
        }
    }
}

/// How many of the values that were read a write has replaced. A repetition leaves them alone.
fn replaced(found: &Fetched, stored: &Stored) -> usize {
    let Ok(token) = ContextToken::decode(stored.context.as_bytes()) else {
        return found.siblings.len();
    };
    let others = found.siblings.iter().filter(|sibling| sibling.put_id != stored.put_id);
    let dots = others.filter_map(|sibling| parse_dot(&sibling.dot));
    dots.filter(|dot| token.context.contains(dot)).count()
}

pub(crate) async fn put(
    gateway: &Inner,
    address: Address,
    request: &Parts,
    body: Body,
) -> Result<Response<Body>, Problem> {
    let mut write = of_request(address, request)?;
    let content_type = headers::text(&request.headers, &CONTENT_TYPE)?.unwrap_or_default();
    // curl sends this type with every body, unless told otherwise.
    let content_type = if content_type == FORM { "" } else { content_type };
    let (content_type, meta) = (content_type.to_owned(), headers::meta(&request.headers)?);
    let limit = gateway.client.view().buckets().get(&write.address.bucket).value_bytes_max;
    let advice = "Store less, or raise the bucket's value_bytes_max.";
    let (bytes, _part) =
        read_body(&gateway.budget, &request.headers, body, limit as usize, advice).await?;
    write.value = Some(NewValue { bytes, content_type, meta });
    respond(gateway, write).await
}

pub(crate) async fn delete(
    gateway: &Inner,
    address: Address,
    request: &Parts,
) -> Result<Response<Body>, Problem> {
    respond(gateway, of_request(address, request)?).await
}

/// Everything but the value.
fn of_request(address: Address, request: &Parts) -> Result<Write, Problem> {
    let query = Query::parse(&request.uri, &["w", "dw", "pw", "timeout", "blind"])?;
    let options = WriteOptions {
        w: query.number("w")?,
        dw: query.number("dw")?,
        pw: query.number("pw")?,
        timeout: query.duration("timeout")?,
    };
    Ok(Write {
        address,
        value: None,
        context: headers::context(&request.headers)?,
        blind: query.is_set("blind"),
        id: headers::write_id(&request.headers)?,
        condition: Condition::of(&request.headers)?,
        options,
    })
}

async fn respond(gateway: &Inner, write: Write) -> Result<Response<Body>, Problem> {
    let (address, is_delete) = (write.address.clone(), write.value.is_none());
    let written = write.run(&gateway.client).await?;
    let mut response = json_response(&written.to_json(&address));
    let headers = response.headers_mut();
    if let Some(context) = context_value(&written.stored.context) {
        headers.insert(CONTEXT, context);
    }
    // If other values remain beside this one, the key has another entity tag.
    let etag = match is_delete {
        true => headers::ABSENT.to_owned(),
        false => etag_of_dot(&written.stored.dot),
    };
    if let Ok(etag) = HeaderValue::try_from(etag) {
        headers.insert(ETAG, etag);
    }
    Ok(response)
}

impl Written {
    pub(crate) fn to_json(&self, address: &Address) -> Value {
        crate::json::stored(&address.bucket, &address.key, &self.stored, self.replaced)
    }
}
