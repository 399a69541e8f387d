//! `POST /v1/batch`: a [batch](crate::kv::batch) as lines of JSON.
//!
//! Each line of the request is an operation, and each line of the answer the result of one, in the
//! same order.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, EXPECT};
use axum::http::request::Parts;
use axum::response::IntoResponse;
use bytes::{Bytes, BytesMut};
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use dynkv_client::proto::{DEFAULT_BUCKET, Lifetime, VALUE_BYTES_MAX, check_bucket_name};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::{Number, Value, json};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::access::Caller;
use crate::address::{Address, Query};
use crate::gateway::Inner;
use crate::headers::{self, CONTEXT, Condition, WriteId};
use crate::json;
use crate::kv::batch::{self, Ended, Operation};
use crate::kv::lifetime;
use crate::kv::list::NDJSON;
use crate::kv::quorum;
use crate::kv::read::{Purpose, ReadOptions};
use crate::kv::write::{NewValue, Write, WriteOptions};
use crate::limits::{BODY_TIME, Budget, held};
use crate::problem::{Answer, Problem};

/// The longest line: a value in Base64, its key, and a long context.
const LINE_BYTES_MAX: usize = VALUE_BYTES_MAX as usize / 3 * 4 + 1024 * 1024;

/// An unfinished line counts against the budget in steps of this length, except for the first.
const STEP_BYTES: usize = 64 * 1024;

/// One line of a batch. Unknown members are refused, because ignoring them could lose data.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    op: Option<Op>,
    bucket: Option<String>,
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(default)]
    content_type: String,
    #[serde(default)]
    meta: BTreeMap<String, String>,
    context: Option<String>,
    #[serde(default)]
    blind: bool,
    put_id: Option<String>,
    idempotency_key: Option<String>,
    ttl: Option<Value>,
    expires_ms: Option<Number>,
    if_tag: Option<String>,
    touch: Option<Value>,
    r: Option<u8>,
    pr: Option<u8>,
    w: Option<u8>,
    dw: Option<u8>,
    pw: Option<u8>,
    quorum: Option<String>,
    timeout_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Get,
    Put,
    Delete,
}

/// Reads one operation.
fn parse(line: &[u8]) -> Result<Operation, Problem> {
    let line: Line = json::parse(line, "the line is no operation")?;
    let bucket = line.bucket.unwrap_or_else(|| DEFAULT_BUCKET.to_owned());
    check_bucket_name(&bucket).map_err(|error| Problem::invalid(error.to_string()))?;
    let hex = |text: &[u8]| HEXLOWER_PERMISSIVE.decode(text);
    let key = json::bytes_of(("key", line.key), ("key_hex", line.key_hex), hex);
    let key = key
        .map_err(Problem::invalid)?
        .ok_or_else(|| Problem::invalid("the operation has no key"))?;
    let address = Address { bucket, key: key.into() };
    let base64 = |text: &[u8]| BASE64.decode(text);
    let value = json::bytes_of(("value", line.value), ("value_base64", line.value_base64), base64);
    let value = value.map_err(Problem::invalid)?.map(Bytes::from);
    let timeout = line.timeout_ms.map(|ms| Duration::from_millis(ms.clamp(1, 60_000)));
    let quorum = line.quorum.as_deref().map(quorum::parse).transpose()?;
    let op = line.op.ok_or_else(|| {
        Problem::invalid("the operation has no op: write \"op\": \"get\", \"put\" or \"delete\"")
    })?;
    let ttl = line.ttl.as_ref().map(json::plain_text);
    let expires_ms = line.expires_ms.as_ref().map(Number::to_string);
    let lifetime = lifetime::parse(ttl.as_deref(), None, expires_ms.as_deref())?;
    if op != Op::Put && lifetime != Lifetime::OfBucket {
        return Err(Problem::invalid("only a put has ttl or expires_ms"));
    }
    if op != Op::Get && line.touch.is_some() {
        return Err(Problem::invalid("only a get has touch"));
    }
    let value = match (op, value) {
        (Op::Get, None) if line.if_tag.is_some() => {
            return Err(Problem::invalid("only a put or a delete has if_tag"));
        }
        (Op::Get, None) => {
            let touch = line.touch.as_ref().map(json::plain_text);
            let touch = touch.map(|text| lifetime::time_or_bucket("touch", &text)).transpose()?;
            let (r, pr, w) = (line.r, line.pr, line.w);
            let options = ReadOptions { r, pr, quorum, timeout, touch, w, ..Default::default() };
            return Ok(Operation::Get(address, options));
        }
        (Op::Put, None) => return Err(Problem::invalid("the put has no value")),
        (Op::Delete, None) => None,
        (Op::Put, Some(bytes)) => {
            Some(NewValue { bytes, content_type: line.content_type, meta: line.meta, lifetime })
        }
        (_, Some(_)) => return Err(Problem::invalid("only a put has a value")),
    };
    let id = match (line.idempotency_key, line.put_id) {
        (None, None) => None,
        (Some(id), None) => Some(WriteId::Repeated(headers::parse_id(&id)?)),
        (None, Some(id)) => Some(WriteId::First(headers::parse_id(&id)?)),
        (Some(_), Some(_)) => {
            return Err(Problem::invalid("give either put_id or idempotency_key"));
        }
    };
    Ok(Operation::Write(Box::new(Write {
        address,
        value,
        context: line.context.as_deref().map(headers::parse_context).transpose()?,
        blind: line.blind,
        id,
        condition: None,
        if_tag: line.if_tag.as_deref().map(headers::parse_tag).transpose()?,
        options: WriteOptions { w: line.w, dw: line.dw, pw: line.pw, quorum, timeout, times: None },
    })))
}

