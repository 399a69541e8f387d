//! Tests of connections whose requests are passed in memory.

use std::sync::Arc;
use std::time::Duration;

use dynkv_net::slack::set_slack;
use dynkv_net::{
    CallError, Class, Connection, Endpoint, Expect, Handler, Liveness, Options, PeerName,
    Responder, Role,
};
use dynkv_proto::{FailureCode, Frame};
use tokio::sync::oneshot;

use crate::support::{Cluster, LONG, Node, client_name, echo, failure, request, to_test};

async fn connect(cluster: &Cluster, node: &Endpoint) -> (Endpoint, Connection) {
    let client = cluster.client(Options::default());
    client.allow_direct();
    let connection = client.connect(node.local_addr(), Expect::AnyNode).await.unwrap();
    assert!(connection.is_direct());
    (client, connection)
}

async fn pair(options: Options, handler: impl Handler) -> (Node, Endpoint, Connection) {
    let cluster = Cluster::new();
    let node = cluster.node("n1", options, handler);
    let (client, connection) = connect(&cluster, &node.endpoint).await;
    (node, client, connection)
}

fn begin(connection: &Connection) -> tokio::task::JoinHandle<Result<Frame, CallError>> {
    let connection = connection.clone();
    tokio::spawn(async move { connection.call(Class::Foreground, request("x"), LONG).await })
}

#[tokio::test(start_paused = true)]
async fn node_gets_the_same_memory_and_the_callers_name() {
    let handler = |peer: &Arc<PeerName>, frame: Frame, responder: Responder| {
        assert_eq!(**peer, client_name(Role::Writer));
        responder.send(frame);
    };
    let (_node, _client, connection) = pair(Options::default(), handler).await;
    for (class, bytes) in
        [(Class::Foreground, 9), (Class::Foreground, 99_999), (Class::Background, 9)]
    {
        let sent = request(vec![7; bytes]);
        let answer = connection.call(class, sent.clone(), LONG).await.unwrap();
        assert_eq!(answer.body.as_ptr(), sent.body.as_ptr());
    }
}

#[tokio::test(start_paused = true)]
async fn other_connections_are_not_direct() {
    let (_node, _client, connection) = Cluster::new().pair(echo).await;
    assert!(!connection.is_direct());
}

#[tokio::test(start_paused = true)]
async fn limits_of_the_node_hold() {
    let (handler, mut requests) = to_test();
    let (_node, _client, connection) =
        pair(Options { in_flight_max: 1, ..Options::default() }, handler).await;
    let _first = begin(&connection);
    let _held = requests.recv().await.unwrap();
    let second = begin(&connection).await.unwrap().unwrap();
    assert_eq!(failure(&second).code, FailureCode::Overloaded);
}

#[tokio::test(start_paused = true)]
async fn closing_node_answers_what_it_has_taken() {
    let (handler, mut requests) = to_test();
    let (node, _client, connection) = pair(Options::default(), handler).await;
    let call = begin(&connection);
    let (frame, responder) = requests.recv().await.unwrap();
    let answer = async {
        tokio::task::yield_now().await;
        responder.send(frame);
    };
    tokio::join!(biased; node.endpoint.close(), answer);
    assert_eq!(&call.await.unwrap().unwrap().body[..], b"x");
    connection.closed().await;
    assert!(begin(&connection).await.unwrap().unwrap_err().is_not_sent());
}

#[tokio::test(start_paused = true)]
async fn closing_node_refuses_later_calls_as_not_sent() {
    let (handler, mut requests) = to_test();
    let (node, _client, connection) = pair(Options::default(), handler).await;
    let _first = begin(&connection);
    let (frame, responder) = requests.recv().await.unwrap();
    let later = async {
        while !connection.is_closed() {
            tokio::task::yield_now().await;
        }
        assert!(begin(&connection).await.unwrap().unwrap_err().is_not_sent());
        responder.send(frame);
    };
    tokio::join!(node.endpoint.close(), later);
}

#[tokio::test(start_paused = true)]
async fn node_is_not_silent_while_uploads_wait() {
    let (handler, mut requests) = to_test();
    let (_node, _client, connection) = pair(Options::default(), handler).await;
    let upload = || connection.call(Class::Foreground, request(vec![0; 3 << 19]), LONG);
    let watched = async {
        let _held = requests.recv().await.unwrap();
        // The second upload has been taken by now, and waits for its turn.
        tokio::task::yield_now().await;
        let watch = connection.watch();
        let silent = watch.until(|liveness| liveness >= Liveness::Silent);
        assert!(tokio::time::timeout(Duration::from_secs(1), silent).await.is_err());
    };
    tokio::select! {
        _ = async { tokio::join!(upload(), upload()) } => panic!("the uploads have ended"),
        () = watched => {}
    }
}

#[tokio::test(start_paused = true)]
async fn taken_request_of_a_lost_node_is_unknown() {
    let (handler, mut requests) = to_test();
    let (node, _client, connection) = pair(Options::default(), handler).await;
    let call = begin(&connection);
    let _held = requests.recv().await.unwrap();
    drop(node);
    assert!(matches!(call.await.unwrap(), Err(CallError::Lost { .. })));
}

/// The handler of the first request blocks the node's thread, as a hanging disk would. The clock
/// is not paused, because both runtimes must agree on the deadline of a request.
#[tokio::test]
async fn blocked_node_is_silent_and_gets_no_late_request() {
    let cluster = Arc::new(Cluster::without_ticks());
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |_: &Arc<PeerName>, frame: Frame, responder: Responder| {
        // The probes of the watch have no body.
        if !frame.body.is_empty() {
            tell.send(frame.body.clone()).unwrap();
        }
        let _ = released.lock().unwrap().recv();
        responder.send(frame);
    };
    let ((started, endpoint), (stop, stopped)) = (oneshot::channel(), oneshot::channel::<()>());
    let of_thread = cluster.clone();
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let options = Options { idle_timeout_ms: 60_000, ..Options::default() };
            let node = of_thread.node("n1", options, handler);
            started.send(node.endpoint.clone()).unwrap();
            let _ = stopped.await;
        });
    });
    // Only the connection gets a slack: the calls below need their exact limits.
    set_slack(LONG);
    let (_client, connection) = connect(&cluster, &endpoint.await.unwrap()).await;
    set_slack(Duration::ZERO);

    let watch = connection.watch();
    let first = begin(&connection);
    assert_eq!(told.recv().await.unwrap(), "x");

    let late = connection.call(Class::Foreground, request("late"), Duration::from_millis(1)).await;
    assert!(late.unwrap_err().is_not_sent());
    let silent = watch.until(|liveness| liveness >= Liveness::Silent);
    tokio::time::timeout(LONG, silent).await.unwrap();

    drop(release);
    first.await.unwrap().unwrap();
    connection.call(Class::Foreground, request("last"), LONG).await.unwrap();
    assert_eq!(told.recv().await.unwrap(), "last");
    drop(stop);
    thread.join().unwrap();
}
