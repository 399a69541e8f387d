//! Which function answers which request.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, Path, Request, State};
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Response, StatusCode};
use axum::middleware::{self, Next};
use axum::response::IntoResponse;
use axum::routing::{any, get};
use dynkv_client::net::{AUDIT_TARGET, Credential, Right};
use futures_util::FutureExt;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use serde_json::json;
use tracing::{Instrument, debug_span};

use crate::{
    access::{Access, Caller, refused},
    address::{Address, Query, parse_bucket, parse_path, touches},
    admin, console, cors,
    gateway::{Inner, Report},
    grpc,
    headers::check_understood,
    json::json_response,
    kv::{buckets, counter, empty, lines, list, map, read, touch, watch, write_request},
    lapse, late,
    listener::spare::Spare,
    metrics::Operation,
    probes,
    problem::{Answer, Problem},
    sites::{check_local, check_own_site},
};

/// The paths that `GET /` lists.
const PATHS: &[&str] = &[
    "/v1/kv/BUCKET",
    "/v1/kv/BUCKET/KEY",
    "/v1/touch/BUCKET/KEY",
    "/v1/map/BUCKET/KEY",
    "/v1/counter/BUCKET/KEY",
    "/v1/batch",
    "/v1/watch/BUCKET",
    "/v1/buckets",
    "/v1/buckets/BUCKET",
    "/v1/caller",
    "/v1/status",
    "/v1/problems",
    "/v1/ring",
    "/v1/hints",
    "/v1/transfers",
    "/v1/repairs",
    "/v1/load/buckets",
    "/v1/load/keys",
    "/v1/snapshots",
    "/v1/events",
    "/v1/locate/BUCKET/KEY",
    "/v1/cluster/plan",
    "/v1/cluster/apply",
    "/v1/openapi.json",
    "/livez",
    "/readyz",
    "/removable",
    "/metrics",
    "/",
];

/// The description of all routes. `.ci/openapi` compares it with their answers.
const OPENAPI: &str = include_str!("../openapi.json");

const KEYS: &str = "/v1/kv/";
const MAPS: &str = "/v1/map/";
const COUNTERS: &str = "/v1/counter/";
const TOUCH: &str = "/v1/touch/";
const WATCH: &str = "/v1/watch/";
const LOCATE: &str = "/v1/locate/";

/// The only paths that need no credentials. They tell load balancers about this process, and
/// nothing about data.
const OPEN: [&str; 2] = ["/livez", "/readyz"];

/// The right to read this bucket opens `/metrics`. So a credential for metrics can be limited to a
/// bucket without keys, and older gateways, which lack this rule, give it no more than that.
const METRICS_BUCKET: &str = "dynkv.metrics";

/// The characters of a request's id that is chosen by the client.
const REQUEST_ID_MAX: usize = 128;

/// What a handler gets.
struct Call {
    gateway: Arc<Inner>,
    caller: Caller,
    parts: Parts,
    body: Body,
}

impl Call {
    fn new(request: Request, gateway: &Arc<Inner>) -> Call {
        let (mut parts, body) = request.into_parts();
        let caller = parts.extensions.remove().unwrap_or(Caller::Unknown);
        Call { gateway: gateway.clone(), caller, parts, body }
    }
}

impl FromRequest<Arc<Inner>> for Call {
    type Rejection = Problem;

    async fn from_request(request: Request, gateway: &Arc<Inner>) -> Result<Call, Problem> {
        Ok(Call::new(request, gateway))
    }
}

/// Answers the requests of a listener.
pub(crate) struct Routes {
    gateway: Arc<Inner>,
    access: Arc<Access>,
    router: TowerToHyperService<Router>,
}

impl Routes {
    pub(crate) fn new(gateway: Arc<Inner>, access: Access) -> Routes {
        let access = Arc::new(access);
        let router = TowerToHyperService::new(router(gateway.clone(), access.clone()));
        Routes { gateway, access, router }
    }