/// The result of an operation as a line. One that could not be read has no key.
fn line(ended: Ended) -> Bytes {
    let line = |json: Value| Bytes::from(format!("{json}\n"));
    let error = |problem: Problem| json!({"error": problem.to_json()});
    match ended {
        Ended::Fetched(Address { bucket, key }, fetched, part) => {
            held(line(json::fetched(&bucket, &key, &fetched)), part)
        }
        Ended::Written(address, written) => line(json!(written.to_json(&address))),
        Ended::Failed(Some(Address { bucket, key }), problem) => {
            line(json::of_key(&bucket, &key, error(problem)))
        }
        Ended::Failed(None, problem) => line(error(problem)),
    }
}

fn is_blank(line: &[u8]) -> bool {
    json::without_mark(line).trim_ascii().is_empty()
}

/// The lines of a request's body.
struct Lines {
    body: BodyDataStream,
    budget: Budget,
    buffer: BytesMut,
    /// The memory of the unfinished line, each of [`STEP_BYTES`].
    steps: Vec<OwnedSemaphorePermit>,
    /// How much of the buffer contains no line break.
    searched: usize,
    /// Whether the rest of a refused line is being discarded.
    skips: bool,
    is_ended: bool,
}

impl Lines {
    fn new(body: Body, budget: Budget) -> Lines {
        Lines {
            body: body.into_data_stream(),
            budget,
            buffer: BytesMut::new(),
            steps: Vec::new(),
            searched: 0,
            skips: false,
            is_ended: false,
        }
    }

    /// The next line that is not empty; `None` after the last one.
    async fn next(&mut self) -> Option<Result<Bytes, Problem>> {
        loop {
            if let Some(at) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
                let line = self.take(self.searched + at + 1);
                if std::mem::take(&mut self.skips) || is_blank(&line) {
                    continue;
                }
                return Some(Ok(line));
            }
            self.searched = self.buffer.len();
            if self.skips {
                self.take(self.buffer.len());
            } else if let Err(problem) = self.count_line().await {
                self.take(self.buffer.len());
                self.skips = true;
                return Some(Err(problem));
            }
            if self.is_ended {
                let line = self.take(self.buffer.len());
                return (!is_blank(&line)).then_some(Ok(line));
            }
            if let Err(problem) = self.receive().await {
                return Some(Err(problem));
            }
        }
    }

    /// Removes the first bytes of the buffer, and frees the memory that they have needed.
    fn take(&mut self, length: usize) -> Bytes {
        let line = self.buffer.split_to(length).freeze();
        self.searched = 0;
        if !std::mem::take(&mut self.steps).is_empty() {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        line
    }

    /// Checks the length of the unfinished line, and waits for its memory.
    async fn count_line(&mut self) -> Result<(), Problem> {
        if self.buffer.len() > LINE_BYTES_MAX {
            let detail = format!("the line is longer than {LINE_BYTES_MAX} bytes");
            let status = StatusCode::PAYLOAD_TOO_LARGE;
            return Err(Problem::new(status, "too_large", detail, "Store less."));
        }
        while self.steps.len() < self.buffer.len() / STEP_BYTES {
            self.steps.push(self.budget.reserve(STEP_BYTES).await?);
        }
        Ok(())
    }

    /// Adds the next part of the body to the buffer.
    async fn receive(&mut self) -> Result<(), Problem> {
        let reason = match timeout(BODY_TIME, self.body.next()).await {
            Ok(Some(Ok(chunk))) => {
                self.buffer.extend_from_slice(&chunk);
                return Ok(());
            }
            Ok(None) => {
                self.is_ended = true;
                return Ok(());
            }
            Ok(Some(Err(error))) => error.to_string(),
            Err(_) => format!("nothing came for {} s", BODY_TIME.as_secs()),
        };
        self.is_ended = true;
        self.take(self.buffer.len());
        Err(Problem::invalid(format!("the batch has no end: {reason}")))
    }
}

