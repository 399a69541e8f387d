//! The options of `dyn node start`, and the nodes that they describe.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::BoolishValueParser;
use dynkv_admin::members::spec::{MemberError, check_address, split_address};
use dynkv_admin::text::{self, parse_size};
use dynkv_client::ring::{Member, NodeId};
use dynkv_node::{MEMORY_BYTES_MIN, NodeConfig, StartError, available_memory_bytes};

use super::folders::{check_others, folder_of};
use super::{Host, HostedNode, Https, Outcome};
use crate::DaemonError;
use crate::config::{Engine, parse_listen, parse_memory, place_parser};
use crate::cores::{Cores, address_of, host_of, port_of};
use crate::http::HttpsFiles;
use crate::logging::LogOptions;
use crate::reload::{NodeFiles, missing};

/// Run a node until SIGTERM or Ctrl-C, which cause a graceful stop
///
/// Options take precedence over the file of --config. When their files change, and on SIGHUP, the
/// node reads its certificates and the setting `log` again, without interrupting requests. Logs go
/// to stderr. A node that is not a member of its cluster says how it can join, and waits. After it
/// has left the cluster it ends with exit code 0. If it was removed, or its id had left before the
/// start, the exit code is 3.
///
/// A certificate file for several nodes (`dyn cert node ID --cores C`) starts all of them, each on
/// a thread of its own. They have consecutive ports and folders of their own below that of the
/// data, and divide the limits on memory and hints. When the file gets further nodes, the running
/// process starts them.
///
/// Each option also has an environment variable. An option overrides its variable, and the variable
/// overrides the file.
#[derive(Clone, Debug, Args)]
pub struct Start {
    #[command(flatten)]
    pub(super) files: NodeFiles,
    /// The processor cores for the process: it starts only if its certificate file has one node for
    /// every two cores
    #[arg(long, value_name = "C")]
    cores: Option<Cores>,
    /// The folder for the node's data
    #[arg(long, value_name = "DIR", value_parser = place_parser())]
    data_dir: Option<PathBuf>,
    /// Where the node keeps its data [default: disk]
    #[arg(long)]
    engine: Option<Engine>,
    /// The address to listen on (UDP); port 0 takes any free one
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    listen: Option<SocketAddr>,
    /// The address at which other nodes and clients reach this node [default: that of --listen]
    #[arg(long, value_name = "HOST:PORT", value_parser = check_address)]
    advertise: Option<String>,
    /// The address of another node, through which this node finds the cluster; may be repeated, or
    /// a list with commas
    #[arg(long, value_name = "HOST:PORT",
        value_parser = |text: &str| check_address(text.trim()), value_delimiter = ',')]
    seed: Vec<String>,
    /// Answer HTTP requests at this address, too (TCP, with TLS)
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    http: Option<SocketAddr>,
    #[command(flatten)]
    https: HttpsFiles,
    /// Join the cluster if the node is not a member yet; to add several nodes at once, use `dyn
    /// cluster plan --join` instead
    #[arg(long, num_args = 0, default_missing_value = "true", hide_possible_values = true,
        value_parser = BoolishValueParser::new())]
    join: Option<bool>,
    /// The node's zone, used when the node joins [default: the zone `default`]
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
    /// The name of the node's host, used when the node joins. Nodes with the same host count as
    /// failing together [default: a host of its own]
    #[arg(long, value_name = "HOST")]
    host: Option<String>,
    /// The node's weight, 1 to 100, used when the node joins: its share of the data relative to
    /// other nodes [default: 1]
    #[arg(long, value_name = "WEIGHT")]
    weight: Option<u32>,
    /// The limit on the bytes of hints that the node keeps for other nodes [default: 4 GiB]
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    hint_bytes_max: Option<u64>,
    /// The memory that the node may use, at least 128MiB [default: the limit of its
    /// cgroup, or else the machine's memory]
    #[arg(long, value_name = "BYTES", value_parser = parse_memory)]
    memory_bytes: Option<u64>,
    /// Memory for cached records and blocks, such as 64MiB [default: an eighth of the memory, at
    /// most 1 GiB]
    #[arg(long, value_name = "BYTES", value_parser = parse_size)]
    cache_bytes: Option<u64>,
    /// The share of background work, such as transfers and repairs, in the node's time while
    /// clients are active [default: 5 percent]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    background_share: Option<u8>,
    /// Print events as lines of JSON
    #[arg(long)]
    pub(super) json: bool,
    /// The format of the log.
    #[command(flatten)]
    pub log: LogOptions,
}

impl Start {
    /// Runs the nodes until they end.
    pub fn run(self) -> Result<Outcome, DaemonError> {
        let (nodes, https) = self.clone().resolve()?;
        let share = nodes.first().and_then(|node| node.config.memory_bytes);
        if let Some(share) = share.filter(|share| nodes.len() > 1 && *share < MEMORY_BYTES_MIN) {
            let [share, least] = [share, MEMORY_BYTES_MIN].map(text::bytes);
            tracing::warn!(
                "each node has {share}, but may use {least}: give the process more memory"
            );
        }
        Host::new(self, https).run(nodes)
    }

