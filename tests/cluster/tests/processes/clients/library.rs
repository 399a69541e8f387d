//! The steps as calls of the Rust client.

use dynkv_client::{
    ChangeMap, Client, Context, Delete, Error, Fetched, Put,
    typed::{parse_tag, parse_ttl},
};
use dynkv_http::json::fetched;
use dynkv_proto::Lifetime;
use serde_json::{Value, json};

use super::{text, values};

pub(super) async fn run(client: &Client, step: &Value) -> Value {
    let address = (text(&step["bucket"]), text(&step["key"]).to_owned());
    let answer = match text(&step["op"]) {
        "get" | "touch" | "fields" | "count" => read(client, address, step).await,
        "put" | "delete" | "update" => write(client, address, step).await,
        _ => change(client, address, step).await,
    };
    answer.unwrap_or_else(|error| {
        let code = error.code().map(|code| format!("{code:?}").to_lowercase());
        json!({"error": code.unwrap_or_else(|| error.to_string())})
    })
}

fn lifetime(step: &Value, name: &str) -> Option<Lifetime> {
    step[name].as_str().map(|time| parse_ttl(time).unwrap())
}

async fn read(
    client: &Client,
    (bucket, key): (&str, String),
    step: &Value,
) -> Result<Value, Error> {
    let get = client.get(bucket, key);
    if step["op"] == "touch" {
        let touched = get.touch(lifetime(step, "ttl").unwrap_or_default()).await?;
        return Ok(json!({"error": touched.is_absent().then_some("absent")}));
    }
    let found = lifetime(step, "touch").into_iter().fold(get, dynkv_client::Get::touch).await?;
    let printed = fetched(bucket, &[], &found);
    Ok(match text(&step["op"]) {
        "get" => values(printed),
        "count" => json!({"number": found.map()?.count()}),
        _ => {
            let map = found.map()?;
            let (fields, context) =
                (dynkv_http::json::fields(&map.fields), map.context.to_string());
            json!({"fields": fields, "context": context, "ttl_ms": printed["ttl_ms"]})
        }
    })
}

async fn write(
    client: &Client,
    (bucket, key): (&str, String),
    step: &Value,
) -> Result<Value, Error> {
    let value = step["arguments"][0].as_str().unwrap_or_default().to_owned();
    if step["op"] == "update" {
        let Some(touch) = lifetime(step, "touch") else {
            client.update(bucket, key, move |_: &Fetched| value.clone()).await?;
            return Ok(json!({}));
        };
        // The function of `update` cannot await a touch.
        let found = client.get(bucket, key.clone()).await?;
        client.get(bucket, key.clone()).touch(touch).await?;
        let kept = Lifetime::KeptMs(found.siblings[0].expires_ms.unwrap());
        client.put(bucket, key, value).lifetime(kept).if_unchanged(&found).await?;
        return Ok(json!({}));
    }
    let mut context: Option<Context> = step["context"].as_str().map(|it| it.parse().unwrap());
    let tag = step["if_tag"].as_str().map(|tag| parse_tag(tag).unwrap());
    // This client never reads by itself, and a bucket with `require_context` forbids that for puts.
    let names_values = ["context", "if_tag", "if_absent", "blind"].map(|it| step.get(it).is_some());
    let is_forbidden = step["op"] == "put" && client.view().buckets().get(bucket).require_context;
    if !names_values.contains(&true) && !is_forbidden {
        let found = client.get(bucket, key.clone()).await?;
        if step["op"] == "delete" && found.is_absent() {
            return Ok(json!({"error": "absent"}));
        }
        context = Some(found.context);
    }
    if step["op"] == "delete" {
        let delete = context.iter().fold(client.delete(bucket, key), Delete::context);
        tag.into_iter().fold(delete, Delete::if_tag).await?;
    } else {
        let put =
            client.put(bucket, key, value).lifetime(lifetime(step, "ttl").unwrap_or_default());
        let put = if step["if_absent"] == true { put.if_absent() } else { put };
        let put = context.iter().fold(put, Put::context);
        tag.into_iter().fold(put, Put::if_tag).await?;
    }
    Ok(json!({}))
}

async fn change(
    client: &Client,
    (bucket, key): (&str, String),
    step: &Value,
) -> Result<Value, Error> {
    let argument = |index: usize| text(&step["arguments"][index]).to_owned();
    let map = client.change(bucket, key.clone());
    let change = match text(&step["op"]) {
        "add" => client.count(bucket, key, argument(0).parse().unwrap()),
        "reset" => client.reset_count(bucket, key),
        "insert" => map.insert(argument(0)),
        "assign" => map.assign(argument(0), argument(1)),
        "increment" => map.increment(argument(0), argument(1).parse().unwrap()),
        "remove" => map.remove(argument(0)),
        "clear" => map.clear(),
        other => panic!("there is no operation {other}"),
    };
    let context = step["context"].as_str().map(|context| context.parse().unwrap());
    let change = context.iter().fold(change, ChangeMap::context);
    let stored = match lifetime(step, "window") {
        Some(window) => change.lifetime(window).as_window().await?,
        None => change.lifetime(lifetime(step, "ttl").unwrap_or_default()).await?,
    };
    Ok(stored.quantities.values().next().map_or_else(|| json!({}), |it| json!({"number": it})))
}