    /// Requests for keys have the same checks and handler as in the router, but go there directly:
    /// each of the router's layers would allocate and copy.
    pub(crate) async fn answer(&self, request: Request) -> Response<Body> {
        let Routes { gateway, access, router } = self;
        let is_for_key = request.uri().path().strip_prefix(KEYS).is_some_and(|it| it.contains('/'));
        // The router removes the body from the answer to HEAD, and adds the headers of CORS.
        if !is_for_key
            || request.method() == Method::HEAD
            || !gateway.options.cors_origins.is_empty()
        {
            let Ok(response) = router.call(request).await;
            return response;
        }
        let handler = |request| keys(Call::new(request, gateway)).map(IntoResponse::into_response);
        let mut response = guard(gateway, access, request, handler).await;
        // hyper adds all other lengths, but over HTTP/2 not this one.
        if response.body().is_end_stream() {
            response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        response
    }
}

fn router(gateway: Arc<Inner>, access: Arc<Access>) -> Router {
    let guarded = gateway.clone();
    let guard = move |request: Request, next: Next| {
        let (gateway, access) = (guarded.clone(), access.clone());
        async move { guard(&gateway, &access, request, |request| next.run(request)).await }
    };
    let report = |report: Report| {
        get(async move |Call { gateway, caller, parts, .. }: Call| {
            caller.check(Right::Inspect)?;
            admin::report(&gateway, report.clone(), &parts).await
        })
    };
    let mut router = grpc::add(Router::new(), &gateway);
    if let Some(playground) = gateway.options.playground.clone() {
        let play = async move |Call { gateway, parts, body, .. }: Call| {
            admin::play(&gateway, &playground, &parts, body).await
        };
        router = router.route(
            "/v1/dev",
            get(play.clone()).post(play).fallback(async || not_allowed("GET, POST")),
        );
    }
    let router = router
        .route("/v1/kv/{*path}", any(keys))
        .route("/v1/map/{*path}", any(maps))
        .route("/v1/counter/{*path}", any(counters))
        .route("/v1/touch/{*path}", any(prolong))
        .route("/v1/batch", any(many))
        .route("/v1/buckets", get(all_buckets))
        .route("/v1/buckets/{bucket}", any(bucket))
        .route("/v1/caller", get(who_calls))
        .route("/v1/status", report(Report::Status))
        .route("/v1/problems", report(Report::Problems))
        .route("/v1/ring", report(Report::Ring))
        .route("/v1/hints", report(Report::Hints))
        .route("/v1/transfers", report(Report::Transfers))
        .route("/v1/repairs", report(Report::Repairs))
        .route("/v1/load/buckets", get(load_of_buckets))
        .route("/v1/load/keys", get(load_of_keys))
        .route("/v1/snapshots", get(snapshots))
        .route("/v1/events", get(events))
        .route(
            "/v1/watch/{bucket}",
            get(changes).post(changes).fallback(async || not_allowed("GET, POST")),
        )
        .route("/v1/locate/{*path}", get(locate))
        .route("/v1/cluster/{change}", any(change))
        .route("/v1/openapi.json", get(async || ([(CONTENT_TYPE, "application/json")], OPENAPI)))
        .route("/console/{name}", get(console::get))
        .route("/livez", get(async || probes::livez()))
        .route("/readyz", get(async |call: Call| probes::readyz(&call.gateway).await))
        .route(
            "/removable",
            get(async |Call { gateway, caller, .. }: Call| -> Answer {
                caller.check(Right::Inspect)?;
                Ok(probes::removable(&gateway).await)
            }),
        )
        .route(
            "/metrics",
            get(async |Call { gateway, caller, .. }: Call| -> Answer {
                caller.check(Right::Read(METRICS_BUCKET))?;
                Ok(probes::metrics(&gateway).await)
            }),
        )
        .route("/", get(index))
        .method_not_allowed_fallback(async || not_allowed("GET"))
        .fallback(async || no_path())
        .layer(middleware::from_fn(guard))
        .with_state(gateway.clone());
    cors::add(router, &gateway.options.cors_origins)
}

/// Checks what all requests have in common, and counts them.
async fn guard<F: Future<Output = Response<Body>>>(
    gateway: &Inner,
    access: &Access,
    mut request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response<Body> {
    let (begun, operation) = (Instant::now(), operation(request.method(), request.uri().path()));
    let is_grpc = grpc::is_request(request.headers());
    // A cache must neither answer a touch, nor show its lifetime later. Without `no-cache`, it may
    // guess how long a value, or its absence, stays current.
    let caching = if touches(request.uri()) { "no-store" } else { "no-cache" };
    let path = request.uri().path();
    let span = debug_span!("request", request_id = request_id(request.headers()), path);
    let revocations = gateway.client.revocations();
    let admitted = request.extensions().get::<Spare>().map_or(Ok(()), |spare| spare.admit(path));
    let mut checked = admitted.and_then(|()| authenticate(&mut request, access, gateway));
    if !is_grpc && !request.method().is_safe() {
        checked = checked.and_then(|by| check_understood(request.headers()).map(|()| by));
    }
    // A late emptying, too, could undo what its caller has done since. Writes of keys have their
    // own check, which knows whether they are repetitions.
    if operation == Operation::Other && !request.method().is_safe() && checked.is_ok() {
        let times = late::times(request.headers());
        let in_time = async { Ok(gateway.client.confirm_attempt(times?).await?) };
        checked = in_time.await.and(checked);
    }
    let mut audit = match &checked {
        Ok(Some(by)) if is_administrative(&request, operation, by) => {
            let change = format!("{} {}", request.method(), request.uri().path());
            Some(Audit { by: by.clone(), change, status: None })
        }
        _ => None,
    };
    let answered = match checked {
        Ok(by) => {
            let request = if is_grpc { grpc::limited(request, &gateway.budget) } else { request };
            // Pinned here, because the future is large, and each move would copy it.
            let answer = pin!(next(request));
            let answer = answer.instrument(span.clone());
            match by {
                Some(by) => lapse::while_in_force(revocations, by, is_grpc, answer).await,
                None => Ok(answer.await),
            }
        }
        Err(problem) => Err(problem),
    };
    let mut response = match answered {
        Ok(response) => response,
        Err(problem) if is_grpc => grpc::refusal(problem),
        Err(problem) => problem.into_response(),
    };
    if let Some(audit) = &mut audit {
        audit.status = Some(response.status().as_u16());
    }
    if !is_grpc {
        response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static(caching));
    }
    late::add_time(response.headers_mut(), &gateway.client);
    let (status, took) = (grpc::http_status(&response), begun.elapsed());
    span.in_scope(|| tracing::debug!(%status, ?took, "an HTTP request is answered"));
    gateway.metrics.answered(operation, status, took);
    response
}

/// The id of a request in detailed logs: that of the client or of a proxy, or else a number.
fn request_id(headers: &HeaderMap) -> String {
    static COUNT: AtomicU64 = AtomicU64::new(1);
    let chosen = headers.get("x-request-id").and_then(|id| id.to_str().ok());
    let chosen = chosen.filter(|id| (1..=REQUEST_ID_MAX).contains(&id.len()));
    chosen.map_or_else(|| COUNT.fetch_add(1, Ordering::Relaxed).to_string(), str::to_owned)
}

/// Finds out who sends the request. Refuses it if that is unknown, unless the path is open to all.
/// Returns the credential, if the request needs one.
fn authenticate(
    request: &mut Request,
    Access { tokens, origins }: &Access,
    gateway: &Inner,
) -> Result<Option<Arc<Credential>>, Problem> {
    let mut caller = request.extensions().get().cloned().unwrap_or(Caller::Unknown);
    // Without its files, the console could not show why its requests are refused.
    if caller == Caller::Local && !request.uri().path().starts_with(console::FOLDER) {
        return check_local(request, origins, &gateway.options.cors_origins).map(|()| None);
    }
    if is_open(request) {
        return Ok(None);
    }
    let in_force = |caller: &Caller| match caller {
        Caller::Peer(credential) => match gateway.client.revocations().check(credential) {
            Ok(()) => Ok(Some(credential.clone())),
            Err(reason) => Err(refused(credential, &reason)),
        },
        _ => Ok(None),
    };
    let mut credential = in_force(&caller)?;
    // The token counts more than the certificate, which may be that of a proxy.
    if let Some(holder) =
        tokens.as_ref().map(|tokens| tokens.read().caller(request.headers())).transpose()?.flatten()
    {
        credential = in_force(&holder)?;
        request.extensions_mut().insert(holder.clone());
        caller = holder;
    } else if credential.is_some() {
        check_own_site(request)?;
    }
    caller.check(Right::Connect).map(|()| credential)
}

/// Whether a request may change more than keys. Nodes see only the gateway's certificate, so the
/// gateway logs the credential of its caller.
fn is_administrative(request: &Request, operation: Operation, by: &Credential) -> bool {
    !request.method().is_safe()
        && !matches!(operation, Operation::Put | Operation::Delete | Operation::Batch)
        && request.uri().path().starts_with("/v1/")
        && request.uri().path() != "/v1/cluster/plan"
        && !request.uri().path().starts_with(WATCH)
        && by.name().check(Right::Administer).is_ok()
}

/// Logs an administrative request when it ends, also if its client has disconnected before.
struct Audit {
    by: Arc<Credential>,
    change: String,
    status: Option<u16>,
}

impl Drop for Audit {
    fn drop(&mut self) {
        let Audit { by, change, status } = &*self;
        tracing::info!(target: AUDIT_TARGET, %by, change, status, "administrative request");
    }
}

/// Whether a request needs no credentials.
fn is_open(request: &Request) -> bool {
    let path = request.uri().path();
    let is_page = path == "/" && console::is_wanted(request.headers());
    is_page
        || path.starts_with(console::FOLDER)
        || OPEN.contains(&path)
        || grpc::OPEN.contains(&path)
}

fn operation(method: &Method, path: &str) -> Operation {
    match path.strip_prefix(KEYS) {
        Some(key) if !key.contains('/') => Operation::List,
        Some(_) => match *method {
            Method::PUT | Method::POST => Operation::Put,
            Method::DELETE => Operation::Delete,
            _ => Operation::Get,
        },
        None if [MAPS, COUNTERS, TOUCH].iter().any(|start| path.starts_with(start)) => {
            if method.is_safe() { Operation::Get } else { Operation::Put }
        }
        None if path == "/v1/batch" => Operation::Batch,
        None => grpc::operation(path),
    }
}

fn no_path() -> Problem {
    let advice = "`GET /` lists the paths.";
    Problem::new(StatusCode::NOT_FOUND, "no_path", "there is no such path", advice)
}

fn not_allowed(allowed: &'static str) -> Problem {
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method",
        "this path does not know the method",
        "Use a method that the header Allow names.",
    )
    .header(ALLOW, allowed)
}

