//! One row of the table: a cluster, its fault, and all operations side by side.

use std::{collections::BTreeSet, time::Duration};

use clap::ValueEnum;
use dynkv_client::Client;
use dynkv_proto::{BucketQuorum, Quorum};
use futures_util::{StreamExt, future::join_all, stream};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Cell, Fault, Layout,
    crowd::crowd,
    excuses::{excuse, slowness},
    faults::Parties,
    operator::{self, Site},
    probe::{BUCKETS, Judged, Probe},
    requests, watching,
};
use crate::{
    buckets::Bucket,
    checker::Violation,
    plan::WARM_UP_MS_MIN,
    regions::{self, EAST, ROUND_TRIP, WEST},
    world::{World, machine_of, simulate},
};

const PARTITIONS: u32 = 16;
const TIMEOUT: Duration = Duration::from_secs(5);

/// The operations begin so long before the fault, so that it hits requests and open connections.
const LEAD: Duration = Duration::from_millis(500);

/// After this time, the replicas of a large cluster know their keepers.
const LISTS_CLOSED: Duration = Duration::from_secs(10);

/// The bucket that gets, listings and watches read. No client writes to it during the fault.
pub(super) const CATALOG: &str = "catalog";

/// The keys of the catalog that are deleted again, and those that stay.
const DELETED: std::ops::Range<usize> = 0..40;
const KEPT: std::ops::Range<usize> = 40..340;

/// The keys of the catalog. Each is its own value.
pub(super) fn catalog() -> BTreeSet<String> {
    KEPT.map(item).collect()
}

/// A key that was once written to the catalog, and whether it is still there.
pub(super) fn some_item(number: usize) -> (String, bool) {
    let number = number * 37 % KEPT.end;
    (item(number), KEPT.contains(&number))
}

fn item(number: usize) -> String {
    format!("item{number}")
}

/// A column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    /// Gets of present and deleted keys.
    Get,
    /// Puts that replace what they have read.
    Put,
    /// Deletes.
    Delete,
    /// Values that expire, and touches that prolong them.
    Ttl,
    /// Two clients race with conditional puts.
    Condition,
    /// Assignments, removals and increments in maps.
    Map,
    /// Counters.
    Counter,
    /// Two clients add to a counter with a window at once, and no number is given twice.
    Limit,
    /// Listings of a bucket.
    List,
    /// Watches that follow changes and expiries.
    Watch,
    /// Watches that begin during the fault, until they have listed a bucket.
    Synced,
    /// The requests of `dyn export`.
    Export,
    /// The requests of `dyn import`, for values and maps.
    Import,
    /// The requests of `dyn import` for a map with increments, which need all its replicas.
    Increments,
    /// A bucket gets properties, and others later. The sick member sets up further buckets.
    Bucket,
    /// A client's certificate is revoked.
    Revoke,
    /// A node joins, and gets its partitions.
    Join,
    /// The bytes of expired values leave the other disks.
    Space,
    /// Tombstones go from the partitions of which the sick member is no keeper.
    Garbage,
    /// One client sends 2,000 gets and writes a second. It has a cluster of its own.
    Crowd,
}

impl Operation {
    fn clients(self) -> usize {
        match self {
            Operation::Condition | Operation::Limit | Operation::Bucket => 2,
            Operation::Watch | Operation::Synced | Operation::Revoke => 4,
            _ => 1,
        }
    }

    async fn judge(self, probe: &Probe, site: &Site) -> Judged {
        match self {
            Operation::Get => requests::get(probe).await,
            Operation::Put => requests::put(probe).await,
            Operation::Delete => requests::delete(probe).await,
            Operation::Ttl => requests::ttl(probe).await,
            Operation::Condition => requests::condition(probe).await,
            Operation::Map => requests::map(probe).await,
            Operation::Counter => requests::counter(probe).await,
            Operation::Limit => requests::limit(probe).await,
            Operation::List => requests::list(probe).await,
            Operation::Watch => watching::changes(probe).await,
            Operation::Synced => watching::synced(probe).await,
            Operation::Export => operator::export(probe).await,
            Operation::Import => operator::import(probe).await,
            Operation::Increments => operator::import_increments(probe).await,
            Operation::Bucket => operator::bucket(probe).await,
            Operation::Revoke => operator::revoke(probe, site).await,
            Operation::Join => operator::join(probe, site).await,
            Operation::Space => operator::space(probe, site).await,
            Operation::Garbage => operator::garbage(probe, site).await,
            Operation::Crowd => crowd(probe).await,
        }
    }
}

/// One cluster with one lasting fault.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The fault.
    pub fault: Fault,
    /// The place of the sick member.
    pub layout: Layout,
    /// The quorum of all buckets.
    pub quorum: Quorum,
    /// Seed for the network and the clients. It also chooses the sick member.
    pub seed: u64,
}

impl Row {
    /// A row whose buckets have no named quorum.
    pub fn new(fault: Fault, layout: Layout, seed: u64) -> Row {
        Row { fault, layout, quorum: Quorum::None, seed }
    }

