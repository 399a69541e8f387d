//! `GET` and `POST /v1/map/BUCKET/KEY`: maps and sets that the store merges.

use axum::body::Body;
use axum::http::Response;
use axum::http::request::Parts;
use bytes::Bytes;
use data_encoding::BASE64;
use dynkv_client::proto::{
    CONTEXT_BYTES_MAX, ChangeId, ELEMENTS_MAX, FailureCode, Lifetime, Outcome, PutId,
};
use dynkv_client::{Client, Error, Fetched, Map, MapContext, Stored};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::headers::{IDEMPOTENCY_KEY, header_of_put};
use crate::json::{self, Expiry, json_response};
use crate::kv::lifetime::MapLifetime;
use crate::kv::quorum;
use crate::kv::read::{Purpose, ReadOptions, read};
use crate::kv::write::{WriteOptions, with_options};
use crate::limits::read_body;
use crate::problem::{Answer, Problem};

/// Enough to remove every field of a full map and to fill it again.
const EDITS_MAX: usize = 2 * ELEMENTS_MAX;

/// The room in a body for the context and the names of fields, beside the values.
const OVERHEAD_BYTES_MAX: usize = CONTEXT_BYTES_MAX / 3 * 4 + 1024 * 1024;

const REPEAT: &str = "Repeat the change within a minute, with the id and any context of this \
     answer: it takes effect once.";

const DO_NOT_REPEAT: &str = "The change has no id, so a second one could count twice: read the key \
     to see whether it has taken effect.";

/// The id in an error about a change without one. Programs that repeat a change with the id of its
/// error are refused with it. With no id at all, they would count twice.
const NO_ID: &str = "none";

/// The parameters of a read of a map or a counter.
pub(crate) const READ_PARAMETERS: &[&str] =
    &["r", "read_quorum", "pr", "quorum", "timeout", "touch"];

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
    pub(crate) id: Id,
    pub(crate) context: Option<MapContext>,
    pub(crate) lifetime: MapLifetime,
    pub(crate) options: WriteOptions,
}

/// The id of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Id {
    /// The gateway draws one, unless the map is busy.
    OfGateway,
    Given(ChangeId),
    /// A busy map refuses the change.
    UnlessBusy(ChangeId),
    /// The change is sent at most once.
    Without,
}

impl Id {
    pub(crate) fn of(id: Option<&str>, unless_busy: bool, without_id: bool) -> Result<Id, Problem> {
        match (id.map(parse_id).transpose()?, unless_busy, without_id) {
            (None, false, false) => Ok(Id::OfGateway),
            (None, false, true) => Ok(Id::Without),
            (Some(id), false, false) => Ok(Id::Given(id)),
            (Some(id), true, false) => Ok(Id::UnlessBusy(id)),
            (Some(_), _, true) => Err(Problem::invalid("give either id or without_id")),
            (None, true, _) => {
                Err(Problem::invalid("unless_busy needs an id: use the next_id of a read"))
            }
        }
    }
}

fn parse_id(text: &str) -> Result<ChangeId, Problem> {
    if text == NO_ID {
        let detail = "the first attempt of this change had no id, so it cannot be repeated";
        return Err(Problem { advice: DO_NOT_REPEAT, ..Problem::invalid(detail) });
    }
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
) -> Result<(Map, Fetched, ChangeId), Problem> {
    let change = client.change(&address.bucket, address.key.clone());
    let prepare = change.timeout(options.timeout.unwrap_or(client.options().timeout)).prepare();
    let (fetched, prepared) = tokio::join!(read(client, address, options), prepare);
    let fetched = fetched?;
    Ok((fetched.map()?, fetched, prepared?.1))
}

