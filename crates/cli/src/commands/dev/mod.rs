//! `dyn dev`

mod drill;
mod play;
mod remote;
mod rest;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use clap::Args;
use dynkv_client::ClusterFile;
use dynkv_daemon::dev;
use dynkv_daemon::dev::CLUSTER;
use dynkv_daemon::dev::cluster::DevCluster;
use dynkv_daemon::dev::folder::Folder;
use dynkv_daemon::dev::regions::{DELAY_MS, Regions};
use dynkv_daemon::http::{DevHttp, Http, Listen, Upstream};
use dynkv_daemon::logging::LogOptions;
use dynkv_daemon::signals::Stop;
use futures_util::future::join_all;
use serde_json::json;
use tokio::sync::mpsc;

use self::drill::Drill;
use self::play::Play;
use crate::connection::{block_on, named_file};
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, text};

/// Run a cluster on this machine, for trying out and for development
///
/// Runs several nodes in one process, with new certificates. The data is kept between runs. While
/// it runs, `dyn put`, `dyn get` and the other commands use it, unless $DYN_CLUSTER names another
/// cluster.
///
/// The subcommands stop its nodes, cut connections, and so on. They act on the `dyn dev` that runs
/// in another shell, and wait until the effect shows. Ctrl-C ends only the waiting.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Dev {
    #[command(subcommand)]
    play: Option<Play>,
    /// The number of nodes [default: 3, or as many as the existing cluster has]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    nodes: Option<u8>,
    /// Run these regions, 80 ms apart. Each has three nodes, three replicas of every key, and a
    /// gateway. Further gateways take the next ports
    #[arg(long, value_name = "NAME,NAME", conflicts_with_all = ["nodes", "from"])]
    regions: Option<Regions>,
    /// The folder for certificates and data [default: $XDG_DATA_HOME/dynkv/dev; subcommands use the
    /// folder of the file that $DYN_CLUSTER names, if it is set]
    #[arg(long, value_name = "DIR", global = true, value_parser = dynkv_daemon::config::place_parser())]
    dir: Option<PathBuf>,
    /// Fill a new cluster with the keys of the backup in this folder. --dir must be empty or new.
    /// The cluster that the backup comes from is not contacted. The ports serve only your user
    #[arg(long, value_name = "FOLDER", requires = "dir")]
    from: Option<PathBuf>,
    /// The first port; the other nodes take the next ones [default: those of the last run, or free
    /// ones]
    #[arg(long, value_name = "BASE", value_parser = clap::value_parser!(u16).range(1..=65_520))]
    port: Option<u16>,
    #[command(flatten)]
    http: DevHttp,
    /// Print one line of JSON when the cluster is ready, or when a subcommand has acted
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    pub(crate) log: LogOptions,
}

impl Dev {
    /// Whether the command runs a cluster, and not one that controls it.
    pub(crate) fn runs_cluster(&self) -> bool {
        self.play.is_none()
    }

    pub(crate) fn run(mut self) -> Result<Exit, CliError> {
        if let Some(play) = self.play.take() {
            return block_on(play.run(&self.dir.unwrap_or_else(used_dir), self.json));
        }
        let begun = Instant::now();
        let dir = match &self.dir {
            // Absolute, because other shells use the printed path.
            Some(dir) => std::path::absolute(dir).map_err(CliError::file("use the folder", dir))?,
            None => default_dir(),
        };
        let (ended, mut endings) = mpsc::unbounded_channel();
        let folder = match &self.from {
            Some(backup) => drill::prepare(backup, &dir, self.nodes)?,
            None => {
                let folder = Folder::open(&dir, self.nodes, self.regions.clone())?;
                drill::check_filled(&dir)?;
                folder
            }
        };
        let drill = Drill::read(&dir)?;
        let mut http = self.http.clone();
        http.is_private = drill.is_some();
        let to_fill = self.from.is_some().then_some(&*dir);
        let cluster = Arc::new(DevCluster::new(folder, self.port, ended)?);
        block_on(async {
            let mut stop = Stop::listen()?;
            let ended = tokio::select! {
                signal = stop.recv() => Ok(signal),
                ready = start(&cluster, http, to_fill) => match ready {
                    Err(error) => Err(error),
                    Ok(gateways) => {
                        self.report_ready(&cluster, &dir, &gateways, begun, drill);
                        let ended = tokio::select! {
                            signal = stop.recv() => Ok(signal),
                            Some(node) = endings.recv() => Err(dev::stopped(node).into()),
                        };
                        // Before the nodes, which its last requests need.
                        tokio::select! {
                            _ = join_all(gateways.into_iter().map(Http::stop)) => {}
                            _ = stop.recv() => {}
                        }
                        ended
                    }
                },
            };
            if let Ok(signal) = ended {
                output::note(format_args!("stopping on {signal}..."));
            }
            tokio::select! {
                () = cluster.stop() => {}
                _ = stop.recv() => {
                    output::note("stopped at once: the outcome of running requests is unknown");
                    // Returning would wait for the threads of the nodes.
                    std::process::exit(Exit::Interrupted as i32);
                }
            }
            ended.and_then(|_| drill::check_filled(&dir)).map(|()| {
                output::note(format_args!("stopped; the data is kept in {}", dir.display()));
                Exit::Ok
            })
        })
    }

