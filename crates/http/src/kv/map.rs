//! `GET` and `POST /v1/map/BUCKET/KEY`: maps and sets that the store merges.

use axum::body::Body;
use axum::http::Response;
use axum::http::header::{CONTENT_TYPE, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use bytes::Bytes;
use data_encoding::BASE64;
use dynkv_client::proto::{CONTEXT_BYTES_MAX, ChangeId, ELEMENTS_MAX, Outcome, PutId};
use dynkv_client::{Client, Error, Map, MapContext, Stored};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::headers::IDEMPOTENCY_KEY;
use crate::json::{self, json_response};
use crate::kv::read::{ReadOptions, read};
use crate::kv::write::{WriteOptions, with_options};
use crate::limits::read_body;
use crate::problem::Problem;

/// Enough to remove every field of a full map and to fill it again.
const EDITS_MAX: usize = 2 * ELEMENTS_MAX;

/// The room in a body for the context and the names of fields, beside the values.
const OVERHEAD_BYTES_MAX: usize = CONTEXT_BYTES_MAX / 3 * 4 + 1024 * 1024;

const REPEAT: &str = "Repeat the change within a minute, with the id and any context of this \
     answer: it takes effect once.";

/// A step of a [`Change`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    /// With an empty value, it inserts a member into a set.
    Assign(String, Bytes),
    Increment(String, i64),
    Remove(String),
    Clear,
}

/// Edits of one map that take effect together.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) address: Address,
    pub(crate) edits: Vec<Edit>,
    pub(crate) id: Option<ChangeId>,
    pub(crate) context: Option<MapContext>,
    pub(crate) options: WriteOptions,
}

pub(crate) fn parse_id(text: &str) -> Result<ChangeId, Problem> {
    text.parse().map_err(|error| Problem::invalid(format!("{error}: use the next_id of a read")))
}

pub(crate) fn parse_context(text: &str) -> Result<MapContext, Problem> {
    text.parse().map_err(|error| {
        Problem::invalid(format!("the context is not that of a read of a map: {error}"))
    })
}

/// An id with the hyphens of a UUID.
pub(crate) fn uuid(id: impl Into<PutId>) -> String {
    let digits = id.into().to_string();
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-")
}

/// Reads a map, and draws an id for its next change.
pub(crate) async fn read_map(
    client: &Client,
    address: &Address,
    options: ReadOptions,
) -> Result<(Map, ChangeId), Problem> {
    let change = client.change(&address.bucket, address.key.clone());
    let prepare = change.timeout(options.timeout.unwrap_or(client.options().timeout)).prepare();
    let (fetched, prepared) = tokio::join!(read(client, address, options), prepare);
    Ok((fetched?.map()?, prepared?.1))
}

impl Change {
    pub(crate) async fn run(mut self, client: &Client) -> Result<Stored, Problem> {
        if !(1..=EDITS_MAX).contains(&self.edits.len()) {
            let count = self.edits.len();
            return Err(Problem::invalid(format!(
                "the change has {count} edits: give it 1 to {EDITS_MAX}"
            )));
        }
        let replaces = self.edits.iter().any(|edit| !matches!(edit, Edit::Increment(..)));
        if replaces && self.context.is_none() {
            self.read_context(client).await?;
        }
        let Change { address, edits, id, context, options } = self;
        let mut change = with_options!(client.change(address.bucket, address.key), options);
        for edit in edits {
            change = match edit {
                Edit::Assign(field, value) => change.assign(field, value),
                Edit::Increment(field, amount) => change.increment(field, amount),
                Edit::Remove(field) => change.remove(field),
                Edit::Clear => change.clear(),
            };
        }
        if let Some(context) = &context {
            change = change.context(context);
        }
        if let Some(id) = id {
            change = change.id(id);
        }
        change.await.map_err(|error| failed(error, context))
    }

    /// The client could read the context itself, but the caller needs it for a repetition.
    async fn read_context(&mut self, client: &Client) -> Result<(), Problem> {
        if self.id.is_some() {
            // The read of a repetition could contain what was added after the first attempt.
            return Err(Problem::invalid(
                "a change with an id needs a context, unless it only increments: read the map, \
                 and send its context",
            ));
        }
        if client.view().buckets().get(&self.address.bucket).require_context {
            let advice = "Read the map, and send its context.";
            return Err(Problem::context_required(&self.address.bucket, advice));
        }
        let begun = Instant::now();
        let limit = self.options.timeout.unwrap_or(client.options().timeout);
        let reading = ReadOptions { timeout: Some(limit), ..ReadOptions::default() };
        let fetched = read(client, &self.address, reading).await.map_err(Problem::before_write)?;
        self.context = Some(fetched.map()?.context);
        self.options.timeout = Some(limit.saturating_sub(begun.elapsed()));
        Ok(())
    }
}

