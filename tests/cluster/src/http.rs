//! A small HTTP client, and gateways for it.

use std::net::SocketAddr;

use dynkv_client::Client;
use dynkv_http::{Gateway, Listener, Options};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::cluster::loopback;
use crate::wait::in_time;

/// Runs a gateway for programs on this machine. It runs as long as the test's runtime.
pub async fn start_gateway(client: Client, options: Options) -> SocketAddr {
    let listener = Listener::bind_local(loopback()).await.expect("a free port");
    let address = listener.local_addr().expect("a bound socket");
    tokio::spawn(listener.serve(Gateway::new(client, options), std::future::pending()));
    address
}

/// The answer to an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAnswer {
    /// The status code.
    pub status: u16,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl HttpAnswer {
    /// A header, or an empty text.
    pub fn header(&self, name: &str) -> &str {
        let header = self.headers.iter().find(|(other, _)| other == name);
        header.map_or("", |(_, value)| value)
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    ///
    /// # Panics
    /// If it is none.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The lines of the body, each a JSON value.
    ///
    /// # Panics
    /// If a line is none.
    pub fn json_lines(&self) -> Vec<Value> {
        let text = self.text();
        let lines = text.lines();
        lines.map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    }

    /// Reads the first answer in `bytes`; `None` if it is not complete.
    pub fn parse(bytes: &[u8]) -> Option<HttpAnswer> {
        let mut room = vec![httparse::EMPTY_HEADER; 1024];
        let mut head = httparse::Response::new(&mut room);
        let Ok(httparse::Status::Complete(end)) = head.parse(bytes) else { return None };
        let headers = head.headers.iter().map(|header| {
            (header.name.to_lowercase(), String::from_utf8_lossy(header.value).into_owned())
        });
        let mut answer = HttpAnswer {
            status: head.code?,
            headers: headers.collect(),
            body: bytes[end..].to_vec(),
        };
        if answer.header("transfer-encoding") == "chunked" {
            answer.body = unchunked(&answer.body)?;
        } else if let Ok(length) = answer.header("content-length").parse::<usize>() {
            if answer.body.len() < length {
                return None;
            }
            answer.body.truncate(length);
        }
        Some(answer)
    }
}

fn unchunked(mut rest: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let Ok(httparse::Status::Complete((begin, length))) = httparse::parse_chunk_size(rest)
        else {
            return None;
        };
        let end = begin + length as usize;
        body.extend_from_slice(rest.get(begin..end)?);
        rest = rest.get(end + 2..)?;
        if length == 0 {
            return Some(body);
        }
    }
}

/// The bytes of a request on a connection of its own.
pub fn request_bytes(
    host: &str,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Vec<u8> {
    let mut head = format!("{method} {target} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    if !body.is_empty() || matches!(method, "PUT" | "POST") {
        head.push_str(&format!("content-length: {}\r\n", body.len()));
    }
    [head.as_bytes(), b"\r\n", body].concat()
}

/// Sends bytes over a connection, and returns everything that comes back.
///
/// # Panics
/// If the connection stays open for too long.
pub async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> Vec<u8> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut answer = Vec::new();
    // The gateway may refuse a request before it has all of it.
    let send = async {
        let _ = writer.write_all(bytes).await;
        let _ = writer.flush().await;
    };
    // After a reset, keep what was read until then.
    let receive = async { drop(reader.read_to_end(&mut answer).await) };
    in_time("an HTTP connection ends", async { tokio::join!(send, receive) }).await;
    answer
}

/// Sends a request, and returns the answer.
///
/// # Panics
/// If there is none.
pub async fn request(
    address: SocketAddr,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: impl AsRef<[u8]>,
) -> HttpAnswer {
    let stream = TcpStream::connect(address).await.expect("the gateway listens");
    let bytes = request_bytes(&address.to_string(), method, target, headers, body.as_ref());
    let mut answer = exchange(stream, &bytes).await;
    if method == "HEAD" {
        // The length is that of the body which a GET would have.
        answer = String::from_utf8_lossy(&answer).replace("content-length", "get-length").into();
    }
    HttpAnswer::parse(&answer).unwrap_or_else(|| {
        panic!("{method} {target}: no answer, but {:?}", String::from_utf8_lossy(&answer))
    })
}
