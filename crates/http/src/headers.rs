//! The headers that carry contexts, put ids, versions and metadata.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_RANGE, HeaderMap, HeaderName, HeaderValue, IF_MATCH,
    IF_NONE_MATCH, TRANSFER_ENCODING,
};
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse;
use dynkv_client::proto::{ChangeId, ContextToken, Digest, PutId, parse_dot, value_hash};
use dynkv_client::{Context, Fetched, Sibling, typed};

use crate::problem::Problem;

/// The context of the versions that were read or written, as `dyn get --json` prints it.
pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("dynkv-context");

/// The id of a put that may have been sent before.
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The id of a put that is sent for the first time.
pub(crate) const PUT_ID: HeaderName = HeaderName::from_static("dynkv-put-id");

/// Names the values of a key, for the parameter `if_tag` of a write.
pub(crate) const TAG: HeaderName = HeaderName::from_static("dynkv-tag");

/// The kind of write that a read prepares.
pub(crate) const READ_BEFORE: HeaderName = HeaderName::from_static("read-before");

/// The milliseconds until a value expires.
pub(crate) const TTL_MS: HeaderName = HeaderName::from_static("dynkv-ttl-ms");

/// When a value expires, in milliseconds since 1970.
pub(crate) const EXPIRES_MS: HeaderName = HeaderName::from_static("dynkv-expires-ms");

/// The key was also deleted, by a delete that the writer of its value had not seen.
pub(crate) const CONCURRENT_DELETE: HeaderName = HeaderName::from_static("dynkv-concurrent-delete");

/// The beginning of the names of headers that carry metadata.
const META_PREFIX: &str = "dynkv-meta-";

/// A longer context does not fit into a header, and stands in the JSON of the answer only.
pub(crate) const CONTEXT_HEADER_BYTES_MAX: usize = 8 * 1024;

/// The same limit for the context of a map. That grows with each recent change, so a busy cart
/// would exceed the 4 KiB that nginx allows for the head of an answer.
const MAP_CONTEXT_HEADER_BYTES_MAX: usize = 1024;

/// The headers of the answer to a get, with a lifetime.
const USUAL_HEADERS: usize = 12;

/// An answer with room for its headers, whose table would otherwise grow twice.
pub(crate) fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().reserve(USUAL_HEADERS);
    response
}

/// An answer whose body consists of server-sent events.
pub(crate) fn event_stream(events: Body) -> Response<Body> {
    let headers = [
        ("content-type", "text/event-stream"),
        ("cache-control", "no-store"),
        // Otherwise nginx holds events back until its buffer is full.
        ("x-accel-buffering", "no"),
    ];
    (headers, events).into_response()
}

/// The text of a header. `None` if there is none.
pub(crate) fn text<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Problem::invalid(format!("the header {name} is given twice")));
    }
    let text = value.to_str();
    text.map(Some).map_err(|_| Problem::invalid(format!("the header {name} is not ASCII text")))
}

/// Refuses headers that would give a write another meaning than the gateway does.
pub(crate) fn check_understood(headers: &HeaderMap) -> Result<(), Problem> {
    for (name, value) in headers {
        let is =
            |word: &str| value.is_empty() || value.as_bytes().eq_ignore_ascii_case(word.as_bytes());
        if (name == CONTENT_ENCODING && !is("identity"))
            || (name == TRANSFER_ENCODING && !is("chunked"))
        {
            let detail = format!("the gateway neither decodes nor stores the {name} {value:?}");
            let advice = "Send the plain body, or name its format in Content-Type.";
            let problem =
                Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "encoding", detail, advice);
            return Err(problem.header(ACCEPT_ENCODING, "identity"));
        }
        if name == CONTENT_RANGE {
            return Err(Problem::invalid(
                "a write replaces the whole value: send all of it, without Content-Range",
            ));
        }
        let is_known = name == CONTEXT || name == PUT_ID || name.as_str().starts_with(META_PREFIX);
        if name.as_str().starts_with("dynkv-") && !is_known {
            let instead = match name {
                name if name == TAG => "the parameter if_tag",
                name if name == TTL_MS || name == EXPIRES_MS => "the parameter ttl or expires_ms",
                _ => "Dynkv-Context, Dynkv-Put-Id, Dynkv-Meta-NAME or Attempt-Deadline",
            };
            return Err(Problem::invalid(format!(
                "there is no header {name} for a write: use {instead}"
            )));
        }
    }
    Ok(())
}

/// A condition, an id or another header that only puts and deletes take, if there is one.
pub(crate) fn header_of_put(headers: &HeaderMap) -> Option<&HeaderName> {
    headers.keys().find(|name| {
        [IF_MATCH, IF_NONE_MATCH, IDEMPOTENCY_KEY].contains(name)
            || name.as_str().starts_with("dynkv-")
    })
}