    /// Merges the options with the configuration file.
    pub(super) fn resolve(self) -> Result<(Vec<HostedNode>, Option<Https>), DaemonError> {
        let (file, identities) = self.files.read()?;
        let ids = identities.iter().map(|identity| {
            let name = identity.name();
            name.node_id().copied().ok_or_else(|| StartError::NotANode { name: name.to_string() })
        });
        let ids = ids.collect::<Result<Vec<NodeId>, _>>()?;
        check_cores(self.cores.or(file.cores), &ids)?;
        let (http, files) = (self.http.or(file.http), self.https.or(&file));
        if files.redis.is_some() && http.is_none() {
            return Err(DaemonError::Usage(
                "the Redis port is a part of the HTTP gateway: add --http IP:PORT, or the setting `http`".into(),
            ));
        }
        if http.is_none() && files != HttpsFiles::default() {
            tracing::warn!("the settings of the gateway have no effect without --http, or `http`");
        }
        let https = http.map(|address| (address, files));
        let engine = self.engine.or(file.engine).unwrap_or(Engine::Disk);
        let data_dir = match (engine, self.data_dir.or(file.data_dir)) {
            (Engine::Disk, None) => return Err(missing("a folder for its data", "data-dir")),
            (Engine::Memory, Some(_)) => {
                let text = "the memory engine uses no data directory: remove one of both settings";
                return Err(DaemonError::Usage(text.into()));
            }
            (_, data_dir) => data_dir.unwrap_or_default(),
        };
        let listen = self
            .listen
            .or(file.listen)
            .ok_or_else(|| missing("an address to listen on", "listen"))?;
        let has_place = self.zone.is_some() || self.host.is_some() || self.weight.is_some();
        if has_place && self.join.is_none() && !file.join {
            let text = "--zone, --host and --weight apply only when the node joins: add --join";
            return Err(DaemonError::Usage(text.into()));
        }
        let zone = self.zone.or(file.zone).unwrap_or_default();
        let host = self.host.or(file.host);
        let weight = self.weight.or(file.weight).unwrap_or(1);
        let advertise = self.advertise.or(file.advertise);
        let seeds = if self.seed.is_empty() { file.seeds } else { self.seed };
        for address in seeds.iter().chain(&advertise) {
            check_address(address)?;
        }
        let (count, on_disk) = (ids.len(), engine == Engine::Disk);
        if on_disk {
            check_others(&data_dir, &ids)?;
        }
        let mut nodes = Vec::new();
        for (index, (identity, &id)) in identities.into_iter().zip(&ids).enumerate() {
            let folder = if on_disk { folder_of(&data_dir, id, &ids)? } else { PathBuf::new() };
            let mut config = NodeConfig::new(folder, listen, identity);
            config.advertise.clone_from(&advertise);
            config.seeds.clone_from(&seeds);
            config.memory_bytes = self.memory_bytes.or(file.memory_bytes);
            config.cache_bytes = self.cache_bytes.or(file.cache_bytes);
            if let Some(hint_bytes_max) = self.hint_bytes_max.or(file.hint_bytes_max) {
                config.hint_bytes_max = hint_bytes_max;
            }
            if let Some(percent) = self.background_share.or(file.background_share) {
                config.background_share = percent;
            }
            if count > 1 {
                divide(&mut config, index, count as u64)?;
            }
            let mut join = None;
            if self.join.unwrap_or(file.join) {
                let address = config.advertise.clone().unwrap_or(config.listen.to_string());
                let member = Member::new(id)
                    .with_zone(&*zone)
                    .with_host(host.as_deref().unwrap_or(default_host(&ids, &address)))
                    .with_weight(weight);
                member.validate().map_err(|source| MemberError::Invalid { id, source })?;
                join = Some(member);
            }
            nodes.push(HostedNode { id, engine, config, join });
        }
        Ok((nodes, https))
    }
}

/// Checks that the nodes `ids` are enough for `cores`.
fn check_cores(cores: Option<Cores>, ids: &[NodeId]) -> Result<(), DaemonError> {
    let Some(cores) = cores.filter(|cores| cores.nodes() > ids.len()) else { return Ok(()) };
    Err(DaemonError::Usage(format!(
        "{0} cores are for {1} nodes, but the certificate file has only {2}: issue it again with `dyn cert node ID --cores {0} --ca CA --out DIR --force`, or lower `cores`",
        cores.0,
        cores.nodes(),
        text::join(ids)
    )))
}

/// The host with which the nodes `ids` of one process join. It is the same for all of them.
fn default_host<'a>(ids: &'a [NodeId], address: &'a str) -> &'a str {
    match host_of(ids) {
        Some(host) => host.as_str(),
        None if ids.len() > 1 => split_address(address).0,
        None => "",
    }
}

/// Turns the settings of a process into those of the node number `index` of its `count` nodes.
fn divide(config: &mut NodeConfig, index: usize, count: u64) -> Result<(), DaemonError> {
    if config.listen.port() != 0 {
        config.listen.set_port(port_of(config.listen.port(), index)?);
    }
    if let Some(address) = &mut config.advertise {
        *address = address_of(address, index)?;
    }
    let memory_bytes = config.memory_bytes.unwrap_or_else(available_memory_bytes);
    config.memory_bytes = Some(memory_bytes / count);
    config.cache_bytes = config.cache_bytes.map(|bytes| bytes / count);
    config.hint_bytes_max /= count;
    Ok(())
}
