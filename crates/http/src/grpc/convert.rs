//! Translates between the messages of gRPC and the types of the gateway.

use axum::http::StatusCode;
use axum::http::header::{HeaderName, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use bytes::Bytes;
use dynkv_client::proto::{ChangeId, DEFAULT_BUCKET, Field, Lifetime, Outcome, check_bucket_name};
use dynkv_client::{Context, Fetched, Map, MapContext, Quorum, Sibling, Stored};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use super::generated;
use crate::address::Address;
use crate::headers::{IDEMPOTENCY_KEY, WriteId, parse_context, parse_id, parse_tag};
use crate::json::{Expiry, fields_of, millis};
use crate::kv::batch::Operation;
use crate::kv::counter;
use crate::kv::lifetime::{self, MapLifetime};
use crate::kv::map::{self, Change, Edit, Id};
use crate::kv::read::{Purpose, ReadOptions};
use crate::kv::write::{NewValue, Write, WriteOptions, Written};
use crate::problem::Problem;

const CODE: HeaderName = HeaderName::from_static("dynkv-code");
const OUTCOME: HeaderName = HeaderName::from_static("dynkv-outcome");

pub(super) fn bucket(name: String) -> Result<String, Problem> {
    let name = if name.is_empty() { DEFAULT_BUCKET.to_owned() } else { name };
    check_bucket_name(&name).map_err(|error| Problem::invalid(error.to_string()))?;
    Ok(name)
}

fn address(name: String, key: Bytes) -> Result<Address, Problem> {
    Ok(Address { bucket: bucket(name)?, key })
}

/// A number of replicas.
fn quorum(name: &str, number: Option<u32>) -> Result<Option<u8>, Problem> {
    let small = |number: u32| {
        let too_large = |_| Problem::invalid(format!("{name} is {number}: write a smaller number"));
        u8::try_from(number).map_err(too_large)
    };
    number.map(small).transpose()
}

pub(super) fn named_quorum(name: &str) -> Result<Option<Quorum>, Problem> {
    (!name.is_empty()).then(|| crate::kv::quorum::parse(name)).transpose()
}

fn context(text: &str) -> Result<Option<Context>, Problem> {
    (!text.is_empty()).then(|| parse_context(text)).transpose()
}

fn write_id(put_id: &str, retry_of: &str) -> Result<Option<WriteId>, Problem> {
    match (put_id, retry_of) {
        ("", "") => Ok(None),
        (id, "") => parse_id(id).map(WriteId::First).map(Some),
        ("", id) => parse_id(id).map(WriteId::Repeated).map(Some),
        _ => Err(Problem::invalid("give either put_id or retry_of")),
    }
}

impl TryFrom<generated::GetRequest> for (Address, ReadOptions) {
    type Error = Problem;

    fn try_from(request: generated::GetRequest) -> Result<(Address, ReadOptions), Problem> {
        let generated::GetRequest { bucket, key, r, pr, quorum: name } = request;
        let options = ReadOptions {
            r: quorum("r", r)?,
            pr: quorum("pr", pr)?,
            quorum: named_quorum(&name)?,
            ..ReadOptions::default()
        };
        Ok((address(bucket, key)?, options))
    }
}

impl TryFrom<generated::TouchRequest> for (Address, ReadOptions) {
    type Error = Problem;

    fn try_from(request: generated::TouchRequest) -> Result<(Address, ReadOptions), Problem> {
        let generated::TouchRequest { bucket, key, r, pr, w, ttl_ms, quorum: name } = request;
        let (address, options): Self =
            generated::GetRequest { bucket, key, r, pr, quorum: name }.try_into()?;
        let touch = lifetime::checked(ttl_ms.map_or(Lifetime::OfBucket, Lifetime::ForMs))?;
        let (w, purpose) = (quorum("w", w)?, Purpose::Change);
        Ok((address, ReadOptions { touch: Some(touch), w, purpose, ..options }))
    }
}

impl TryFrom<generated::PutRequest> for Write {
    type Error = Problem;

    fn try_from(request: generated::PutRequest) -> Result<Write, Problem> {
        use generated::put_request::Lifetime as Given;
        let generated::PutRequest { bucket, key, value, content_type, meta, blind, .. } = request;
        let (w, dw, pw) = (request.w, request.dw, request.pw);
        let lifetime = lifetime::checked(match request.lifetime {
            None | Some(Given::NoExpiry(false)) => Lifetime::OfBucket,
            Some(Given::NoExpiry(true)) => Lifetime::Unlimited,
            Some(Given::TtlMs(ms)) => Lifetime::ForMs(ms),
            Some(Given::ExpiresMs(ms)) => Lifetime::UntilMs(ms),
        })?;
        Ok(Write {
            address: address(bucket, key)?,
            value: Some(NewValue { bytes: value, content_type, meta, lifetime }),
            context: context(&request.context)?,
            blind,
            id: write_id(&request.put_id, &request.retry_of)?,
            condition: None,
            if_tag: request.if_tag.as_deref().map(parse_tag).transpose()?,
            options: write_options(w, dw, pw, &request.quorum)?,
        })
    }
}

impl TryFrom<generated::DeleteRequest> for Write {
    type Error = Problem;

    fn try_from(request: generated::DeleteRequest) -> Result<Write, Problem> {
        let generated::DeleteRequest { bucket, key, w, dw, pw, .. } = request;
        Ok(Write {
            address: address(bucket, key)?,
            value: None,
            context: context(&request.context)?,
            blind: false,
            id: write_id(&request.put_id, &request.retry_of)?,
            condition: None,
            if_tag: request.if_tag.as_deref().map(parse_tag).transpose()?,
            options: write_options(w, dw, pw, &request.quorum)?,
        })
    }
}

impl TryFrom<generated::ChangeMapRequest> for Change {
    type Error = Problem;

    fn try_from(request: generated::ChangeMapRequest) -> Result<Change, Problem> {
        let generated::ChangeMapRequest { bucket, key, edits, id, context, w, dw, pw, .. } =
            request;
        let id = Some(&id[..]).filter(|id| !id.is_empty());
        Ok(Change {
            address: address(bucket, key)?,
            edits: edits.into_iter().map(edit).collect::<Result<_, _>>()?,
            id: Id::of(id, request.unless_busy, request.without_id)?,
            context: map_context(&context)?,
            lifetime: map_lifetime(request.lifetime)?,
            options: write_options(w, dw, pw, &request.quorum)?,
        })
    }
}

impl TryFrom<generated::ChangeCounterRequest> for Change {
    type Error = Problem;

    fn try_from(request: generated::ChangeCounterRequest) -> Result<Change, Problem> {
        Ok(Change {
            address: address(request.bucket, request.key)?,
            edits: counter::edits(request.reset, request.add)?,
            id: Id::Without,
            context: map_context(&request.context)?,
            lifetime: map_lifetime(request.lifetime)?,
            options: write_options(request.w, request.dw, request.pw, &request.quorum)?,
        })
    }
}

fn map_context(text: &str) -> Result<Option<MapContext>, Problem> {
    (!text.is_empty()).then(|| map::parse_context(text)).transpose()
}

fn map_lifetime(given: Option<generated::MapLifetime>) -> Result<MapLifetime, Problem> {
    use generated::map_lifetime::Kind;
    let (lifetime, is_window) = match given.and_then(|given| given.kind) {
        None | Some(Kind::NoExpiry(false)) => (Lifetime::OfBucket, false),
        Some(Kind::NoExpiry(true)) => (Lifetime::Unlimited, false),
        Some(Kind::BucketWindow(is_window)) => (Lifetime::OfBucket, is_window),
        Some(Kind::TtlMs(ms)) => (Lifetime::ForMs(ms), false),
        Some(Kind::WindowMs(ms)) => (Lifetime::ForMs(ms), true),
    };
    Ok(MapLifetime { lifetime: lifetime::checked(lifetime)?, is_window })
}

fn edit(generated::MapEdit { field, op }: generated::MapEdit) -> Result<Edit, Problem> {
    use generated::map_edit::Op;
    match op {
        Some(Op::Insert(true)) => Ok(Edit::Assign(field, Bytes::new())),
        Some(Op::Assign(value)) => Ok(Edit::Assign(field, value)),
        Some(Op::Increment(amount)) => Ok(Edit::Increment(field, amount)),
        Some(Op::Remove(true)) => Ok(Edit::Remove(field)),
        Some(Op::Clear(true)) if field.is_empty() => Ok(Edit::Clear),
        Some(Op::Clear(true)) => Err(Problem::invalid(format!(
            "clear removes all fields: give it no field, or use remove for {field:?}"
        ))),
        _ => Err(Problem::invalid(format!(
            "the edit of {field:?} does nothing: set insert, assign, increment, remove or clear"
        ))),
    }
}

pub(super) fn map_reply(map: Map, fetched: &Fetched, next_id: ChangeId) -> generated::MapReply {
    let expiry = Expiry::of(fetched);
    let field = |(name, field): (String, Field)| {
        (name, generated::MapField { quantity: field.quantity(), values: field.values })
    };
    generated::MapReply {
        context: map.context.to_string(),
        fields: map.fields.into_iter().map(field).collect(),
        next_id: map::uuid(next_id),
        home_replicas: Some(fetched.homes.into()),
        ttl_ms: expiry.map(|it| it.ttl_ms),
        expires_ms: expiry.map(|it| it.expires_ms),
    }
}

pub(super) fn counter_reply(fetched: &Fetched) -> Result<generated::CounterReply, Problem> {
    let (map, expiry) = (fetched.map()?, Expiry::of(fetched));
    Ok(generated::CounterReply {
        value: map.count(),
        home_replicas: Some(fetched.homes.into()),
        context: map.context.to_string(),
        ttl_ms: expiry.map(|it| it.ttl_ms),
        expires_ms: expiry.map(|it| it.expires_ms),
    })
}

impl From<Stored> for generated::ChangeCounterReply {
    fn from(stored: Stored) -> generated::ChangeCounterReply {
        generated::ChangeCounterReply {
            value: stored.count(),
            replicas: stored.replicas.into(),
            home_replicas: stored.homes.into(),
            durable: stored.durable.into(),
            expires_ms: stored.expires_ms,
        }
    }
}

impl From<Stored> for generated::ChangeMapReply {
    fn from(stored: Stored) -> generated::ChangeMapReply {
        let quantities = stored.quantities.into_iter();
        generated::ChangeMapReply {
            id: map::uuid(stored.put_id),
            quantities: quantities.filter_map(|(name, number)| Some((name, number?))).collect(),
            replicas: stored.replicas.into(),
            home_replicas: stored.homes.into(),
            durable: stored.durable.into(),
            expires_ms: stored.expires_ms,
        }
    }
}

fn write_options(
    w: Option<u32>,
    dw: Option<u32>,
    pw: Option<u32>,
    name: &str,
) -> Result<WriteOptions, Problem> {
    let (w, dw, pw) = (quorum("w", w)?, quorum("dw", dw)?, quorum("pw", pw)?);
    Ok(WriteOptions { w, dw, pw, quorum: named_quorum(name)?, timeout: None, times: None })
}

impl TryFrom<generated::Operation> for Operation {
    type Error = Problem;

    fn try_from(operation: generated::Operation) -> Result<Operation, Problem> {
        use generated::operation::Operation as Op;
        match operation.operation {
            Some(Op::Get(get)) => {
                let (address, options) = get.try_into()?;
                Ok(Operation::Get(address, options))
            }
            Some(Op::Touch(touch)) => {
                let (address, options) = touch.try_into()?;
                Ok(Operation::Get(address, options))
            }
            Some(Op::Put(put)) => Ok(Operation::Write(Box::new(put.try_into()?))),
            Some(Op::Delete(delete)) => Ok(Operation::Write(Box::new(delete.try_into()?))),
            None => Err(Problem::invalid("the operation is empty: set get, put, delete or touch")),
        }
    }
}

impl From<Fetched> for generated::GetReply {
    fn from(fetched: Fetched) -> generated::GetReply {
        let (expiry, fields) = (Expiry::of(&fetched), fields_of(&fetched).into_iter().flatten());
        generated::GetReply {
            ttl_ms: expiry.map(|it| it.ttl_ms),
            expires_ms: expiry.map(|it| it.expires_ms),
            quantities: fields.filter_map(|(name, it)| Some((name, it.quantity()?))).collect(),
            context: fetched.context.to_string(),
            tag: fetched.tag().to_string(),
            concurrent_delete: fetched.concurrent_delete,
            replicas: fetched.replicas.into(),
            home_replicas: fetched.homes.into(),
            siblings: fetched.siblings.into_iter().map(generated::Sibling::from).collect(),
        }
    }
}

impl From<Sibling> for generated::Sibling {
    fn from(sibling: Sibling) -> generated::Sibling {
        let increment = sibling.element.as_ref().filter(|element| element.value.is_none());
        generated::Sibling {
            amount: increment.map(|element| element.amount),
            field: sibling.element.map(|element| element.field),
            ttl_ms: sibling.ttl.map(millis),
            expires_ms: sibling.expires_ms,
            time_ms: sibling.time.wall_ms(),
            put_id: sibling.put_id.to_string(),
            value: sibling.value,
            content_type: sibling.content_type,
            meta: sibling.meta,
            dot: sibling.dot,
        }
    }
}

impl From<Written> for generated::WriteReply {
    fn from(Written { stored, replaced, tag }: Written) -> generated::WriteReply {
        generated::WriteReply {
            context: stored.context.to_string(),
            put_id: stored.put_id.to_string(),
            tag: tag.to_string(),
            dot: stored.dot,
            replaced: replaced.and_then(|count| u32::try_from(count).ok()),
            replicas: stored.replicas.into(),
            home_replicas: stored.homes.into(),
            durable: stored.durable.into(),
            possible_duplicate: stored.possible_duplicate,
        }
    }
}

impl From<Problem> for generated::Error {
    fn from(problem: Problem) -> generated::Error {
        let header = |name: HeaderName| {
            let header = problem.headers.iter().find(|(other, _)| *other == name);
            let text = header.and_then(|(_, value)| value.to_str().ok());
            text.unwrap_or_default().to_owned()
        };
        let outcome = match problem.outcome {
            Outcome::NotDone => generated::Outcome::NotDone,
            Outcome::Unknown => generated::Outcome::Unknown,
        };
        // A long context is missing from the headers.
        let context = problem.more.as_ref().and_then(|more| more["context"].as_str());
        generated::Error {
            code: problem.code.to_owned(),
            outcome: outcome.into(),
            put_id: header(IDEMPOTENCY_KEY),
            context: context.unwrap_or_default().to_owned(),
            detail: problem.detail,
            advice: problem.advice.to_owned(),
        }
    }
}

/// The code of gRPC that comes closest to the status of the HTTP interface.
fn code(status: StatusCode) -> Code {
    match status.as_u16() {
        400 | 413 => Code::InvalidArgument,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::NotFound,
        408 | 504 => Code::DeadlineExceeded,
        409 | 412 | 428 => Code::FailedPrecondition,
        501 => Code::Unimplemented,
        502 | 503 => Code::Unavailable,
        _ => Code::Internal,
    }
}

/// Clients refuse an answer whose metadata exceeds 8 KiB, with the message of the error.
const ERROR_CONTEXT_BYTES_MAX: usize = 6 * 1024;

impl From<Problem> for Status {
    fn from(problem: Problem) -> Status {
        let outcome = match problem.outcome {
            Outcome::NotDone => "not_done",
            Outcome::Unknown => "unknown",
        };
        let message = format!("{}. {}", problem.detail, problem.advice);
        let mut headers = axum::http::HeaderMap::new();
        headers.insert(CODE, HeaderValue::from_static(problem.code));
        headers.insert(OUTCOME, HeaderValue::from_static(outcome));
        // These two belong to HTTP.
        let more = problem.headers.into_iter();
        headers.extend(more.filter(|(name, _)| ![RETRY_AFTER, WWW_AUTHENTICATE].contains(name)));
        // HTTP has the context of a map only in the body, which an error of gRPC lacks.
        let context = problem.more.as_ref().and_then(|more| more["context"].as_str());
        let context = context.filter(|text| text.len() <= ERROR_CONTEXT_BYTES_MAX);
        if let Some(context) = context.and_then(|text| HeaderValue::from_str(text).ok()) {
            headers.insert(crate::headers::CONTEXT, context);
        }
        Status::with_metadata(code(problem.status), message, MetadataMap::from_headers(headers))
    }
}