/// The context that a write replaces.
pub(crate) fn context(headers: &HeaderMap) -> Result<Option<Context>, Problem> {
    text(headers, &CONTEXT)?.map(parse_context).transpose()
}

pub(crate) fn parse_context(text: &str) -> Result<Context, Problem> {
    text.parse().map_err(|error| Problem::invalid(format!("the context is not usable: {error}")))
}

/// The context as a header, unless it is too long for one.
pub(crate) fn context_value(context: &Context) -> Option<HeaderValue> {
    let text = context.to_string();
    let is_of_map = || {
        let token = ContextToken::decode(context.as_bytes());
        token.is_ok_and(|token| token.context.actors().any(|actor| ChangeId::of(actor).is_some()))
    };
    if text.len() > CONTEXT_HEADER_BYTES_MAX
        || (text.len() > MAP_CONTEXT_HEADER_BYTES_MAX && is_of_map())
    {
        return None;
    }
    HeaderValue::try_from(text).ok()
}

/// The id of a write, and whether it may be a repetition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteId {
    /// The write may have been sent before, with the same id.
    Repeated(PutId),
    /// The write is sent for the first time.
    First(PutId),
}

pub(crate) fn write_id(headers: &HeaderMap) -> Result<Option<WriteId>, Problem> {
    match (text(headers, &IDEMPOTENCY_KEY)?, text(headers, &PUT_ID)?) {
        (None, None) => Ok(None),
        (Some(id), None) => parse_id(id).map(WriteId::Repeated).map(Some),
        (None, Some(id)) => parse_id(id).map(WriteId::First).map(Some),
        (Some(_), Some(_)) => Err(Problem::invalid(
            "give Dynkv-Put-Id with the first attempt of a write, and Idempotency-Key with the others",
        )),
    }
}

/// Reads the id of a write, which has the form of a tag.
pub(crate) fn parse_id(text: &str) -> Result<PutId, Problem> {
    typed::parse_tag(text).map(|digits| PutId(digits.0)).map_err(|_| {
        Problem::invalid(
            "the id of a write has 32 hexadecimal digits: use the one of the answer, or a random UUID",
        )
    })
}

/// Reads the `tag` of a read or a write.
pub(crate) fn parse_tag(text: &str) -> Result<Digest, Problem> {
    typed::parse_tag(text).map_err(|advice| {
        Problem::invalid(format!("if_tag is no tag: {advice}; an ETag belongs in If-Match"))
    })
}

pub(crate) fn add_tag(headers: &mut HeaderMap, tag: Digest) {
    set(headers, TAG, tag.to_string());
}

/// Sets the header `name`, unless a header cannot hold `value`.
pub(crate) fn set(headers: &mut HeaderMap, name: HeaderName, value: impl TryInto<HeaderValue>) {
    if let Ok(value) = value.try_into() {
        headers.insert(name, value);
    }
}

/// The entity tag of a key's current versions. It changes with each put, and with a delete even
/// if that leaves the values in place. A touch does not change it.
pub(crate) fn etag(fetched: &Fetched) -> String {
    let deleted = if fetched.concurrent_delete { "-deleted" } else { "" };
    match &fetched.siblings[..] {
        [] => ABSENT.to_owned(),
        [only] => ["\"", &version_name(only), deleted, "\""].concat(),
        several => {
            let mut dots = Vec::from_iter(several.iter().map(version_name));
            dots.sort_unstable();
            let hash = value_hash(dots.join(" ").as_bytes());
            format!("\"{}-{hash:016x}{deleted}\"", dots.len())
        }
    }
}

/// The dot of a version. A trim leaves a tally its dot, but gives it another put id.
fn version_name(sibling: &Sibling) -> String {
    let is_tally = || parse_dot(&sibling.dot).is_some_and(|dot| dot.actor.is_tally());
    match sibling.element.is_some() && is_tally() {
        true => format!("{}-{}", sibling.dot, sibling.put_id),
        false => sibling.dot.clone(),
    }
}

/// The entity tag of a key without a value.
pub(crate) const ABSENT: &str = "\"absent\"";

/// The entity tag of a key whose only version has this dot.
pub(crate) fn etag_of_dot(dot: &str) -> String {
    ["\"", dot, "\""].concat()
}

/// A condition on the current versions of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The key has one of these entity tags.
    one_of: Option<Tags>,
    /// The key has none of these.
    none_of: Option<Tags>,
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    /// `*`: any value.
    Any,
    List(Vec<String>),
}

