//! Tests over a simulated network, with real QUIC and TLS but paused time and seeded loss.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use dynkv_net::socket::{AsyncUdpSocket, RecvMeta, TokioRuntime, Transmit, UdpPoller};
use dynkv_net::{
    CallError, Class, ConnectError, Connection, Endpoint, Expect, Identity, Liveness, Options,
    PeerName, Role,
};
use tokio::time::Instant;

use crate::support::{Cluster, Node, client_name, echo, node_name, request};

/// An in-memory network that delivers each datagram after `delay`, or loses it.
#[derive(Debug)]
struct Network {
    inboxes: Mutex<BTreeMap<SocketAddr, Inbox>>,
    delay: Mutex<Duration>,
    traffic: Mutex<Traffic>,
}

#[derive(Debug, Default)]
struct Inbox {
    /// Counts the sockets at this address. Only the latest one works.
    binding: u32,
    datagrams: VecDeque<(SocketAddr, Vec<u8>)>,
    waker: Option<Waker>,
}

#[derive(Debug)]
struct Traffic {
    random: u64,
    lost_percent: u64,
    sent: Vec<(Duration, usize)>,
    start: Instant,
}

impl Network {
    fn new(delay: Duration, lost_percent: u64) -> Arc<Network> {
        let traffic = Traffic { random: 1, lost_percent, sent: Vec::new(), start: Instant::now() };
        Arc::new(Network {
            inboxes: Mutex::default(),
            delay: Mutex::new(delay),
            traffic: Mutex::new(traffic),
        })
    }

    /// Loses all further datagrams.
    fn partition(&self) {
        self.traffic.lock().unwrap().lost_percent = 100;
    }

    fn endpoint(
        self: &Arc<Self>,
        cluster: &Cluster,
        name: &PeerName,
        addr: SocketAddr,
        options: Options,
    ) -> Endpoint {
        self.endpoint_of(cluster.identity(name), addr, options)
    }

    /// Opens an endpoint. An earlier one at `addr` is dead from now on, like a killed process.
    fn endpoint_of(
        self: &Arc<Self>,
        identity: Identity,
        addr: SocketAddr,
        options: Options,
    ) -> Endpoint {
        let binding = {
            let mut inboxes = self.inboxes.lock().unwrap();
            let inbox = inboxes.entry(addr).or_default();
            *inbox = Inbox { binding: inbox.binding + 1, ..Inbox::default() };
            inbox.binding
        };
        let socket = Arc::new(Socket { network: self.clone(), addr, binding });
        Endpoint::with_socket(socket, Arc::new(TokioRuntime), identity, options).unwrap()
    }

    fn send(self: &Arc<Self>, from: SocketAddr, to: SocketAddr, contents: &[u8]) {
        {
            let mut traffic = self.traffic.lock().unwrap();
            let at = traffic.start.elapsed();
            traffic.sent.push((at, contents.len()));
            // xorshift64 is random enough to choose lost datagrams.
            traffic.random ^= traffic.random << 13;
            traffic.random ^= traffic.random >> 7;
            traffic.random ^= traffic.random << 17;
            if traffic.random % 100 < traffic.lost_percent {
                return;
            }
        }
        let (network, contents) = (self.clone(), contents.to_vec());
        let delay = *self.delay.lock().unwrap();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let mut inboxes = network.inboxes.lock().unwrap();
            let Some(inbox) = inboxes.get_mut(&to) else { return };
            inbox.datagrams.push_back((from, contents));
            if let Some(waker) = inbox.waker.take() {
                waker.wake();
            }
        });
    }
}

#[derive(Debug)]
struct Socket {
    network: Arc<Network>,
    addr: SocketAddr,
    binding: u32,
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.network.inboxes.lock().unwrap()[&self.addr].binding == self.binding {
            self.network.send(self.addr, transmit.destination, transmit.contents);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inboxes = self.network.inboxes.lock().unwrap();
        let inbox = inboxes.get_mut(&self.addr).unwrap();
        if inbox.binding != self.binding {
            return Poll::Pending;
        }
        let Some((from, contents)) = inbox.datagrams.pop_front() else {
            inbox.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        bufs[0][..contents.len()].copy_from_slice(&contents);
        meta[0] = RecvMeta {
            addr: from,
            len: contents.len(),
            stride: contents.len(),
            ecn: None,
            dst_ip: None,
        };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

struct World {
    network: Arc<Network>,
    _node: Node,
    client: Endpoint,
    connection: Connection,
}

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7000))
}