impl Change {
    pub(crate) async fn run(mut self, client: &Client) -> Result<Stored, Problem> {
        let client = &*quorum::client(client, self.options.quorum);
        let count = self.edits.len();
        let sets_lifetime = self.lifetime.lifetime != Lifetime::OfBucket;
        if count > EDITS_MAX || count == 0 && !sets_lifetime {
            return Err(Problem::invalid(format!(
                "the change has {count} edits: give it 1 to {EDITS_MAX}, or only a ttl"
            )));
        }
        let replaces = self.edits.iter().any(|edit| !matches!(edit, Edit::Increment(..)));
        let reads = replaces && self.context.is_none();
        let mut may_read_again = reads;
        loop {
            if reads {
                self.read_context(client).await?;
            }
            client.check_attempt(self.options.times)?;
            match self.send(client).await {
                // The tallies that were just read have been joined.
                Err(Error::NotDone { code: FailureCode::Context, .. }) if may_read_again => {
                    may_read_again = false;
                }
                sent => return sent.map_err(|error| failed(error, self.context)),
            }
        }
    }

    async fn send(&self, client: &Client) -> Result<Stored, Error> {
        let Change { address, edits, id, context, lifetime, options } = self;
        let mut change =
            with_options!(client.change(&address.bucket, address.key.clone()), *options);
        for edit in edits {
            change = match edit {
                Edit::Assign(field, value) => change.assign(field, value.clone()),
                Edit::Increment(field, amount) => change.increment(field, *amount),
                Edit::Remove(field) => change.remove(field),
                Edit::Clear => change.clear(),
            };
        }
        if let Some(context) = &context {
            change = change.context(context);
        }
        change = match *id {
            Id::OfGateway => change,
            Id::Given(id) => change.id(id),
            Id::UnlessBusy(id) => change.id_unless_busy(id),
            Id::Without => change.without_id(),
        };
        change = change.lifetime(lifetime.lifetime);
        if lifetime.is_window {
            change = change.as_window();
        }
        change.await
    }

