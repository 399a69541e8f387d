//! The HTTP gateway of `dyn dev`, `dyn node start` and `dyn gateway`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::{NonZero, NonZeroU8, NonZeroU16};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use dynkv_client::net::{Endpoint, Identity, https};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterFile, Options};
use dynkv_http::{Certificates, Gateway, Listener, MakeReport, Playground};
use dynkv_redis::Redis;
use tokio::runtime;
use tokio::sync::oneshot;

use crate::DaemonError;
use crate::config::{NodeFile, parse_cors_origin, parse_listen};
use crate::files;

/// The port of the gateway of `dyn dev`.
const DEV_PORT: u16 = 7480;

/// Shorter than usual, because reports about the cluster wait for nodes that are down, and people
/// watch these reports.
const CONNECT_TIMEOUT_MS: u32 = 1000;

/// How often a gateway waits in vain for the nodes of its process before it fails.
const OWN_NODE_ATTEMPTS: u32 = 30;

/// How many ports `dyn dev` tries before it lets the system choose one.
const DEV_PORTS: u16 = 100;

/// The most threads of a gateway, unless it is told otherwise.
const THREADS_DEFAULT_MAX: usize = 16;

/// The options of a gateway with TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct HttpsFiles {
    /// A certificate for HTTPS, with its chain [default: the certificate with which this process
    /// connects to the cluster]
    #[arg(long, value_name = "FILE", requires = "http_key")]
    pub(crate) http_certificate: Option<PathBuf>,
    /// The private key of the certificate for HTTPS
    #[arg(long, value_name = "FILE", requires = "http_certificate")]
    http_key: Option<PathBuf>,
    /// Let the pages of this origin, such as https://shop.example.com, call HTTP from a browser
    /// with a token (CORS); may be repeated
    #[arg(long, value_name = "ORIGIN", value_parser = parse_cors_origin)]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    cors_origin: Vec<String>,
    /// The threads that answer HTTP requests, 1 to 255 [default: half the number of cores or half
    /// the number of nodes in this process, whichever is greater; at most 16]
    #[arg(long, value_name = "N", value_parser = parse_threads)]
    http_threads: Option<NonZeroU8>,
    /// The HTTP connections that are served at once, 1 to 65535, and at most a quarter of the limit
    /// of open files. At the limit, a new connection replaces the one that is idle for longest
    /// [default: 1024]
    #[arg(long, value_name = "N", value_parser = parse_connections)]
    http_connections_max: Option<NonZeroU16>,
    /// Answer Redis clients at this address, too, for sessions and caches. Needs --http, whose TLS,
    /// tokens, threads and limits it shares
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    pub(crate) redis: Option<SocketAddr>,
    /// Let the commands of one Redis connection overlap if they name different keys. Writes to
    /// different keys may then take effect in another order
    #[arg(long)]
    redis_overlap: bool,
}

impl HttpsFiles {
    /// These files, or those of a node's configuration.
    pub(crate) fn or(mut self, file: &NodeFile) -> HttpsFiles {
        if self.cors_origin.is_empty() {
            self.cors_origin.clone_from(&file.cors_origins);
        }
        self.http_threads = self.http_threads.or(file.http_threads);
        self.http_connections_max = self.http_connections_max.or(file.http_connections_max);
        self.redis = self.redis.or(file.redis);
        self.redis_overlap |= file.redis_overlap;
        match self.http_certificate {
            Some(_) => self,
            None => HttpsFiles {
                http_certificate: file.http_certificate.clone(),
                http_key: file.http_key.clone(),
                ..self
            },
        }
    }

