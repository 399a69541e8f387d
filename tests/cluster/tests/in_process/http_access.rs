//! Credentials at the HTTPS listener: every endpoint, and every way to have the wrong ones.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use dynkv_http::{Gateway, Listener, Options, grpc::generated::GetRequest};
use dynkv_net::{
    Identity, PeerName, Role,
    certs::{CertificateAuthority, Issued, Validity},
    https::{TokenVerifier, server_config},
};
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, client_name, id, loopback},
    grpc::{Http2, frame},
    http::{HttpAnswer, exchange, request, request_bytes, start_gateway},
};
use hyper::HeaderMap;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The origin whose pages may call the gateway.
const SHOP: &str = "https://shop.example";

/// Starts an HTTPS listener with the certificate of n1, as `dyn node start --http` does.
async fn start(cluster: &Cluster) -> SocketAddr {
    start_with(cluster, Options::default()).await
}

pub(crate) async fn start_with(cluster: &Cluster, options: Options) -> SocketAddr {
    let (ca, name) = (cluster.ca(), PeerName::node(CLUSTER, id("n1")).unwrap());
    let issued = ca.issue_for(&name, &["localhost".to_owned()], Validity::default()).unwrap();
    let identity = Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem).unwrap();
    let tls = server_config(&identity, None).unwrap();
    let tokens = TokenVerifier::new(&identity).unwrap();
    let listener = Listener::bind(loopback(), tls, tokens).await.unwrap();
    let address = listener.local_addr().unwrap();
    let options = Options { cors_origins: vec![SHOP.into()], ..options };
    let gateway = Gateway::new(cluster.client(Role::Admin).await, options);
    tokio::spawn(listener.serve(gateway, std::future::pending()));
    address
}

/// What a client shows.
#[derive(Clone)]
pub(crate) enum Shown {
    Nothing,
    Certificate(Issued),
    Token(String),
}

impl Shown {
    /// The header of a request with a token.
    pub(crate) fn authorization(&self) -> Option<String> {
        match self {
            Shown::Token(token) => Some(format!("Bearer {token}")),
            _ => None,
        }
    }
}

/// Connects over TLS. Returns `None` if the connection is refused.
pub(crate) async fn connect(
    cluster: &Cluster,
    at: SocketAddr,
    shown: &Shown,
    protocol: &str,
) -> Option<TlsStream<TcpStream>> {
    // The checks of a browser: the authority, the dates and the host name.
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(cluster.ca().cert_pem().as_bytes()).unwrap()).unwrap();
    let config = dynkv_tests::tls::client().with_root_certificates(roots);
    let mut config = match shown {
        Shown::Certificate(issued) => {
            let cert = CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap();
            let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
            config.with_client_auth_cert(vec![cert], key).unwrap()
        }
        _ => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.into()];
    let tcp = TcpStream::connect(at).await.unwrap();
    // Otherwise the system holds the request back until the end of the handshake is confirmed.
    tcp.set_nodelay(true).unwrap();
    let host = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(Arc::new(config)).connect(host, tcp).await.ok()
}

/// Sends a request over HTTP/1. Returns `None` if the connection is refused.
pub(crate) async fn send(
    cluster: &Cluster,
    at: SocketAddr,
    shown: &Shown,
    method: &str,
    target: &str,
    body: &str,
) -> Option<HttpAnswer> {
    let stream = connect(cluster, at, shown, "http/1.1").await?;
    let authorization = shown.authorization();
    let headers: Vec<_> = authorization.iter().map(|text| ("authorization", &text[..])).collect();
    let bytes = request_bytes("localhost", method, target, &headers, body.as_bytes());
    HttpAnswer::parse(&exchange(stream, &bytes).await)
}

/// Calls a gRPC method. Returns its status code; `None` if the connection is refused.
async fn call(
    cluster: &Cluster,
    at: SocketAddr,
    shown: &Shown,
    method: &str,
    request: &GetRequest,
) -> Option<u16> {
    let stream = connect(cluster, at, shown, "h2").await?;
    let authorization = shown.authorization();
    let mut headers = vec![("content-type", "application/grpc")];
    headers.extend(authorization.iter().map(|text| ("authorization", &text[..])));
    let mut connection = Http2::new(stream, "localhost").await.ok()?;
    let path = format!("/dynkv.v1.Store/{method}");
    let answer = connection.send("POST", &path, &headers, frame(request)).await.ok()?;
    let status = |headers: &HeaderMap| headers.get("grpc-status")?.to_str().ok()?.parse().ok();
    // A status in the head is that of an error. Otherwise the method has begun to answer.
    Some(status(answer.headers()).unwrap_or(0))
}

