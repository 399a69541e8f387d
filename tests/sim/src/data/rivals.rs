//! Conditional writes that meet at different leaders, and their retries.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_client::{Client, Error, Stored};
use dynkv_net::{Class, Connection, Endpoint, Expect};
use dynkv_proto::{
    Digest, Frame, Hops, Lifetime, Message, Put, PutId, PutLookup, PutWith, Stamp, kinds,
    value_hash,
};
use dynkv_ring::NodeId;
use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};

use crate::{
    buckets::Bucket,
    checker::Violation,
    data::{
        leaders::{homes, key_of, old_cluster},
        stage::{Stage, expect},
    },
    disk::{Sickness, Speed},
    world::{Host, World, simulate},
};

const ONE_WINS: &str = "one racing conditional writer wins";

const SECOND: Duration = Duration::from_secs(1);

fn outcome(stored: &Result<Stored, Error>) -> String {
    stored.as_ref().map_or_else(|error| format!("{:?}", error.outcome()), |_| "Done".into())
}

/// A leader has its promises, but its disk hangs. Another leader, which it cannot reach, lets a
/// rival win and restarts. Then the first leader writes, and reaches all replicas.
///
/// # Errors
/// Both writes are acknowledged, or the loser has discarded the winner.
pub fn overtaken_leader_continues(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let buckets = [Bucket::Strict, Bucket::Lww, Bucket::One];
        let changes = buckets.map(|bucket| bucket.change(false, None).to_change());
        let mut stage = Stage::new(seed, changes).await;
        let [slow, quick] = [0, 1].map(|offset| (seed as usize + offset) % 3);
        stage.separate(slow, quick).await;
        let (world, clients) = (&mut stage.world, &stage.clients);
        let claim = |client: &Client, bucket: Bucket, value: &'static str| {
            client.put(bucket.name(), "k", value).if_absent().timeout(60 * SECOND)
        };
        world.hosts[slow].disk.set_sickness(Some(Sickness::Hanging));
        drop(clients[slow].put(Bucket::One.name(), "jams the disk", "").timeout(SECOND).await);
        // First attempts would be forwarded, and would not wait for the disk.
        let late = buckets.map(|bucket| {
            claim(&clients[slow], bucket, "late").retry_of(PutId(bucket as u128)).into_future()
        });
        let (late, early) = join(join_all(late), async {
            sleep(SECOND).await;
            let early = buckets.map(|bucket| {
                claim(&clients[quick], bucket, "early")
                    .retry_of(PutId(100 + bucket as u128))
                    .into_future()
            });
            let early = join_all(early).await;
            world.kill(quick);
            world.start(quick);
            world.network.clear();
            sleep(12 * SECOND).await;
            world.hosts[slow].disk.set_sickness(None);
            early
        })
        .await;
        for (early, late) in early.iter().zip(&late) {
            expect(ONE_WINS, format!("{} {}", outcome(early), outcome(late)), "Done Unknown")?;
        }
        let read = clients[quick].get(Bucket::Lww.name(), "k").r(3).await.expect("no faults");
        let value = String::from_utf8_lossy(&read.siblings[0].value).into();
        expect("a loser does not discard the winner", value, "early")
    })
}

/// A nearly full leader deletes keys on a condition, while another node leads puts with the same
/// condition.
///
/// # Errors
/// Both or none have won, or the deletes never win.
pub fn full_leader_deletes(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, deleter) = old_cluster(seed).await;
        let writer = world.client(5 * SECOND).await;
        let (leader, bucket) = (seed as usize % 4, Bucket::Plain);
        let keys: Vec<_> =
            (0..20).map(|it| key_of(&world, leader, bucket, &format!("k{it}."))).collect();
        let mut tags = Vec::new();
        for key in &keys {
            tags.push(writer.put(bucket.name(), key.clone(), "old").w(3).await.expect("no faults"));
        }
        world.hosts[leader].disk.set_sickness(Some(Sickness::NearlyFull));
        let mut winners = BTreeSet::new();
        for (number, (key, stored)) in (0..).zip(keys.into_iter().zip(tags)) {
            let delete = deleter.delete(bucket.name(), key.clone()).if_tag(stored.tag());
            let put = writer.put(bucket.name(), key, "new").if_tag(stored.tag());
            let after = |ms| sleep(Duration::from_millis(ms));
            let (deleted, put) = join(
                async {
                    after(number).await;
                    delete.await
                },
                async {
                    after(10).await;
                    put.await
                },
            )
            .await;
            winners.insert(format!("{} {}", outcome(&deleted), outcome(&put)));
        }
        expect(ONE_WINS, Vec::from_iter(winners).join(", "), "Done NotDone, NotDone Done")
    })
}