    /// The files that a reload reads.
    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.http_certificate.iter().chain(&self.http_key).cloned()
    }

    /// Reads the certificate, and what checks the tokens of clients.
    fn read(
        &self,
        upstream: &Upstream,
    ) -> Result<(Arc<https::ServerConfig>, https::TokenVerifier), DaemonError> {
        let own = match (&self.http_certificate, &self.http_key) {
            (Some(cert), Some(key)) => {
                Some((cert, files::read_text(cert)?, files::read_text(key)?))
            }
            _ => None,
        };
        let pem = own.as_ref().map(|(_, cert, key)| (&cert[..], &key[..]));
        let path = own.as_ref().map_or(Path::new(""), |(path, ..)| path.as_path());
        let unusable = |source| DaemonError::NodeCertificate(path.to_owned(), source);
        let identity = upstream.identity()?;
        let tls = https::server_config(&identity, pem).map_err(unusable)?;
        let tokens = https::TokenVerifier::new(&identity).map_err(unusable)?;
        Ok((tls, tokens))
    }
}

/// The options of the gateway of `dyn dev`.
#[derive(Clone, Debug, Args)]
pub struct DevHttp {
    /// The port for HTTP and the console [default: 7480, or the next free one]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Answer Redis clients at this address of this machine, such as 127.0.0.1:6379, without TLS or
    /// a password
    #[arg(long, value_name = "IP:PORT", value_parser = parse_dev_redis)]
    redis: Option<SocketAddr>,
    /// Let the commands of one Redis connection overlap if they name different keys. Writes to
    /// different keys may then take effect in another order
    #[arg(long)]
    redis_overlap: bool,
    /// The address of a proxy in front of the console, such as http://dev.test:8080; may be
    /// repeated. All its clients and pages may read and change everything
    #[arg(long, value_name = "ORIGIN", value_parser = parse_origin)]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    allow_origin: Vec<String>,
    /// Let the pages of this origin, such as http://localhost:3000, call HTTP from a browser
    /// (CORS); may be repeated. They may read and change everything
    #[arg(long, value_name = "ORIGIN", value_parser = parse_cors_origin)]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    cors_origin: Vec<String>,
    /// Whether the ports refuse the other users of this machine.
    #[arg(skip)]
    pub is_private: bool,
}

impl DevHttp {
    /// The options of a further gateway.
    pub fn at_next_port(self) -> DevHttp {
        let next = |port: u16| if port == 0 { 0 } else { port.wrapping_add(1) };
        let redis = self.redis.map(|it| SocketAddr::new(it.ip(), next(it.port())));
        DevHttp { http_port: self.http_port.map(next), redis, ..self }
    }
}

/// How the gateway reaches the cluster.
pub enum Upstream {
    /// As the client of a cluster file.
    File(ClusterFile),
    /// As a node in whose process it runs, or as the client of `dyn dev`. The nodes of the process
    /// get its requests in memory.
    Node {
        /// The certificate with which the gateway connects.
        identity: Identity,
        /// The addresses of some nodes.
        seeds: Vec<String>,
    },
}

impl Upstream {
    async fn connect(&self) -> Result<Client, DaemonError> {
        let mut options = Options::default();
        options.net.connect_timeout_ms = CONNECT_TIMEOUT_MS;
        match self {
            Upstream::File(file) => Ok(Client::with_options(file, options).await?),
            Upstream::Node { identity, seeds } => {
                let endpoint = Endpoint::client(identity.clone(), options.net.clone())
                    .map_err(dynkv_client::ConnectError::from)?;
                endpoint.allow_direct();
                let connect =
                    || Client::with_endpoint(endpoint.clone(), seeds.clone(), options.clone());
                for _ in 1..OWN_NODE_ATTEMPTS {
                    let silent_at =
                        Instant::now() + Duration::from_millis(CONNECT_TIMEOUT_MS.into());
                    match connect().await {
                        // The node runs, so its silence means that the machine is busy. An earlier
                        // failure is a refusal, for example of the certificate, and would recur.
                        Err(error) if Instant::now() >= silent_at => {
                            tracing::warn!(%error, "the gateway still waits for its own node");
                        }
                        connected => return Ok(connected?),
                    }
                }
                Ok(connect().await?)
            }
        }
    }

    fn identity(&self) -> Result<Identity, DaemonError> {
        match self {
            Upstream::File(file) => file.identity().map_err(DaemonError::from),
            Upstream::Node { identity, .. } => Ok(identity.clone()),
        }
    }
}