/// Every endpoint, with the status for a reader, a writer of all buckets, a writer of bucket `a`
/// and an admin.
const ENDPOINTS: [(&str, &str, &str, [u16; 4]); 32] = [
    ("GET", "/v1/kv/a/k", "", [404; 4]),
    ("GET", "/v1/kv/b/k", "", [404, 404, 403, 404]),
    ("PUT", "/v1/kv/a/w", "v", [403, 200, 200, 200]),
    ("POST", "/v1/kv/b/w", "v", [403, 200, 403, 200]),
    ("DELETE", "/v1/kv/a/k", "", [403, 404, 404, 404]),
    ("GET", "/v1/kv/a?limit=1", "", [200; 4]),
    ("GET", "/v1/kv/b?limit=1", "", [200, 200, 403, 200]),
    ("GET", "/v1/map/b/m", "", [200, 200, 403, 200]),
    ("POST", "/v1/map/b/m", r#"{"edits":[{"op":"clear"}]}"#, [403, 200, 403, 200]),
    ("POST", "/v1/touch/b/k?ttl=1m", "", [403, 404, 403, 404]),
    ("GET", "/v1/kv/b/k?touch=1m", "", [403, 404, 403, 404]),
    ("GET", "/v1/kv/b/k?r=1&%74ouch=1m", "", [403, 404, 403, 404]),
    ("GET", "/v1/map/b/m?touch=1m", "", [403, 200, 403, 200]),
    ("GET", "/v1/counter/b/c?touch=1m", "", [403, 200, 403, 200]),
    ("GET", "/v1/counter/b/c", "", [200, 200, 403, 200]),
    ("POST", "/v1/counter/b/c", r#"{"add":1}"#, [403, 200, 403, 200]),
    ("GET", "/v1/openapi.json", "", [200; 4]),
    ("POST", "/v1/batch", "", [200; 4]),
    // The cursor is wrong, because a watch would not end.
    ("POST", "/v1/watch/b", "x", [400, 400, 403, 400]),
    ("GET", "/v1/watch/b?cursor=x", "", [400, 400, 403, 400]),
    ("GET", "/v1/buckets/b", "", [200, 200, 403, 200]),
    ("PUT", "/v1/buckets/b", "{\"r\":1}", [403, 403, 403, 200]),
    // The confirmation is wrong, so that the keys stay. It is checked after the rights.
    ("DELETE", "/v1/buckets/a?confirm=x", "", [403, 400, 403, 400]),
    ("DELETE", "/v1/buckets/a?confirm=x&drop=true", "", [403, 403, 403, 400]),
    // The gateway of this test makes no reports.
    ("GET", "/v1/buckets", "", [200, 200, 403, 200]),
    ("GET", "/v1/status", "", [501, 501, 403, 501]),
    ("GET", "/v1/problems", "", [501, 501, 403, 501]),
    ("GET", "/v1/ring", "", [501, 501, 403, 501]),
    ("GET", "/v1/hints", "", [501, 501, 403, 501]),
    ("GET", "/v1/transfers", "", [501, 501, 403, 501]),
    ("GET", "/metrics", "", [200, 200, 403, 200]),
    ("GET", "/", "", [200; 4]),
];

/// A reader, a writer of all buckets, a writer of bucket `a` and an admin.
fn names() -> [PeerName; 4] {
    let limited = client_name(Role::Writer).limited_to(["a"]).unwrap();
    [client_name(Role::Reader), client_name(Role::Writer), limited, client_name(Role::Admin)]
}

/// Missing, altered, expired and foreign credentials, and whether the connection is refused.
fn wrong(ca: &CertificateAuthority) -> [(Shown, bool); 7] {
    let now = SystemTime::now();
    let past = Validity::between(now - Duration::from_secs(99), now - Duration::from_secs(9));
    let foreign = CertificateAuthority::create(CLUSTER).unwrap();
    let admin = &client_name(Role::Admin);
    let mut altered = ca.token(admin, Validity::days(1)).unwrap();
    altered.replace_range(300..301, if &altered[300..301] == "A" { "B" } else { "A" });
    [
        (Shown::Nothing, false),
        (Shown::Token(String::new()), false),
        (Shown::Token(altered), false),
        (Shown::Token(ca.token(admin, past).unwrap()), false),
        (Shown::Token(foreign.token(admin, Validity::default()).unwrap()), false),
        (Shown::Certificate(ca.issue(admin, past).unwrap()), true),
        (Shown::Certificate(foreign.issue(admin, Validity::default()).unwrap()), true),
    ]
}

#[tokio::test]
async fn allowed_origin_still_needs_a_token() {
    let cluster = Cluster::start(3).await;
    let at = start(&cluster).await;
    let token = cluster.ca().token(&client_name(Role::Writer), Validity::days(1)).unwrap();
    let bearer = format!("Bearer {token}");
    let preflight = [
        ("access-control-request-method", "PUT"),
        ("access-control-request-headers", "authorization"),
    ];
    let with_token = [("authorization", &bearer[..])];
    let table: [(_, _, &[_], _); 5] = [
        (SHOP, "OPTIONS", &preflight, 200),
        (SHOP, "PUT", &[], 401),
        (SHOP, "PUT", &with_token, 200),
        ("https://shop.example.org", "OPTIONS", &preflight, 200),
        ("null", "GET", &with_token, 200),
    ];
    for (origin, method, headers, status) in table {
        let stream = connect(&cluster, at, &Shown::Nothing, "http/1.1").await.unwrap();
        let headers = [headers, &[("origin", origin)]].concat();
        let bytes = request_bytes("localhost", method, "/v1/kv/b/k", &headers, b"");
        let answer = HttpAnswer::parse(&exchange(stream, &bytes).await).unwrap();
        let names = ["access-control-allow-origin", "access-control-allow-credentials", "vary"];
        let expected = [if origin == SHOP { SHOP } else { "" }, "", "origin"];
        assert_eq!((answer.status, names.map(|name| answer.header(name))), (status, expected));
        if method == "OPTIONS" {
            assert_eq!(answer.header("access-control-allow-headers"), "authorization");
        }
    }
}

#[tokio::test]
async fn every_endpoint_checks_credentials() {
    let cluster = Cluster::start(3).await;
    let (at, ca) = (start(&cluster).await, cluster.ca());
    let token = |name| ca.token(name, Validity::days(1)).unwrap();
    let (names, wrong) = (names(), wrong(ca));
    for (method, target, body, statuses) in ENDPOINTS {
        for (index, (shown, is_cut)) in wrong.iter().enumerate() {
            let answer = send(&cluster, at, shown, method, target, body).await;
            let (status, expected) = (answer.map(|answer| answer.status), (!is_cut).then_some(401));
            assert_eq!(status, expected, "{method} {target} with wrong credentials {index}");
        }
        for (name, expected) in names.iter().zip(statuses) {
            let certificate = Shown::Certificate(ca.issue(name, Validity::default()).unwrap());
            for shown in [certificate, Shown::Token(token(name))] {
                let answer = send(&cluster, at, &shown, method, target, body).await.unwrap();
                assert_eq!(answer.status, expected, "{name}: {method} {target}: {answer:?}");
            }
        }
    }
    for target in ["/livez", "/readyz"] {
        let answer = send(&cluster, at, &Shown::Nothing, "GET", target, "").await.unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
    }

    let plain = request(at, "GET", "/livez", &[], "").await;
    assert_eq!((plain.status, &plain.json()["code"]), (400, &"needs_tls".into()));

    // In a batch, each operation is checked.
    let batch = "{\"op\":\"put\",\"bucket\":\"a\",\"key\":\"k\",\"value\":\"v\"}\n\
                 {\"op\":\"get\",\"bucket\":\"b\",\"key\":\"k\"}\n";
    let shown = Shown::Token(token(&names[2]));
    let answer = send(&cluster, at, &shown, "POST", "/v1/batch", batch).await.unwrap();
    let lines = answer.json_lines();
    assert_eq!(lines[0]["replaced"], 0, "{answer:?}");
    assert_eq!(lines[1]["error"]["code"], "forbidden", "{answer:?}");
    let (touch, reader) = (r#"{"op":"get","key":"k","touch":60}"#, Shown::Token(token(&names[0])));
    let answer = send(&cluster, at, &reader, "POST", "/v1/batch", touch).await.unwrap();
    assert_eq!(answer.json()["error"]["code"], "forbidden", "{answer:?}");
}

#[tokio::test]
async fn token_of_prometheus_reads_only_metrics() {
    let page = include_str!("../../../../docs/deploy.md");
    let line = page.lines().find(|line| line.starts_with("dyn cert token prometheus")).unwrap();
    let values = |option: &str| {
        Vec::from_iter(line.split(option).skip(1).filter_map(|rest| rest.split(' ').next()))
    };
    let role = values("--role ")[0].parse().unwrap();
    let name = client_name(role).limited_to(values("--bucket ")).unwrap();
    let cluster = Cluster::start(3).await;
    let at = start(&cluster).await;
    let shown = Shown::Token(cluster.ca().token(&name, Validity::days(1)).unwrap());
    for (method, target, body, _) in ENDPOINTS {
        // A batch checks each of its operations, and this one has none.
        let is_open = ["/metrics", "/", "/v1/openapi.json", "/v1/batch"].contains(&target);
        let answer = send(&cluster, at, &shown, method, target, body).await.unwrap();
        assert_eq!(answer.status, if is_open { 200 } else { 403 }, "{method} {target}");
    }
    let request = GetRequest { bucket: "b".into(), key: "k".into(), ..Default::default() };
    for (method, _) in METHODS {
        assert_eq!(call(&cluster, at, &shown, method, &request).await, Some(7), "{method}");
    }
}

#[tokio::test]
async fn certificate_does_not_touch_for_other_sites() {
    let cluster = Cluster::start(3).await;
    let at = start(&cluster).await;
    let issued = cluster.ca().issue(&client_name(Role::Writer), Validity::default()).unwrap();
    let shown = Shown::Certificate(issued);
    for (target, status) in [("/v1/kv/b/k", 404), ("/v1/kv/b/k?touch=1m", 403)] {
        let stream = connect(&cluster, at, &shown, "http/1.1").await.unwrap();
        let site = [("sec-fetch-site", "cross-site")];
        let bytes = request_bytes("localhost", "GET", target, &site, b"");
        assert_eq!(HttpAnswer::parse(&exchange(stream, &bytes).await).unwrap().status, status);
    }
}

#[tokio::test]
async fn image_of_another_site_prolongs_no_key() {
    let cluster = Cluster::start(3).await;
    let at = start_gateway(cluster.client(Role::Admin).await, Options::default()).await;
    assert_eq!(request(at, "PUT", "/v1/kv/b/k?ttl=1h", &[], "v").await.status, 200);
    let read = async || request(at, "GET", "/v1/kv/b/k", &[], "").await;
    let expiry = async || read().await.header("dynkv-expires-ms").to_owned();
    let before = expiry().await;
    let image = [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "image")];
    for method in ["GET", "HEAD"] {
        for kind in ["kv", "map", "counter"] {
            let target = format!("/v1/{kind}/b/k?touch=30d");
            assert_eq!(request(at, method, &target, &image, "").await.status, 403, "{target}");
        }
    }
    assert_eq!(expiry().await, before);
    assert_eq!(request(at, "GET", "/v1/kv/b/k?touch=30d", &[], "").await.status, 200);
    assert_ne!(expiry().await, before);
}

/// The methods of gRPC with the status for each of [`names`]. All take the fields of a get: a put
/// without a value writes an empty one, and a list takes the key for a prefix.
const METHODS: [(&str, [u16; 4]); 7] = [
    ("Get", [0, 0, 7, 0]),
    ("Touch", [7, 0, 7, 0]),
    ("Put", [7, 0, 7, 0]),
    ("Delete", [7, 0, 7, 0]),
    ("List", [0, 0, 7, 0]),
    ("Watch", [0, 0, 7, 0]),
    ("WatchBucket", [0, 0, 7, 0]),
];

#[tokio::test]
async fn every_method_of_grpc_checks_credentials() {
    let cluster = Cluster::start(3).await;
    let (at, ca) = (start(&cluster).await, cluster.ca());
    // A touch without a ttl takes that of its bucket.
    let admin = Shown::Token(ca.token(&client_name(Role::Admin), Validity::days(1)).unwrap());
    let set = send(&cluster, at, &admin, "PUT", "/v1/buckets/b", r#"{"ttl":"1h"}"#).await;
    assert_eq!(set.map(|answer| answer.status), Some(200));
    let request = GetRequest { bucket: "b".into(), key: "k".into(), ..Default::default() };
    let (names, wrong) = (names(), wrong(ca));
    for (method, codes) in METHODS {
        for (index, (shown, is_cut)) in wrong.iter().enumerate() {
            let code = call(&cluster, at, shown, method, &request).await;
            let expected = (!is_cut).then_some(16);
            assert_eq!(code, expected, "{method} with wrong credentials {index}");
        }
        for (name, expected) in names.iter().zip(codes) {
            let certificate = Shown::Certificate(ca.issue(name, Validity::default()).unwrap());
            let token = Shown::Token(ca.token(name, Validity::days(1)).unwrap());
            for shown in [certificate, token] {
                // Otherwise there is nothing to delete.
                cluster.client(Role::Admin).await.put("b", "k", "v").await.unwrap();
                let code = call(&cluster, at, &shown, method, &request).await;
                assert_eq!(code, Some(expected), "{name}: {method}");
            }
        }
    }
}
