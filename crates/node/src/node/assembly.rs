//! Assembles a node from its core, its subsystems and their tasks.

use std::sync::Arc;

use dynkv_datadir::{LoadError, folder::DataDir};
use dynkv_net::Endpoint;
use dynkv_proto::{Level, NodeInfo};
use dynkv_replica::{Replica, env::Env};
use dynkv_store::Storage;
use parking_lot::Mutex;
use tokio::{task::JoinHandle, time::Instant};
use tracing::debug_span;

use crate::{
    background::{Background, Work},
    cluster::Cluster,
    coordinator::Coordinator,
    core::Core,
    gc::{GarbageCollector, keepers},
    membership::{
        MembershipChanges,
        gossip::{Gossip, catch_up},
    },
    metrics::{Load, Metrics, UnusualKeys},
    moves::{
        admission::Admission,
        reconfig::Reconfiguration,
        redundancy::{Laggards, RedundancyWatch, Spread},
    },
    node::config::Parts,
    peers::{Peers, gossip::GossipState},
    repair::{anti_entropy::AntiEntropy, heal::Healer, hints::HintDelivery, trees::TreeUpkeep},
    server::{Emptyings, ReportedRefusals, Server},
    snapshots::SnapshotService,
    space::{DiskReport, count_partitions, follow_quotas, free_expired_values},
    tasks,
    transfers::Transfers,
    watch::Watches,
};

/// The tasks of a node. They end when the node is dropped: otherwise they would go on serving, or
/// speak in the name of a node that is started after it.
pub(super) struct Tasks {
    core: Arc<Core>,
    handles: [JoinHandle<()>; 32],
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.core.gossip.stop();
        self.handles.iter().for_each(JoinHandle::abort);
    }
}

/// Loads the stored state and starts all subsystems.
pub(super) fn assemble(
    data_dir: Option<DataDir>,
    parts: Parts,
) -> Result<(Arc<Server>, Endpoint, Tasks), LoadError> {
    let Parts { endpoint, storage, env, info, seeds, hint_bytes_max, anti_entropy, level } = parts;
    let core = load_core(data_dir, &endpoint, storage, env, info, hint_bytes_max, level)?;
    let me = &core.cluster.me;
    core.replica.records.load_sizes(&*core.replica.storage, (me.disk, me.boot));
    if let Some(founding) = core.cluster.founding() {
        core.peers.set_founding(founding);
        core.note_founding(founding);
        core.note_disk();
    }
    let server = Arc::new(subsystems(core, &seeds));
    let tasks = spawn(&server, &endpoint, seeds, anti_entropy);
    Ok((server, endpoint, tasks))
}

fn load_core(
    data_dir: Option<DataDir>,
    endpoint: &Endpoint,
    storage: Arc<dyn Storage>,
    env: Env,
    info: NodeInfo,
    hint_bytes_max: u64,
    level: Level,
) -> Result<Arc<Core>, LoadError> {
    let env = Arc::new(env);
    let metrics = Arc::new(Metrics::default());
    let name = endpoint.identity().name().cluster().to_owned();
    let cluster = Arc::new(Cluster::load(storage.clone(), name, info, level)?);
    if let (None, Some(lost)) = (cluster.founding(), data_dir.as_ref().and_then(DataDir::founding))
    {
        cluster.set_lost_founding(lost);
    }
    let data_dir = Arc::new(Mutex::new(data_dir));
    cluster.maintain_format_of(&data_dir)?;
    let partitions = cluster.partitions.clone();
    let gossip = Arc::new(GossipState::new(cluster.clone(), &env, metrics.clone()));
    let replica = Replica::load(storage, partitions.clone(), env.clone(), hint_bytes_max)?;
    replica.trees.follow(&partitions, &cluster.view().membership);
    Ok(Arc::new(Core {
        peers: Peers::new(
            endpoint.clone(),
            cluster.clone(),
            gossip.clone(),
            metrics.clone(),
            env.clone(),
        ),
        replica,
        background: Background::new(metrics.clone()),
        load: Load::new(&metrics),
        partitions,
        cluster,
        gossip,
        metrics,
        unusual_keys: UnusualKeys::default(),
        env,
        outdated_seeds: Default::default(),
        https: Default::default(),
        neighbours: Default::default(),
        renewal_failed: Mutex::new(false),
        settings_error: Mutex::new(None),
        data_dir,
    }))
}

