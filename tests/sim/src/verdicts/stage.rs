//! The cluster of a case, what its clients have written, and what its disks hold.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use dynkv_client::Client;
use dynkv_node::storage::Space;
use dynkv_proto::{BucketQuorum, Feature, Level, Quorum};
use dynkv_ring::{Change, NodeId, PartitionId, Position};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Case, Layout};
use crate::{
    copies::Copies,
    regions::{commit, set_n, until_placed},
    world::World,
};

/// The bucket that has the quorum of the case.
pub(super) const BUCKET: &str = "b";

/// A bucket with default properties that has no key before the cut.
pub(super) const LATE: &str = "late";

pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

/// After this time, nodes and clients have noticed a fault.
pub(super) const SETTLE: Duration = Duration::from_secs(7);

/// The time in which members see that the others have caught up with a move.
const VOUCHING: Duration = Duration::from_secs(1);

const PARTITIONS: u32 = 8;

/// A node copies one value of this size in a second.
const VALUE_BYTES: usize = 4096;

/// Half of the reads of a slow disk take this long, so every eighth cold key has no quick replica.
const SLOW_READ: Duration = Duration::from_secs(1);
const COLD_KEYS: usize = 48;

/// An acknowledged put.
pub(super) struct Write {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) partition: PartitionId,
    /// Whether only the stopped nodes have it.
    pub(super) is_hidden: bool,
    /// Whether home replicas could acknowledge it without fallbacks.
    pub(super) is_at_home: bool,
}

pub(super) struct Stage<'a> {
    pub(super) case: &'a Case,
    pub(super) world: World,
    pub(super) operator: Client,
    operator_at: IpAddr,
    pub(super) copies: Copies,
    pub(super) writes: Vec<Write>,
    /// Whether a partition has moved so shortly before the cut that no member may have seen the
    /// others catch up.
    pub(super) has_just_moved: bool,
}

pub(super) fn partitions() -> impl Iterator<Item = PartitionId> {
    (0..PARTITIONS).map(PartitionId)
}

pub(super) fn in_region(client: &Client, region: Option<&str>) -> Client {
    region.map_or(client.clone(), |name| client.in_region(name).expect("a good name"))
}

/// A key with this prefix that falls into `partition`.
pub(super) fn key_in(
    client: &Client,
    bucket: &str,
    prefix: &str,
    partition: PartitionId,
) -> String {
    let count = client.view().ring().partitions();
    let mut keys = (0..u32::MAX).map(|number| format!("{prefix}-{number};"));
    keys.find(|key| Position::of(bucket, key.as_bytes()).partition(count) == partition)
        .expect("each partition has keys")
}

/// Restarts all nodes with the latest level.
async fn upgrade(world: &mut World) {
    for node in 0..world.hosts.len() {
        world.stop(node).await;
        world.hosts[node].level = Level::LATEST;
        world.start(node);
    }
    sleep(SETTLE).await;
}

impl Case {
    pub(super) fn region_of(&self, node: usize) -> Option<&'static str> {
        self.layout.has_regions().then_some(if node < 3 { "east" } else { "west" })
    }

    /// The regions whose clients are judged.
    pub(super) fn regions(&self) -> BTreeSet<Option<&'static str>> {
        let last = if self.layout == Layout::Split { 0 } else { 3 };
        BTreeSet::from([self.region_of(0), self.region_of(last)])
    }
}