async fn keys(Call { gateway, caller, parts, body }: Call) -> Answer {
    // The raw path, because keys are bytes and need not be UTF-8.
    let path = parts.uri.path().strip_prefix(KEYS).unwrap_or_default();
    let (bucket, key) = parse_path(path)?;
    let Some(key) = key else {
        return match parts.method {
            Method::GET | Method::HEAD => {
                caller.check(Right::Read(&bucket))?;
                list::list(&gateway, &bucket, &parts).await
            }
            _ => Err(not_allowed("GET")),
        };
    };
    let address = Address { bucket, key };
    match parts.method {
        Method::GET | Method::HEAD => {
            caller.check(right_to_get(&parts, &address))?;
            read::get(&gateway, address, &parts).await
        }
        Method::PUT | Method::POST => {
            caller.check(Right::Write(&address.bucket))?;
            write_request::put(&gateway, address, &parts, body).await
        }
        Method::DELETE => {
            caller.check(Right::Write(&address.bucket))?;
            write_request::delete(&gateway, address, &parts).await
        }
        _ => Err(not_allowed("GET, PUT, POST, DELETE")),
    }
}

/// The right that a `GET` of a key needs.
fn right_to_get<'a>(request: &Parts, Address { bucket, .. }: &'a Address) -> Right<'a> {
    if touches(&request.uri) { Right::Write(bucket) } else { Right::Read(bucket) }
}

