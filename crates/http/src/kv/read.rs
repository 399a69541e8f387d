//! `GET /v1/kv/BUCKET/KEY`: reads a key, or waits for its next change.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderValue, IF_MATCH, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Response, StatusCode};
use axum::response::IntoResponse;
use dynkv_client::net::Right;
use dynkv_client::proto::{AttemptTimes, Lifetime, Outcome};
use dynkv_client::{Client, Fetched, Quorum};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::headers::{
    self, CONCURRENT_DELETE, CONTEXT, Condition, EXPIRES_MS, READ_BEFORE, TTL_MS, add_meta,
    add_tag, context_value, etag,
};
use crate::json;
use crate::kv::{lifetime, quorum};
use crate::late;
use crate::problem::{Answer, Problem};

/// How often a request that waits for a change reads the key.
pub(crate) const CHANGE_INTERVAL: Duration = Duration::from_millis(250);

/// How many replicas must answer and how soon, and whether the read prolongs the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadOptions {
    pub(crate) r: Option<u8>,
    pub(crate) pr: Option<u8>,
    pub(crate) quorum: Option<Quorum>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) touch: Option<Lifetime>,
    /// How many nodes must acknowledge a touch, or the write that follows.
    pub(crate) w: Option<u8>,
    pub(crate) purpose: Purpose,
    /// The caller's deadline, after which a touch is refused.
    pub(crate) times: Option<AttemptTimes>,
}

/// What the gateway does if the key is absent, and so how certain that must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It passes the answer on, or lets the nodes check a condition.
    #[default]
    Get,
    /// It writes in any case.
    Put,
    /// It does nothing, as for a touch or a removal from a map.
    Change,
}

impl Purpose {
    /// The purpose that the caller of a read has named.
    pub(crate) fn of(headers: &HeaderMap) -> Purpose {
        match headers.get(READ_BEFORE).map(HeaderValue::as_bytes) {
            Some(b"addition") => Purpose::Put,
            Some(b"removal") => Purpose::Change,
            _ => Purpose::Get,
        }
    }
}

impl ReadOptions {
    pub(crate) fn of(query: &Query, headers: &HeaderMap) -> Result<ReadOptions, Problem> {
        // The OpenAPI file has the long name: generated Go code with a parameter `r` is invalid.
        let r = match (query.number("r")?, query.number("read_quorum")?) {
            (Some(_), Some(_)) => {
                return Err(Problem::invalid("read_quorum is another name of r: give one of them"));
            }
            (short, long) => short.or(long),
        };
        let touch = query.text("touch").map(|text| lifetime::time_or_bucket("touch", &text));
        ReadOptions {
            r,
            pr: query.number("pr")?,
            quorum: quorum::of(query)?,
            timeout: query.duration("timeout")?,
            touch: touch.transpose()?,
            w: query.number("w")?,
            purpose: Purpose::of(headers),
            ..ReadOptions::default()
        }
        .with_times(headers)
    }

    /// Takes the moments of a request that touches. Other reads ignore these headers.
    pub(crate) fn with_times(self, headers: &HeaderMap) -> Result<ReadOptions, Problem> {
        let times = self.touch.map_or(Ok(None), |_| late::times(headers))?;
        Ok(ReadOptions { times, ..self })
    }

    /// The right that the caller of this read needs.
    pub(crate) fn right<'a>(&self, bucket: &'a str) -> Right<'a> {
        if self.touch.is_some() { Right::Write(bucket) } else { Right::Read(bucket) }
    }
}

pub(crate) async fn read(
    client: &Client,
    address: &Address,
    options: ReadOptions,
) -> Result<Fetched, Problem> {
    let ReadOptions { r, pr, quorum, timeout, touch, w, purpose, times } = options;
    client.check_attempt(touch.and(times))?;
    let mut get = quorum::client(client, quorum).get(&address.bucket, address.key.clone());
    get = match purpose {
        Purpose::Get => get,
        Purpose::Put => get.before_put().for_write(w),
        Purpose::Change => get.before_delete().for_write(w),
    };
    if let Some(r) = r {
        get = get.r(r);
    }
    if let Some(pr) = pr {
        get = get.pr(pr);
    }
    if let Some(timeout) = timeout {
        get = get.timeout(timeout);
    }
    if let Some(lifetime) = touch {
        get = get.touch(lifetime);
    }
    if let Some(times) = times {
        get = get.attempt_times(times);
    }
    if let Some(w) = w {
        get = get.w(w);
    }
    get.await.map_err(|error| {
        let mut problem = Problem::from(error);
        if problem.outcome == Outcome::Unknown {
            problem.advice = "Repeat the request: a second touch does no harm.";
        }
        problem
    })
}

