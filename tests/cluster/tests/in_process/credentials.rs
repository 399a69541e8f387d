//! Revoked and expired credentials: their connections and streams end, and no node accepts them.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use dynkv_admin::problems::{self, Severity};
use dynkv_client::{Client, Error};
use dynkv_http::{Options, grpc::generated::GetRequest};
use dynkv_net::{
    Class, ConnectError, Credential, Endpoint, Expect, Identity, PeerName, Refusal, Role,
    certs::{CertificateAuthority, Validity},
};
use dynkv_proto::{ExpiringCredential, FailureCode, Frame, Revocation, Status};
use dynkv_sim::world::{World, simulate};
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, client_name, id},
    grpc::{Http2, frame},
    wait::{WAIT_MAX, eventually, in_time},
};
use http_body_util::BodyExt;
use hyper::{Response, body::Incoming};

use crate::{
    http_access::{Shown, connect, send, start_with},
    support::assert_refused,
};

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// A validity that ends during a test.
fn short() -> Validity {
    let now = SystemTime::now();
    Validity::between(now - Duration::from_secs(60), now + Duration::from_secs(3))
}

fn endpoint(identity: Identity) -> Endpoint {
    Endpoint::client(identity, dynkv_net::Options::default()).unwrap()
}

#[tokio::test]
async fn only_a_credential_in_force_is_a_warning() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.client(Role::Admin).await;
    let revocation = Revocation::Client { name: "revoked".into(), until_s: now_s() };
    admin.propose(revocation.to_change(), vec![]).await.unwrap();
    let token = |name, expiry_s| {
        let mut token = ExpiringCredential::default();
        token.name = PeerName::client(CLUSTER, name, Role::Reader).unwrap().to_string();
        token.is_token = true;
        token.issued_s = now_s() - 9000;
        token.expiry_s = expiry_s;
        token
    };
    let soon = now_s() + 900;
    let used = vec![token("valid", soon), token("revoked", soon), token("old", now_s() - 60)];
    admin.report_expiring(used).await.unwrap();
    let problems = problems::report(&admin).await.problems;
    let severity = |name: &str| {
        let start = format!("the token of {name} ");
        problems.iter().find(|it| it.text.starts_with(&start)).map(|it| it.severity)
    };
    let expected = [Some(Severity::Warning), None, Some(Severity::Advice)];
    assert_eq!(["valid", "revoked", "old"].map(severity), expected, "{problems:?}");
}

#[tokio::test]
async fn revocation_holds_on_a_node_that_was_down() {
    let mut cluster = Cluster::start(3).await;
    let leaked = cluster.identity(&client_name(Role::Writer));
    let revocation = Revocation::Serial(leaked.credential().serial().into());
    let (leaked, n1) = (endpoint(leaked), cluster.node(id("n1")).local_addr());
    let open = leaked.connect(n1, Expect::AnyNode).await.unwrap();
    cluster.stop(id("n3")).await;
    let admin = cluster.client(Role::Admin).await;
    admin.propose(revocation.to_change(), vec![]).to(id("n2")).await.unwrap();
    let reason = in_time("the connection ends", open.closed()).await;
    assert!(reason.contains("revoked"), "{reason}");
    let refused = leaked.connect(n1, Expect::AnyNode).await.unwrap_err();
    assert!(
        matches!(refused, ConnectError::Refused { refusal: Refusal::Revoked, .. }),
        "{refused}"
    );

    cluster.restart(id("n3")).await;
    let n3 = cluster.node(id("n3")).local_addr();
    eventually("n3 refuses the client", async || {
        let refused = leaked.connect(n3, Expect::AnyNode).await.err()?;
        matches!(refused, ConnectError::Refused { refusal: Refusal::Revoked, .. }).then_some(())
    })
    .await;
    // Another certificate with the same name is not concerned.
    let other = endpoint(cluster.identity(&client_name(Role::Writer)));
    assert!(is_served(&other, n3).await);
}

async fn is_served(client: &Endpoint, node: SocketAddr) -> bool {
    let Ok(connection) = client.connect(node, Expect::AnyNode).await else { return false };
    let status = Frame::new(&Status { reserved: 0 }, Bytes::new());
    connection.call(Class::Foreground, status, WAIT_MAX).await.is_ok()
}

