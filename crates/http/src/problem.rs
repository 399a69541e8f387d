//! Errors as `application/problem+json` (RFC 9457).
//!
//! Most codes stand for a [`FailureCode`] of a node. The gateway adds the following ones. Each has
//! its meaning, and then a sentence on what to do. `docs/reference/errors.md` is generated from
//! this list.
//!
//! - `absent`: The key has no value: it was never written, was deleted or has expired. To write the
//!   key, put a value with the context of this answer.
//! - `bug`: A bug in the gateway ended an operation of a batch. A write may have taken effect.
//!   Report the log of the gateway.
//! - `connect`: The gateway could not connect to any node that can answer. Check that the nodes
//!   run, then try again.
//! - `context_required`: The bucket has `require_context`, and the write has no context. Read the
//!   key, and send its context with the write.
//! - `damaged`: All nodes that answered sent a value that does not match its checksum. Run `dyn
//!   verify`, which repairs damaged records from other replicas.
//! - `encoding`: The body has an encoding such as gzip, which the gateway neither decodes nor
//!   stores. Send the plain body, or name its format in `Content-Type`.
//! - `foreign_site`: The request comes from a web page, or names a host, that the gateway does not
//!   trust. Name the page's origin in `--cors-origin`, or a proxy in `dyn dev --allow-origin`.
//! - `method`: The path does not support the request's method. Use a method from the header
//!   `Allow`.
//! - `needs_tls`: The request was plain HTTP, but the port speaks only HTTPS. Use `https://`.
//! - `no_path`: The gateway has no such path. Ask `GET /` for the list of paths.
//! - `no_reports`: The gateway is part of a program that has not enabled reports about the cluster.
//!   Use the gateway of `dyn`, or set `Options::report` in that program.
//! - `not_possible`: `dyn dev` cannot carry out this action on its nodes. Ask `GET /v1/dev` for the
//!   state of the nodes.
//! - `refused`: The state of the cluster does not allow this report now. Try again when the cause
//!   in the message has passed.
//! - `unauthenticated`: The request has no credentials, or they are invalid, expired or revoked.
//!   Send a token of `dyn cert token`, or connect with a certificate of `dyn cert client`.

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse;
use dynkv_client::proto::{FailureCode, Outcome};
use dynkv_client::{Context, Error};
use serde_json::{Value, json};

use crate::headers::{CONTEXT, IDEMPOTENCY_KEY, context_value};
use crate::json::merged;

/// Why a request failed, whether it may have taken effect, and what to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    /// The reason, for programs.
    pub(crate) code: &'static str,
    pub(crate) outcome: Outcome,
    /// The reason, for people.
    pub(crate) detail: String,
    /// The next step, for people.
    pub(crate) advice: &'static str,
    /// Further members of the JSON object.
    pub(crate) more: Option<Box<Value>>,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
}

/// The result of a handler: its response, or the reason for its failure.
pub(crate) type Answer = Result<Response<Body>, Problem>;

impl Problem {
    /// A request that was certainly not done.
    pub(crate) fn new(
        status: StatusCode,
        code: &'static str,
        detail: impl Into<String>,
        advice: &'static str,
    ) -> Problem {
        let (outcome, detail) = (Outcome::NotDone, detail.into());
        Problem { status, code, outcome, detail, advice, more: None, headers: Vec::new() }
    }

