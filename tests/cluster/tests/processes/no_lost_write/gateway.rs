//! Single requests to two gateways. All protocols give the JSON of the HTTP answer.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant, UNIX_EPOCH},
};

use dynkv_http::grpc::generated::{DeleteRequest, GetReply, GetRequest, PutRequest, WriteReply};
use dynkv_sim::history::{Key, PutRecord};
use dynkv_tests::{
    grpc::{Http2, frame, next_message},
    http::{HttpAnswer, exchange, request_bytes},
};
use http_body_util::BodyExt;
use prost::Message;
use rand::{prelude::*, rngs::StdRng};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The versions that a write replaces.
#[derive(Clone, Copy)]
pub(super) enum Replaces<'a> {
    Nothing,
    Context(&'a str),
    /// All that the gateway reads.
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Batch,
    Grpc,
}

pub(super) const PROTOCOLS: [Protocol; 3] = [Protocol::Http, Protocol::Batch, Protocol::Grpc];

/// The way that a request takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    pub(super) gateway: usize,
    pub(super) protocol: Protocol,
}

impl Route {
    pub(super) const FIRST: Route = Route { gateway: 0, protocol: Protocol::Http };

    pub(super) fn draw(random: &mut StdRng) -> Route {
        Route { gateway: random.random_range(0..2), protocol: *PROTOCOLS.choose(random).unwrap() }
    }
}

pub(super) struct Gateways {
    /// `None` while a gateway does not run.
    pub(super) addresses: Mutex<[Option<SocketAddr>; 2]>,
    /// The time of the cluster in the latest answer, and when that answer arrived.
    time: Mutex<(Duration, Instant)>,
    tls: ClientConfig,
    authorization: String,
}

impl Gateways {
    pub(super) fn new(ca: &Path, token: &str) -> Gateways {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
        let tls = dynkv_tests::tls::client().with_root_certificates(roots).with_no_client_auth();
        // Until the first answer. All processes have the clock of this machine.
        let time = Mutex::new((UNIX_EPOCH.elapsed().unwrap(), Instant::now()));
        Gateways {
            addresses: Mutex::default(),
            time,
            tls,
            authorization: format!("Bearer {token}"),
        }
    }

    /// The `attempt-deadline` of an attempt that its caller gives up after `patience`.
    pub(super) fn deadline(&self, patience: Duration) -> String {
        let (time, received_at) = *self.time.lock().unwrap();
        (time + received_at.elapsed() + patience).as_millis().to_string()
    }

    fn note_time(&self, header: &str) {
        if !header.is_empty() {
            let time = Duration::from_millis(header.parse().unwrap());
            *self.time.lock().unwrap() = (time, Instant::now());
        }
    }

    /// `None` if there is no answer.
    pub(super) async fn get(&self, key: &Key, route: Route) -> Option<Value> {
        if route.protocol != Protocol::Grpc {
            return self.get_with(key, route.gateway, json!({})).await;
        }
        let (bucket, key) = (key.bucket.to_string(), key.name.clone().into());
        let request = GetRequest { bucket, key, ..Default::default() };
        self.grpc(route.gateway, "Get", Vec::new(), &request, |reply: GetReply| {
            let siblings = reply.siblings.iter().map(|sibling| {
                let value = str::from_utf8(&sibling.value).unwrap();
                json!({"value": value, "dot": sibling.dot, "put_id": sibling.put_id})
            });
            json!({"context": reply.context, "siblings": siblings.collect::<Value>()})
        })
        .await
    }

    /// Reads in a batch, because a plain answer with one value lacks its put id.
    pub(super) async fn get_with(
        &self,
        key: &Key,
        gateway: usize,
        options: Value,
    ) -> Option<Value> {
        let get =
            json!({"op": "get", "bucket": key.bucket.name(), "key": key.name, "timeout_ms": 1000});
        let line = dynkv_http::json::merged(get, options).to_string();
        self.http(gateway, "POST", "/v1/batch", Vec::new(), &line).await
    }

