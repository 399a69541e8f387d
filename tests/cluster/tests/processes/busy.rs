//! A gateway with all its connections in use, one that was paused, and demanding clients.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use dynkv_http::grpc::generated::{GetReply, GetRequest};
use dynkv_tests::{
    grpc::{Http2, frame},
    http::{HttpAnswer, exchange},
    limits::keep_real_limits,
    process::{Process, command, run},
    wait::{eventually, in_time},
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::sleep,
};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::{DYN, fleet::Fleet};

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

/// A new connection on which `text` was sent.
async fn send(at: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(at).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

/// Reads until `text` has arrived.
async fn expect(stream: &mut TcpStream, text: &str) {
    let mut read = Vec::new();
    while !read.ends_with(text.as_bytes()) {
        read.push(in_time(text, stream.read_u8()).await.expect("the connection stays open"));
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn longest_idle_connection_gives_way() {
    let (_home, _dev, at) = start();
    let head = |line: &str| format!("{line} HTTP/1.1\r\nhost: {at}\r\n");
    let http2 = async || Http2::new(send(at, "").await, &at.to_string()).await.unwrap();
    // The oldest connections are in use, although nothing passes on them.
    let mut watch = send(at, &(head("GET /v1/watch/b") + "\r\n")).await;
    expect(&mut watch, "200 OK").await;
    let mut watch2 = http2().await;
    let _events = watch2.send("GET", "/v1/watch/b", &[], "").await.unwrap();
    let mut in_head = send(at, &head("GET /livez")).await;
    let mut in_body = send(at, &(head("PUT /v1/kv/b/slow") + "content-length: 2\r\n\r\nv")).await;
    let mut idle2 = http2().await;
    idle2.send("GET", "/livez", &[], "").await.unwrap();
    let mut idle = Vec::new();
    for _ in 5..CONNECTIONS {
        let mut stream = send(at, &(head("GET /livez") + "\r\n")).await;
        expect(&mut stream, "true}").await;
        idle.push(stream);
    }
    sleep(Duration::from_secs(2)).await;

    let mut new = Vec::new();
    for _ in 0..3 {
        let mut stream = send(at, &(head("GET /v1/kv/b/k") + "\r\n")).await;
        expect(&mut stream, "HTTP/1.1 404").await;
        new.push(stream);
    }
    for closed in &mut idle[..2] {
        in_time("an idle connection ends", closed.read_to_end(&mut Vec::new())).await.unwrap();
    }
    let has_ended = async { while idle2.send("GET", "/livez", &[], "").await.is_ok() {} };
    in_time("the idle connection of HTTP/2 ends", has_ended).await;
    idle[2].write_all((head("GET /metrics") + "\r\n").as_bytes()).await.unwrap();
    expect(&mut idle[2], "dynkv_http_connections_displaced_total 3\n").await;
    in_head.write_all(b"\r\n").await.unwrap();
    expect(&mut in_head, "200 OK").await;
    in_body.write_all(b"v").await.unwrap();
    expect(&mut in_body, "HTTP/1.1 20").await;
    expect(&mut watch, "\"slow\"").await;
    watch2.send("GET", "/livez", &[], "").await.unwrap();
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn limit_of_connections_is_a_setting() {
    let fleet = Fleet::start();
    let token = fleet.run(&["cert", "token", "t", "--role", "admin", "--ca", &fleet.text("ca")]);
    let token = format!("authorization: Bearer {}", token.ok().trim());
    let start = fleet.node_command("n4", &fleet.path("data-n4"), "127.0.0.1:0");
    let mut limited = command(DYN, fleet.dir.path());
    limited.args(start.get_args()).args(["--http", "127.0.0.1:0", "--http-connections-max", "4"]);
    let mut node = Process::start(&mut limited);
    let event: Value = serde_json::from_str(&node.wait_for("http")).unwrap();
    let at: SocketAddr = event["http"].as_str().unwrap().parse().unwrap();
    let mut silent = Vec::new();
    for _ in 0..4 {
        silent.push(send(at, "").await);
    }
    sleep(Duration::from_secs(2)).await;
    let url = format!("https://{at}/metrics");
    let metrics =
        run(Command::new("curl").args(["-fsk", "--noproxy", "*", "-H", &token, &url])).ok();
    for line in ["dynkv_http_connections_max 4\n", "dynkv_http_connections_displaced_total 1\n"] {
        assert!(metrics.contains(line), "{metrics}");
    }
}

#[tokio::test]
async fn full_gateway_answers_probes_and_refuses_the_rest() {
    let (_home, _dev, at) = start();
    let connect = async || TcpStream::connect(at).await.unwrap();
    // The unfinished requests beyond the limit would fill the spare places several times.
    let mut open = Vec::new();
    for _ in 0..CONNECTIONS + 50 {
        open.push(send(at, "GET /").await);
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

/// The head and the payload of the next frame.
async fn read_frame(reader: &mut (impl AsyncReadExt + Unpin)) -> ([u8; 9], Vec<u8>) {
    let mut head = [0; 9];
    reader.read_exact(&mut head).await.expect("the connection stays open");
    let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
    reader.read_exact(&mut payload).await.unwrap();
    (head, payload)
}

/// A new connection of HTTP/2.
async fn begin_http2(at: SocketAddr) -> TcpStream {
    let mut stream = send(at, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    stream.write_all(&http2_frame(SETTINGS, 0, 0, b"")).await.unwrap();
    stream
}

/// The client of Java 17 does not queue requests beyond the limit of a connection.
#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn one_connection_carries_300_puts_at_once() {
    const PUTS: u32 = 300;
    let (_home, _dev, at) = start();
    let streams = || (0..PUTS).map(|number| 2 * number + 1);
    let put = |stream| head("PUT", &format!("/v1/kv/b/{stream}"), "text/plain");
    let heads = streams().map(|stream| http2_frame(HEADERS, END_HEADERS, stream, &put(stream)));
    let bodies = streams().map(|stream| http2_frame(DATA, END_STREAM, stream, b"v"));
    let mut connection = begin_http2(at).await;
    connection.write_all(&heads.chain(bodies).flatten().collect::<Vec<u8>>()).await.unwrap();
    let mut answers = 0;
    while answers < PUTS {
        let (head, _) = in_time("an answer", read_frame(&mut connection)).await;
        assert_ne!(head[3], RST_STREAM);
        answers += u32::from(head[3] == HEADERS);
    }
}

/// The client of Java 17 reads the answer only after it has sent the whole body.
#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn refused_upload_may_take_its_time() {
    let (_home, _dev, at) = start();
    let put = format!("PUT /v1/kv/b/k HTTP/1.1\r\nhost: {at}\r\ncontent-length: 20000000\r\n\r\n");
    let mut http1 = send(at, &put).await;
    let mut http2 = begin_http2(at).await;
    // A put without a key is refused before its body is read.
    let put = head("PUT", "/v1/kv/", "text/plain");
    http2.write_all(&http2_frame(HEADERS, END_HEADERS, 1, &put)).await.unwrap();
    for left in (0..100).rev() {
        http1.write_all(b"v").await.expect("the gateway still reads");
        http2.write_all(&http2_frame(DATA, u8::from(left == 0), 1, b"v")).await.unwrap();
        sleep(Duration::from_millis(30)).await;
    }
    expect(&mut http1, "HTTP/1.1 413").await;
    let livez = head("GET", "/livez", "text/plain");
    http2.write_all(&http2_frame(HEADERS, END_HEADERS | END_STREAM, 3, &livez)).await.unwrap();
    loop {
        let (head, _) = in_time("an answer", read_frame(&mut http2)).await;
        assert_ne!(head[3], RST_STREAM);
        if head[8] == 3 {
            break;
        }
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn missed_deadlines_leave_the_connection_open() {
    keep_real_limits();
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
            let (head, payload) = read_frame(&mut reader).await;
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
