//! A simulated network. The fate of a datagram is decided when it is sent.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use dynkv_net::socket::{AsyncUdpSocket, RecvMeta, Transmit, UdpPoller};
use parking_lot::{Mutex, MutexGuard};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Distribution of latencies. Each datagram draws its own, so datagrams may overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Latency {
    /// Uniform, except that one in a hundred datagrams takes ten times as long.
    Uniform {
        /// The minimum.
        min: Duration,
        /// The maximum.
        max: Duration,
    },
    /// A Pareto distribution: half of the datagrams take less than twice `typical`, and one in a
    /// hundred takes a hundred times as long.
    LongTail {
        /// The minimum.
        typical: Duration,
    },
}

/// Upper limit for any latency.
const LATENCY_MAX: Duration = Duration::from_secs(20);

impl Latency {
    fn draw(self, random: &mut StdRng) -> Duration {
        let way = match self {
            Latency::Uniform { min, max } => {
                let usual = random.random_range(min..=max);
                if random.random_range(0..100) == 0 { usual * 10 } else { usual }
            }
            Latency::LongTail { typical } => typical * 1000 / random.random_range(1..=1000),
        };
        way.min(LATENCY_MAX)
    }
}

/// Treatment of datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weather {
    /// Their latency.
    pub latency: Latency,
    /// Share of lost datagrams, in percent.
    pub lost_percent: u32,
    /// Share of duplicated datagrams, in percent.
    pub duplicated_percent: u32,
}

impl Weather {
    /// A good local network.
    pub const FAIR: Weather = Weather {
        latency: Latency::Uniform {
            min: Duration::from_micros(100),
            max: Duration::from_micros(500),
        },
        lost_percent: 0,
        duplicated_percent: 0,
    };
}

impl fmt::Display for Weather {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.latency {
            Latency::Uniform { min, max } => write!(f, "latency {min:?} to {max:?}")?,
            Latency::LongTail { typical } => write!(f, "latency {typical:?} with a long tail")?,
        }
        write!(f, ", {} % lost, {} % duplicated", self.lost_percent, self.duplicated_percent)
    }
}

/// All links and sockets.
#[derive(Debug)]
pub struct Network {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    random: StdRng,
    weather: Weather,
    /// Cut links, by direction, and how many faults have cut them.
    cut: BTreeMap<(IpAddr, IpAddr), u32>,
    /// Additional latency of all datagrams from and to a host.
    slow: BTreeMap<IpAddr, Duration>,
    /// The hosts beyond the long link, each with the latency that the link adds.
    far: BTreeMap<IpAddr, Duration>,
    crossed_bytes: u64,
    /// The datagrams on their way, by sender and receiver, if they keep their order.
    ordered: Option<BTreeMap<[SocketAddr; 2], VecDeque<Vec<u8>>>>,
    inboxes: BTreeMap<SocketAddr, Inbox>,
    bindings: u64,
    sent: u64,
    handshakes: Handshakes,
}

/// The QUIC handshakes so far. One imaginary processor works on them in their order.
#[derive(Debug, Default)]
struct Handshakes {
    cost: Duration,
    busy_until: Option<Instant>,
    /// By the first connection id, so that a repeated datagram does not count again.
    done_at: BTreeMap<[u8; 20], Instant>,
}

impl Handshakes {
    /// If `datagram` begins a handshake, notes that and returns its wait for the processor.
    fn note(&mut self, datagram: &[u8]) -> Option<Duration> {
        // Such a datagram is an Initial packet, and only its connection id has 20 bytes.
        let [flags, _, _, _, _, 20, rest @ ..] = datagram else { return None };
        let (id, now) = (rest.first_chunk().filter(|_| flags & 0xb0 == 0x80)?, Instant::now());
        let done_at = self.done_at.entry(*id).or_insert_with(|| {
            let begin = self.busy_until.map_or(now, |until| until.max(now));
            *self.busy_until.insert(begin + self.cost)
        });
        Some(done_at.saturating_duration_since(now))
    }
}

#[derive(Debug)]
struct Inbox {
    /// Number of the binding. After a crash the old socket must not receive what is sent to the
    /// new one.
    binding: u64,
    datagrams: VecDeque<(SocketAddr, Vec<u8>)>,
    waker: Option<Waker>,
}

/// Maximum number of datagrams waiting in a socket, as in a kernel buffer of 4 MiB.
const INBOX_MAX: usize = 2_500;