    fn report_ready(
        &self,
        cluster: &DevCluster,
        dir: &Path,
        gateways: &[Http],
        begun: Instant,
        drill: Option<Drill>,
    ) {
        let (http, regions) = (gateways[0].address, cluster.regions());
        let redis = Vec::from_iter(gateways.iter().filter_map(|it| it.redis));
        let gateways = regions.names().iter().zip(gateways.iter().map(|it| it.address));
        if let Some(drill) = &drill {
            drill.describe();
        }
        let path = dir.join("cluster.toml");
        let nodes = cluster.state().nodes;
        let ready_ms = begun.elapsed().as_millis() as u64;
        let is_other = |file: &PathBuf| fs::canonicalize(file).ok() != fs::canonicalize(&path).ok();
        let export = format!("export DYN_CLUSTER={}", text::quoted(&path.to_string_lossy()));
        let other = named_file().filter(is_other).map(|file| other_cluster(&file));
        // A closed stdout does not stop the cluster.
        let _ = if self.json {
            let nodes = nodes.iter().map(|it| json!({"node": it.node, "address": it.address}));
            let mut ready = json!({
                "event": "ready",
                "cluster_file": path.display().to_string(),
                "http": http.to_string(),
                "nodes": nodes.collect::<Vec<_>>(),
                "ready_ms": ready_ms,
            });
            for (region, http) in gateways {
                ready["gateways"][region.as_str()] = json!(http);
            }
            if let Some(first) = redis.first() {
                ready["redis"] = json!(first);
            }
            for (region, redis) in regions.names().iter().zip(&redis) {
                ready["redis_ports"][region.as_str()] = json!(redis);
            }
            if let Some(drill) = drill {
                ready["backup"] = json!(drill);
            }
            if let Some(other) = other {
                output::note(format_args!("warning: {other}: first run `{export}`"));
            }
            output::json(&ready)
        } else {
            let count = text::count(nodes.len() as u64, "node");
            let mut list: String =
                nodes.iter().map(|it| format!("  {}  {}\n", it.node, it.address)).collect();
            for (region, http) in gateways {
                let here =
                    nodes.iter().map(|it| it.node).filter(|it| regions.of(*it) == Some(*region));
                let (here, away) = (text::join(here), 2 * DELAY_MS);
                list += &format!(
                    "  region {region}: {here}, gateway http://{http}, {away} ms from the others\n"
                );
            }
            for (at, redis) in redis.iter().enumerate() {
                let region = regions.names().get(at).map(|region| format!(" in {region}"));
                list +=
                    &format!("  Redis clients{}: redis://{redis}\n", region.unwrap_or_default());
            }
            if let Some(other) = other {
                list += &format!("\nwarning: {other}.\nThe first line below changes that.\n");
            }
            let last = nodes.last().map(|it| it.node.to_string()).unwrap_or_default();
            // Always with the export, because the other shell may name another cluster.
            output::line(format_args!(
                "cluster {CLUSTER} is ready with {count} after {ready_ms} ms\n{list}\nIn another shell:\n  {export}\n  \
                 dyn put carts/alice '2 apples'\n  dyn get carts/alice\n  dyn status\n  \
                 curl http://{http}/v1/kv/carts/alice\n  dyn dev stop {last}\n\nIn a browser, watch the cluster and break it:\n  \
                 http://{http}/\n\nCtrl-C stops the cluster and keeps its data in {}",
                dir.display()
            ))
        };
    }
}

/// Starts the nodes, and one HTTP gateway or one for each region. In between, imports the backup in
/// the folder `to_fill`.
async fn start(
    cluster: &Arc<DevCluster>,
    mut options: DevHttp,
    to_fill: Option<&Path>,
) -> Result<Vec<Http>, CliError> {
    let file = cluster.start().await?;
    if let Some(dir) = to_fill {
        drill::fill(dir).await?;
    }
    let (regions, mut gateways) = (cluster.regions(), Vec::new());
    for at in 0..regions.names().len().max(1) {
        let region = regions.names().get(at).copied();
        let nodes = cluster.state().running().filter(|it| regions.of(*it) == region).collect();
        let listen = Listen::Dev(cluster.playground(), options.clone());
        let identity = file.identity()?;
        let upstream = Upstream::Node { identity, seeds: file.seeds.clone() };
        gateways.push(Http::start(listen, upstream, nodes).await?);
        options = options.at_next_port();
    }
    cluster.announce(gateways[0].address).await?;
    Ok(gateways)
}

/// Says which cluster other commands reach through the `file` that DYN_CLUSTER names.
fn other_cluster(file: &Path) -> String {
    let name = ClusterFile::load(file).map(|it| format!("the cluster {}", it.cluster));
    let name = name.unwrap_or_else(|_| "the cluster".into());
    text::printable(&format!(
        "DYN_CLUSTER is set, so `dyn` reaches {name} of {}, and not this one",
        file.display()
    ))
}

/// The folder of the cluster that other commands use now.
fn used_dir() -> PathBuf {
    let folder = named_file().and_then(|path| path.parent().map(PathBuf::from));
    folder.unwrap_or_else(default_dir)
}

/// The folder of the cluster file that commands use by default.
fn default_dir() -> PathBuf {
    let file = ClusterFile::default_path();
    file.parent().map_or_else(PathBuf::new, PathBuf::from)
}
