//! Certificates and roles, and peers that violate the protocol.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use dynkv_client::{Client, ClusterFile, ConnectError};
use dynkv_net::{
    Endpoint, Expect, Identity, Options, PeerName, Role,
    certs::{CertificateAuthority, Issued, Validity},
};
use dynkv_proto::{
    ALPN, FailureCode, Frame, Gossip, Outcome, PutId, PutLookup, ReplicaGet, ReplicaList,
    ReplicaPut, Stamp, kinds,
};
use dynkv_ring::{Change, NodeId};
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, bucket_change, client_name, id},
    peer::{Peer, get, put},
    wait::{eventually, in_time},
};
use quinn::crypto::rustls::QuicClientConfig;
use rustls::{
    DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
};

use crate::support::{assert_refused, read};

/// Accepts the certificate of any node.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519, SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Connects with the given certificate, or with none, and sends `bytes` on a stream. Returns the
/// answer, and why the connection ended.
async fn send_raw(to: SocketAddr, show: Option<&Issued>, bytes: &[u8]) -> (Vec<u8>, String) {
    let tls = dynkv_tests::tls::client()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer));
    let mut tls = match show {
        Some(issued) => {
            let cert = CertificateDer::from_pem_slice(issued.cert_pem.as_bytes()).unwrap();
            let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
            tls.with_client_auth_cert(vec![cert], key).unwrap()
        }
        None => tls.with_no_client_auth(),
    };
    tls.alpn_protocols = vec![ALPN.to_vec()];
    let mut endpoint = quinn::Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let config = QuicClientConfig::try_from(tls).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(config)));
    let talk = async {
        let connection =
            endpoint.connect(to, "dynkv").unwrap().await.map_err(|error| error.to_string())?;
        let (mut send, mut recv) = connection.open_bi().await.map_err(|error| error.to_string())?;
        // The node may close the connection before it has read everything.
        let _ = send.write_all(bytes).await;
        let _ = send.finish();
        let mut answer = Vec::new();
        let end = loop {
            match recv.read_chunk(4096, true).await {
                Ok(Some(chunk)) => answer.extend_from_slice(&chunk.bytes),
                Ok(None) => break String::new(),
                Err(error) => break error.to_string(),
            }
        };
        Ok::<_, String>((
            answer,
            connection.close_reason().map_or(end, |reason| reason.to_string()),
        ))
    };
    in_time("the node ends the conversation", talk)
        .await
        .unwrap_or_else(|reason| (Vec::new(), reason))
}

fn complete_get() -> Vec<u8> {
    let mut wire = bytes::BytesMut::from(&[0][..]);
    Frame::new(&get("b", "k"), Bytes::new()).write(1, &mut wire);
    wire.to_vec()
}

#[tokio::test]
async fn peer_without_a_valid_certificate_is_refused() {
    let cluster = Cluster::start(3).await;
    let to = cluster.node(id("n1")).local_addr();
    let name = client_name(Role::Admin);
    // The certificate has the right names, but another authority.
    let foreign =
        CertificateAuthority::create(CLUSTER).unwrap().issue(&name, Validity::default()).unwrap();
    let other = CertificateAuthority::create("other").unwrap();
    let other_name = PeerName::client("other", "tester", Role::Admin).unwrap();
    let other = other.issue(&other_name, Validity::default()).unwrap();
    let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
    let expired = cluster.ca().issue(&name, Validity::between(now - 2 * hour, now - hour)).unwrap();
    let early = cluster.ca().issue(&name, Validity::between(now + hour, now + 2 * hour)).unwrap();
    for (what, show) in [
        ("none", None),
        ("foreign", Some(&foreign)),
        ("other", Some(&other)),
        ("expired", Some(&expired)),
        ("early", Some(&early)),
    ] {
        let (answer, reason) = send_raw(to, show, &complete_get()).await;
        assert!(answer.is_empty() && !reason.is_empty(), "{what}: {answer:?} {reason}");
    }
    // A valid certificate gets an answer to the same bytes.
    let (answer, _) = send_raw(to, Some(&cluster.issue(&name)), &complete_get()).await;
    assert!(answer.len() > 1);
}

#[tokio::test]
async fn bad_cluster_file_is_explained() {
    let cluster = Cluster::start(1).await;
    let good = cluster.file(Role::Reader);
    let stranger = CertificateAuthority::create(CLUSTER).unwrap();
    let issued = stranger.issue(&client_name(Role::Reader), Validity::default()).unwrap();

    let connect =
        async |file: ClusterFile| Client::connect(&file).await.expect_err("connected").to_string();
    let mixed = ClusterFile {
        certificate: issued.cert_pem.clone(),
        key: issued.key_pem.clone(),
        ..good.clone()
    };
    let message = connect(mixed.clone()).await;
    assert!(message.contains("not issued by this cluster's CA"), "{message}");
    let whole = ClusterFile { ca: stranger.cert_pem().into(), ..mixed };
    let message = connect(whole.clone()).await;
    assert!(message.contains("not issued by this cluster's CA"), "{message}");
    // The client trusts both authorities, but the node does not.
    let both = ClusterFile { ca: format!("{}{}", good.ca, stranger.cert_pem()), ..whole };
    let message = connect(both).await;
    assert!(message.contains("does not accept our certificate"), "{message}");

    let now = SystemTime::now();
    let past = Validity::between(now - Duration::from_secs(7200), now - Duration::from_secs(3600));
    let expired = cluster.ca().issue(&client_name(Role::Reader), past).unwrap();
    let message = connect(ClusterFile {
        certificate: expired.cert_pem,
        key: expired.key_pem,
        ..good.clone()
    })
    .await;
    assert!(message.contains("expired on"), "{message}");
    let message = connect(ClusterFile { cluster: "other".into(), ..good.clone() }).await;
    assert!(message.contains("cluster 'other'"), "{message}");
    let unused = ClusterFile { seeds: vec!["127.0.0.1:1".into()], ..good };
    let unreachable = Client::connect(&unused).await;
    assert!(matches!(unreachable, Err(ConnectError::Unreachable { .. })), "{unreachable:?}");
}

