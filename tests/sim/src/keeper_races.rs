//! Races in `docs/internals/protocols/keepers.md` that are too narrow for faults to hit.
//!
//! Each scenario sends the messages of a node itself, and checks one rule directly.

use std::time::Duration;

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_net::{Class, Connection, Endpoint, Expect};
use dynkv_proto::{
    Digest, Enrol, Frame, GcAskKeeper, GcDecide, GcDecideBatch, GcKey, GcPrepare, GcPrepareBatch,
    KeeperList, KeeperListReply, Message, ReconfigPrepare, Request, RollCall, Round, kinds,
};
use dynkv_ring::{Change, NodeId, PartitionCount, PartitionId, Position};
use tokio::time::sleep;

use crate::{
    disk::Speed,
    keepers::{Verdict, ensure, of_partition},
    regions::{commit, until_placed},
    world::{World, simulate},
};

const PARTITIONS: u32 = 16;
const TIMEOUT: Duration = Duration::from_secs(5);

/// In this time, each replica holds two roll calls.
const SETTLE: Duration = Duration::from_secs(5);

/// The pause between two messages that try to hit a race.
const STEP: Duration = Duration::from_millis(20);

/// No key is deleted, so the nodes begin no rounds of their own.
const ROUND: Round = Round(1, 1);

/// Ten members with closed lists, and a spare node. Nodes are named by their indexes.
struct Stage {
    world: World,
    client: Client,
    /// The three replicas of partition 0, and then its fallbacks.
    keepers: Vec<usize>,
    /// The member that does not keep partition 0.
    outsider: usize,
    /// Has the certificate of the outsider.
    endpoint: Endpoint,
}

impl Stage {
    async fn new(seed: u64) -> Stage {
        let mut world = World::new(seed, 11);
        world.create_cluster(PARTITIONS, 3, 1).await;
        sleep(2 * SETTLE).await;
        let keepers = wanted(&world, 0);
        let outsider = (0..10).find(|node| !keepers.contains(node)).expect("nine keepers");
        let endpoint = world.endpoint_of(world.hosts[outsider].id);
        Stage { client: world.client(TIMEOUT).await, world, keepers, outsider, endpoint }
    }

    async fn connect(&self, node: usize) -> Peer {
        let host = &self.world.hosts[node];
        let connection = self.endpoint.connect(host.address, Expect::Node(host.id)).await;
        let view = self.client.refresh().await.expect("a node answers").digest();
        Peer { connection: connection.expect("it listens"), view, partition: 0 }
    }

    /// The first replica of partition 0, which is ready for a round.
    async fn replica(&self) -> Peer {
        let replica = self.connect(self.keepers[0]).await;
        assert!(replica.begins_round(0).await, "the list is closed");
        replica
    }

    fn id(&self, node: usize) -> NodeId {
        self.world.hosts[node].id
    }

    async fn is_outsider_listed(&self, replica: &Peer) -> bool {
        replica.list().await.nodes.contains(&self.id(self.outsider))
    }
}

fn wanted(world: &World, partition: u32) -> Vec<usize> {
    let nodes = of_partition(&world.membership(), PartitionId(partition)).into_iter();
    nodes.filter_map(|id| world.hosts.iter().position(|host| host.id == id)).collect()
}

/// A node that gets messages about one partition.
struct Peer {
    connection: Connection,
    view: Digest,
    partition: u32,
}

impl Peer {
    /// `None` if the node refuses.
    async fn call<R: Request<Reply: Message>>(&self, request: R, body: &[u8]) -> Option<R::Reply> {
        let frame = Frame::new(&request, Bytes::copy_from_slice(body));
        let answer = self.connection.call(Class::Foreground, frame, TIMEOUT).await;
        let answer = answer.expect("nothing is lost here");
        (answer.kind != kinds::FAILURE).then(|| answer.message().expect("a reply"))
    }

    async fn ask<R: Request<Reply: Message>>(&self, request: R) -> R::Reply {
        self.call(request, &[]).await.expect("the node serves, and has the same history")
    }

    /// Returns the epoch at which the answer counts.
    async fn enrol(&self) -> u64 {
        self.ask(Enrol { view: self.view, partitions: vec![self.partition] }).await.stamps[0].0
    }

    fn roll_call(&self) -> RollCall {
        RollCall { view: self.view, partitions: vec![self.partition] }
    }

    async fn list(&self) -> KeeperListReply {
        self.ask(KeeperList { partition: self.partition, epoch: 0 }).await
    }

    /// Begins a move, which the replicas end by themselves with the next epoch.
    async fn seal(&self) {
        let (partition, replaced) = (self.partition, Vec::new());
        let seal =
            ReconfigPrepare { partition, epoch: 0, ballot: ROUND, replaced, all_members: None };
        assert_eq!(self.ask(seal).await.vote.promised, ROUND);
    }

    async fn begins_round(&self, epoch: u64) -> bool {
        let request = GcAskKeeper { view: self.view, rounds: vec![(self.partition, epoch)] };
        self.ask(request).await.refused.is_empty()
    }

    async fn agrees(&self, epoch: u64) -> bool {
        let Peer { view, partition, .. } = *self;
        let count = PartitionCount::new(PARTITIONS).expect("a power of two");
        let keys = (0..).map(|number| format!("k{number}").into_bytes());
        let keys = keys.filter(|key| Position::of("plain", key).partition(count).0 == partition);
        let key =
            |key: Vec<u8>| GcKey { bucket: "plain".into(), key: key.into(), digest: Digest(0) };
        let keys = keys.take(1).map(key).collect();
        let round = GcPrepare { partition, round: ROUND, view, decided: Round::default(), keys };
        let reply = self.call(GcPrepareBatch::new(vec![round]), &epoch.to_be_bytes()).await;
        reply.expect("the same history").votes[0].is_some()
    }

