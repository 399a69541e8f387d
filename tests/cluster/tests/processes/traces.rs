//! Traces for OpenTelemetry, with a collector that keeps what it receives.

use std::{convert::Infallible, net::SocketAddr};

use bytes::Bytes;
use dynkv_tests::{
    cluster::loopback,
    http::request,
    process::{Process, command},
    wait::in_time,
};
use http_body_util::{BodyExt, Full};
use hyper::{
    HeaderMap, Request, Response, body::Incoming, header::HeaderValue, server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::{
    net::TcpListener,
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
};

use crate::DYN;

const EXPORT: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Starts a collector. Returns its address, and the messages that arrive.
async fn start_collector() -> (SocketAddr, UnboundedReceiver<Bytes>) {
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, messages) = unbounded_channel();
    let service = service_fn(move |request: Request<Incoming>| {
        let sender = sender.clone();
        async move {
            assert_eq!(request.uri().path(), EXPORT);
            let message = request.into_body().collect().await.unwrap().to_bytes();
            sender.send(message).unwrap();
            let status = HeaderMap::from_iter([(
                "grpc-status".parse().unwrap(),
                HeaderValue::from_static("0"),
            )]);
            let nothing = Full::new(Bytes::from_static(&[0; 5]));
            let body = nothing.with_trailers(async { Some(Ok(status)) });
            let answer = Response::builder().header("content-type", "application/grpc").body(body);
            Ok::<_, Infallible>(answer.unwrap())
        }
    });
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let connection = http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(tcp), service.clone());
            tokio::spawn(connection);
        }
    });
    (address, messages)
}

#[tokio::test]
#[ignore = "`.ci/run traces`"]
async fn collector_gets_all_spans_of_a_write() {
    let home = tempfile::tempdir().unwrap();
    let (collector, mut messages) = start_collector().await;
    let mut dev = command(DYN, home.path());
    dev.args(["dev", "--json"]);
    dev.env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{collector}"));
    let mut dev = Process::start(&mut dev);
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    let http = ready["http"].as_str().unwrap().trim_start_matches("http://").parse().unwrap();
    let written = request(http, "PUT", "/v1/kv/b/k", &[], "v").await.json();
    // The last spans are sent before the process ends, so the collector has to answer meanwhile.
    dev.terminate();
    let (status, errors) =
        tokio::task::spawn_blocking(move || dev.wait_for_exit()).await.expect("no panic");
    assert!(status.success(), "{errors}");

    let put_id = written["put_id"].as_str().unwrap().as_bytes();
    let mut spans = 0;
    while spans < 2 {
        let message = in_time("the spans of the gateway and of a node", messages.recv()).await;
        let message = message.expect("the collector runs");
        spans += message.windows(put_id.len()).filter(|text| text == &put_id).count();
    }
}
