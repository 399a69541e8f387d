//! The time limit of a request holds for all of its steps together.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use bytes::Bytes;
use dynkv_client::{Client, ClusterFile};
use dynkv_net::{Endpoint, PeerName, Responder, Role};
use dynkv_proto::{Digest, Failure, FailureCode, Frame, GetReply, NodeInfo, Put, ViewReply, kinds};
use dynkv_ring::{Change, Entry, History};
use dynkv_tests::{
    cluster::{CLUSTER, Cluster, id, loopback},
    http::{request, start_gateway},
    limits::SLACK,
    wait::eventually,
};

/// Starts a fake node whose gets take `read_time`, and which refuses each put as `refuse` says.
pub(crate) async fn fake_node(
    read_time: Duration,
    refuse: impl Fn(Put) -> FailureCode + Send + Sync + 'static,
) -> ClusterFile {
    let (cluster, node) = (Cluster::unfounded(1).await, id("n1"));
    let identity = cluster.identity(&PeerName::node(CLUSTER, node).unwrap());
    let endpoint = Endpoint::bind(loopback(), identity, Default::default()).unwrap();
    endpoint.set_founding(cluster.founding().id);
    let address = endpoint.local_addr().to_string();
    let info = NodeInfo { address: address.clone(), ..cluster.node(node).info().clone() };
    let mut history = History::new();
    let features = dynkv_proto::Feature::known().map(|feature| feature.to_change());
    for (time, change) in
        (1..).zip([Change::Create(cluster.founding())].into_iter().chain(features))
    {
        history.insert(Entry::new(time, node, change).unwrap()).unwrap();
    }
    let view = Digest(u128::from_be_bytes(history.digest()));
    let known = ViewReply { view, history: Some(history.to_bytes().into()), nodes: vec![info] };
    let absent = GetReply {
        context: Bytes::new().into(),
        versions: Vec::new(),
        replicas: 1,
        homes: 1,
        view,
        coordinator: None,
        trace: Vec::new(),
        concurrent_delete: false,
        expiry: None,
    };
    let handler = move |_: &Arc<PeerName>, frame: Frame, responder: Responder| match frame.kind {
        kinds::GET => {
            let answer = Frame::new(&absent, Bytes::new());
            tokio::spawn(async move {
                tokio::time::sleep(read_time).await;
                responder.send(answer);
            });
        }
        kinds::PUT => {
            let refusal = Failure::not_done(refuse(frame.message().unwrap()), "no");
            responder.send(Frame::new(&refusal, Bytes::new()));
        }
        _ => responder.send(Frame::new(&known, Bytes::new())),
    };
    tokio::spawn(async move { endpoint.serve(Arc::new(handler)).await });
    ClusterFile { seeds: vec![address], ..cluster.file(Role::Writer) }
}

#[tokio::test]
async fn read_and_write_share_one_time_limit() {
    let (sender, limits_ms) = mpsc::channel();
    // The write gets the time that the read has left, and a slack of its own.
    let file = fake_node(Duration::from_secs(1) + SLACK, move |put| {
        sender.send(put.timeout_ms).unwrap();
        FailureCode::Forbidden
    });
    let client = Client::connect(&file.await).await.unwrap();
    let at = start_gateway(client, Default::default()).await;
    let limit_ms = async |query: &str| {
        let answer = request(at, "PUT", &format!("/v1/kv/b/k?{query}"), &[], "v").await;
        assert_eq!(answer.status, 403, "{}", answer.text());
        limits_ms.try_iter().next().unwrap()
    };
    let after_read = limit_ms("timeout=30s").await;
    // An attempt gets a part of the time that is left. A busy machine only leaves less, so no write
    // without a read gets more than the part of 29.5 s.
    eventually(&format!("a write of 29.5 s gets more than {after_read} ms"), async || {
        (limit_ms("blind&timeout=29500ms").await > after_read).then_some(())
    })
    .await;
}