#[tokio::test]
async fn node_of_another_authority_is_refused() {
    let cluster = Cluster::start(1).await;
    let stranger = CertificateAuthority::create(CLUSTER).unwrap();
    let issued =
        stranger.issue(&PeerName::node(CLUSTER, id("n2")).unwrap(), Validity::default()).unwrap();
    let both = format!("{}{}", cluster.ca().cert_pem(), stranger.cert_pem());
    let identity = Identity::from_pem(&both, &issued.cert_pem, &issued.key_pem).unwrap();
    let endpoint = Endpoint::client(identity, Options::default()).unwrap();
    let refused = endpoint.connect(cluster.node(id("n1")).local_addr(), Expect::AnyNode).await;
    assert!(refused.is_err());
}

#[tokio::test]
async fn each_role_has_its_rights() {
    let cluster = Cluster::start(3).await;
    let reader = cluster.client(Role::Reader).await;
    let writer = cluster.client(Role::Writer).await;
    assert_refused(reader.put("b", "k", "v").await, FailureCode::Forbidden);
    assert_refused(reader.delete("b", "k").await, FailureCode::Forbidden);
    assert!(reader.get("b", "k").await.unwrap().is_absent());
    writer.put("b", "k", "v").await.unwrap();
    assert_eq!(read(&reader, "b", "k").await, ["v"]);
    reader.status(id("n1")).await.unwrap();
    reader.metrics(id("n1")).await.unwrap();

    for client in [&reader, &writer] {
        let change = bucket_change("b", "r=1").to_change();
        let error =
            assert_refused(client.propose(change, Vec::new()).await, FailureCode::Forbidden);
        assert!(error.to_string().contains("the role admin"), "{error}");
        assert_refused(
            client.propose(Change::Remove(id("n1")), Vec::new()).await,
            FailureCode::Forbidden,
        );
    }
}

#[tokio::test]
async fn limited_client_may_use_its_buckets_only() {
    let cluster = Cluster::start(3).await;
    let issued = cluster.issue(&client_name(Role::Writer).limited_to(["a"]).unwrap());
    let (certificate, key) = (issued.cert_pem, issued.key_pem);
    let file = ClusterFile { certificate, key, ..cluster.file(Role::Writer) };
    let client = Client::connect(&file).await.unwrap();
    client.put("a", "k", "v").await.unwrap();
    assert_eq!(read(&client, "a", "k").await, ["v"]);
    client.inspect_key(id("n1"), "a", "k").await.unwrap();

    assert_refused(client.put("b", "k", "v").await, FailureCode::Forbidden);
    assert_refused(client.get("b", "k").await, FailureCode::Forbidden);
    assert_refused(client.list("b").next().await.unwrap(), FailureCode::Forbidden);
    assert_refused(client.inspect_key(id("n1"), "b", "k").await, FailureCode::Forbidden);
    // Hints and metrics tell about all buckets.
    assert_refused(client.hints(id("n1")).await, FailureCode::Forbidden);
    let error = assert_refused(client.metrics(id("n1")).await, FailureCode::Forbidden);
    assert!(error.to_string().contains("a role for all buckets"), "{error}");
}

async fn code(peer: &Peer, frame: Frame) -> FailureCode {
    let answer = peer.call(frame).await;
    assert_eq!(answer.kind, kinds::FAILURE);
    let failure: dynkv_proto::Failure = answer.message().unwrap();
    assert_eq!(failure.outcome, Outcome::NotDone);
    failure.code
}