    async fn decides(&self) -> bool {
        let round = GcDecide { partition: self.partition, round: ROUND, view: self.view };
        self.ask(GcDecideBatch::new(vec![round])).await.votes[0].is_some()
    }
}

/// Rule 3: a node enrols after a move has read the list of a sealed replica.
pub fn enrolment_follows_a_seal(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed).await;
        let replica = stage.replica().await;
        replica.seal().await;
        assert_eq!(replica.list().await.sealed_of, Some(3));
        ensure(replica.enrol().await != 0, "only unsealed replicas count for an enrolment")
    })
}

/// Rule 5: the issuer of a round has missed a move.
pub fn round_has_a_former_epoch(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed).await;
        let replica = stage.replica().await;
        replica.seal().await;
        until_placed(&stage.world).await;
        sleep(SETTLE).await;
        assert!(replica.begins_round(1).await, "the move has ended");
        let takes_part = replica.begins_round(0).await || replica.agrees(0).await;
        ensure(!takes_part, "a round reads the lists of the present replicas")
    })
}

/// Rule 5: a node enrols between the first step of a round and the agreement.
pub fn enrolment_precedes_an_agreement(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed).await;
        let replica = stage.replica().await;
        assert_eq!(replica.enrol().await, 0);
        ensure(!replica.agrees(0).await, "a round asks every listed node")
    })
}

/// Rule 3: a node enrols between the agreement and the decision.
pub fn enrolment_precedes_a_decision(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed).await;
        let replica = stage.replica().await;
        assert!(replica.agrees(0).await);
        replica.enrol().await;
        ensure(!replica.decides().await, "every keeper learns of a decision")
    })
}

/// Rule 6: the denials of a node are so slow that an enrolment overtakes each of them.
pub fn enrolment_overtakes_a_denial(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed).await;
        let replica = stage.replica().await;
        stage.world.network.slow_down(stage.world.hosts[stage.outsider].address.ip(), 2 * STEP);
        for _ in 0..SETTLE.as_millis() / STEP.as_millis() {
            replica.enrol().await;
            sleep(STEP).await;
            ensure(stage.is_outsider_listed(&replica).await, "an enrolled node stays listed")?;
        }
        sleep(SETTLE).await;
        ensure(!stage.is_outsider_listed(&replica).await, "a later denial counts")
    })
}

/// Rule 6: a roll call reaches a node that is listed, and has yet to store that it is a keeper.
pub fn roll_call_meets_an_enrolment(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed).await;
        let replica = stage.replica().await;
        stage.world.hosts[stage.outsider].disk.set_speed(Speed { sync: 10 * STEP, ..Speed::USUAL });
        stage.world.kill(stage.keepers[8]);
        commit(&stage.client, [Change::Remove(stage.id(stage.keepers[8]))]).await;
        let outsider = stage.connect(stage.outsider).await;
        for _ in 0..SETTLE.as_millis() / STEP.as_millis() {
            if stage.is_outsider_listed(&replica).await {
                let denied = outsider.ask(outsider.roll_call()).await.denied;
                return ensure(denied.is_empty(), "a node that denies has to enrol again");
            }
            sleep(STEP).await;
        }
        panic!("the new fallback does not enrol");
    })
}

/// Rule 6: only the last fallback of each partition agrees to a round. A join displaces some.
pub fn only_a_former_keeper_has_agreed(seed: u64) -> Verdict {
    simulate(async {
        let stage = Stage::new(seed).await;
        let world = &stage.world;
        let mut fallbacks = Vec::from_iter((0..PARTITIONS).map(|it| (it, wanted(world, it)[8])));
        for &(partition, node) in &fallbacks {
            assert!(Peer { partition, ..stage.connect(node).await }.agrees(0).await);
        }
        world.node(10).expect("it runs").join(world.member(10)).await.expect("no faults");
        sleep(3 * SETTLE).await;
        fallbacks.retain(|(partition, node)| !wanted(world, *partition).contains(node));
        assert!(!fallbacks.is_empty(), "the join displaces a fallback");
        for (partition, node) in fallbacks {
            let replica = Peer { partition, ..stage.connect(wanted(world, partition)[0]).await };
            let list = replica.list().await;
            assert!(!list.nodes.contains(&stage.id(node)), "it is struck off");
            ensure(list.promise >= ROUND, "a round that skips a node is later than its agreement")?;
        }
        Ok(())
    })
}

/// Rules 5 and 6: a fallback has a new disk, whose refill waits for a member that is down.
pub fn new_disk_is_asked(seed: u64) -> Verdict {
    simulate(async {
        let mut stage = Stage::new(seed).await;
        let node = stage.keepers[3];
        stage.world.kill(stage.keepers[8]);
        stage.world.kill(node);
        stage.world.hosts[node].disk.wipe();
        stage.world.start(node);
        sleep(2 * SETTLE).await;
        assert!(stage.client.redundancy(stage.id(node), TIMEOUT).await.expect("up").is_refilling);
        let fallback = stage.connect(node).await;
        ensure(!fallback.begins_round(0).await, "a round waits for a refill")?;
        let reply = fallback.call(fallback.roll_call(), &[]).await;
        ensure(reply.is_none(), "a roll call waits for a refill")
    })
}
