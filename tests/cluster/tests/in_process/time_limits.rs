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
};

const READ_MS: u64 = 1000;

/// Connects to a fake node that reads slowly, refuses puts, and reports their time limits.
async fn slow_node(limits_ms: mpsc::Sender<u64>) -> Client {
    let (cluster, node) = (Cluster::unfounded(1).await, id("n1"));
    let identity = cluster.identity(&PeerName::node(CLUSTER, node).unwrap());
    let endpoint = Endpoint::bind(loopback(), identity, Default::default()).unwrap();
    endpoint.set_founding(cluster.founding().id);
    let address = endpoint.local_addr().to_string();
    let info = NodeInfo { address: address.clone(), ..cluster.node(node).info().clone() };
    let mut history = History::new();
    history.insert(Entry::new(1, node, Change::Create(cluster.founding())).unwrap()).unwrap();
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
    };
    let handler = move |_: &Arc<PeerName>, frame: Frame, responder: Responder| match frame.kind {
        kinds::GET => {
            let answer = Frame::new(&absent, Bytes::new());
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(READ_MS)).await;
                responder.send(answer);
            });
        }
        kinds::PUT => {
            limits_ms.send(frame.message::<Put>().unwrap().timeout_ms.into()).unwrap();
            let refusal = Failure::not_done(FailureCode::Forbidden, "no");
            responder.send(Frame::new(&refusal, Bytes::new()));
        }
        _ => responder.send(Frame::new(&known, Bytes::new())),
    };
    tokio::spawn(async move { endpoint.serve(Arc::new(handler)).await });
    let file = ClusterFile { seeds: vec![address], ..cluster.file(Role::Writer) };
    Client::connect(&file).await.unwrap()
}

#[tokio::test]
async fn read_and_write_share_one_time_limit() {
    let (sender, limits_ms) = mpsc::channel();
    let at = start_gateway(slow_node(sender).await, Default::default()).await;
    let limit_ms = async |query: &str| {
        let answer = request(at, "PUT", &format!("/v1/kv/b/k?{query}"), &[], "v").await;
        assert_eq!(answer.status, 403, "{}", answer.text());
        limits_ms.try_iter().next().unwrap()
    };
    // An attempt gets a part of the time that is left. A busy machine only leaves less, so the
    // best of several writes without a read shows the part of 29.5 s.
    let mut without_read = 0;
    for _ in 0..5 {
        without_read = without_read.max(limit_ms("blind&timeout=29500ms").await);
    }
    let after_read = limit_ms("timeout=30s").await;
    assert!(after_read < without_read, "{after_read} ms, {without_read} ms");
}