/// The bucket and the key that follow `start` in the path.
fn address_after(start: &str, request: &Parts) -> Result<Address, Problem> {
    let no_key = || Problem::invalid(format!("the key is missing: write {start}BUCKET/KEY"));
    let path = request.uri.path().strip_prefix(start).unwrap_or_default();
    let (bucket, key) = match path.split_once('/') {
        Some((_, "")) => return Err(no_key()),
        _ => parse_path(path)?,
    };
    Ok(Address { bucket, key: key.ok_or_else(no_key)? })
}

async fn prolong(Call { gateway, caller, parts, body }: Call) -> Answer {
    let address = address_after(TOUCH, &parts)?;
    if parts.method != Method::POST {
        return Err(not_allowed("POST"));
    }
    caller.check(Right::Write(&address.bucket))?;
    touch::post(&gateway, address, &parts, body).await
}

async fn counters(Call { gateway, caller, parts, body }: Call) -> Answer {
    let address = address_after(COUNTERS, &parts)?;
    match parts.method {
        Method::GET | Method::HEAD => {
            caller.check(right_to_get(&parts, &address))?;
            counter::get(&gateway, address, &parts).await
        }
        Method::POST => {
            caller.check(Right::Write(&address.bucket))?;
            counter::post(&gateway, address, &parts, body).await
        }
        _ => Err(not_allowed("GET, POST")),
    }
}