/// Where the gateway listens.
pub enum Listen {
    /// For programs on this machine, without TLS: at port 7480 or the next free one.
    Dev(Playground, DevHttp),
    /// With TLS.
    Https(SocketAddr, HttpsFiles),
}

impl Listen {
    /// The number of threads for a gateway in a process with this many nodes.
    fn threads(&self, nodes: usize) -> usize {
        if let Listen::Https(_, HttpsFiles { http_threads: Some(threads), .. }) = self {
            return threads.get().into();
        }
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        cores.max(nodes).div_ceil(2).min(THREADS_DEFAULT_MAX)
    }

    async fn bind_redis(&self, listener: &mut Listener) -> Result<Option<SocketAddr>, DaemonError> {
        let (Listen::Dev(_, DevHttp { redis, redis_overlap, .. })
        | Listen::Https(_, HttpsFiles { redis, redis_overlap, .. })) = self;
        if *redis_overlap && redis.is_none() {
            tracing::warn!("no Redis port is open: --redis-overlap needs --redis IP:PORT");
        }
        let Some(address) = *redis else { return Ok(None) };
        let bound = listener.bind_port(address, Redis::default().overlap(*redis_overlap)).await;
        bound.map(Some).map_err(not_bound("Redis clients", address, "--redis"))
    }

    async fn bind(&self, upstream: &Upstream) -> Result<Listener, DaemonError> {
        match self {
            Listen::Dev(_, DevHttp { http_port, allow_origin, is_private, .. }) => {
                // Port 0 takes any free one.
                for port in (DEV_PORT..DEV_PORT + DEV_PORTS).chain([0]) {
                    let address =
                        SocketAddr::from((Ipv4Addr::LOCALHOST, http_port.unwrap_or(port)));
                    match Listener::bind_local(address).await {
                        Ok(listener) => {
                            return Ok(listener
                                .allow_origins(allow_origin.clone())
                                .private(*is_private));
                        }
                        Err(error)
                            if error.kind() == io::ErrorKind::AddrInUse && http_port.is_none() => {}
                        Err(error) => return Err(not_bound("HTTP", address, "--http-port")(error)),
                    }
                }
                Err(DaemonError::Refused("no port is free for HTTP: stop other programs".into()))
            }
            Listen::Https(address, files) => {
                let (tls, tokens) = files.read(upstream)?;
                let bound = Listener::bind(*address, tls, tokens).await;
                let listener = bound.map_err(not_bound("HTTP", *address, "--http"))?;
                Ok(match files.http_connections_max {
                    Some(max) => listener.connections_max(max.get().into()),
                    None => listener,
                })
            }
        }
    }
}

fn not_bound(
    what: &str,
    address: SocketAddr,
    option: &str,
) -> impl FnOnce(io::Error) -> DaemonError {
    move |error| {
        DaemonError::Refused(format!(
            "cannot listen for {what} on {address} ({error}): choose another address with {option}"
        ))
    }
}

/// A running gateway. It has its own threads, so that it and the nodes do not delay each other.
pub struct Http {
    /// Where it answers HTTP.
    pub address: SocketAddr,
    /// Where it answers Redis clients, if it does.
    pub redis: Option<SocketAddr>,
    gateway: Gateway,
    certificates: Option<Certificates>,
    stop: oneshot::Sender<()>,
    stopped: oneshot::Receiver<()>,
}