/// The answer to a failed condition is lost, while a member is killed that had no part in it.
///
/// # Errors
/// The retry cannot tell that the write is not done.
pub fn retry_needs_only_possible_writers(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client) = old_cluster(seed).await;
        let (bucket, client_ip) = (Bucket::Strict, world.latest_client_ip());
        let homes = homes(&world, bucket, "k");
        client.put(bucket.name(), "k", "first").if_absent().w(3).await.expect("no faults");
        let unrelated = (0..4).find(|host| !homes.contains(host)).expect("three of four");
        world.kill(if seed.is_multiple_of(2) { unrelated } else { homes[2] });
        // The client has just heard the leader, so it sends the write without a probe.
        world.network.cut(world.hosts[homes[0]].address.ip(), client_ip);
        let stored = client.put(bucket.name(), "k", "second").if_absent().await;
        expect("a retry asks only nodes that may have written", outcome(&stored), "NotDone")
    })
}

/// A leader is killed, or is paused for a moment, just before a write whose condition fails.
///
/// # Errors
/// The outcome is unknown, although the killed leader never got the write, and the paused one has
/// refused it.
pub fn failed_condition_stays_certain(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 4);
        world.create_cluster(8, 3, 0).await;
        let (client, bucket) = (world.client(5 * SECOND).await, Bucket::Plain);
        sleep(5 * SECOND).await;
        let (leader, claim) = (homes(&world, bucket, "k")[0], client.put(bucket.name(), "k", "v"));
        let claim = || claim.clone().if_absent().into_future();
        claim().await.expect("no faults");
        world.set_paused(leader, true);
        let (paused, ()) = join(claim(), async {
            sleep(SECOND / 5).await;
            world.set_paused(leader, false);
        })
        .await;
        // By then the client prefers the leader again.
        sleep(10 * SECOND).await;
        world.kill(leader);
        let outcomes = format!("{} {}", outcome(&paused), outcome(&claim().await));
        expect("a failed condition is certain where it can be", outcomes, "NotDone NotDone")
    })
}

/// A client reaches only a node that is no home replica. The leader to which that node forwards is
/// cut off just before it writes, and a rival wins before the retry.
///
/// # Errors
/// The retry calls the write not done, although the leader has stored it.
pub fn forwarded_write_stays_unknown(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client) = old_cluster(seed).await;
        let (bucket, client_ip) = (Bucket::Strict, world.latest_client_ip());
        let (homes, rival) = (homes(&world, bucket, "k"), world.client(5 * SECOND).await);
        let (ip, leader) = (|host: usize| world.hosts[host].address.ip(), homes[0]);
        homes.iter().for_each(|home| world.network.cut(client_ip, ip(*home)));
        world.network.cut(world.latest_client_ip(), ip(leader));
        for _ in 0..12 {
            for client in [&client, &rival] {
                drop(client.put(bucket.name(), "k", "").if_tag(Digest(1)).await);
            }
            sleep(SECOND).await;
        }
        world.hosts[leader].disk.set_speed(Speed { commit: SECOND / 20, ..Speed::USUAL });
        // The client's search for a home replica takes a while, so the cut waits for the promises.
        let claim = |client: &Client| client.put(bucket.name(), "k", "v").if_absent().into_future();
        let reads = || world.counters().get("replica_reads").copied();
        let before = reads();
        let (forwarded, won) = join(claim(&client), async {
            for _ in (0..1000).take_while(|_| reads() == before) {
                sleep(SECOND / 200).await;
            }
            sleep(SECOND / 50).await;
            (0..4).for_each(|other| world.network.cut(ip(leader), ip(other)));
            claim(&rival).await
        })
        .await;
        let outcomes = format!("{} {}", outcome(&won), outcome(&forwarded));
        expect("a retry asks the nodes that a tried node names", outcomes, "Done Unknown")
    })
}

/// Sends requests to one node in an order that a client cannot be made to choose.
struct Wire {
    connection: Connection,
    node: NodeId,
    _endpoint: Endpoint,
}

impl Wire {
    /// Connects to the leader of the key "k" in a new cluster, or to a node that is no replica.
    async fn to(world: &mut World, is_home: bool) -> Wire {
        world.create_cluster(8, 3, 0).await;
        sleep(5 * SECOND).await;
        let homes = homes(world, Bucket::Plain, "k");
        let other = (0..4).find(|host| !homes.contains(host)).expect("three of four");
        Wire::at(world, if is_home { homes[0] } else { other }).await
    }