    /// The request itself is wrong.
    pub(crate) fn invalid(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "invalid", detail, "Correct the request.")
    }

    /// The condition of a request does not hold.
    pub(crate) fn condition_failed() -> Problem {
        let (status, code, advice) = of_code(FailureCode::Condition);
        Problem::new(status, code, "the key has another value than the condition demands", advice)
    }

    /// A write without a context, in a bucket with `require_context`.
    pub(crate) fn context_required(bucket: &str, advice: &'static str) -> Problem {
        let detail = format!("the bucket '{bucket}' requires a context");
        Problem::new(StatusCode::PRECONDITION_REQUIRED, "context_required", detail, advice)
    }

    /// This problem in the read that precedes a write.
    pub(crate) fn before_write(mut self) -> Problem {
        self.detail =
            format!("nothing was changed, because reading the key failed: {}", self.detail);
        self
    }

    /// There is too much to do now.
    pub(crate) fn overloaded(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", detail, AFTER_A_PAUSE)
    }

    /// This problem after an earlier attempt of the same write: that one may have been carried out.
    pub(crate) fn after_unknown(mut self) -> Problem {
        self.outcome = Outcome::Unknown;
        // Repeating a wrong request does not help.
        if self.status.is_server_error() {
            self.advice = REPEAT_UNKNOWN;
        }
        self
    }

    pub(crate) fn with(mut self, more: Value) -> Problem {
        self.more = Some(Box::new(match self.more {
            None => more,
            Some(before) => merged(*before, more),
        }));
        self
    }

    /// Adds a header, unless its value cannot be one.
    pub(crate) fn header(mut self, name: HeaderName, value: &str) -> Problem {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.push((name, value));
        }
        self
    }

    /// Adds a context as a header, if it is not too long for one.
    pub(crate) fn context(mut self, context: &Context) -> Problem {
        self.headers.extend(context_value(context).map(|value| (CONTEXT, value)));
        self
    }

    pub(crate) fn to_json(&self) -> Value {
        let object = json!({
            "title": self.status.canonical_reason().unwrap_or("Error"),
            "status": self.status.as_u16(),
            "code": self.code,
            "outcome": match self.outcome {
                Outcome::NotDone => "not_done",
                Outcome::Unknown => "unknown",
            },
            "detail": self.detail,
            "advice": self.advice,
        });
        match &self.more {
            None => object,
            Some(more) => merged(object, Value::clone(more)),
        }
    }
}

const AFTER_A_PAUSE: &str = "Repeat the request after a pause.";
const SEE_STATUS: &str = "Look at /v1/status, then repeat the request.";
const REPEAT_UNKNOWN: &str = "Repeat the request with the Idempotency-Key and the Dynkv-Context of this answer: \
     it takes effect once. Or read the key.";

