//! The Redis port and HTTP/1, as in `dyn dev`: over loopback without TLS, at a gateway that passes
//! its requests to the nodes in memory. The nodes reach each other over QUIC and TLS.

use std::{future::pending, io, net::SocketAddr, time::Duration};

use dynkv_admin::bucket::BucketSettings;
use dynkv_client::Client;
use dynkv_http::{Gateway, Listener};
use dynkv_redis::Redis;
use dynkv_sim::world::World;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::Builder,
    task::JoinSet,
    time::sleep,
};

use crate::{IN_FLIGHT, KEYS, SETTLED, TIMEOUT, VALUE_BYTES, cluster, key, measure};

/// The simulated clock jumps to the next timer whenever the runtime looks at its sockets. A timer
/// at this interval keeps the jumps, and with them the nodes' background work, small.
const TICK: Duration = Duration::from_millis(1);

/// One kind of request.
struct Load {
    name: &'static str,
    /// The request for a key and a value.
    request: fn(&str, &str) -> String,
    /// How a good answer begins and ends.
    answer: (&'static str, &'static str),
}

/// A write and a read. Both writes read the key first, and replace its value.
const REDIS: [Load; 2] = [
    Load {
        name: "redis SET",
        request: |key, value| {
            let (key_bytes, value_bytes) = (key.len(), value.len());
            format!("*3\r\n$3\r\nSET\r\n${key_bytes}\r\n{key}\r\n${value_bytes}\r\n{value}\r\n")
        },
        answer: ("+OK", "\r\n"),
    },
    Load {
        name: "redis GET",
        request: |key, _| format!("*2\r\n$3\r\nGET\r\n${}\r\n{key}\r\n", key.len()),
        answer: ("$", "v\r\n"),
    },
];

const HTTP: [Load; 2] = [
    Load {
        name: "http put",
        request: |key, value| {
            let headers = format!("Host: localhost\r\nContent-Length: {}", value.len());
            format!("PUT /v1/kv/bench/{key} HTTP/1.1\r\n{headers}\r\n\r\n{value}")
        },
        answer: ("HTTP/1.1 200", "}\n"),
    },
    Load {
        name: "http get",
        request: |key, _| format!("GET /v1/kv/bench/{key} HTTP/1.1\r\nHost: localhost\r\n\r\n"),
        answer: ("HTTP/1.1 200", "vvvv"),
    },
];

pub(crate) fn run() {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
    let runtime = runtime.expect("the system has a file for the runtime");
    let mut world = runtime.block_on(cluster());
    let (redis, http) = runtime.block_on(serve(&mut world)).expect("loopback has free ports");
    runtime.spawn(async {
        loop {
            sleep(TICK).await;
        }
    });
    for (address, [write, read]) in [(redis, REDIS), (http, HTTP)] {
        runtime.block_on(write.prepare(address));
        for load in [write, read] {
            measure(&runtime, load.name, load.prepare(address));
        }
    }
}

/// Starts a gateway, and returns the addresses of its Redis port and of HTTP.
async fn serve(world: &mut World) -> io::Result<(SocketAddr, SocketAddr)> {
    let mut sessions = BucketSettings::new("redis");
    sessions.delete_wins = Some(true);
    sessions.one_life = Some(true);
    sessions.apply(&world.client(TIMEOUT).await).await.expect("no faults here");
    sleep(SETTLED).await;

    let endpoint = world.endpoint_of_client("gateway");
    endpoint.allow_direct();
    let options = dynkv_client::Options { seed: Some(1), ..dynkv_client::Options::default() };
    let client = Client::with_endpoint(endpoint, world.addresses(), options).await;
    let gateway = Gateway::new(client.expect("a node answers"), dynkv_http::Options::default());
    let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut listener = Listener::bind_local(loopback).await?;
    let addresses = (listener.bind_port(loopback, Redis::default()).await?, listener.local_addr()?);
    tokio::spawn(listener.serve(gateway, pending()));
    Ok(addresses)
}

impl Load {
    /// Makes a request for each key, and returns the future that sends them.
    fn prepare(&self, address: SocketAddr) -> impl Future<Output = ()> + use<> {
        let (value, answer) = ("v".repeat(VALUE_BYTES), self.answer);
        let of_connection = |first: usize| {
            let keys = (first..KEYS).step_by(IN_FLIGHT).map(key);
            send(address, keys.map(|key| (self.request)(&key, &value)).collect(), answer)
        };
        let connections = Vec::from_iter((0..IN_FLIGHT).map(of_connection));
        async {
            for sent in JoinSet::from_iter(connections).join_all().await {
                sent.expect("the gateway keeps its connections");
            }
        }
    }
}

/// Sends one request after the other. Loopback delivers each answer in one piece.
async fn send(
    address: SocketAddr,
    requests: Vec<String>,
    (start, end): (&str, &str),
) -> io::Result<()> {
    let mut connection = TcpStream::connect(address).await?;
    let mut buffer = vec![0; 4 * VALUE_BYTES];
    for request in requests {
        connection.write_all(request.as_bytes()).await?;
        let length = connection.read(&mut buffer).await?;
        let answer = &buffer[..length];
        let is_good = answer.starts_with(start.as_bytes()) && answer.ends_with(end.as_bytes());
        assert!(is_good, "the answer is {}", answer.escape_ascii());
    }
    Ok(())
}