#[tokio::test]
async fn client_may_not_send_messages_of_nodes() {
    let cluster = Cluster::start(3).await;
    let peer = cluster.connect(id("n1"), Role::Admin).await;
    let (bucket, key, stamp) = (String::from("b"), dynkv_proto::Blob::from("k"), Stamp::default());
    let frames = [
        Frame::new(
            &ReplicaGet {
                bucket: bucket.clone(),
                key: key.clone(),
                stamp,
                have: None,
                promise: false,
            },
            Bytes::new(),
        ),
        Frame::new(
            &ReplicaPut {
                bucket: bucket.clone(),
                key: key.clone(),
                stamp,
                durable: false,
                hint_for: None,
                is_unpromised: false,
                replaced: None,
            },
            dynkv_proto::State::default().encode(),
        ),
        Frame::new(
            &ReplicaList {
                bucket: bucket.clone(),
                partition: 0,
                prefix: "".into(),
                after: None,
                limit: 1,
            },
            Bytes::new(),
        ),
        Frame::new(&PutLookup { bucket, key, put_id: PutId(1), attempt: 1, stamp }, Bytes::new()),
        Frame::new(&Gossip { wall_ms: 0 }, Bytes::new()),
    ];
    for frame in frames {
        let kind = frame.kind;
        assert_eq!(code(&peer, frame).await, FailureCode::Forbidden, "kind {kind}");
    }
}

#[tokio::test]
async fn unknown_message_kind_is_reported() {
    let cluster = Cluster::start(1).await;
    let node = id("n1");
    let client = cluster.connect(node, Role::Reader).await;
    let other: NodeId = id("n2");
    let as_node = cluster.connect_as(node, &PeerName::node(CLUSTER, other).unwrap()).await;
    let of_kind = |kind| Frame { kind, header: Bytes::from_static(b"\x80"), body: Bytes::new() };
    assert_eq!(code(&client, of_kind(97)).await, FailureCode::UnknownKind);
    assert_eq!(code(&as_node, of_kind(999)).await, FailureCode::UnknownKind);
    // Clients may not learn which kinds exist among nodes.
    assert_eq!(code(&client, of_kind(999)).await, FailureCode::Forbidden);
    // A reply without a request.
    assert_eq!(code(&as_node, of_kind(kinds::GET_REPLY)).await, FailureCode::UnknownKind);
}

#[tokio::test]
async fn unreadable_message_keeps_the_connection_open() {
    let cluster = Cluster::start(3).await;
    let node = id("n1");
    let peer = cluster.connect_as(node, &PeerName::node(CLUSTER, id("n2")).unwrap()).await;
    for kind in
        [kinds::GET, kinds::PUT, kinds::LIST, kinds::PROPOSE, kinds::REPLICA_PUT, kinds::GOSSIP]
    {
        for header in [&b""[..], b"\xff\xff", b"\x80", b"\x9f\x9f\x9f\x9f", b"\x81\x01"] {
            let frame = Frame { kind, header: Bytes::from_static(header), body: Bytes::new() };
            assert_eq!(code(&peer, frame).await, FailureCode::Invalid, "kind {kind}, {header:?}");
        }
    }
    let request = ReplicaPut {
        bucket: "b".into(),
        key: "k".into(),
        stamp: Stamp::default(),
        durable: true,
        hint_for: None,
        is_unpromised: false,
        replaced: None,
    };
    for state in [&b""[..], b"junk", b"\0\0\0\0", b"\xff\xff\xff\xff"] {
        let frame = Frame::new(&request, Bytes::from_static(state));
        assert_eq!(code(&peer, frame).await, FailureCode::Invalid, "{state:?}");
    }
    assert!(!peer.connection().is_closed());
    peer.ask(&get("b", "k"), Bytes::new()).await.unwrap();
}

#[tokio::test]
async fn invalid_framing_closes_only_its_connection() {
    let cluster = Cluster::start(1).await;
    let node = id("n1");
    let good = cluster.connect(node, Role::Writer).await;
    let issued = cluster.issue(&client_name(Role::Writer));
    let to = cluster.node(node).local_addr();
    for bytes in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        b"\0\xff\xff\xff\xff\0\0\0\0",
        &[0; 100],
        &complete_get()[..30],
    ] {
        let (_, reason) = send_raw(to, Some(&issued), bytes).await;
        assert!(!reason.is_empty(), "the connection stayed open after {bytes:?}");
        good.ask(&put("b", "k", 1, b"v"), Bytes::from_static(b"v")).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn expired_certificate_is_named() {
    let cluster = Cluster::start(3).await;
    let (expired, now) = (id("n3"), SystemTime::now());
    let name = PeerName::node(CLUSTER, expired).unwrap();
    // Certificates have whole seconds.
    let soon = Validity::between(now - Duration::from_secs(60), now + Duration::from_secs(2));
    let warnings = cluster.status(expired).await.warnings;
    assert!(warnings.is_empty(), "{warnings:?}");
    cluster.node(expired).set_identity(cluster.identity_for(&name, soon)).unwrap();
    let warnings = cluster.status(expired).await.warnings;
    assert!(warnings.iter().any(|text| text.contains("less than a day")), "{warnings:?}");
    eventually("clients learn why they cannot connect", async || {
        let client = cluster.client(Role::Reader).await;
        let answer = client.status(expired).timeout(Duration::from_millis(500)).await;
        let Err(dynkv_client::Error::Certificate { node, problem }) = answer else { return None };
        (node == expired && problem.to_string().contains("expired on")).then_some(())
    })
    .await;
    // A new certificate is enough.
    cluster.node(expired).set_identity(cluster.identity(&name)).unwrap();
    let client = cluster.client(Role::Reader).await;
    assert!(client.status(expired).await.unwrap().warnings.is_empty());
}
