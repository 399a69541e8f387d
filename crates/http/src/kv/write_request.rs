//! `PUT`, `POST` and `DELETE /v1/kv/BUCKET/KEY`: a [`Write`] as an HTTP request.

use axum::body::{Body, HttpBody};
use axum::http::header::{CONTENT_TYPE, ETAG, HeaderMap};
use axum::http::request::Parts;

use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::headers::{self, CONTEXT, Condition, context_value, etag_of_dot};
use crate::json::json_response;
use crate::kv::lifetime;
use crate::kv::quorum;
use crate::kv::write::{NewValue, Write, WriteOptions};
use crate::late;
use crate::limits::read_body;
use crate::problem::{Answer, Problem};

const FORM: &str = "application/x-www-form-urlencoded";

pub(crate) async fn put(gateway: &Inner, address: Address, request: &Parts, body: Body) -> Answer {
    let known = ["w", "dw", "pw", "quorum", "timeout", "blind", "if_tag", "ttl", "expires_ms"];
    let query = Query::parse(&request.uri, &known)?;
    let mut write = of_request(address, request, &query)?;
    let (ttl, expires_ms) = (query.text("ttl"), query.text("expires_ms"));
    let lifetime = lifetime::parse(ttl.as_deref(), None, expires_ms.as_deref())?;
    let content_type = headers::text(&request.headers, &CONTENT_TYPE)?.unwrap_or_default();
    // curl sends this type with every body, unless told otherwise.
    let content_type = if content_type == FORM { "" } else { content_type };
    let (content_type, meta) = (content_type.to_owned(), headers::meta(&request.headers)?);
    let limit = || gateway.client.view().buckets().get(&write.address.bucket).value_bytes_max;
    if body.size_hint().lower() > limit().into() {
        // The limit may just have been raised. Without an answer, the known one holds.
        let _ = gateway.client.refresh().await;
    }
    let limit = limit();
    let advice = "Store less, or raise the bucket's value_bytes_max, up to 16 MiB.";
    let (bytes, _part) =
        read_body(&gateway.budget, &request.headers, body, limit as usize, advice).await?;
    write.value = Some(NewValue { bytes, content_type, meta, lifetime });
    respond(gateway, write).await
}

pub(crate) async fn delete(gateway: &Inner, address: Address, request: &Parts) -> Answer {
    let query =
        Query::parse(&request.uri, &["w", "dw", "pw", "quorum", "timeout", "blind", "if_tag"])?;
    respond(gateway, of_request(address, request, &query)?).await
}

/// Everything but the value.
fn of_request(address: Address, request: &Parts, query: &Query) -> Result<Write, Problem> {
    Ok(Write {
        address,
        value: None,
        context: headers::context(&request.headers)?,
        blind: query.flag("blind")?,
        id: headers::write_id(&request.headers)?,
        condition: Condition::of(&request.headers)?,
        if_tag: query.text("if_tag").as_deref().map(headers::parse_tag).transpose()?,
        options: WriteOptions::of(query, &request.headers)?,
    })
}

async fn respond(gateway: &Inner, write: Write) -> Answer {
    let (address, is_delete) = (write.address.clone(), write.value.is_none());
    let written = write.run(&gateway.client).await?;
    let mut response = json_response(&written.to_json(&address));
    let headers = response.headers_mut();
    if let Some(context) = context_value(&written.stored.context) {
        headers.insert(CONTEXT, context);
    }
    headers::add_tag(headers, written.tag);
    // If other values or a delete remain beside this write, the key has another entity tag.
    let etag = match is_delete {
        true => headers::ABSENT.to_owned(),
        false => etag_of_dot(&written.stored.dot),
    };
    headers::set(headers, ETAG, etag);
    Ok(response)
}

impl WriteOptions {
    pub(crate) fn of(query: &Query, headers: &HeaderMap) -> Result<WriteOptions, Problem> {
        Ok(WriteOptions {
            w: query.number("w")?,
            dw: query.number("dw")?,
            pw: query.number("pw")?,
            quorum: quorum::of(query)?,
            timeout: query.duration("timeout")?,
            times: late::times(headers)?,
        })
    }
}