impl Tags {
    fn parse(text: &str) -> Tags {
        match text.trim() {
            "*" => Tags::Any,
            list => Tags::List(
                // Our entity tags contain no commas.
                list.split(',').map(|tag| tag.trim().to_owned()).collect(),
            ),
        }
    }

    fn contains(&self, etag: &str) -> bool {
        match self {
            Tags::Any => etag != ABSENT,
            Tags::List(tags) => tags.iter().any(|tag| tag == etag),
        }
    }

    fn has_weak(&self) -> bool {
        matches!(self, Tags::List(tags) if tags.iter().any(|tag| tag.starts_with("W/")))
    }
}

impl Condition {
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
        let one_of = text(headers, &IF_MATCH)?.map(Tags::parse);
        // Only `If-None-Match` takes a weak tag for the strong one (RFC 9110, section 13.1).
        let none_of =
            text(headers, &IF_NONE_MATCH)?.map(|tags| Tags::parse(&tags.replace("W/", "")));
        Ok((one_of.is_some() || none_of.is_some()).then_some(Condition { one_of, none_of }))
    }

    pub(crate) fn holds(&self, etag: &str) -> bool {
        self.matches(etag) && !self.none_of.as_ref().is_some_and(|tags| tags.contains(etag))
    }

    /// Whether `If-Match` holds, or is not given.
    pub(crate) fn matches(&self, etag: &str) -> bool {
        self.one_of.as_ref().is_none_or(|tags| tags.contains(etag))
    }

    /// The answer if the condition does not hold for a key with this entity tag.
    pub(crate) fn failure(&self, etag: &str) -> Problem {
        if self.matches(etag) || !self.one_of.as_ref().is_some_and(Tags::has_weak) {
            return Problem::condition_failed();
        }
        Problem {
            detail: "If-Match has a weak ETag (W/\"...\"), which never matches: a proxy that \
                     compresses answers may have changed it"
                .into(),
            advice: "Do not repeat the request. Write with `?if_tag=` and the Dynkv-Tag of your \
                     read, or turn the compression off.",
            ..Problem::condition_failed()
        }
    }

    /// Whether only `If-None-Match` is given.
    pub(crate) fn asks_for_change(&self) -> bool {
        self.one_of.is_none()
    }
}

/// The metadata in the headers of a put.
pub(crate) fn meta(headers: &HeaderMap) -> Result<BTreeMap<String, String>, Problem> {
    let mut meta = BTreeMap::new();
    for name in headers.keys() {
        if let Some(short) = name.as_str().strip_prefix(META_PREFIX)
            && let Some(value) = text(headers, name)?
        {
            meta.insert(short.to_owned(), value.to_owned());
        }
    }
    Ok(meta)
}

/// The metadata of a value as headers. What cannot be a header is left out; JSON has all of it.
pub(crate) fn add_meta(headers: &mut HeaderMap, meta: &BTreeMap<String, String>) {
    for (name, value) in meta {
        let name = HeaderName::try_from(format!("{META_PREFIX}{name}"));
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_str(value)) {
            headers.insert(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_compare_entity_tags() {
        let condition = |name: HeaderName, value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            Condition::of(&headers).unwrap().unwrap()
        };
        for (name, value, etag, holds) in [
            (IF_MATCH, "\"a.0:1\"", "\"a.0:1\"", true),
            (IF_MATCH, "\"b\", W/\"a.0:1\"", "\"a.0:1\"", false),
            (IF_MATCH, "\"b\"", "\"a.0:1\"", false),
            (IF_MATCH, "*", "\"a.0:1\"", true),
            (IF_MATCH, "*", ABSENT, false),
            (IF_NONE_MATCH, "*", ABSENT, true),
            (IF_NONE_MATCH, "*", "\"a.0:1\"", false),
            (IF_NONE_MATCH, "\"a.0:1\"", "\"a.0:1\"", false),
            (IF_NONE_MATCH, "\"absent\"", ABSENT, false),
            (IF_NONE_MATCH, "\"a.0:1\"", "\"a.0:2\"", true),
        ] {
            assert_eq!(condition(name.clone(), value).holds(etag), holds, "{name}: {value} {etag}");
        }
    }

    #[test]
    fn ids_are_hexadecimal() {
        let id = PutId(0x1234);
        assert_eq!(parse_id(&id.to_string()), Ok(id));
        assert_eq!(parse_id("00000000-0000-0000-0000-000000001234"), Ok(id));
        for text in ["", "1234", "+0000000000000000000000000001234", &"0".repeat(33), "é"] {
            assert!(parse_id(text).is_err(), "{text}");
        }
    }
}