impl Http {
    /// Connects to the cluster and listens. `nodes` run in this process.
    pub async fn start(
        listen: Listen,
        upstream: Upstream,
        nodes: Vec<NodeId>,
    ) -> Result<Http, DaemonError> {
        let failed = |error: io::Error| {
            DaemonError::Refused(format!(
                "cannot start a thread for HTTP ({error}): raise the limit on processes"
            ))
        };
        let runtime =
            runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let (ready, started) = oneshot::channel();
        let (stop, stopping) = oneshot::channel::<()>();
        let (ended, stopped) = oneshot::channel();
        let run = async move {
            let bound = async {
                let mut listener =
                    listen.bind(&upstream).await?.threads(listen.threads(nodes.len()));
                let address = listener.local_addr().map_err(failed)?;
                let addresses = (address, listen.bind_redis(&mut listener).await?);
                Ok::<_, DaemonError>((listener, addresses, upstream.connect().await?))
            };
            match bound.await {
                Err(error) => drop(ready.send(Err(error))),
                Ok((listener, addresses, client)) => {
                    let client = nodes.first().map(|node| client.beside(*node)).unwrap_or(client);
                    let (playground, cors_origins) = match listen {
                        Listen::Dev(playground, dev) => (Some(playground), dev.cors_origin),
                        Listen::Https(_, https) => (None, https.cors_origin),
                    };
                    let report = Some(dynkv_http::report as MakeReport);
                    let options = dynkv_http::Options {
                        nodes,
                        report,
                        playground,
                        cors_origins,
                        ..Default::default()
                    };
                    let gateway = Gateway::new(client.clone(), options);
                    // If the command has ended meanwhile, `stopping` ends the gateway at once.
                    let _ = ready.send(Ok((addresses, gateway.clone(), listener.certificates())));
                    listener.serve(gateway, async { drop(stopping.await) }).await;
                    client.close().await;
                }
            }
            let _ = ended.send(());
        };
        thread::Builder::new()
            .name("dynkv-http".into())
            .spawn(move || runtime.block_on(run))
            .map_err(failed)?;
        match started.await {
            Ok(started) => {
                let ((address, redis), gateway, certificates) = started?;
                Ok(Http { address, redis, gateway, certificates, stop, stopped })
            }
            Err(_) => Err(DaemonError::Refused(
                "the HTTP gateway has stopped unexpectedly: see the log above".into(),
            )),
        }
    }

    /// Takes over renewed certificates without closing the port or a connection. If `files` cannot
    /// be used, HTTPS stays as it is.
    pub fn reload(&self, files: &HttpsFiles, upstream: &Upstream) -> Result<(), DaemonError> {
        // First: the old certificate may be about to be revoked, whatever is wrong with `files`.
        let client = self.gateway.client();
        match upstream {
            Upstream::File(file) => client.renew(file)?,
            Upstream::Node { identity, .. } => {
                let replaced = client.set_identity(identity.clone());
                replaced.map_err(|error| DaemonError::Refused(error.to_string()))?;
            }
        }
        let (tls, tokens) = files.read(upstream)?;
        if let Some(certificates) = &self.certificates {
            certificates.replace(tls, tokens);
        }
        Ok(())
    }

    /// Replaces the nodes that run in this process.
    pub(crate) fn set_nodes(&self, nodes: Vec<NodeId>) {
        self.gateway.set_nodes(nodes);
    }

    /// Replaces the addresses at which the gateway looks for the cluster.
    pub(crate) fn set_seeds(&self, upstream: &Upstream) {
        let (Upstream::File(ClusterFile { seeds, .. }) | Upstream::Node { seeds, .. }) = upstream;
        self.gateway.client().set_seeds(seeds);
    }

    /// Answers the requests in progress, and stops.
    pub async fn stop(self) {
        drop(self.stop);
        let _ = self.stopped.await;
    }

    /// Resolves when the gateway has ended by itself, which is a bug.
    pub async fn ended(&mut self) {
        let _ = (&mut self.stopped).await;
    }
}

fn parse_connections(text: &str) -> Result<NonZeroU16, &'static str> {
    text.parse().map_err(|_| "write a number from 1 to 65535")
}

fn parse_threads(text: &str) -> Result<NonZeroU8, &'static str> {
    text.parse().map_err(|_| "write a number from 1 to 255")
}

fn parse_dev_redis(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().ok().filter(|it: &SocketAddr| it.ip().is_loopback());
    address
        .ok_or("write 127.0.0.1:PORT. The port needs no password, so it is for this machine only")
}

fn parse_origin(text: &str) -> Result<String, &'static str> {
    let origin = text.trim_end_matches('/');
    match origin.split_once("://") {
        Some(("http" | "https", host)) if !host.contains(['/', '*', ' ']) => Ok(origin.into()),
        _ => Err("write http://HOST[:PORT] or https://HOST[:PORT], without a path"),
    }
}
