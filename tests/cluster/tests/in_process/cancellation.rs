//! A cancelled write begins no further attempt: in the client, over HTTP and over gRPC.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use dynkv_client::{Client, Options};
use dynkv_http::grpc::generated::{
    BatchReply, BatchRequest, Operation, PutRequest, WriteReply, operation,
};
use dynkv_proto::FailureCode;
use dynkv_tests::{
    grpc::{Http2, frame},
    http::{request_bytes, start_gateway},
    wait::{WAIT_MAX, eventually},
};
use serde_json::json;
use tokio::{io::AsyncWriteExt, net::TcpStream, time::sleep};

use crate::time_limits::fake_node;

const PUT: &str = "/dynkv.v1.Store/Put";
const BATCH: &str = "/dynkv.v1.Store/Batch";
const GRPC: [(&str, &str); 2] = [("content-type", "application/grpc"), ("te", "trailers")];

/// Longer than any pause of the client between two attempts.
const QUIET: Duration = Duration::from_secs(2);

/// A node that refuses all puts as overloaded, and a client that would try for longer than a test.
struct Busy {
    client: Client,
    gateway: SocketAddr,
    attempts: Arc<AtomicUsize>,
}

impl Busy {
    async fn start() -> Busy {
        let attempts = Arc::new(AtomicUsize::new(0));
        let counter = attempts.clone();
        let file = fake_node(Duration::ZERO, move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            FailureCode::Overloaded
        });
        let options = Options { timeout: 10 * WAIT_MAX, ..Options::default() };
        let client = Client::with_options(&file.await, options).await.unwrap();
        let gateway = start_gateway(client.clone(), Default::default()).await;
        Busy { client, gateway, attempts }
    }

    fn attempts(&self) -> usize {
        self.attempts.load(Ordering::Relaxed)
    }

    /// Drops `call` once the node has refused it twice, and waits for the end of the attempts.
    async fn cancel(&self, call: impl Future) {
        let before = self.attempts();
        let is_tried = async || (self.attempts() > before + 1).then_some(());
        tokio::select! {
            _ = call => panic!("the call has ended by itself"),
            () = eventually("the write is tried", is_tried) => {}
        }
        self.wait_until_quiet().await;
    }

    async fn wait_until_quiet(&self) {
        eventually("the attempts end", async || {
            let before = self.attempts();
            sleep(QUIET).await;
            (self.attempts() == before).then_some(())
        })
        .await;
    }

    /// Sends a request, and keeps its connection open until the future is dropped.
    async fn post(&self, target: &str, body: &str) {
        let mut stream = TcpStream::connect(self.gateway).await.unwrap();
        let host = self.gateway.to_string();
        let bytes = request_bytes(&host, "POST", target, &[], body.as_bytes());
        stream.write_all(&bytes).await.unwrap();
        std::future::pending::<()>().await;
    }

    async fn grpc(&self) -> Http2 {
        let stream = TcpStream::connect(self.gateway).await.unwrap();
        Http2::new(stream, &self.gateway.to_string()).await.unwrap()
    }
}

fn lines(count: usize) -> String {
    let line = |key| format!("{}\n", json!({"op": "put", "key": format!("k{key}"), "value": "v"}));
    (0..count).map(line).collect()
}

fn put() -> PutRequest {
    PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() }
}

fn batch() -> BatchRequest {
    let operation = Operation { operation: Some(operation::Operation::Put(put())) };
    BatchRequest { operations: vec![operation; 2] }
}

#[tokio::test]
async fn dropped_future_ends_its_attempts() {
    let busy = Busy::start().await;
    busy.cancel(busy.client.put("b", "k", "v").into_future()).await;
}

#[tokio::test]
async fn closed_connection_ends_a_put() {
    let busy = Busy::start().await;
    busy.cancel(busy.post("/v1/kv/b/k", "v")).await;
}

#[tokio::test]
async fn closed_connection_ends_a_batch() {
    let busy = Busy::start().await;
    busy.cancel(busy.post("/v1/batch", &lines(2))).await;
}

#[tokio::test]
async fn closed_connection_ends_a_half_read_batch() {
    let busy = Busy::start().await;
    busy.cancel(busy.post("/v1/batch", &lines(20_000))).await;
}

#[tokio::test]
async fn grpc_cancellation_ends_a_put_and_a_batch() {
    let busy = Busy::start().await;
    // The connection stays open: only the stream is reset.
    let mut grpc = busy.grpc().await;
    busy.cancel(grpc.send("POST", PUT, &GRPC, frame(&put()))).await;
    busy.cancel(grpc.call::<BatchReply>(BATCH, &[], &batch())).await;
}

#[tokio::test]
async fn grpc_deadline_ends_a_put_and_a_batch() {
    let busy = Busy::start().await;
    // This client does not reset the stream, like one that is cut off.
    let (mut grpc, deadline) = (busy.grpc().await, [("grpc-timeout", "1S")]);
    assert_ne!(grpc.call::<WriteReply>(PUT, &deadline, &put()).await.code, 0);
    let late = grpc.call::<BatchReply>(BATCH, &deadline, &batch()).await;
    assert_eq!((late.code, late.text("dynkv-outcome")), (4, "unknown"), "{late:?}");
    busy.wait_until_quiet().await;
}
