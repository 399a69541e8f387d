//! Scenarios for the answers of a single node to the polls of a watch.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::{Class, Connection, Endpoint, Expect};
use dynkv_proto::{Blob, Frame, Request, WatchPoll, WatchPollReply, WatchStart};
use tokio::time::sleep;

use crate::{
    checker::Violation,
    disk::Sickness,
    watcher::{BUCKET, require, restart, watched},
    world::{World, simulate},
};

/// A connection to one node.
pub(super) struct Poller {
    connection: Connection,
    _endpoint: Endpoint,
}

impl Poller {
    pub(super) async fn new(world: &mut World, index: usize) -> Poller {
        let (endpoint, host) = (world.non_member(), &world.hosts[index]);
        let connection = endpoint.connect(host.address, Expect::Node(host.id)).await;
        Poller { connection: connection.expect("the node listens"), _endpoint: endpoint }
    }

    pub(super) async fn ask<R: Request>(&self, request: &R) -> Option<R::Reply> {
        let frame = Frame::new(request, Bytes::new());
        let answer = self.connection.call(Class::Background, frame, Duration::from_secs(60)).await;
        answer.ok()?.message().ok()
    }

    /// Starts a watch of all partitions of the node. Returns its first poll.
    async fn start(&self) -> WatchPoll {
        let offer = self.ask(&WatchStart { bucket: BUCKET.into() }).await.expect("no faults");
        WatchPoll {
            bucket: BUCKET.into(),
            prefix: Blob::default(),
            partitions: offer.partitions,
            log: offer.log,
            position: offer.position,
            reserved: (),
            wait_ms: 50_000,
        }
    }

    async fn poll(&self, poll: &WatchPoll) -> WatchPollReply {
        self.ask(poll).await.expect("the node answers polls")
    }
}

/// The followed node is cut off from the others, or its disk is nearly full.
///
/// # Errors
/// It does not say that another node is better, or a healthy node does.
pub fn sick_node_sends_it_away(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, ..) = watched(seed, 0).await?;
        let (sick, well) = (Poller::new(&mut world, 0).await, Poller::new(&mut world, 1).await);
        let poll = sick.start().await;
        let [own, others @ ..] = [0, 1, 2].map(|index| world.hosts[index].address.ip());
        match seed % 2 {
            0 => world.hosts[0].disk.set_sickness(Some(Sickness::NearlyFull)),
            _ => others.into_iter().for_each(|other| world.network.cut(other, own)),
        }
        let promise = "only a node that misses writes tells its watches so";
        require(sick.poll(&poll).await.is_isolated, promise, "the sick node does not")?;
        let poll = WatchPoll { wait_ms: 5_000, ..well.start().await };
        require(!well.poll(&poll).await.is_isolated, promise, "a healthy node does")
    })
}

/// Nodes join, and the followed node deletes the partitions that it hands over.
///
/// # Errors
/// It reports their keys as deleted.
pub fn former_replica_reports_a_gap(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, ..) = watched(seed, 2).await?;
        let client = Poller::new(&mut world, 0).await;
        let poll = client.start().await;
        for index in 3..5 {
            let node = world.node(index).expect("all nodes run");
            node.join(world.member(index)).await.expect("no faults");
        }
        sleep(Duration::from_secs(40)).await;
        let promise = "a node answers watches only for its own partitions";
        require(client.poll(&poll).await.has_gap, promise, "it reports no gap")
    })
}

/// A client repeats its last poll after a graceful restart of the node.
///
/// # Errors
/// Keys are missing, or it must list again.
pub fn poll_continues_after_a_restart(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, writer, _) = watched(seed, 0).await?;
        let client = Poller::new(&mut world, 0).await;
        let poll = client.start().await;
        restart(&mut world, 0).await;
        writer.put(BUCKET, "new", "v").w(3).await.expect("no faults");
        let reply = Poller::new(&mut world, 0).await.poll(&poll).await;
        let keys: Vec<_> = reply.keys.iter().map(|watched| &watched.key[..]).collect();
        require(keys == [b"new"], "a log continues after a graceful restart", format!("{reply:?}"))
    })
}