fn subsystems(core: Arc<Core>, seeds: &[String]) -> Server {
    let gossip = Arc::new(Gossip::new(core.clone()));
    let membership = Arc::new(MembershipChanges::new(core.clone(), gossip.clone(), seeds.to_vec()));
    let transfers = Arc::new(Transfers::new(core.clone()));
    let anti_entropy = Arc::new(AntiEntropy::new(core.clone(), transfers.clone()));
    let reconfig = Reconfiguration::new(core.clone(), transfers.clone(), anti_entropy.clone());
    let gc = Arc::new(GarbageCollector::new(core.clone()));
    Server {
        coordinator: Coordinator::new(core.clone()),
        hints: Arc::new(HintDelivery::new(core.clone())),
        trees: Arc::new(TreeUpkeep::new(core.clone())),
        admission: Arc::new(Admission::new(core.clone(), membership.clone())),
        redundancy: Arc::new(RedundancyWatch::new(core.clone(), anti_entropy.clone())),
        laggards: Arc::new(Laggards::load(core.clone())),
        spread: Arc::new(Spread::load(core.clone(), anti_entropy.clone())),
        reconfig: Arc::new(reconfig),
        disk_report: Arc::new(DiskReport::new(core.clone(), gc.clone())),
        snapshots: Arc::new(SnapshotService::new(core.clone())),
        watches: Arc::new(Watches::new(core.clone())),
        emptyings: Emptyings::new(core.metrics.emptyings_forgotten.clone()),
        refusals: ReportedRefusals::default(),
        gc,
        gossip,
        membership,
        transfers,
        anti_entropy,
        started: Instant::now(),
        span: debug_span!("node", id = %core.cluster.me.id),
        core,
    }
}

/// Starts the tasks of all subsystems. `anti_entropy` says whether this node starts comparisons
/// with others; it answers theirs in any case.
fn spawn(
    server: &Arc<Server>,
    endpoint: &Endpoint,
    seeds: Vec<String>,
    anti_entropy: bool,
) -> Tasks {
    let core = &server.core;
    let _entered = server.span.enter();
    let serve = {
        let (endpoint, server) = (endpoint.clone(), server.clone());
        async move { endpoint.serve(server).await }
    };
    let compare = {
        let service = server.anti_entropy.clone();
        async move {
            if anti_entropy {
                service.run().await;
            }
        }
    };
    // Under an unknown feature it delivers nothing, but still reports the hints.
    let deliver = {
        let (core, hints) = (core.clone(), server.hints.clone());
        async move { core.background.measure(Work::HintDelivery, hints.run()).await }
    };
    let handles = [
        // Before the node serves.
        tasks::spawn(catch_up(core.clone())),
        tasks::spawn(serve),
        tasks::spawn(server.gossip.clone().run_rounds()),
        tasks::spawn(server.gossip.clone().ask_seeds(seeds)),
        tasks::spawn(server.gossip.clone().keep_connected()),
        tasks::spawn(server.gossip.clone().adopt_configurations()),
        tasks::spawn(deliver),
        spawn_measured(core, Work::TreeUpkeep, server.trees.clone().run()),
        spawn_measured(core, Work::AntiEntropy, compare),
        spawn_measured(core, Work::AntiEntropy, Healer::new(core.clone(), server.gc.clone()).run()),
        spawn_measured(core, Work::AntiEntropy, server.anti_entropy.clone().run_repairs()),
        tasks::spawn(server.admission.clone().run()),
        spawn_measured(core, Work::GarbageCollection, server.gc.clone().run()),
        spawn_measured(core, Work::GarbageCollection, server.gc.clone().run_for_crowded_keys()),
        spawn_measured(core, Work::GarbageCollection, server.gc.clone().run_joins()),
        spawn_measured(core, Work::GarbageCollection, free_expired_values(core.clone())),
        spawn_measured(core, Work::TreeUpkeep, count_partitions(core.clone())),
        tasks::spawn(follow_quotas(core.clone())),
        tasks::spawn(server.disk_report.clone().run()),
        tasks::spawn(server.reconfig.clone().run()),
        spawn_measured(core, Work::TreeUpkeep, server.reconfig.clone().run_hand_over()),
        spawn_measured(core, Work::Joining, server.reconfig.clone().run_copies()),
        tasks::spawn(server.membership.clone().leave_when_empty()),
        tasks::spawn(server.membership.clone().find_founding()),
        tasks::spawn(server.redundancy.clone().declare_regions_ready(server.membership.clone())),
        tasks::spawn(server.laggards.clone().run()),
        tasks::spawn(server.spread.clone().run()),
        tasks::spawn(server.transfers.clone().run()),
        tasks::spawn(server.snapshots.clone().run()),
        tasks::spawn(server.watches.clone().run()),
        spawn_measured(core, Work::AntiEntropy, server.redundancy.clone().run()),
        spawn_measured(
            core,
            Work::GarbageCollection,
            keepers::run(core.clone(), server.membership.clone()),
        ),
    ];
    Tasks { core: core.clone(), handles }
}

/// Starts a task whose time counts as background work. It ends under a feature that this version
/// does not know, because it would repair or delete data that it does not understand.
fn spawn_measured(
    core: &Arc<Core>,
    work: Work,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let core = core.clone();
    tasks::spawn(async move {
        tokio::select! {
            biased;
            _ = core.cluster.outdated.wait() => {}
            () = core.background.measure(work, task) => {}
        }
    })
}