/// Status, code and advice for each reason for which nodes refuse a request.
fn of_code(code: FailureCode) -> (StatusCode, &'static str, &'static str) {
    use StatusCode as S;
    const READ_AGAIN: &str = "Read the key, and use the new context.";
    match code {
        FailureCode::Invalid => (S::BAD_REQUEST, "invalid", "Correct the request."),
        FailureCode::TooLarge => (
            S::PAYLOAD_TOO_LARGE,
            "too_large",
            "Store less. A bucket can allow longer keys and values.",
        ),
        FailureCode::Context => (S::BAD_REQUEST, "context", READ_AGAIN),
        FailureCode::SiblingLimit => (
            S::CONFLICT,
            "sibling_limit",
            "Read the key, merge its values, and put the result with the context.",
        ),
        FailureCode::Forbidden => {
            (S::FORBIDDEN, "forbidden", "Use credentials with a role that allows it.")
        }
        FailureCode::NotServing => (S::SERVICE_UNAVAILABLE, "not_serving", SEE_STATUS),
        FailureCode::NotHome => (S::SERVICE_UNAVAILABLE, "not_home", AFTER_A_PAUSE),
        FailureCode::Stale => (S::SERVICE_UNAVAILABLE, "stale", AFTER_A_PAUSE),
        FailureCode::Quorum => (S::SERVICE_UNAVAILABLE, "quorum", SEE_STATUS),
        FailureCode::Timeout => (S::GATEWAY_TIMEOUT, "timeout", SEE_STATUS),
        FailureCode::Overloaded => (S::SERVICE_UNAVAILABLE, "overloaded", AFTER_A_PAUSE),
        FailureCode::Storage => (S::SERVICE_UNAVAILABLE, "storage", SEE_STATUS),
        FailureCode::UnknownKind => {
            (S::NOT_IMPLEMENTED, "unknown_kind", "Upgrade all nodes to one version.")
        }
        FailureCode::NoAnswer => (S::BAD_GATEWAY, "no_answer", AFTER_A_PAUSE),
        FailureCode::HintsFull => (S::SERVICE_UNAVAILABLE, "hints_full", SEE_STATUS),
        FailureCode::Behind => (S::SERVICE_UNAVAILABLE, "behind", AFTER_A_PAUSE),
        FailureCode::HistoryMoved => (S::CONFLICT, "history_moved", "Repeat the request."),
        FailureCode::Founded => (S::CONFLICT, "founded", SEE_STATUS),
        FailureCode::Condition => {
            (S::PRECONDITION_FAILED, "condition_failed", "Read the key, and decide again.")
        }
        FailureCode::ChangeTime => {
            (S::CONFLICT, "change_time", "Read the map, and use its next_id for a new change.")
        }
        FailureCode::MapFull => (S::CONFLICT, "map_full", "Remove fields, or use several keys."),
        FailureCode::MapBusy => {
            (S::CONFLICT, "map_busy", "Send the change once, with without_id in place of its id.")
        }
        FailureCode::Overflow => (S::CONFLICT, "overflow", "Assign or remove the field."),
        FailureCode::Quota => (S::CONFLICT, "quota", "Repeat it when the bucket has room."),
        FailureCode::Late => {
            (S::SERVICE_UNAVAILABLE, "late", "Repeat the request with a new Attempt-Deadline.")
        }
        _ => (S::BAD_GATEWAY, "other", SEE_STATUS),
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let detail = error.to_string();
        match &error {
            Error::NotDone { code, .. } => {
                let (status, code, advice) = of_code(*code);
                Problem::new(status, code, detail, advice)
            }
            Error::Unknown { code, put_id, message, .. } => {
                let problem = match code {
                    Some(FailureCode::Invalid) => Problem::invalid(message),
                    _ => {
                        let code = code.map_or("no_answer", |code| of_code(code).1);
                        Problem::new(StatusCode::GATEWAY_TIMEOUT, code, detail, SEE_STATUS)
                    }
                };
                let problem = problem.after_unknown();
                match put_id {
                    None => problem,
                    Some(id) => problem
                        .with(json!({"idempotency_key": id.to_string()}))
                        .header(IDEMPOTENCY_KEY, &id.to_string()),
                }
            }
            Error::Damaged { .. } => {
                Problem::new(StatusCode::BAD_GATEWAY, "damaged", detail, SEE_STATUS)
            }
            // No connection, or an error of a newer client.
            _ => Problem::new(StatusCode::BAD_GATEWAY, "connect", detail, SEE_STATUS),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::from(format!("{}\n", self.to_json())));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if self.advice == AFTER_A_PAUSE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        headers.extend(self.headers);
        response
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::PutId;

    use super::*;

    #[test]
    fn unknown_puts_can_be_repeated() {
        let error = Error::Unknown {
            code: Some(FailureCode::Timeout),
            node: None,
            put_id: Some(PutId(7)),
            message: "late".into(),
        };
        let problem = Problem::from(error);
        let json = problem.to_json();
        assert_eq!((&json["outcome"], &json["code"]), (&"unknown".into(), &"timeout".into()));
        assert_eq!(json["idempotency_key"], "00000000000000000000000000000007");
        assert_eq!(problem.headers[0].0, IDEMPOTENCY_KEY);
        assert!(problem.advice.contains("Idempotency-Key"));
    }

    #[test]
    fn refusals_are_not_done() {
        let error =
            Error::NotDone { code: FailureCode::Quorum, node: None, message: "2 of 3".into() };
        let problem = Problem::from(error);
        assert_eq!(problem.status, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(problem.to_json()["outcome"], "not_done");
        let after = problem.after_unknown();
        assert_eq!(after.to_json()["outcome"], "unknown");
    }
}