pub(crate) async fn get(gateway: &Inner, address: Address, request: &Parts) -> Answer {
    let known = ["r", "read_quorum", "pr", "quorum", "timeout", "wait", "touch"];
    let query = Query::parse(&request.uri, &known)?;
    let options = ReadOptions::of(&query, &request.headers)?;
    // A wait would touch again and again, and status 412 would deny a touch that is done.
    if options.touch.is_some()
        && (query.bytes("wait").is_some() || request.headers.contains_key(IF_MATCH))
    {
        return Err(Problem::invalid("a touch has neither `wait` nor If-Match: read separately"));
    }
    let condition = Condition::of(&request.headers)?;
    let fetched = match (query.duration("wait")?, &condition) {
        (None, _) => read(&gateway.client, &address, options).await?,
        (Some(wait), Some(known)) if known.asks_for_change() => {
            changed(gateway, &address, options, known, wait).await?
        }
        (Some(_), _) => {
            return Err(Problem::invalid(
                "`wait` waits until the key has another ETag than the one that you know: \
                 give that one in the header If-None-Match",
            ));
        }
    };
    match condition {
        Some(condition) if !condition.holds(&etag(&fetched)) => Ok(unmet(&condition, &fetched)),
        _ => respond(gateway, &address, fetched).await,
    }
}

/// Reads the key until it differs from what the caller knows, or the time is up.
async fn changed(
    gateway: &Inner,
    address: &Address,
    options: ReadOptions,
    known: &Condition,
    wait: Duration,
) -> Result<Fetched, Problem> {
    let Ok(_waits) = gateway.waiting.try_acquire() else {
        return Err(Problem::overloaded("too many requests wait for changes"));
    };
    let give_up = Instant::now() + wait;
    loop {
        let fetched = read(&gateway.client, address, options).await?;
        let left = give_up.saturating_duration_since(Instant::now());
        if left.is_zero() || known.holds(&etag(&fetched)) {
            return Ok(fetched);
        }
        sleep(left.min(CHANGE_INTERVAL)).await;
    }
}

/// The answer to a read whose condition fails: 304 if the caller has the current value already.
fn unmet(condition: &Condition, fetched: &Fetched) -> Response<Body> {
    let mut response = if condition.matches(&etag(fetched)) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        condition.failure(&etag(fetched)).into_response()
    };
    add_version(&mut response, fetched, context_value(&fetched.context));
    response
}

/// Adds the headers that describe the versions of a key. `context` is `None` if it does not fit.
fn add_version(response: &mut Response<Body>, fetched: &Fetched, context: Option<HeaderValue>) {
    let headers = response.headers_mut();
    headers::set(headers, ETAG, etag(fetched));
    if let Some(context) = context {
        headers.insert(CONTEXT, context);
    }
    add_tag(headers, fetched.tag());
    if fetched.concurrent_delete {
        headers.insert(CONCURRENT_DELETE, HeaderValue::from_static("true"));
    }
    if let [only] = &fetched.siblings[..]
        && let (Some(ttl), Some(expires_ms)) = (only.ttl, only.expires_ms)
    {
        headers.insert(TTL_MS, json::millis(ttl).into());
        headers.insert(EXPIRES_MS, expires_ms.into());
    }
}

async fn respond(gateway: &Inner, address: &Address, fetched: Fetched) -> Answer {
    let context = context_value(&fetched.context);
    let mut response = match &fetched.siblings[..] {
        [] => absent(address, &fetched).into_response(),
        // The value of an element means nothing without the name of its field.
        [only] if context.is_some() && only.element.is_none() => {
            let mut response =
                headers::response(gateway.budget.hold(only.value.clone()).await?.into());
            let content_type = match only.content_type.as_str() {
                "" => "application/octet-stream",
                given => given,
            };
            let headers = response.headers_mut();
            headers::set(headers, CONTENT_TYPE, content_type);
            // Values can be web pages. Their scripts must not act for the person who opens them.
            headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            headers.insert(
                CONTENT_SECURITY_POLICY,
                HeaderValue::from_static("default-src 'none'; sandbox"),
            );
            add_meta(headers, &only.meta);
            response
        }
        _ => {
            let part = gateway.budget.reserve_json(&fetched).await?;
            let mut object = json::fetched(&address.bucket, &address.key, &fetched);
            if object.get("fields").is_some() {
                let advice = "The key holds a map or a set: use /v1/map/BUCKET/KEY.";
                object = json::merged(json!({"advice": advice}), object);
            }
            (StatusCode::MULTIPLE_CHOICES, json::held_response(&object, part)).into_response()
        }
    };
    add_version(&mut response, &fetched, context);
    Ok(response)
}

/// A key without a value. The answer has a context, because a put after a delete needs it.
pub(crate) fn absent(address: &Address, fetched: &Fetched) -> Problem {
    let Address { bucket, key } = address;
    Problem::new(
        StatusCode::NOT_FOUND,
        "absent",
        format!("the key has no value ({} replicas answered)", fetched.replicas),
        "To write it, put a value.",
    )
    .with(json::fetched(bucket, key, fetched))
    .context(&fetched.context)
}
