//! `GET` and `POST /v1/counter/BUCKET/KEY`: a map with one field that counts.

use axum::body::Body;
use axum::http::request::Parts;
use dynkv_client::proto::COUNTER_FIELD;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::kv::lifetime::MapLifetime;
use crate::kv::map::{self, Change, Edit, Id, READ_PARAMETERS};
use crate::kv::read::{Purpose, ReadOptions, read};
use crate::problem::{Answer, Problem};

/// The edits of a change that resets a counter, adds to it, or does one after the other.
pub(crate) fn edits(reset: bool, add: Option<i64>) -> Result<Vec<Edit>, Problem> {
    if !reset && add.is_none() {
        return Err(Problem::invalid("the change of the counter is empty: give add or reset"));
    }
    let reset = reset.then(|| Edit::Remove(COUNTER_FIELD.into()));
    let add = add.map(|amount| Edit::Increment(COUNTER_FIELD.into(), amount));
    Ok(reset.into_iter().chain(add).collect())
}

pub(crate) async fn get(gateway: &Inner, address: Address, request: &Parts) -> Answer {
    let options = ReadOptions::of(&Query::parse(&request.uri, READ_PARAMETERS)?, &request.headers)?;
    // An addition needs no read, so no header allows a guessed sum.
    let options = ReadOptions { purpose: Purpose::Get, ..options };
    let fetched = read(&gateway.client, &address, options).await?;
    let map = fetched.map()?;
    let object = || json!({"value": map.count(), "context": map.context.to_string()});
    map::held(gateway, &address, &fetched, object).await
}

/// The body of a `POST`. Unknown members are refused, because ignoring them could lose data.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeJson {
    add: Option<i64>,
    #[serde(default)]
    reset: bool,
    context: Option<String>,
    ttl: Option<Value>,
    window: Option<Value>,
}

pub(crate) async fn post(gateway: &Inner, address: Address, request: &Parts, body: Body) -> Answer {
    let expected = (&address.bucket[..], r#"{"add":1}"#);
    let (given, options, _part) =
        map::read_change::<ChangeJson>(gateway, expected, request, body).await?;
    let change = Change {
        address: address.clone(),
        edits: edits(given.reset, given.add)?,
        id: Id::Without,
        context: given.context.as_deref().map(map::parse_context).transpose()?,
        lifetime: MapLifetime::of(given.ttl.as_ref(), given.window.as_ref())?,
        options,
    };
    let stored = change.run(&gateway.client).await?;
    let result = json!({"value": stored.count(), "quantities": stored.quantities});
    Ok(map::changed(&address, &stored, result))
}