/// In simulated time, because the node waits only a second for the other members.
#[test]
fn node_that_was_down_serves_no_revoked_client_at_its_start() {
    simulate(async {
        let mut world = World::new(1, 3);
        world.create_cluster(16, 3, 0).await;
        let admin = world.client(Duration::from_secs(5)).await;
        // The clients reach the node long before the other members do.
        for host in &world.hosts[..2] {
            world.network.slow_down(host.address.ip(), Duration::from_millis(50));
        }
        let leaked = world.endpoint_of_client("leaked");
        let other = world.endpoint_of_client("other");
        world.stop(2).await;
        let revocation = Revocation::Serial(leaked.identity().credential().serial().into());
        for node in ["n1", "n2"] {
            admin.propose(revocation.to_change(), vec![]).to(id(node)).await.unwrap();
        }
        world.start(2);
        let n3 = world.hosts[2].address;
        assert_eq!(tokio::join!(is_served(&leaked, n3), is_served(&other, n3)), (false, true));
    });
}

#[tokio::test]
async fn revoked_node_returns_with_a_new_certificate() {
    let cluster = Cluster::start(3).await;
    let (admin, n3) = (cluster.client(Role::Admin).await, id("n3"));
    let ahead = Revocation::Node { id: n3, until_s: now_s() + 3600 };
    assert_refused(admin.propose(ahead.to_change(), vec![]).await, FailureCode::Invalid);
    admin.status(n3).await.unwrap();
    let revocation = Revocation::Serial(admin.credential_of(n3).unwrap().serial().into());
    admin.propose(revocation.to_change(), vec![]).to(id("n1")).await.unwrap();
    eventually("nodes and clients refuse n3", async || {
        let is_up = |node| cluster.node(id(node)).is_up(n3);
        let error = admin.status(n3).timeout(Duration::from_millis(500)).await.err()?;
        (!is_up("n1") && !is_up("n2") && error.to_string().contains("revoked")).then_some(())
    })
    .await;
    let renewed = cluster.identity(&PeerName::node(CLUSTER, n3).unwrap());
    cluster.node(n3).set_identity(renewed).unwrap();
    eventually("n3 stores again", async || admin.put("b", "k", "v").pw(3).w(3).await.ok()).await;
}

#[tokio::test]
async fn revocation_needs_an_admin() {
    let cluster = Cluster::start(3).await;
    let change = Revocation::Serial("1".into()).to_change();
    let writer = cluster.client(Role::Writer).await;
    assert_refused(writer.propose(change, vec![]).await, FailureCode::Forbidden);
}

/// Opens the stream of events and a gRPC watch. `None` if the gateway refuses one of them.
async fn open_streams(
    cluster: &Cluster,
    at: SocketAddr,
    shown: &Shown,
) -> Option<(Http2, Response<Incoming>, Response<Incoming>)> {
    let stream = connect(cluster, at, shown, "h2").await?;
    let mut connection = Http2::new(stream, "localhost").await.ok()?;
    let authorization = shown.authorization();
    let mut headers: Vec<_> = authorization.iter().map(|it| ("authorization", &**it)).collect();
    let events = connection.send("GET", "/v1/events", &headers, "").await.ok()?;
    headers.push(("content-type", "application/grpc"));
    let request = frame(&GetRequest { key: "k".into(), ..Default::default() });
    let watch = connection.send("POST", "/dynkv.v1.Store/Watch", &headers, request).await.ok()?;
    let is_open = events.status() == 200 && !watch.headers().contains_key("grpc-status");
    is_open.then_some((connection, events, watch))
}