    /// Judges the operations side by side.
    pub fn run(self, operations: &[Operation]) -> Vec<Cell> {
        // Its many keys would slow down the listings and moves of the other columns.
        if let [others @ .., Operation::Crowd] = operations
            && !others.is_empty()
        {
            return [self.run(others), self.run(&[Operation::Crowd])].concat();
        }
        let skipped = operations.iter().map(|it| excuse(self, *it).map(Cell::Skipped));
        skipped.collect::<Option<_>>().unwrap_or_else(|| simulate(self.judge(operations)))
    }

    /// Judges one operation alone.
    ///
    /// # Errors
    /// If its cell fails.
    pub fn check(self, operation: Operation) -> Result<(), Violation> {
        match self.run(&[operation]).pop() {
            Some(Cell::Failed(what)) => {
                Err(Violation { promise: "one sick member changes nothing", key: None, what })
            }
            _ => Ok(()),
        }
    }

    async fn judge(self, operations: &[Operation]) -> Vec<Cell> {
        let (members, hosts) = self.layout.size();
        let mut world = World::new(self.seed, members as u8 + 1);
        world.machines = if hosts < members { hosts } else { 0 };
        let (has_regions, is_region) = (self.layout.has_regions(), self.layout == Layout::Region);
        if has_regions {
            world.zones = members;
            WEST.iter()
                .for_each(|it| world.network.move_far(world.hosts[*it].address.ip(), ROUND_TRIP));
        }
        let locate = |client| if has_regions { regions::beside(&client, 0) } else { client };
        world.create_cluster(PARTITIONS, self.layout.replicas(), 1).await;
        // The node that joins later has the index `members`, and so shares the first host.
        let sick_host = match self.layout {
            Layout::Near => EAST[1 + self.seed as usize % 2],
            Layout::Far => WEST[self.seed as usize % 3],
            _ => 1 + self.seed as usize % (hosts - 1),
        };
        let (sick, well) = (0..=members).partition(|node| match is_region {
            true => WEST.contains(node),
            false => *node < members && machine_of(*node, hosts) == sick_host,
        });
        let mut parties = Parties { sick, well, clients: Vec::new() };
        let writer = locate(world.client(TIMEOUT).await);
        if has_regions {
            regions::name(&world, &writer).await;
        }
        if self.quorum != Quorum::None {
            for bucket in BUCKETS.into_iter().chain([CATALOG]) {
                let change = BucketQuorum::new(bucket, self.quorum).to_change();
                writer.propose(change, Vec::new()).await.expect(WELL);
            }
        }
        writer
            .propose(Bucket::Strict.change(true, None).to_change(), Vec::new())
            .await
            .expect(WELL);
        sleep(Duration::from_millis(WARM_UP_MS_MIN)).await;
        if self.layout == Layout::Large {
            writer
                .propose(Bucket::Lww.change(true, Some(0)).to_change(), Vec::new())
                .await
                .expect(WELL);
            sleep(LISTS_CLOSED).await;
        }
        let mut site = Site::new(&world, &parties.well);
        let mut clients = Vec::new();
        for operation in operations {
            let mut own = Vec::new();
            for _ in 0..operation.clients() {
                own.push(locate(world.client(TIMEOUT).await));
                parties.clients.push(world.latest_client_ip());
                if *operation == Operation::Revoke {
                    site.victims.push(world.latest_client_name());
                }
            }
            clients.push(own);
        }
        write_items(&writer, DELETED).await;
        self.fault.prepare(&mut world, &parties);
        write_items(&writer, KEPT).await;
        for key in DELETED.map(item) {
            let read = writer.get(CATALOG, key.clone()).await.expect(WELL);
            writer.delete(CATALOG, key).context(&read.context).await.expect(WELL);
        }
        writer.close().await;

        let onset = Instant::now() + LEAD;
        let sick: Vec<_> = parties.sick.iter().map(|node| world.hosts[*node].id).collect();
        let cells = operations.iter().zip(clients).map(async |(operation, clients)| {
            let probe = Probe::new(self, slowness(self, *operation), clients, sick.clone(), onset);
            let cell = match excuse(self, *operation) {
                Some(reason) => Cell::Skipped(reason),
                None => probe.verdict(operation.judge(&probe, &site).await),
            };
            join_all(probe.clients.iter().map(Client::close)).await;
            cell
        });
        let fault = async {
            sleep_until(onset).await;
            match is_region {
                true => self.fault.last_in_region(&mut world, &parties).await,
                false => self.fault.last(&mut world, &parties).await,
            }
        };
        tokio::select! {
            biased;
            () = fault => unreachable!("the fault never ends"),
            cells = join_all(cells) => cells,
        }
    }
}

const WELL: &str = "a quorum is well";

async fn write_items(writer: &Client, numbers: std::ops::Range<usize>) {
    let put = |key: String| writer.put(CATALOG, key.clone(), key).into_future();
    let mut puts = stream::iter(numbers.map(item).map(put)).buffered(8);
    while let Some(stored) = puts.next().await {
        stored.expect(WELL);
    }
}