    async fn at(world: &mut World, host: usize) -> Wire {
        let endpoint = world.non_member();
        let Host { id: node, address, .. } = world.hosts[host];
        let connection = endpoint.connect(address, Expect::Node(node)).await.expect("it listens");
        Wire { connection, node, _endpoint: endpoint }
    }

    async fn is_done(&self, request: &impl Message) -> bool {
        let frame = Frame::new(request, Bytes::new());
        let answer = self.connection.call(Class::Foreground, frame, SECOND).await;
        answer.expect("no faults").kind != kinds::FAILURE
    }

    /// Sends one attempt to put the key if it is absent.
    async fn claims(&self, put_id: u128, attempt: u32) -> bool {
        self.claims_key("k".into(), put_id, attempt).await
    }

    async fn claims_key(&self, key: String, put_id: u128, attempt: u32) -> bool {
        let put = Put {
            bucket: Bucket::Plain.name().into(),
            key: Bytes::from(key).into(),
            context: Bytes::new().into(),
            put_id: PutId(put_id),
            retry: attempt > 0,
            tombstone: false,
            content_type: String::new(),
            meta: Default::default(),
            hash: value_hash(&[]),
            w: None,
            dw: None,
            pw: None,
            timeout_ms: 500,
            hops: Hops(0),
            tried: (attempt > 0).then(|| vec![self.node]),
            attempt,
            trace: false,
        };
        let if_tag = Some(Digest::default());
        let lifetime = Lifetime::OfBucket;
        self.is_done(&PutWith { lifetime, if_tag, ..PutWith::new(put) }).await
    }
}

/// The disk of one replica has just begun to hang, so it still gives promises. The two others lead
/// retries for the same keys, and overtake each other.
///
/// # Errors
/// Both win, or a leader has waited for the hanging disk.
pub fn leaders_overtake_each_other(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 3);
        world.create_cluster(8, 3, 0).await;
        sleep(5 * SECOND).await;
        let wires = [Wire::at(&mut world, 1).await, Wire::at(&mut world, 2).await];
        world.hosts[0].disk.set_sickness(Some(Sickness::Hanging));
        let race = async |number: u64| {
            let claim = async |side: u64| {
                sleep(Duration::from_millis(5 * number + side * (number % 4))).await;
                let put_id = (1 + 2 * number + side).into();
                let claim = wires[side as usize].claims_key(format!("k{number}"), put_id, 1);
                timeout(Duration::from_millis(300), claim).await
            };
            let outcome = match join(claim(0), claim(1)).await {
                (Ok(true), Ok(true)) => "two winners",
                (Ok(_), Ok(_)) => "in time",
                _ => "late",
            };
            expect("a hanging disk delays no race", outcome.into(), "in time")
        };
        join_all((0..120).map(race)).await.into_iter().collect()
    })
}

/// A retry asks a node that is no home replica, and only then the first attempt arrives there.
///
/// # Errors
/// The node forwards it, although the retry relies on its answer.
pub fn asked_node_forwards_nothing(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 4);
        let wire = Wire::to(&mut world, false).await;
        let lookup = PutLookup {
            bucket: Bucket::Plain.name().into(),
            key: Bytes::from("k").into(),
            put_id: PutId(1),
            attempt: 1,
            stamp: Stamp::default(),
        };
        // The second put shows that the node forwards others.
        let done = [wire.is_done(&lookup).await, wire.claims(1, 0).await, wire.claims(2, 0).await];
        let promise = "a node that a retry has asked forwards no earlier attempt";
        expect(promise, format!("{done:?}"), "[true, false, true]")
    })
}

/// A retry fails its condition. The key is deleted, and then the first attempt reaches that leader.
///
/// # Errors
/// The leader writes it.
pub fn refused_write_stays_refused(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 4);
        let (wire, client) = (Wire::to(&mut world, true).await, world.client(SECOND).await);
        let stored = client.put(Bucket::Plain.name(), "k", "v").w(3).await.expect("no faults");
        let retry = wire.claims(1, 1).await;
        let delete = client.delete(Bucket::Plain.name(), "k").context(&stored.context);
        delete.w(3).await.expect("no faults");
        let done = [retry, wire.claims(1, 0).await, wire.claims(2, 0).await];
        expect("a refused write is never seen", format!("{done:?}"), "[false, false, true]")
    })
}