impl Network {
    /// Creates a network whose random numbers depend on `seed`.
    pub fn new(seed: u64) -> Arc<Network> {
        Arc::new(Network {
            state: Mutex::new(State {
                random: StdRng::seed_from_u64(seed),
                weather: Weather::FAIR,
                cut: BTreeMap::new(),
                slow: BTreeMap::new(),
                far: BTreeMap::new(),
                crossed_bytes: 0,
                ordered: None,
                inboxes: BTreeMap::new(),
                bindings: 0,
                sent: 0,
                handshakes: Handshakes::default(),
            }),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Changes the treatment of datagrams.
    pub fn set_weather(&self, weather: Weather) {
        self.state().weather = weather;
    }

    /// Cuts the link from `from` to `to`. It needs as many calls of [`mend`](Network::mend).
    pub fn cut(&self, from: IpAddr, to: IpAddr) {
        *self.state().cut.entry((from, to)).or_default() += 1;
    }

    /// Takes back one [`cut`](Network::cut).
    pub fn mend(&self, from: IpAddr, to: IpAddr) {
        let mut state = self.state();
        if let Some(times) = state.cut.get_mut(&(from, to)) {
            *times -= 1;
            if *times == 0 {
                state.cut.remove(&(from, to));
            }
        }
    }

    /// Adds `delay` to the latency of all datagrams from and to `host`.
    pub fn slow_down(&self, host: IpAddr, delay: Duration) {
        self.state().slow.insert(host, delay);
    }

    /// Moves `host` beyond a long link. Such hosts are near each other.
    pub fn move_far(&self, host: IpAddr, round_trip: Duration) {
        self.state().far.insert(host, round_trip / 2);
    }

    /// The bytes that have crossed the long link so far.
    pub fn crossed_bytes(&self) -> u64 {
        self.state().crossed_bytes
    }

    /// Keeps the datagrams between two sockets in order, as most real paths do. Tests of rates need
    /// this, because QUIC takes an overtaken datagram for a sign of congestion. Call it first.
    pub fn keep_order(&self) {
        self.state().ordered = Some(BTreeMap::new());
    }

    /// Restores good weather and all links.
    pub fn clear(&self) {
        let mut state = self.state();
        state.weather = Weather::FAIR;
        state.cut.clear();
        state.slow.clear();
    }

    /// Number of datagrams sent so far.
    pub fn sent(&self) -> u64 {
        self.state().sent
    }

    /// Number of handshakes begun so far.
    pub fn handshakes(&self) -> usize {
        self.state().handshakes.done_at.len()
    }

    /// Lets each handshake occupy a processor that all hosts share, even if it is given up.
    pub fn set_handshake_cost(&self, cost: Duration) {
        self.state().handshakes.cost = cost;
    }

    /// Binds a socket to `address`. An earlier socket there is dead from now on.
    pub fn bind(self: &Arc<Network>, address: SocketAddr) -> Arc<Socket> {
        let mut state = self.state();
        state.bindings += 1;
        let binding = state.bindings;
        state.inboxes.insert(address, Inbox { binding, datagrams: VecDeque::new(), waker: None });
        Arc::new(Socket { network: self.clone(), address, binding })
    }

    /// Disconnects the socket at `address`.
    pub fn unbind(&self, address: SocketAddr) {
        self.state().inboxes.remove(&address);
    }

    fn send(self: &Arc<Network>, from: SocketAddr, binding: u64, to: SocketAddr, contents: &[u8]) {
        let ways = {
            let mut state = self.state();
            if state.inboxes.get(&from).is_none_or(|inbox| inbox.binding != binding) {
                return;
            }
            state.sent += 1;
            let wait = state.handshakes.note(contents).unwrap_or_default();
            let weather = state.weather;
            let copies =
                if state.random.random_range(0..100) < weather.duplicated_percent { 2 } else { 1 };
            let [here, there] = [from, to].map(|end| state.far.get(&end.ip()).copied());
            let long = here.xor(there);
            state.crossed_bytes += long.map_or(0, |_| contents.len() as u64);
            let mut ways = Vec::new();
            for _ in 0..copies {
                let lost = state.random.random_range(0..100) < weather.lost_percent;
                let way = weather.latency.draw(&mut state.random);
                let delay: Duration =
                    [from, to].iter().filter_map(|end| state.slow.get(&end.ip())).sum();
                if !lost && !state.cut.contains_key(&(from.ip(), to.ip())) {
                    ways.push(wait + way + delay + long.unwrap_or_default());
                    if let Some(ordered) = &mut state.ordered {
                        ordered.entry([from, to]).or_default().push_back(contents.to_vec());
                    }
                }
            }
            ways
        };
        for way in ways {
            let (network, contents) = (self.clone(), contents.to_vec());
            tokio::spawn(async move {
                tokio::time::sleep(way).await;
                network.deliver(from, to, contents);
            });
        }
    }

    fn deliver(&self, from: SocketAddr, to: SocketAddr, contents: Vec<u8>) {
        let mut state = self.state();
        let oldest = state.ordered.as_mut().and_then(|all| all.get_mut(&[from, to])?.pop_front());
        let contents = oldest.unwrap_or(contents);
        // A cut also loses the datagrams on their way.
        if state.cut.contains_key(&(from.ip(), to.ip())) {
            return;
        }
        let Some(inbox) = state.inboxes.get_mut(&to) else { return };
        if inbox.datagrams.len() < INBOX_MAX {
            inbox.datagrams.push_back((from, contents));
        }
        if let Some(waker) = inbox.waker.take() {
            waker.wake();
        }
    }
}

/// A socket for quinn.
#[derive(Debug)]
pub struct Socket {
    network: Arc<Network>,
    address: SocketAddr,
    binding: u64,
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
        let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for datagram in transmit.contents.chunks(segment) {
            self.network.send(self.address, self.binding, transmit.destination, datagram);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.network.state();
        let Some(inbox) =
            state.inboxes.get_mut(&self.address).filter(|inbox| inbox.binding == self.binding)
        else {
            // The process has crashed; its tasks wait for ever.
            return Poll::Pending;
        };
        let Some((from, contents)) = inbox.datagrams.pop_front() else {
            inbox.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        bufs[0][..contents.len()].copy_from_slice(&contents);
        let len = contents.len();
        meta[0] = RecvMeta { addr: from, len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}