pub(crate) async fn batch(
    gateway: Arc<Inner>,
    caller: Caller,
    request: &Parts,
    body: Body,
) -> Answer {
    Query::parse(&request.uri, &[])?;
    if request.headers.contains_key(CONTEXT) || Condition::of(&request.headers)?.is_some() {
        return Err(Problem::invalid(
            "a batch takes no context or condition as a header: give each operation its \"context\"",
        ));
    }
    let mut lines = Lines::new(body, gateway.budget.clone());
    if request.headers.contains_key(EXPECT) {
        // Only a read before the answer sends `100 Continue`, for which curl waits a second.
        lines.receive().await?;
    }
    let operations = stream::unfold(Some((lines, true)), |state| async {
        let (mut lines, is_first) = state?;
        let line = lines.next().await?;
        let first = line.as_ref().ok().filter(|_| is_first);
        Some(match first.and_then(|line| json::other_format(line)) {
            Some(why) => (Err(Problem::invalid(format!("the batch is not read: {why}"))), None),
            None => (line.and_then(|line| parse(&line)), Some((lines, false))),
        })
    });
    let purpose = Purpose::of(&request.headers);
    let operations = operations.map(move |mut operation| {
        if let Ok(Operation::Get(_, options)) = &mut operation {
            options.purpose = purpose;
        }
        operation
    });
    let times = crate::late::times(&request.headers)?;
    let results = batch::run(gateway, caller, operations.boxed(), times, None);
    let results = results.map(|ended| Ok::<_, Infallible>(line(ended)));
    Ok(([(CONTENT_TYPE, NDJSON)], Body::from_stream(results)).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_read() {
        let Ok(Operation::Write(put)) =
            parse(br#"{"op":"put","bucket":"b","key_hex":"ff","value_base64":"/wAB","w":1}"#)
        else {
            panic!("not a put");
        };
        assert_eq!((&put.address.bucket[..], &put.address.key[..]), ("b", &[0xff][..]));
        assert_eq!((put.value.unwrap().bytes, put.options.w), (vec![0xff, 0, 1].into(), Some(1)));
        let Ok(Operation::Get(address, _)) = parse(br#"{"op":"get","key":"k"}"#) else {
            panic!("not a get");
        };
        assert_eq!(address, Address { bucket: "default".into(), key: "k".into() });
    }

    #[test]
    fn wrong_operations_are_refused() {
        for (line, expected) in [
            ("", "EOF"),
            ("{}", "no key"),
            (r#"{"key":"k"}"#, "no op"),
            (r#"{"op":"get","key":"k","colour":1}"#, "colour"),
            (r#"{"op":"put","key":"k"}"#, "no value"),
            (r#"{"op":"get","key":"k","value":"v"}"#, "only a put"),
            (r#"{"op":"put","key":"k","key_hex":"00","value":""}"#, "two keys"),
            (r#"{"op":"put","key":"k","value_base64":"x"}"#, "value_base64"),
            (r#"{"op":"put","key":"k","value":"","context":"x"}"#, "context"),
            (r#"{"op":"delete","key":"k","ttl":"1s"}"#, "only a put"),
            (r#"{"op":"put","key":"k","value":"","ttl":0}"#, "1ms"),
            (r#"{"op":"put","key":"k","value":"","if_tag":"x"}"#, "if_tag"),
            (r#"{"op":"get","key":"k","if_tag":"x"}"#, "if_tag"),
            (r#"{"op":"get","bucket":"a/b","key":"k"}"#, "a/b"),
        ] {
            let problem = parse(line.as_bytes()).unwrap_err();
            assert!(problem.detail.contains(expected), "{line}: {}", problem.detail);
        }
    }

    #[test]
    fn excess_members_are_refused_before_parsing() {
        let members = "\"a\":\"\",".repeat(100_000);
        let problem = parse(format!("{{\"meta\":{{{members}").as_bytes()).unwrap_err();
        assert!(problem.code == "too_large" && problem.advice.contains("metadata"), "{problem:?}");
        let commas = ",".repeat(100_000);
        let line = format!(r#"{{"op":"put","key":"k","value":"\"{commas}"}}"#);
        assert!(parse(line.as_bytes()).is_ok());
    }

    /// The lines of these chunks, or the codes of their problems.
    async fn lines_of(chunks: Vec<String>, budget: &Budget) -> Vec<String> {
        let body = Body::from_stream(stream::iter(chunks).map(Ok::<_, Infallible>));
        let mut lines = Lines::new(body, budget.clone());
        let mut seen = Vec::new();
        while let Some(line) = lines.next().await {
            let line = line.map(|line| String::from_utf8_lossy(line.trim_ascii()).into_owned());
            seen.push(line.unwrap_or_else(|problem| problem.code.to_owned()));
            assert_eq!(budget.used(), 0);
        }
        seen
    }

    #[tokio::test(start_paused = true)]
    async fn lines_are_split_and_bounded() {
        let long = "x".repeat(LINE_BYTES_MAX / 2 + 1);
        let chunks = ["a", "b\n\n", "\r\nc\nd", "", "e", "\n", &long, &long, "y\nlast"];
        let seen = lines_of(chunks.map(String::from).into(), &Budget::new(64 << 20)).await;
        assert_eq!(seen, ["ab", "c", "de", "too_large", "last"]);
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_lines_need_memory() {
        let half = "x".repeat(600_000);
        let chunks = [&half, "\n", &half, &half, "\nlast"];
        let seen = lines_of(chunks.map(String::from).into(), &Budget::new(1 << 20)).await;
        assert!(seen == [&half, "overloaded", "last"]);
    }
}
