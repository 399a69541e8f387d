//! The gRPC interface, on the port of the HTTP interface.

mod codec;
mod convert;
mod health;
mod store;
mod watch;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, HeaderMap};
use axum::http::{HeaderValue, Response, StatusCode};
use axum::routing::post_service;
use dynkv_client::proto::{Outcome, VALUE_BYTES_MAX};
use futures_util::{Stream, StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tonic_health::pb::health_server::HealthServer;

use self::generated::store_server::StoreServer;
use self::health::Health;
use self::store::Store;
use crate::gateway::Inner;
use crate::limits::{BODY_TIME, Budget};
use crate::metrics::Operation;
use crate::problem::Problem;

/// The code that `ops/grpc` generates from `proto/store.proto`.
///
/// Messages get new fields, so end their literals with `..Default::default()`.
#[allow(clippy::all, missing_docs, unreachable_pub)]
#[rustfmt::skip]
pub mod generated;

/// The encoded description of the interface, for reflection.
const DESCRIPTOR: &[u8] = include_bytes!("generated/descriptor.bin");

/// The longest message: a value with its key, context and metadata.
const MESSAGE_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + 1024 * 1024;

/// The methods that need no credentials, as `GET /readyz`.
pub(crate) const OPEN: [&str; 2] = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];

const STORE: &str = "/dynkv.v1.Store/";

/// Adds the services to a router.
pub(crate) fn add(router: Router<Arc<Inner>>, gateway: &Arc<Inner>) -> Router<Arc<Inner>> {
    let store = StoreServer::new(Store { gateway: gateway.clone() });
    let health = HealthServer::new(Health { gateway: gateway.clone() });
    let router = route(router, store.max_decoding_message_size(MESSAGE_BYTES_MAX));
    let router = route(router, health);
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTOR)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Most clients still ask for the older version.
    match (reflection().build_v1(), reflection().build_v1alpha()) {
        (Ok(current), Ok(old)) => route(route(router, current), old),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "gRPC has no reflection, because of a bug");
            router
        }
    }
}

fn route<S>(router: Router<Arc<Inner>>, service: S) -> Router<Arc<Inner>>
where
    S: Service<Request, Response = Response<tonic::body::Body>, Error = Infallible>,
    S: NamedService + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    router.route(&format!("/{}/{{method}}", S::NAME), post_service(service))
}

/// Whether a request is one of gRPC. Such clients understand no other errors.
pub(crate) fn is_request(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    content_type.is_some_and(|value| value.starts_with(b"application/grpc"))
}

/// The answer to a request that is refused before its method sees it.
pub(crate) fn refusal(problem: Problem) -> Response<Body> {
    Status::from(problem).into_http()
}

/// The status of an answer. An error of gRPC counts as the class of HTTP errors that it belongs to.
pub(crate) fn http_status(answer: &Response<Body>) -> StatusCode {
    match Status::from_header_map(answer.headers()).map(|status| status.code()) {
        None | Some(Code::Ok) => answer.status(),
        Some(
            Code::Unknown
            | Code::DeadlineExceeded
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss,
        ) => StatusCode::INTERNAL_SERVER_ERROR,
        Some(_) => StatusCode::BAD_REQUEST,
    }
}

pub(crate) fn operation(path: &str) -> Operation {
    match path.strip_prefix(STORE) {
        Some("Get" | "GetMap" | "GetCounter") => Operation::Get,
        Some("Put" | "Touch" | "ChangeMap" | "ChangeCounter") => Operation::Put,
        Some("Delete") => Operation::Delete,
        Some("List") => Operation::List,
        Some("Batch") => Operation::Batch,
        _ => Operation::Other,
    }
}

/// A request that must arrive in time, and whose bytes count against the budget while it does.
pub(crate) fn limited(request: Request, budget: &Budget) -> Request {
    let (budget, end) = (budget.clone(), Instant::now() + BODY_TIME);
    request.map(|body| {
        let arriving = (body.into_data_stream(), Vec::new());
        Body::from_stream(stream::unfold(arriving, move |(mut chunks, mut parts)| {
            let budget = budget.clone();
            async move {
                let chunk = match timeout_at(end, chunks.next()).await {
                    Ok(None) => return None,
                    Ok(Some(Ok(chunk))) => match budget.reserve(chunk.len()).await {
                        Ok(part) => {
                            parts.push(part);
                            Ok(chunk)
                        }
                        Err(problem) => Err(Status::from(problem)),
                    },
                    Ok(Some(Err(error))) => {
                        let detail = format!("the request cannot be read to its end: {error}");
                        Err(Status::from(Problem::invalid(detail)))
                    }
                    Err(_) => Err(Status::deadline_exceeded(format!(
                        "the request did not arrive within {} s: send it faster",
                        BODY_TIME.as_secs()
                    ))),
                };
                Some((chunk, (chunks, parts)))
            }
        }))
    })
}

/// The time limit of a single operation. It is a little shorter than that of the call, so that the
/// client gets an answer, and with it the id of a write.
fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let time = call_time(headers)?;
    Some((time - time / 10).clamp(Duration::from_millis(1), Duration::from_secs(60)))
}

/// When the client stops waiting for a call that begins now.
fn deadline(headers: &HeaderMap) -> Option<Instant> {
    Instant::now().checked_add(call_time(headers)?)
}

/// Ends a stream, and with it its writes, at the deadline of its call. The client cancels the call
/// then, but a network failure may keep that from the gateway.
fn until<T>(
    deadline: Option<Instant>,
    messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> impl Stream<Item = Result<T, Status>> {
    stream::unfold(Some(Box::pin(messages)), move |messages| async move {
        let mut messages = messages?;
        let next = match deadline {
            None => Some(messages.next().await),
            // `timeout_at` would poll the stream once more, which can begin a write.
            Some(deadline) if deadline <= Instant::now() => None,
            Some(deadline) => timeout_at(deadline, messages.next()).await.ok(),
        };
        if let Some(message) = next {
            return Some((message?, Some(messages)));
        }
        let (detail, advice) = ("the deadline of the call has passed", "Allow more time.");
        let mut late = Problem::new(StatusCode::GATEWAY_TIMEOUT, "timeout", detail, advice);
        late.outcome = Outcome::Unknown;
        Some((Err(late.into()), None))
    })
}

/// Reads the header `grpc-timeout`, for example `500m`: digits and a unit.
fn call_time(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number = digits.parse::<u32>().ok().filter(|_| digits.len() <= 8)?;
    let unit = match unit {
        "H" => Duration::from_secs(60 * 60),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit.saturating_mul(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_units() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            timeout(&headers).map(|time| time.as_millis())
        };
        assert_eq!(read("1S"), Some(900));
        assert_eq!(read("500m"), Some(450));
        assert_eq!(read("99999999H"), Some(60_000));
        assert_eq!(read("1n"), Some(1));
        for text in ["", "S", "1", "1s", "-1S", "123456789S", "1.5S", "4294967296n"] {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(timeout(&HeaderMap::new()), None);
    }
}
