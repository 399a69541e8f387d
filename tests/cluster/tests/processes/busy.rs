//! A gateway with all its connections in use, and one that was paused.

use std::net::SocketAddr;

use dynkv_http::grpc::generated::{GetReply, GetRequest};
use dynkv_tests::{
    grpc::{Http2, frame},
    http::{HttpAnswer, exchange},
    process::{Process, command},
    wait::{eventually, in_time},
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::DYN;

/// A quarter of the files.
const CONNECTIONS: usize = 128;

const GET: &str = "/dynkv.v1.Store/Get";

/// `dyn dev` with room for [`CONNECTIONS`], and the address of its gateway.
fn start() -> (TempDir, Process, SocketAddr) {
    let home = tempfile::tempdir().unwrap();
    let limited = format!("ulimit -n {} && exec \"$0\" dev --json --http-port 0", 4 * CONNECTIONS);
    let mut dev = Process::start(command("sh", home.path()).args(["-c", &limited, DYN]));
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    (home, dev, ready["http"].as_str().unwrap().parse().unwrap())
}

/// The answer to a get, if the gateway closes the connection after it.
async fn get(at: SocketAddr, path: &str, connection: &str) -> Option<HttpAnswer> {
    let head = format!("GET {path} HTTP/1.1\r\nhost: {at}\r\nconnection: {connection}\r\n\r\n");
    HttpAnswer::parse(&exchange(TcpStream::connect(at).await.unwrap(), head.as_bytes()).await)
}

#[tokio::test]
async fn full_gateway_answers_probes_and_refuses_the_rest() {
    let (_home, _dev, at) = start();
    let connect = async || TcpStream::connect(at).await.unwrap();
    // The silent ones beyond the limit would fill the spare places several times.
    let mut open = Vec::new();
    for _ in 0..CONNECTIONS + 50 {
        open.push(connect().await);
    }
    let refused = eventually("an answer", || get(at, "/v1/kv/b/k", "keep-alive")).await;
    assert_eq!((refused.status, refused.header("connection")), (503, "close"));
    assert_eq!(refused.json()["code"], "overloaded");
    for (path, text) in [
        ("/livez", "\"live\":true"),
        ("/readyz", "\"ready\":true"),
        ("/metrics", "dynkv_http_connections_over_limit_total"),
    ] {
        let passes = async || get(at, path, "keep-alive").await.filter(|it| it.status == 200);
        assert!(eventually(path, passes).await.text().contains(text));
    }

    open.truncate(CONNECTIONS);
    let grpc = async || Http2::new(connect().await, &at.to_string()).await.unwrap();
    let (check, all) = ("/grpc.health.v1.Health/Check", HealthCheckRequest::default());
    let health = grpc().await.call::<HealthCheckResponse>(check, &[], &all).await;
    assert_eq!((health.code, health.messages.len()), (0, 1));
    let refused = grpc().await.call::<GetReply>(GET, &[], &GetRequest::default()).await;
    assert_eq!(refused.text("dynkv-code"), "overloaded", "{refused:?}");

    open.pop();
    let absent = async || get(at, "/v1/kv/b/k", "close").await.filter(|it| it.status == 404);
    eventually("a free connection serves all requests", absent).await;
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Headers without compression.
fn head(method: &str, path: &str, content_type: &str) -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    [(":method", method), (":scheme", "http"), (":authority", "localhost"), (":path", path)]
        .into_iter()
        .chain([("content-type", content_type)])
        .flat_map(|(name, value)| [vec![0], text(name), text(value)].concat())
        .collect()
}

#[tokio::test]
async fn missed_deadlines_leave_the_connection_open() {
    const MISSED: u32 = 10_000;
    const CANCEL: u32 = 8;
    let (_home, dev, at) = start();
    let read = frame(&GetRequest { key: "k".into(), ..GetRequest::default() });
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(http2_frame(SETTINGS, 0, 0, b""));
    for stream in (0..MISSED).map(|number| 2 * number + 1) {
        let head = head("POST", GET, "application/grpc");
        bytes.extend(http2_frame(HEADERS, END_HEADERS, stream, &head));
        bytes.extend(http2_frame(DATA, END_STREAM, stream, &read));
        bytes.extend(http2_frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
    }
    let last = 2 * MISSED + 1;
    let livez = head("GET", "/livez", "text/plain");
    bytes.extend(http2_frame(HEADERS, END_HEADERS | END_STREAM, last, &livez));

    dev.signal("STOP");
    let (mut reader, mut writer) = TcpStream::connect(at).await.unwrap().into_split();
    let during_pause = writer.write(&bytes).await.unwrap();
    dev.signal("CONT");
    let answered = async {
        loop {
            let mut head = [0; 9];
            reader.read_exact(&mut head).await.expect("the connection stays open");
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            reader.read_exact(&mut payload).await.unwrap();
            assert_ne!(head[3], GOAWAY, "{}", String::from_utf8_lossy(&payload));
            if head[3] == DATA && head[5..] == last.to_be_bytes() {
                return String::from_utf8(payload).unwrap();
            }
        }
    };
    let both = async { tokio::join!(answered, writer.write_all(&bytes[during_pause..])) };
    let (answer, written) = in_time("the last request is answered", both).await;
    written.unwrap();
    assert!(answer.contains("\"live\":true"), "{answer}");
}