async fn maps(Call { gateway, caller, parts, body }: Call) -> Answer {
    let address = address_after(MAPS, &parts)?;
    match parts.method {
        Method::GET | Method::HEAD => {
            caller.check(right_to_get(&parts, &address))?;
            map::get(&gateway, address, &parts).await
        }
        Method::POST => {
            caller.check(Right::Write(&address.bucket))?;
            map::post(&gateway, address, &parts, body).await
        }
        _ => Err(not_allowed("GET, POST")),
    }
}

/// The page for browsers, and the list of paths for programs.
async fn index(State(gateway): State<Arc<Inner>>, request: HeaderMap) -> Answer {
    match console::is_wanted(&request) {
        true => console::page(&request),
        false => Ok(json_response(&json!({"cluster": gateway.client.cluster(), "paths": PATHS}))),
    }
}

async fn who_calls(Call { caller, parts, .. }: Call) -> Answer {
    Query::parse(&parts.uri, &[])?;
    Ok(json_response(&caller.to_json()))
}

async fn snapshots(Call { gateway, caller, parts, .. }: Call) -> Answer {
    caller.check(Right::Inspect)?;
    admin::snapshots(&gateway, &parts).await
}

async fn events(Call { gateway, caller, parts, .. }: Call) -> Answer {
    caller.check(Right::Inspect)?;
    admin::events::stream(&gateway, &parts)
}

async fn load_of_buckets(Call { gateway, caller, parts, .. }: Call) -> Answer {
    admin::load::buckets(&gateway, &caller, &parts).await
}

async fn load_of_keys(Call { gateway, caller, parts, .. }: Call) -> Answer {
    admin::load::keys(&gateway, &caller, &parts).await
}

async fn changes(Call { gateway, caller, parts, body }: Call) -> Answer {
    let bucket = parse_bucket(parts.uri.path().strip_prefix(WATCH).unwrap_or_default())?;
    caller.check(Right::Read(&bucket))?;
    watch::watch(&gateway, bucket, &parts, body).await
}

async fn locate(Call { gateway, caller, parts, .. }: Call) -> Answer {
    let path = parts.uri.path().strip_prefix(LOCATE).unwrap_or_default();
    let (bucket, key) = parse_path(path)?;
    caller.check(Right::Read(&bucket))?;
    admin::locate(&gateway, bucket, key, &parts).await
}

async fn change(Path(change): Path<String>, Call { gateway, caller, parts, body }: Call) -> Answer {
    let (right, of): (_, fn(_) -> _) = match change.as_str() {
        "plan" => (Right::Inspect, Report::Plan),
        "apply" => (Right::Administer, Report::Apply),
        _ => return Err(no_path()),
    };
    if parts.method != Method::POST {
        return Err(not_allowed("POST"));
    }
    caller.check(right)?;
    admin::change(&gateway, &parts, body, of).await
}

/// Checks the right of each operation when its line has been read.
async fn many(Call { gateway, caller, parts, body }: Call) -> Answer {
    match parts.method {
        Method::POST => lines::batch(gateway, caller, &parts, body).await,
        _ => Err(not_allowed("POST")),
    }
}

async fn all_buckets(Call { gateway, caller, parts, .. }: Call) -> Answer {
    buckets::list(&gateway, &caller, &parts).await
}

async fn bucket(Path(bucket): Path<String>, Call { gateway, caller, parts, body }: Call) -> Answer {
    // axum has decoded the name. Encoding it again would only hide its errors.
    let bucket = parse_bucket(&bucket.replace('%', "%25"))?;
    match parts.method {
        Method::GET | Method::HEAD => {
            caller.check(Right::Read(&bucket))?;
            buckets::get(&gateway, &bucket, &parts)
        }
        Method::PUT => {
            caller.check(Right::Administer)?;
            buckets::put(&gateway, &bucket, &parts, body).await
        }
        Method::DELETE => empty::empty(&gateway, &caller, bucket, &parts, body).await,
        _ => Err(not_allowed("GET, PUT, DELETE")),
    }
}