    /// Sends the latest attempt of a put or delete. `None` if there is no answer.
    pub(super) async fn write(
        &self,
        put: &PutRecord,
        replaces: Replaces<'_>,
        Route { gateway, protocol }: Route,
        deadline: &str,
    ) -> Option<Value> {
        let (id, is_first) = (put.put_id.to_string(), put.attempts == 1);
        let blind = matches!(replaces, Replaces::Nothing);
        let context = if let Replaces::Context(context) = replaces { Some(context) } else { None };
        let mut headers = vec![("attempt-deadline", deadline)];
        if protocol == Protocol::Batch {
            let mut line = json!({
                "op": if put.value.is_some() { "put" } else { "delete" },
                "bucket": put.key.bucket.name(), "key": put.key.name, "value": put.value,
                "context": context, "blind": blind, "timeout_ms": 1000,
            });
            line[if is_first { "put_id" } else { "idempotency_key" }] = id.into();
            let answer =
                self.http(gateway, "POST", "/v1/batch", headers, &line.to_string()).await?;
            return Some(answer.get("error").unwrap_or(&answer).clone());
        }
        if protocol == Protocol::Http {
            headers.push((if is_first { "dynkv-put-id" } else { "idempotency-key" }, &*id));
            headers.extend(context.map(|context| ("dynkv-context", context)));
            let (method, body) = put.value.as_deref().map_or(("DELETE", ""), |body| ("PUT", body));
            let target = format!("/v1/kv/{}?timeout=1s&blind={blind}", put.key);
            return self.http(gateway, method, &target, headers, body).await;
        }
        let (bucket, key) = (put.key.bucket.to_string(), put.key.name.clone().into());
        let (put_id, retry_of) = if is_first { (id, String::new()) } else { (String::new(), id) };
        let context = context.unwrap_or_default().to_owned();
        let to_json = |WriteReply { context, dot, possible_duplicate, .. }| json!({"context": context, "dot": dot, "possible_duplicate": possible_duplicate});
        let Some(value) = put.value.clone().map(Into::into) else {
            let delete =
                DeleteRequest { bucket, key, context, put_id, retry_of, ..Default::default() };
            return self.grpc(gateway, "Delete", headers, &delete, to_json).await;
        };
        let rest = PutRequest::default();
        let put = PutRequest { bucket, key, value, context, blind, put_id, retry_of, ..rest };
        self.grpc(gateway, "Put", headers, &put, to_json).await
    }

    async fn connect(&self, gateway: usize, protocol: &str) -> Option<TlsStream<TcpStream>> {
        let address = self.addresses.lock().unwrap()[gateway]?;
        let tcp = TcpStream::connect(address).await.ok()?;
        tcp.set_nodelay(true).ok()?;
        let mut tls = self.tls.clone();
        tls.alpn_protocols = vec![protocol.into()];
        TlsConnector::from(Arc::new(tls)).connect("localhost".try_into().unwrap(), tcp).await.ok()
    }

    async fn http<'a>(
        &'a self,
        gateway: usize,
        method: &str,
        target: &str,
        mut headers: Vec<(&str, &'a str)>,
        body: &str,
    ) -> Option<Value> {
        headers.push(("authorization", &self.authorization));
        let request = request_bytes("localhost", method, target, &headers, body.as_bytes());
        let answer =
            HttpAnswer::parse(&exchange(self.connect(gateway, "http/1.1").await?, &request).await)?;
        assert!(![400, 401, 403].contains(&answer.status), "{}", answer.text());
        self.note_time(answer.header("dynkv-time"));
        Some(answer.json())
    }

    async fn grpc<'a, T: Message + Default>(
        &'a self,
        gateway: usize,
        method: &str,
        mut headers: Vec<(&str, &'a str)>,
        request: &impl Message,
        to_json: impl FnOnce(T) -> Value,
    ) -> Option<Value> {
        let mut connection =
            Http2::new(self.connect(gateway, "h2").await?, "localhost").await.ok()?;
        headers.extend([
            ("authorization", &*self.authorization),
            ("content-type", "application/grpc"),
            ("grpc-timeout", "1S"),
        ]);
        let path = format!("/dynkv.v1.Store/{method}");
        let answer = connection.send("POST", &path, &headers, frame(request)).await.ok()?;
        self.note_time(answer.headers().get("dynkv-time").map_or("", |it| it.to_str().unwrap()));
        if let Some(outcome) = answer.headers().get("dynkv-outcome") {
            return Some(json!({"outcome": outcome.to_str().unwrap()}));
        }
        next_message(&mut answer.into_body().collect().await.ok()?.to_bytes()).map(to_json)
    }
}