async fn world(delay_ms: u64, lost_percent: u64) -> World {
    let cluster = Cluster::with_ed25519();
    let network = Network::new(Duration::from_millis(delay_ms), lost_percent);
    let options = Options { connect_timeout_ms: 60_000, quic_seed: Some(7), ..Options::default() };
    let node =
        Node::serving(network.endpoint(&cluster, &node_name("n1"), addr(1), options.clone()), echo);
    let client = network.endpoint(&cluster, &client_name(Role::Writer), addr(2), options);
    let connection = client.connect(addr(1), Expect::AnyNode).await.unwrap();
    World { network, _node: node, client, connection }
}

async fn ask(connection: &Connection, timeout: Duration) -> Result<(), CallError> {
    connection.call(Class::Foreground, request("x"), timeout).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn call_takes_one_round_trip() {
    let world = world(50, 0).await;
    // Connecting takes two round trips: one for TLS, one until the node has accepted the streams.
    assert_eq!(world.network.traffic.lock().unwrap().start.elapsed().as_millis() / 10, 20);
    let begun = Instant::now();
    for _ in 0..100 {
        ask(&world.connection, Duration::from_secs(5)).await.unwrap();
    }
    let taken = begun.elapsed();
    assert!(
        (Duration::from_millis(9990)..Duration::from_millis(10_200)).contains(&taken),
        "{taken:?}"
    );
    let rtt = world.connection.rtt();
    assert!((100..110).contains(&rtt.as_millis()), "{rtt:?}");
}

#[tokio::test(start_paused = true)]
async fn lossy_simulation_is_deterministic() {
    let mut runs = Vec::new();
    for _ in 0..5 {
        let world = world(5, 20).await;
        for _ in 0..50 {
            ask(&world.connection, Duration::from_secs(60)).await.unwrap();
        }
        runs.push(std::mem::take(&mut world.network.traffic.lock().unwrap().sent));
    }
    assert!(runs[0].len() > 100);
    // Compare times and lengths. The contents differ, because each run has other keys.
    assert!(runs.windows(2).all(|pair| pair[0] == pair[1]));
}

#[tokio::test(start_paused = true)]
async fn dead_peer_is_noticed_within_the_idle_timeout() {
    let world = world(1, 0).await;
    // The connection survives a long idle time.
    tokio::time::sleep(Duration::from_secs(60)).await;
    ask(&world.connection, Duration::from_secs(5)).await.unwrap();
    world.network.partition();
    let begun = Instant::now();
    let error = ask(&world.connection, Duration::from_secs(60)).await.unwrap_err();
    assert!(matches!(&error, CallError::Lost { reason, .. } if reason.contains("idle")), "{error}");
    let taken = begun.elapsed();
    assert!((Duration::from_secs(2)..Duration::from_millis(4500)).contains(&taken), "{taken:?}");
    assert!(ask(&world.connection, Duration::from_secs(60)).await.unwrap_err().is_not_sent());
}

#[tokio::test(start_paused = true)]
async fn rare_pings_keep_a_connection_open() {
    let world = world(1, 0).await;
    world.connection.close();
    world.client.set_keep_alive(Duration::from_secs(60));
    let connection = world.client.connect(addr(1), Expect::AnyNode).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let sent = || world.network.traffic.lock().unwrap().sent.len();
    let before = sent();
    tokio::time::sleep(Duration::from_secs(100)).await;
    // The interval is limited to 10 s, and each ping has an acknowledgement.
    assert!((18..=40).contains(&(sent() - before)), "{}", sent() - before);
    ask(&connection, Duration::from_secs(5)).await.unwrap();
    world.network.partition();
    tokio::time::sleep(Duration::from_secs(25)).await;
    assert!(connection.is_closed());
}

#[tokio::test(start_paused = true)]
async fn connection_to_restarted_node_ends_at_once() {
    let cluster = Cluster::without_ticks();
    let network = Network::new(Duration::from_millis(1), 0);
    let identity = cluster.identity(&node_name("n1"));
    let start = || {
        let endpoint = network.endpoint_of(identity.clone(), addr(1), Options::default());
        Node::serving(endpoint, echo)
    };
    let _killed = start();
    let client =
        network.endpoint(&cluster, &client_name(Role::Writer), addr(2), Options::default());
    let connection = client.connect(addr(1), Expect::AnyNode).await.unwrap();
    ask(&connection, Duration::from_secs(5)).await.unwrap();
    let _restarted = start();
    let begun = Instant::now();
    let error = ask(&connection, Duration::from_secs(5)).await.unwrap_err();
    assert!(matches!(&error, CallError::Lost { reason, .. } if reason.contains("restarted")));
    assert!(begun.elapsed() < Duration::from_millis(10), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn connect_fails_exactly_at_its_timeout() {
    let network = Network::new(Duration::from_millis(1), 0);
    let client = network.endpoint(
        &Cluster::without_ticks(),
        &client_name(Role::Reader),
        addr(2),
        Options::default(),
    );
    let begun = Instant::now();
    let error = client.connect(addr(9), Expect::AnyNode).await.unwrap_err();
    assert_eq!(error, ConnectError::Unreachable { addr: addr(9), timeout_ms: 2000 });
    assert_eq!(begun.elapsed().as_millis(), 2000);
}

/// How long after a request the node is taken for silent. `None` if it answers first.
async fn silence(connection: &Connection) -> Option<Duration> {
    let begun = Instant::now();
    let watch = connection.watch();
    tokio::select! {
        _ = watch.until(|liveness| liveness >= Liveness::Silent) => Some(begun.elapsed()),
        Ok(()) = ask(connection, Duration::from_secs(5)) => None,
    }
}

#[tokio::test(start_paused = true)]
async fn second_stall_is_noticed_soon() {
    let world = world(1, 0).await;
    *world.network.delay.lock().unwrap() = Duration::from_secs(1);
    ask(&world.connection, Duration::from_secs(5)).await.unwrap();
    world.network.partition();
    // Datagrams that are under way still arrive.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(world.connection.rtt() > Duration::from_millis(100));
    assert!(silence(&world.connection).await.unwrap() < Duration::from_millis(130));
}

#[tokio::test(start_paused = true)]
async fn distant_node_is_not_taken_for_silent() {
    for delay_ms in [40, 150] {
        let world = world(delay_ms, 0).await;
        for _ in 0..50 {
            assert_eq!(silence(&world.connection).await, None);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_is_far_while_its_route_is_long() {
    let world = world(1, 0).await;
    let call = async || {
        let _watch = world.connection.watch();
        ask(&world.connection, Duration::from_secs(5)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;
    };
    *world.network.delay.lock().unwrap() = Duration::from_millis(100);
    assert!(silence(&world.connection).await.is_some());
    for _ in 0..8 {
        call().await;
    }
    for _ in 0..50 {
        assert_eq!(silence(&world.connection).await, None);
    }
    assert!((190..=210).contains(&world.connection.distance().as_millis()));

    *world.network.delay.lock().unwrap() = Duration::from_millis(1);
    for _ in 0..20 {
        call().await;
    }
    assert_eq!(world.connection.distance(), Duration::ZERO);
    world.network.partition();
    assert!(silence(&world.connection).await.unwrap() < Duration::from_millis(130));
}

#[tokio::test(start_paused = true)]
async fn distance_ignores_a_stall() {
    for (delay_ms, distance_ms) in [(4, 0), (40, 80)] {
        let world = world(delay_ms, 0).await;
        *world.network.delay.lock().unwrap() = Duration::from_millis(500);
        ask(&world.connection, Duration::from_secs(5)).await.unwrap();
        assert_eq!(world.connection.distance(), Duration::from_millis(distance_ms));
    }
}

#[tokio::test(start_paused = true)]
async fn wide_connections_are_limited_and_for_nodes_only() {
    let (cluster, network) = (Cluster::without_ticks(), Network::new(Duration::from_millis(40), 0));
    let room_for_one = Options { request_bytes_max: 23 << 20, ..Options::default() };
    let open = |name, host| network.endpoint(&cluster, &name, addr(host), room_for_one.clone());
    let _node = Node::serving(open(node_name("n1"), 1), echo);
    let (second, third) = (open(node_name("n2"), 2), open(node_name("n3"), 3));
    let wide = async |from: &Endpoint| from.connect_wide(addr(1), Expect::AnyNode).await;

    assert!(wide(&open(client_name(Role::Admin), 4)).await.unwrap().is_err());
    let connection = wide(&second).await.unwrap().unwrap();
    assert!(wide(&second).await.is_none());
    assert!(wide(&third).await.unwrap().is_err());
    third.connect(addr(1), Expect::AnyNode).await.unwrap();
    drop(connection);
    for from in [&third, &second] {
        tokio::time::sleep(Duration::from_secs(1)).await;
        ask(&wide(from).await.unwrap().unwrap(), Duration::from_secs(1)).await.unwrap();
    }
}