#[tokio::test]
async fn streams_end_with_their_credentials() {
    let cluster = Cluster::start(3).await;
    let options = Options { report: Some(dynkv_http::report), ..Options::default() };
    let (at, ca) = (start_with(&cluster, options).await, cluster.ca());
    let admin = cluster.client(Role::Admin).await;
    let name = |name| PeerName::client(CLUSTER, name, Role::Reader).unwrap();
    let n1 = cluster.node(id("n1")).local_addr();
    // On a busy machine a credential may expire before its streams are open. Another one follows.
    let (_endpoint, over_quic) = eventually("a brief certificate connects", async || {
        let expiring = endpoint(cluster.identity_for(&name("brief"), short()));
        let connection = expiring.connect(n1, Expect::AnyNode).await.ok()?;
        Some((expiring, connection))
    })
    .await;
    let lost = ca.token(&name("kept"), Validity::days(1)).unwrap();
    let cases: [(&dyn Fn() -> Shown, &str); 5] = [
        (&|| Shown::Token(ca.token(&name("brief"), short()).unwrap()), "expired"),
        (&|| Shown::Certificate(ca.issue(&name("brief"), short()).unwrap()), "expired"),
        (&|| Shown::Token(ca.token(&name("gone"), Validity::days(1)).unwrap()), "revoked"),
        (&|| Shown::Certificate(ca.issue(&name("gone"), Validity::days(1)).unwrap()), "revoked"),
        (&|| Shown::Token(lost.clone()), "revoked"),
    ];
    let mut streams = Vec::new();
    for (issue, reason) in cases {
        let opened = eventually("the streams are open", async || {
            let shown = issue();
            let opened = open_streams(&cluster, at, &shown).await;
            assert!(opened.is_some() || reason == "expired", "a valid credential is refused");
            Some((shown, reason, opened?))
        });
        streams.push(opened.await);
    }
    let serial = Credential::read_all(&lost).unwrap()[0].serial().to_owned();
    let by_name = Revocation::Client { name: "gone".into(), until_s: now_s() };
    for revocation in [by_name, Revocation::Serial(serial)] {
        admin.propose(revocation.to_change(), vec![]).await.unwrap();
    }
    for (shown, reason, (_connection, events, watch)) in streams {
        assert!(in_time("the events end", events.into_body().collect()).await.is_err());
        let watched = in_time("the watch ends", watch.into_body().collect()).await.unwrap();
        let trailers = watched.trailers().unwrap();
        assert_eq!(trailers["grpc-status"], "16");
        assert!(trailers["grpc-message"].to_str().unwrap().contains(reason), "{trailers:?}");
        // An expired certificate fails in the handshake already.
        match send(&cluster, at, &shown, "GET", "/v1/kv/b/k", "").await {
            Some(answer) => assert!(answer.status == 401 && answer.text().contains(reason)),
            None => assert!(matches!(shown, Shown::Certificate(_)) && reason == "expired"),
        }
    }
    assert!(in_time("QUIC ends", over_quic.closed()).await.contains("expired"));
    let kept = Shown::Token(ca.token(&name("kept"), Validity::days(1)).unwrap());
    assert_eq!(send(&cluster, at, &kept, "GET", "/v1/kv/b/k", "").await.unwrap().status, 404);
}

/// In simulated time, because the node waits only a second for the other members.
#[test]
fn gateway_of_a_node_that_was_down_starts_with_the_revocations() {
    simulate(async {
        let mut world = World::new(1, 3);
        world.create_cluster(16, 3, 0).await;
        let admin = world.client(Duration::from_secs(5)).await;
        // The gateway reaches its node long before the other members do.
        for host in &world.hosts[..2] {
            world.network.slow_down(host.address.ip(), Duration::from_millis(50));
        }
        let ca = CertificateAuthority::create(CLUSTER).unwrap();
        for _ in 0..3 {
            let token = ca.token(&client_name(Role::Writer), Validity::days(1)).unwrap();
            let token = Credential::read_all(&token).unwrap().remove(0);
            world.stop(2).await;
            let revocation = Revocation::Serial(token.serial().into());
            for node in ["n1", "n2"] {
                admin.propose(revocation.to_change(), vec![]).to(id(node)).await.unwrap();
            }
            world.start(2);
            // As the gateway in the node's process connects.
            let own = world.endpoint_of(id("n3"));
            let seeds = vec![world.hosts[2].address.to_string()];
            let gateway = Client::with_endpoint(own, seeds, dynkv_client::Options::default());
            assert!(gateway.await.unwrap().revocations().check(&token).is_err());
        }
    });
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn client_names_the_end_of_its_certificate_while_a_node_is_down() {
    let mut cluster = Cluster::start(3).await;
    let (admin, file) = (cluster.client(Role::Admin).await, cluster.file(Role::Reader));
    let revoked = Client::connect(&file).await.unwrap();
    let brief = endpoint(cluster.identity_for(&client_name(Role::Reader), short()));
    let brief = Client::with_endpoint(brief, file.seeds.clone(), dynkv_client::Options::default());
    let mut watches =
        [(revoked.watch("b"), "revoked"), (brief.await.unwrap().watch("b"), "expired")];
    for (watch, _) in &mut watches {
        watch.next().await.unwrap();
    }
    cluster.stop(id("n3")).await;
    let revocation = Revocation::Serial(revoked.credential().serial().into());
    admin.propose(revocation.to_change(), vec![]).to(id("n1")).await.unwrap();
    for (watch, reason) in &mut watches {
        let ended = async {
            loop {
                if let Err(error) = watch.next().await {
                    return error;
                }
            }
        };
        let error = in_time("the watch ends", ended).await;
        assert!(matches!(error, Error::Certificate { .. }), "{error}");
        assert!(error.to_string().contains(*reason), "{error}");
    }
    let (get, connect) = tokio::join!(revoked.get("b", "k"), Client::connect(&file));
    for text in [get.unwrap_err().to_string(), connect.unwrap_err().to_string()] {
        assert!(text.ends_with("it was revoked: issue a new one"), "{text}");
    }
}
