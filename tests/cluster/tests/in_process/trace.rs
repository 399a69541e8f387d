//! Traces: the steps of a request, from the client and from the nodes.

use std::time::Duration;

use bytes::Bytes;
use dynkv_client::{Client, Trace};
use dynkv_net::Role;
use dynkv_proto::FailureCode;
use dynkv_ring::NodeId;
use dynkv_tests::{
    cluster::{Cluster, id},
    peer::{get, put},
    wait::eventually,
};

use crate::support::assert_refused;

/// Whether `node` has done something that contains `text`.
fn has(trace: &Trace, node: Option<NodeId>, text: &str) -> bool {
    trace.steps().iter().any(|step| step.node == node && step.text.contains(text))
}

async fn put_with(client: &Client, key: &str, w: u8) -> Trace {
    let trace = Trace::default();
    client.put("b", key.to_owned(), "v").w(w).trace(&trace).await.expect("a put");
    trace
}

#[tokio::test]
async fn trace_names_the_coordinator_and_what_each_replica_did() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(id);

    let trace = put_with(&client, "k", 3).await;
    for node in [n1, n2, n3] {
        assert!(has(&trace, Some(node), "has the version"), "{node}: {trace:?}");
    }
    assert!(has(&trace, None, "writes to") && has(&trace, None, "has the answer"), "{trace:?}");

    // While its own reads may wait, a coordinator has no digest to send.
    let trace = eventually("both replicas confirm the digest", async || {
        let trace = Trace::default();
        client.get("b", "k").r(3).trace(&trace).await.expect("a get");
        let same = trace.steps().iter().filter(|step| step.text.contains("the same state")).count();
        (same == 2).then_some(trace)
    })
    .await;
    assert!(!trace.steps().iter().any(|step| step.text.contains("behind")), "{trace:?}");

    cluster.stop(n3).await;
    cluster.wait_until_missed().await;
    let trace = put_with(&client, "missed", 2).await;
    assert!(has(&trace, Some(n3), "cannot be reached"), "{trace:?}");
    assert!(trace.steps().iter().any(|step| step.text.contains("hint for n3")), "{trace:?}");
    // The steps of a failed request say what failed.
    let trace = Trace::default();
    let strict = client.get("b", "k").r(3).pr(3).timeout(Duration::from_millis(500));
    assert_refused(strict.trace(&trace).await, FailureCode::Quorum);
    assert!(has(&trace, Some(n3), "cannot be reached"), "{trace:?}");
    assert!(has(&trace, None, "has no result from"), "{trace:?}");
}

#[tokio::test]
async fn requests_without_trace_have_no_steps() {
    let cluster = Cluster::start(3).await;
    let peer = cluster.connect(id("n1"), Role::Writer).await;
    let (stored, _) =
        peer.ask(&put("b", "k", 1, b"v"), Bytes::from_static(b"v")).await.expect("a put");
    let (fetched, _) = peer.ask(&get("b", "k"), Bytes::new()).await.expect("a get");
    assert!(stored.trace.is_empty() && fetched.trace.is_empty());
}