    /// The client could read the context itself, but the caller needs it for a repetition.
    async fn read_context(&mut self, client: &Client) -> Result<(), Problem> {
        if matches!(self.id, Id::Given(_) | Id::UnlessBusy(_)) {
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
        let removes = self.edits.iter().any(|edit| matches!(edit, Edit::Remove(_) | Edit::Clear));
        let purpose = if removes { Purpose::Change } else { Purpose::Put };
        let reading = ReadOptions {
            timeout: Some(limit),
            purpose,
            w: self.options.w,
            ..ReadOptions::default()
        };
        let fetched = read(client, &self.address, reading).await.map_err(Problem::before_write)?;
        client.check_attempt_after(self.options.times, &fetched).await?;
        self.context = Some(fetched.map()?.context);
        self.options.timeout = Some(limit.saturating_sub(begun.elapsed()));
        Ok(())
    }
}

/// After an unknown outcome, the problem has all that a repetition needs, or warns against one.
fn failed(error: Error, context: Option<MapContext>) -> Problem {
    let id = if let Error::Unknown { put_id, .. } = &error { *put_id } else { None };
    let mut problem = Problem::from(error);
    if problem.outcome == Outcome::NotDone {
        return problem;
    }
    let Some(id) = id else {
        problem.advice = DO_NOT_REPEAT;
        return problem.with(json!({"id": NO_ID})).header(IDEMPOTENCY_KEY, NO_ID);
    };
    let mut more = json!({"id": uuid(id)});
    if let Some(context) = context {
        more["context"] = context.to_string().into();
    }
    Problem { more: Some(more.into()), advice: REPEAT, ..problem }
}

pub(crate) async fn get(gateway: &Inner, address: Address, request: &Parts) -> Answer {
    let options = ReadOptions::of(&Query::parse(&request.uri, READ_PARAMETERS)?, &request.headers)?;
    let (map, fetched, next_id) = read_map(&gateway.client, &address, options).await?;
    let object = || {
        // `json!` would copy all fields.
        Value::from_iter([
            ("fields", json::fields(&map.fields)),
            ("context", map.context.to_string().into()),
            ("next_id", uuid(next_id).into()),
        ])
    };
    held(gateway, &address, &fetched, object).await
}

/// The answer to a read. It counts against the budget until it is sent.
pub(crate) async fn held(
    gateway: &Inner,
    address: &Address,
    fetched: &Fetched,
    object: impl FnOnce() -> Value,
) -> Answer {
    let part = gateway.budget.reserve_json(fetched).await?;
    let mut object = json::merged(object(), Expiry::to_json(Expiry::of(fetched)));
    object["home_replicas"] = fetched.homes.into();
    Ok(json::held_response(&json::of_key(&address.bucket, &address.key, object), part))
}

/// The body of a `POST`. Unknown members are refused, because ignoring them could lose data.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeJson {
    edits: Vec<EditJson>,
    id: Option<String>,
    #[serde(default)]
    unless_busy: bool,
    #[serde(default)]
    without_id: bool,
    context: Option<String>,
    ttl: Option<Value>,
    window: Option<Value>,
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

/// Reads the parameters and the body of a change, which should look like `example`. The body counts
/// against the budget until the permit is dropped.
pub(crate) async fn read_change<T: DeserializeOwned>(
    gateway: &Inner,
    (bucket, example): (&str, &str),
    request: &Parts,
    body: Body,
) -> Result<(T, WriteOptions, OwnedSemaphorePermit), Problem> {
    let query = Query::parse(&request.uri, &["w", "dw", "pw", "quorum", "timeout"])?;
    let options = WriteOptions::of(&query, &request.headers)?;
    if let Some(name) = header_of_put(&request.headers) {
        return Err(Problem::invalid(format!(
            "a change of a map or a counter takes no header {name}: its options are in the body"
        )));
    }
    let values = gateway.client.view().buckets().get(bucket).value_bytes_max as usize;
    let (limit, advice) = (2 * values + OVERHEAD_BYTES_MAX, "Send fewer edits at a time.");
    let (body, part) = read_body(&gateway.budget, &request.headers, body, limit, advice).await?;
    let change = json::parse(&body, format!("the body is not a change such as {example}"))?;
    Ok((change, options, part))
}

/// The answer to a change: the members of `result`, and the acknowledgements.
pub(crate) fn changed(address: &Address, stored: &Stored, result: Value) -> Response<Body> {
    let acknowledged = json!({
        "replicas": stored.replicas,
        "home_replicas": stored.homes,
        "durable": stored.durable,
        "expires_ms": stored.expires_ms,
    });
    json_response(&json::of_key(&address.bucket, &address.key, json::merged(result, acknowledged)))
}

pub(crate) async fn post(gateway: &Inner, address: Address, request: &Parts, body: Body) -> Answer {
    let example = r#"{"edits":[{"op":"increment","field":"milk","amount":1}]}"#;
    let (given, options, _part) =
        read_change::<ChangeJson>(gateway, (&address.bucket, example), request, body).await?;
    let change = Change {
        address: address.clone(),
        edits: given.edits.into_iter().map(Edit::try_from).collect::<Result<_, _>>()?,
        id: Id::of(given.id.as_deref(), given.unless_busy, given.without_id)?,
        context: given.context.as_deref().map(parse_context).transpose()?,
        lifetime: MapLifetime::of(given.ttl.as_ref(), given.window.as_ref())?,
        options,
    };
    let stored = change.run(&gateway.client).await?;
    let result = json!({"id": uuid(stored.put_id), "quantities": stored.quantities});
    Ok(changed(&address, &stored, result))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_change_without_id_cannot_be_repeated() {
        let error = Error::Unknown { code: None, node: None, put_id: None, message: "late".into() };
        let problem = failed(error, None).to_json();
        assert_eq!(
            (&problem["outcome"], &problem["advice"]),
            (&json!("unknown"), &json!(DO_NOT_REPEAT))
        );
        let repeated = Id::of(problem["id"].as_str(), false, false);
        assert_eq!(repeated.map_err(|problem| problem.advice), Err(DO_NOT_REPEAT));
    }
}