impl Stage<'_> {
    /// Founds the cluster, and writes keys into each partition.
    pub(super) async fn new(case: &Case) -> Stage<'_> {
        let (nodes, founders, n) = case.layout.sizes();
        let mut world = World::new(case.seed, nodes as u8);
        match case.layout {
            Layout::Shared | Layout::Spreading => world.machines = 3,
            Layout::Growing | Layout::Grown => world.machines = 1,
            Layout::Memory => world.hosts.iter().for_each(|host| host.disk.set_in_memory()),
            _ => world.zones = nodes,
        }
        if matches!(case.layout, Layout::Spreading | Layout::Enabling) {
            world.hosts.iter_mut().for_each(|host| host.level = Level::FLOOR);
        }
        world.create_cluster(PARTITIONS, n, nodes - founders).await;
        if case.layout == Layout::Enabling {
            upgrade(&mut world).await;
        }
        let operator = world.client(TIMEOUT).await;
        if case.layout.has_regions() {
            let zones =
                (0..nodes).filter_map(|it| Some((format!("z{it}"), case.region_of(it)?.into())));
            let regions = dynkv_ring::Layout::Regions(zones.collect());
            let change = regions.to_change().expect("good names");
            operator.propose(change, Vec::new()).await.expect("no faults yet");
            sleep(TIMEOUT).await;
        }
        if case.quorum != Quorum::None {
            let change = BucketQuorum::new(BUCKET, case.quorum).to_change();
            operator.propose(change, Vec::new()).await.expect("no faults yet");
        }
        sleep(TIMEOUT).await;
        let mut writes = Vec::new();
        for partition in partitions() {
            let further = case.has_defaults.then(|| (format!("default{partition}"), 1));
            for (bucket, bytes) in further.into_iter().chain([(BUCKET.into(), VALUE_BYTES)]) {
                let key = key_in(&operator, &bucket, "old", partition);
                let put = operator.put(&bucket, key.clone(), vec![0; bytes]).w(n).pw(n);
                put.await.expect("no faults yet");
                writes.push(Write { bucket, key, partition, is_hidden: false, is_at_home: true });
            }
        }
        let judged = if case.layout == Layout::Split { 3 } else { nodes };
        let copies = Copies::new(&world, judged, operator.view().ring().clone());
        let operator_at = world.latest_client_ip();
        let mut stage =
            Stage { case, operator_at, world, operator, copies, writes, has_just_moved: false };
        match case.layout {
            Layout::Grown => stage.move_to_the_end(Some(3)).await,
            Layout::Split => stage.split().await,
            _ => {}
        }
        stage
    }

    fn ip(&self, node: usize) -> IpAddr {
        self.world.hosts[node].address.ip()
    }

    fn cut(&self, one: &[IpAddr], other: &[IpAddr]) {
        for (one, other) in one.iter().flat_map(|one| other.iter().map(move |other| (one, other))) {
            self.world.network.cut(*one, *other);
            self.world.network.cut(*other, *one);
        }
    }

    /// Cuts the links between the nodes of the case and all other nodes.
    pub(super) fn cut_stopped_nodes(&self) {
        let (own, others) = self.sides();
        self.cut(&own, &others);
    }

    /// Lets the nodes of the case reach only the other side of the split.
    pub(super) fn cut_from_own_side(&self) {
        self.world.network.clear();
        let (own, mut others) = self.sides();
        others.truncate(3 - own.len());
        self.cut(&own, &others);
    }

    /// The addresses of the nodes of the case, and those of all other nodes.
    fn sides(&self) -> (Vec<IpAddr>, Vec<IpAddr>) {
        let own = Vec::from_iter(self.case.stopped.iter().map(|node| self.ip(*node)));
        (0..self.world.hosts.len()).map(|node| self.ip(node)).partition(|ip| own.contains(ip))
    }

    /// The joins of all spare nodes, each on a host of its own.
    fn joins(&self) -> impl Iterator<Item = Change> {
        let (nodes, founders, _) = self.case.layout.sizes();
        let new = |node: usize| self.world.member(node).with_host(format!("new{node}"));
        (founders..nodes).map(move |node| Change::Join(new(node)))
    }

    /// Lets the spare nodes join, sets `n`, and waits until the running nodes have moved all data.
    async fn move_to_the_end(&self, n: Option<u8>) {
        commit(&self.operator, self.joins().chain(n.map(set_n))).await;
        sleep(3 * SETTLE).await;
    }

    /// Lets each region remove the other during a cut. The operator stays in the first one.
    async fn split(&mut self) {
        let rival = self.world.client(TIMEOUT).await;
        let east = [self.ip(0), self.ip(1), self.ip(2), self.operator_at];
        let west = [self.ip(3), self.ip(4), self.ip(5), self.world.latest_client_ip()];
        self.cut(&east, &west);
        sleep(2 * SETTLE).await;
        for (operator, others) in [(&self.operator, 3..6), (&rival, 0..3)] {
            let removals = others.map(|node| Change::Remove(self.world.hosts[node].id));
            commit(operator, [set_n(3)].into_iter().chain(removals)).await;
        }
        sleep(2 * SETTLE).await;
        until_placed(&self.world).await;
        self.world.network.clear();
        sleep(SETTLE).await;
    }

    /// Lets only the partitions of the third node move. Then cuts it off, and moves the rest.
    async fn double_without_the_new_node(&self) {
        self.cut(&[self.ip(0)], &[self.ip(1)]);
        self.move_to_the_end(Some(2)).await;
        self.world.network.clear();
        self.cut_stopped_nodes();
        sleep(3 * SETTLE).await;
    }

    /// Writes keys that no cache has yet, and slows down the reads of their replicas.
    pub(super) async fn add_cold_keys(&mut self) {
        let (partition, n) = (PartitionId(0), self.operator.view().membership().replicas());
        for _ in 0..COLD_KEYS {
            let key =
                key_in(&self.operator, BUCKET, &format!("cold{}", self.writes.len()), partition);
            self.operator.put(BUCKET, key.clone(), "v").w(n).pw(n).await.expect("all nodes are up");
            let bucket = BUCKET.into();
            self.writes.push(Write { bucket, key, partition, is_hidden: false, is_at_home: true });
        }
        let homes = self.copies.holders(partition);
        let slow = self.world.hosts.iter().filter(|host| homes.contains(&host.id));
        slow.for_each(|host| host.disk.set_reads_wait(SLOW_READ));
    }

    /// Begins a slow move, and waits until the time of the cut.
    pub(super) async fn begin_move(&mut self) {
        match self.case.layout {
            Layout::Doubling => return self.double_without_the_new_node().await,
            Layout::Spreading | Layout::Enabling | Layout::Grown | Layout::Split => return,
            _ => {}
        }
        let joins = Vec::from_iter(self.joins()).into_iter();
        let Stage { case, world, operator, .. } = self;
        let nodes = case.layout.sizes().0;
        case.layout.dead().into_iter().for_each(|node| world.kill(node));
        if case.layout == Layout::Refilling {
            world.kill(nodes - 1);
            world.hosts[nodes - 1].disk.wipe();
            world.start(nodes - 1);
        }
        operator.refresh().await.expect("a node answers");
        for (node, _) in world.running() {
            operator.limit_transfers(node, Some(VALUE_BYTES as u64)).await.expect("the node runs");
        }
        let new = |node: usize| world.member(node).with_host(format!("new{node}"));
        let changes = match case.layout {
            Layout::Rising | Layout::AddingRegion => joins.chain([set_n(nodes as u8)]).collect(),
            Layout::Falling => vec![set_n(3)],
            Layout::Leaving => vec![Change::Leave(world.hosts[4].id)],
            Layout::Replacing => vec![Change::Replace { old: world.hosts[3].id, new: new(4) }],
            _ => joins.collect(),
        };
        if !changes.is_empty() {
            commit(operator, changes).await;
        }
        // A fall of n copies next to nothing.
        let haste = if case.layout == Layout::Falling { 200 } else { 1 };
        let cut_at = Duration::from_millis(case.cut_at_ms / haste);
        sleep(cut_at.saturating_sub(VOUCHING)).await;
        let holders = self.holders();
        sleep(cut_at.min(VOUCHING)).await;
        let is_at_rest = !partitions().any(|partition| self.copies.is_changing(partition));
        self.has_just_moved = is_at_rest && self.holders() != holders;
    }

    /// Cuts the nodes of the case off, and writes all that they accept by themselves. Returns the
    /// client on their side.
    pub(super) async fn write_apart(&mut self) -> Client {
        let case = self.case;
        let mut seeds = self.world.addresses();
        if case.layout == Layout::Split {
            seeds.truncate(3);
        }
        let apart = self.world.client_of(seeds, TIMEOUT).await;
        let (mut own, mut others) = self.sides();
        own.push(self.world.latest_client_ip());
        others.push(self.operator_at);
        self.cut(&own, &others);
        sleep(SETTLE).await;
        let mut puts = Vec::new();
        let mut regions = case.regions();
        regions.insert(None);
        for (bucket, region) in regions.into_iter().map(|it| (BUCKET, it)).chain([(LATE, None)]) {
            for partition in partitions() {
                let key = key_in(&apart, bucket, region.unwrap_or("anywhere"), partition);
                let put = in_region(&apart, region).put(bucket, key.clone(), "v");
                let homes = self.copies.holders(partition);
                let stopped = homes.iter().filter(|home| self.stopped().contains(home)).count();
                let (bucket, is_at_home) = (bucket.into(), stopped >= homes.len().min(2));
                let write = Write { bucket, key, partition, is_hidden: true, is_at_home };
                puts.push(async move { put.await.ok().map(|_| write) });
            }
        }
        self.writes.extend(join_all(puts).await.into_iter().flatten());
        apart
    }

    /// Mends the links between the operator and the nodes that are cut off.
    pub(super) fn let_operator_reach_all(&self) {
        for node in self.sides().0 {
            self.world.network.mend(node, self.operator_at);
            self.world.network.mend(self.operator_at, node);
        }
    }

    /// Stops the nodes of the case and their client, and mends the cut.
    pub(super) async fn stop(&mut self, apart: Client) {
        let case = self.case;
        case.stopped.iter().for_each(|node| self.world.kill(*node));
        apart.close().await;
        self.world.network.clear();
        if case.layout == Layout::Spreading {
            self.move_to_the_end(None).await;
        }
        if case.layout == Layout::Enabling {
            let safety = Feature::from_number(Level::SAFETY.0).expect("a known level");
            self.operator.propose(safety.to_change(), Vec::new()).await.expect("all know it");
            sleep(SETTLE).await;
        }
        if case.layout == Layout::Grown {
            self.restart_all().await;
        }
        self.operator.refresh().await.expect("a node answers");
    }

    /// Cuts the power of all running nodes, and starts them again.
    async fn restart_all(&mut self) {
        let nodes = Vec::from_iter((0..self.world.hosts.len()).filter(|it| self.world.is_up(*it)));
        nodes.iter().for_each(|node| self.world.crash(*node));
        nodes.iter().for_each(|node| self.world.start(*node));
        sleep(SETTLE).await;
    }

    pub(super) fn stopped(&self) -> Vec<NodeId> {
        self.case.stopped.iter().map(|node| self.world.hosts[*node].id).collect()
    }

    /// The members that run.
    pub(super) fn up(&self) -> Vec<NodeId> {
        let view = self.operator.view();
        let running = self.world.running().map(|(node, _)| node);
        running.filter(|node| view.membership().member(node).is_some()).collect()
    }

    /// The true holders of all partitions.
    pub(super) fn holders(&self) -> Vec<Vec<NodeId>> {
        partitions().map(|partition| self.copies.holders(partition)).collect()
    }

    /// Whether a member that runs has the write, as a record or as a hint.
    pub(super) fn is_on_a_running_disk(&self, write: &Write) -> bool {
        self.is_a_record(write) || self.is_in(&self.up(), Space::Hints, write)
    }

    /// Whether a member that runs has the write as a record.
    pub(super) fn is_a_record(&self, write: &Write) -> bool {
        self.is_in(&self.up(), Space::Records, write)
    }

    /// Whether the disk of `node` has the write, as a record or as a hint.
    pub(super) fn has(&self, node: NodeId, write: &Write) -> bool {
        [Space::Records, Space::Hints].into_iter().any(|space| self.is_in(&[node], space, write))
    }

    fn is_in(&self, nodes: &[NodeId], space: Space, Write { bucket, key, .. }: &Write) -> bool {
        let name = format!("{bucket}{key}").into_bytes();
        let disks = self.world.hosts.iter().filter(|host| nodes.contains(&host.id));
        let mut entries = disks.flat_map(|it| it.disk.content(space, &[]));
        entries.any(|(stored, _)| stored.windows(name.len()).any(|part| part == name))
    }

    /// Starts the stopped members on empty disks. Returns whether a partition then waits.
    pub(super) async fn waits_after_wiping(&mut self) -> bool {
        let in_memory = self.case.layout.dead().filter(|_| self.case.layout == Layout::Memory);
        for node in self.case.stopped.iter().copied().chain(in_memory) {
            self.world.kill(node);
            self.world.hosts[node].disk.wipe();
            self.world.start(node);
        }
        sleep(2 * SETTLE).await;
        self.world.gauges("partitions_waiting").iter().any(|(_, waiting)| *waiting > 0)
    }
}