/// After an unknown outcome, the problem has all that a repetition needs.
fn failed(error: Error, context: Option<MapContext>) -> Problem {
    let id = if let Error::Unknown { put_id, .. } = &error { *put_id } else { None };
    let mut problem = Problem::from(error);
    if let (Outcome::Unknown, Some(id)) = (problem.outcome, id) {
        let mut more = json!({"id": uuid(id)});
        if let Some(context) = context {
            more["context"] = context.to_string().into();
        }
        (problem.more, problem.advice) = (Some(more.into()), REPEAT);
    }
    problem
}

pub(crate) async fn get(
    gateway: &Inner,
    address: Address,
    request: &Parts,
) -> Result<Response<Body>, Problem> {
    let options =
        ReadOptions::of(&Query::parse(&request.uri, &["r", "read_quorum", "pr", "timeout"])?)?;
    let (map, next_id) = read_map(&gateway.client, &address, options).await?;
    let object = json!({
        "fields": json::fields(&map.fields),
        "context": map.context.to_string(),
        "next_id": uuid(next_id),
    });
    let text = format!("{}\n", json::of_key(&address.bucket, &address.key, object));
    let mut response = Response::new(gateway.budget.hold(text.into()).await?.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// The body of a `POST`. Unknown members are refused, because ignoring them could lose data.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeJson {
    edits: Vec<EditJson>,
    id: Option<String>,
    context: Option<String>,
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
enum EditJson {
    Insert { field: String },
    Assign { field: String, value: Option<String>, value_base64: Option<String> },
    Increment { field: String, amount: i64 },
    Remove { field: String },
    // Without the braces, serde would ignore a `field` and clear the whole map.
    Clear {},
}

impl TryFrom<EditJson> for Edit {
    type Error = Problem;

    fn try_from(edit: EditJson) -> Result<Edit, Problem> {
        Ok(match edit {
            EditJson::Insert { field } => Edit::Assign(field, Bytes::new()),
            EditJson::Assign { field, value, value_base64 } => {
                let base64 = |text: &[u8]| BASE64.decode(text);
                let value =
                    json::bytes_of(("value", value), ("value_base64", value_base64), base64)
                        .and_then(|value| value.ok_or_else(|| "it has no value".to_owned()))
                        .map_err(|why| Problem::invalid(format!("the edit of {field:?}: {why}")))?;
                Edit::Assign(field, value.into())
            }
            EditJson::Increment { field, amount } => Edit::Increment(field, amount),
            EditJson::Remove { field } => Edit::Remove(field),
            EditJson::Clear {} => Edit::Clear,
        })
    }
}

pub(crate) async fn post(
    gateway: &Inner,
    address: Address,
    request: &Parts,
    body: Body,
) -> Result<Response<Body>, Problem> {
    let options = WriteOptions::of(&Query::parse(&request.uri, &["w", "dw", "pw", "timeout"])?)?;
    let ignored = request.headers.keys().find(|name| {
        [IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY].contains(name)
            || name.as_str().starts_with("dynkv-")
    });
    if let Some(name) = ignored {
        return Err(Problem::invalid(format!(
            "a change of a map takes no header {name}: give \"id\" and \"context\" in the body"
        )));
    }
    let values = gateway.client.view().buckets().get(&address.bucket).value_bytes_max as usize;
    let (limit, advice) = (2 * values + OVERHEAD_BYTES_MAX, "Send fewer edits at a time.");
    let (body, _part) = read_body(&gateway.budget, &request.headers, body, limit, advice).await?;
    let ChangeJson { edits, id, context } = serde_json::from_slice(json::without_mark(&body))
        .map_err(|error| {
            let example = r#"{"edits":[{"op":"increment","field":"milk","amount":1}]}"#;
            Problem::invalid(format!("the body is not a change such as {example}: {error}"))
        })?;
    let change = Change {
        address: address.clone(),
        edits: edits.into_iter().map(Edit::try_from).collect::<Result<_, _>>()?,
        id: id.as_deref().map(parse_id).transpose()?,
        context: context.as_deref().map(parse_context).transpose()?,
        options,
    };
    let stored = change.run(&gateway.client).await?;
    let object = json!({
        "id": uuid(stored.put_id),
        "replicas": stored.replicas,
        "home_replicas": stored.homes,
        "durable": stored.durable,
    });
    Ok(json_response(&json::of_key(&address.bucket, &address.key, object)))
}
