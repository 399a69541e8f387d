//! Tests of calls and their errors.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::{
    BindError, CallError, Class, ConnectError, Connection, Endpoint, Expect, Options, PeerName,
    Responder, Role,
};
use dynkv_proto::{FailureCode, Frame, Outcome};
use dynkv_ring::FoundingId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::{Cluster, LONG, client_name, echo, failure, node_name, request, to_test};

async fn ask(connection: &Connection, body: impl Into<Bytes>) -> Result<Frame, CallError> {
    connection.call(Class::Foreground, request(body), LONG).await
}

#[tokio::test(start_paused = true)]
async fn call_is_answered_in_both_classes() {
    let handler = |peer: &Arc<PeerName>, frame: Frame, responder: Responder| {
        let answer =
            format!("{peer} {:?} {}", responder.class(), String::from_utf8_lossy(&frame.body));
        responder.send(request(answer));
    };
    let (node, client, connection) = Cluster::new().pair(handler).await;
    for class in [Class::Foreground, Class::Background] {
        let answer = connection.call(class, request("hello"), LONG).await.unwrap();
        let expected = format!("{} {class:?} hello", client_name(Role::Writer));
        assert_eq!(String::from_utf8_lossy(&answer.body), expected);
    }
    assert_eq!(**connection.peer(), node_name("n1"));
    assert_eq!(connection.remote_address(), node.addr());
    assert!(!connection.is_closed());
    assert_eq!((client.open_connections(), node.endpoint.open_connections()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn connection_closes_with_its_last_clone() {
    let (_node, client, connection) = Cluster::new().pair(echo).await;
    let second = connection.clone();
    drop(connection);
    assert_eq!(&ask(&second, "x").await.unwrap().body[..], b"x");
    drop(second);
    timeout(LONG, client.close()).await.unwrap();
    assert_eq!(client.open_connections(), 0);
}

#[tokio::test(start_paused = true)]
async fn each_of_many_calls_gets_its_own_answer() {
    // The node answers a hundred requests at a time, in reverse order.
    let (handler, mut requests) = to_test();
    let (_node, _client, connection) = Cluster::new().pair(handler).await;
    tokio::spawn(async move {
        let mut held = Vec::new();
        while let Some((frame, responder)) = requests.recv().await {
            held.push((frame, responder));
            if held.len() == 100 {
                held.drain(..)
                    .rev()
                    .for_each(|(frame, responder): (Frame, Responder)| responder.send(frame));
            }
        }
    });
    let mut calls = JoinSet::new();
    for i in 0..1000u32 {
        let connection = connection.clone();
        // Bodies below and above the length from which they are not copied.
        let body = Bytes::from(i.to_be_bytes().repeat(1 + (i as usize * 37) % 8000));
        let class = if i % 2 == 0 { Class::Foreground } else { Class::Background };
        calls.spawn(async move {
            let answer = connection.call(class, request(body.clone()), LONG).await.unwrap();
            assert!(answer.body == body, "call {i} got another's answer");
        });
    }
    while let Some(done) = calls.join_next().await {
        done.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn large_frame_does_not_block_small_ones() {
    let (_node, _client, connection) = Cluster::new().pair(echo).await;
    let body = Bytes::from((0..10 << 20).map(|i: u32| (i ^ (i >> 9)) as u8).collect::<Vec<_>>());
    let large = connection.call(Class::Background, request(body.clone()), LONG);
    let small = async {
        for _ in 0..100 {
            ask(&connection, "small").await.unwrap();
        }
    };
    let (large, ()) = tokio::join!(large, small);
    assert!(large.unwrap().body == body);
}

#[tokio::test(start_paused = true)]
async fn too_long_frame_is_not_sent() {
    let cluster = Cluster::new();
    let options = Options { frame_bytes_max: 10_000, ..Options::default() };
    let handler = |_: &Arc<PeerName>, frame: Frame, responder: Responder| {
        responder.send(request(frame.body.repeat(10)));
    };
    let node = cluster.node("n1", options.clone(), handler);
    let client = cluster.client(options);
    let connection = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let error = ask(&connection, vec![0; 10_000]).await.unwrap_err();
    assert!(matches!(error, CallError::TooLarge { length_max: 10_000, .. }) && error.is_not_sent());
    // If the answer is too long, the caller gets a failure, and the connection stays open.
    let answer = failure(&ask(&connection, vec![0; 5000]).await.unwrap());
    assert_eq!((answer.code, answer.outcome), (FailureCode::TooLarge, Outcome::Unknown));
    assert_eq!(ask(&connection, vec![0; 500]).await.unwrap().body.len(), 5000);
}

#[tokio::test(start_paused = true)]
async fn timeout_after_sending_is_unknown() {
    let (handler, mut requests) = to_test();
    let (_node, _client, connection) = Cluster::new().pair(handler).await;
    let call = connection.call(Class::Foreground, request("y"), Duration::from_millis(50));
    let (result, received) = tokio::join!(call, requests.recv());
    let error = result.unwrap_err();
    assert!(
        matches!(error, CallError::TimedOut { timeout_ms: 50, .. }) && !error.is_not_sent(),
        "{error}"
    );
    assert_eq!(&received.unwrap().0.body[..], b"y");
}

#[tokio::test(start_paused = true)]
async fn late_answer_to_a_dropped_call_is_ignored() {
    let cluster = Cluster::new();
    let (handler, mut requests) = to_test();
    let node = cluster.node("n1", Options::default(), handler);
    let client = cluster.client(Options { in_flight_max: 1, ..Options::default() });
    let connection = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let mut late = Vec::new();
    for i in 0..50 {
        tokio::select! {
            _ = ask(&connection, format!("dropped {i}")) => panic!("unexpected answer"),
            request = requests.recv() => late.push(request.unwrap()),
        }
    }
    // All late answers arrive while the next call waits in the same slot.
    let call = ask(&connection, "the last");
    let answers = async {
        let (frame, responder) = requests.recv().await.unwrap();
        late.drain(..).for_each(|(frame, responder): (Frame, Responder)| responder.send(frame));
        tokio::task::yield_now().await;
        responder.send(frame);
    };
    let (answer, ()) = tokio::join!(call, answers);
    assert_eq!(&answer.unwrap().body[..], b"the last");
}

#[tokio::test(start_paused = true)]
async fn call_dropped_while_queued_is_not_sent() {
    let (handler, mut requests) = to_test();
    let (_node, _client, connection) = Cluster::new().pair(handler).await;
    {
        let mut call = Box::pin(ask(&connection, "never"));
        // After one poll the request is queued, but the writer has not run.
        tokio::select! { biased; _ = &mut call => panic!("unexpected answer"), () = std::future::ready(()) => {} }
    }
    let (answer, ()) = tokio::join!(ask(&connection, "sent"), async {
        let (frame, responder) = requests.recv().await.unwrap();
        responder.send(frame);
    });
    assert_eq!(&answer.unwrap().body[..], b"sent");
}

#[tokio::test(start_paused = true)]
async fn dropped_responder_answers_with_a_failure() {
    let (_node, _client, connection) = Cluster::new()
        .pair(|_: &Arc<PeerName>, _: Frame, responder: Responder| drop(responder))
        .await;
    let answer = failure(&ask(&connection, "x").await.unwrap());
    assert_eq!((answer.code, answer.outcome), (FailureCode::NoAnswer, Outcome::Unknown));
}

#[tokio::test(start_paused = true)]
async fn panicking_handler_closes_only_its_connection() {
    let cluster = Cluster::new();
    let node = cluster.node(
        "n1",
        Options::default(),
        |_: &Arc<PeerName>, frame: Frame, responder: Responder| {
            assert!(&frame.body[..] != b"panic", "asked to");
            responder.send(frame);
        },
    );
    let client = cluster.client(Options::default());
    let (one, other) = (
        client.connect(node.addr(), Expect::AnyNode).await.unwrap(),
        client.connect(node.addr(), Expect::AnyNode).await.unwrap(),
    );
    // The caller may get a failure before the connection closes.
    let _ = ask(&one, "panic").await;
    timeout(LONG, one.closed()).await.unwrap();
    assert!(one.is_closed());
    assert!(ask(&other, "fine").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn both_sides_limit_requests_in_flight() {
    let cluster = Cluster::new();
    let (handler, mut requests) = to_test();
    let node = cluster.node("n1", Options { in_flight_max: 2, ..Options::default() }, handler);
    let client = cluster.client(Options { in_flight_max: 3, ..Options::default() });
    let connection = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let (mut first, mut second) =
        (Box::pin(ask(&connection, "1")), Box::pin(ask(&connection, "2")));
    let mut held = Vec::new();
    while held.len() < 2 {
        tokio::select! {
            _ = &mut first => panic!("unexpected answer"),
            _ = &mut second => panic!("unexpected answer"),
            request = requests.recv() => held.push(request.unwrap()),
        }
    }
    // The node refuses the third request.
    let answer = failure(&ask(&connection, "3").await.unwrap());
    assert_eq!((answer.code, answer.outcome), (FailureCode::Overloaded, Outcome::NotDone));
    // The client refuses the fourth while three are in flight.
    let third = ask(&connection, "3");
    let fourth = ask(&connection, "4");
    let (_, fourth) = tokio::join!(third, fourth);
    let error = fourth.unwrap_err();
    assert!(matches!(error, CallError::Busy { .. }) && error.is_not_sent(), "{error}");
    // Background requests are counted separately.
    let background = connection.call(Class::Background, request("5"), LONG);
    let (background, ()) = tokio::join!(background, async {
        let (frame, responder) = requests.recv().await.unwrap();
        responder.send(frame);
    });
    assert!(background.is_ok());
    held.drain(..).for_each(|(frame, responder): (Frame, Responder)| responder.send(frame));
    assert_eq!(
        (&first.await.unwrap().body[..], &second.await.unwrap().body[..]),
        (&b"1"[..], &b"2"[..])
    );
}

#[tokio::test(start_paused = true)]
async fn slow_reader_loses_no_answers() {
    let cluster = Cluster::new();
    let options = Options { queue_bytes_max: 100_000, ..Options::default() };
    let node = cluster.node("n1", options, echo);
    let client = cluster.client(Options::default());
    let connection = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let body = Bytes::from(vec![7; 50_000]);
    let mut calls = JoinSet::new();
    for _ in 0..200 {
        let (connection, body) = (connection.clone(), body.clone());
        calls.spawn(async move { ask(&connection, body).await.unwrap().body.len() });
    }
    while let Some(length) = calls.join_next().await {
        assert_eq!(length.unwrap(), 50_000);
    }
}

#[tokio::test(start_paused = true)]
async fn closing_node_sends_pending_answers() {
    let (handler, mut requests) = to_test();
    let (node, _client, connection) = Cluster::new().pair(handler).await;
    let call = ask(&connection, "x");
    let close = async {
        let (frame, responder) = requests.recv().await.unwrap();
        let endpoint = node.endpoint.clone();
        let closing = tokio::spawn(async move { endpoint.close().await });
        tokio::task::yield_now().await;
        responder.send(frame);
        closing.await.unwrap();
    };
    let (answer, ()) = tokio::join!(call, close);
    assert_eq!(&answer.unwrap().body[..], b"x");
    timeout(LONG, connection.closed()).await.unwrap();
    let error = ask(&connection, "y").await.unwrap_err();
    assert!(matches!(error, CallError::Closed { .. }) && error.is_not_sent(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn unanswered_call_to_a_closing_node_is_unknown() {
    let cluster = Cluster::new();
    let (handler, mut requests) = to_test();
    let node = cluster.node("n1", Options { drain_timeout_ms: 20, ..Options::default() }, handler);
    let client = cluster.client(Options::default());
    let connection = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let call = ask(&connection, "x");
    let close = async {
        let (_, responder) = requests.recv().await.unwrap();
        timeout(LONG, node.endpoint.close()).await.unwrap();
        responder
    };
    let (answer, responder) = tokio::join!(call, close);
    let error = answer.unwrap_err();
    assert!(matches!(error, CallError::Lost { .. }) && !error.is_not_sent(), "{error}");
    assert!(responder.is_closed());
    let error = ask(&connection, "y").await.unwrap_err();
    assert!(error.is_not_sent(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn closing_a_connection_fails_its_calls() {
    let (handler, mut requests) = to_test();
    let (_node, _client, connection) = Cluster::new().pair(handler).await;
    let (answer, _) = tokio::join!(ask(&connection, "x"), async {
        let request = requests.recv().await;
        connection.close();
        request
    });
    assert!(matches!(answer, Err(CallError::Lost { .. })));
    assert!(connection.is_closed());
}

#[tokio::test(start_paused = true)]
async fn closed_endpoint_cannot_connect() {
    let cluster = Cluster::new();
    let node = cluster.node("n1", Options::default(), echo);
    let client = cluster.client(Options::default());
    client.close().await;
    let error = client.connect(node.addr(), Expect::AnyNode).await.unwrap_err();
    assert_eq!(error, ConnectError::EndpointClosed);
}

#[tokio::test(start_paused = true)]
async fn unreachable_node_is_reported_in_time() {
    let client = Cluster::new().client(Options { connect_timeout_ms: 100, ..Options::default() });
    // This socket keeps the port but never answers.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap();
    let error = timeout(LONG, client.connect(addr, Expect::AnyNode)).await.unwrap().unwrap_err();
    assert_eq!(error, ConnectError::Unreachable { addr, timeout_ms: 100 });
    let nowhere = "127.0.0.1:0".parse().unwrap();
    let error = client.connect(nowhere, Expect::AnyNode).await.unwrap_err();
    assert_eq!(error, ConnectError::Address { addr: nowhere });
}

#[tokio::test(start_paused = true)]
async fn bind_errors_name_the_problem() {
    let cluster = Cluster::new();
    let node = cluster.node("n1", Options::default(), echo);
    let bind = |addr, name: &PeerName, options| {
        Endpoint::bind(addr, cluster.identity(name), options).unwrap_err()
    };
    let error = bind(node.addr(), &node_name("n2"), Options::default());
    assert!(matches!(error, BindError::PortInUse { addr } if addr == node.addr()), "{error}");
    assert!(error.to_string().contains("in use"));
    let any = "127.0.0.1:0".parse().unwrap();
    let error = bind(any, &client_name(Role::Admin), Options::default());
    assert!(matches!(error, BindError::NotANode { .. }), "{error}");
    let error = bind(any, &node_name("n2"), Options { in_flight_max: 0, ..Options::default() });
    assert!(matches!(error, BindError::Options { .. }), "{error}");
    // An address that is reserved for documentation.
    let error = bind("192.0.2.1:0".parse().unwrap(), &node_name("n2"), Options::default());
    assert!(matches!(error, BindError::NotOurAddress { .. }), "{error}");
}

#[test]
fn binding_needs_a_runtime() {
    let cluster = Cluster::without_ticks();
    let identity = cluster.identity(&client_name(Role::Reader));
    assert!(matches!(Endpoint::client(identity, Options::default()), Err(BindError::NoRuntime)));
}

#[tokio::test(start_paused = true)]
async fn full_node_refuses_connections() {
    let cluster = Cluster::new();
    let node = cluster.node("n1", Options { connections_max: 2, ..Options::default() }, echo);
    let client = cluster.client(Options::default());
    // The second client must prove that its address is real. The third one is refused.
    let first = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let second = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let error = client.connect(node.addr(), Expect::AnyNode).await.unwrap_err();
    assert_eq!(error, ConnectError::Busy { addr: node.addr() });
    assert!(ask(&first, "x").await.is_ok() && ask(&second, "x").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn closed_endpoint_frees_its_port() {
    let identity = Cluster::new().identity(&node_name("n1"));
    let any = "127.0.0.1:0".parse().unwrap();
    let options = Options { drain_timeout_ms: 50, ..Options::default() };
    let endpoint = Endpoint::bind(any, identity, options).unwrap();
    // Start a handshake that gets no answer and takes longer than the drain timeout.
    let silent = std::net::UdpSocket::bind(any).unwrap();
    let connecting = tokio::spawn({
        let (endpoint, silent) = (endpoint.clone(), silent.local_addr().unwrap());
        async move { endpoint.connect(silent, Expect::AnyNode).await.map(drop) }
    });
    while endpoint.open_connections() == 0 {
        tokio::task::yield_now().await;
    }
    endpoint.close().await;
    std::net::UdpSocket::bind(endpoint.local_addr()).expect("the port is free");
    timeout(LONG, connecting).await.unwrap().unwrap().unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn connection_keeps_no_port_after_the_close() {
    let cluster = Cluster::new();
    let [node, other] = ["n1", "n2"].map(|id| cluster.node(id, Options::default(), echo));
    let connection = node.endpoint.connect(other.addr(), Expect::AnyNode).await.unwrap();
    other.endpoint.close().await;
    // The task of the connection has ended by then, but its handle still holds quinn's socket.
    while node.endpoint.open_connections() > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    node.endpoint.close().await;
    std::net::UdpSocket::bind(node.addr()).expect("the port is free");
    drop(connection);
}

#[tokio::test(start_paused = true)]
async fn request_beyond_the_byte_budget_is_refused() {
    let cluster = Cluster::new();
    let options = Options { request_bytes_max: 1 << 20, ..Options::default() };
    let node = cluster.node("n1", options, echo);
    let client = cluster.client(Options::default());
    let connection = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    // Clients may use half of the budget.
    let answer = ask(&connection, vec![0; 600_000]).await.unwrap();
    let failure: dynkv_proto::Failure = answer.message().unwrap();
    assert_eq!(failure.code, FailureCode::Overloaded);
    assert_eq!(failure.outcome, Outcome::NotDone);
    // The refused request has left nothing behind.
    assert_eq!(ask(&connection, vec![7; 200_000]).await.unwrap().body.len(), 200_000);
    assert_eq!(node.endpoint.request_bytes().refused, 1);
}

#[tokio::test(start_paused = true)]
async fn new_connections_learn_the_founding() {
    let cluster = Cluster::new();
    let (node, client, early) = cluster.pair(echo).await;
    let founding = FoundingId::new(7);
    node.endpoint.set_founding(founding);
    node.endpoint.set_founding(FoundingId::new(8));
    let late = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    assert_eq!((early.founding(), late.founding()), (None, Some(founding)));
    assert!(late.call(Class::Background, request("x"), LONG).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn large_answers_wait_for_their_turn() {
    let cluster = Cluster::new();
    let options = Options { request_bytes_max: 4 << 20, ..Options::default() };
    let large = |_: &Arc<PeerName>, _: Frame, responder: Responder| {
        responder.send(request(vec![7; 400_000]));
    };
    let node = cluster.node("n1", options, large);
    let client = cluster.client(Options::default());
    let connection = client.connect(node.addr(), Expect::AnyNode).await.unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let connection = connection.clone();
        calls.spawn(async move { ask(&connection, "get").await.unwrap().body.len() });
    }
    assert_eq!(calls.join_all().await, [400_000; 16]);
}
