//! Listings in both orders, compared with a model.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_client::{Client, List};
use dynkv_net::{Class, Expect};
use dynkv_node::storage::Space;
use dynkv_proto::{Frame, ListReply};
use dynkv_ring::{Change, Position};
use dynkv_sim::world::{World, simulate};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

const BUCKET: &str = "b";

/// The live keys of the bucket, and a client that changes and lists them.
struct Model {
    client: Client,
    live: BTreeSet<Bytes>,
    random: StdRng,
}

impl Model {
    async fn new(world: &mut World, seed: u64) -> Model {
        let client = world.client(Duration::from_secs(5)).await;
        sleep(Duration::from_secs(3)).await;
        Model { client, live: BTreeSet::new(), random: StdRng::seed_from_u64(seed) }
    }

    /// Few and extreme bytes, so that keys are prefixes of each other and equal to bounds.
    fn key(&mut self, bytes_max: usize) -> Bytes {
        let bytes = 0..self.random.random_range(1..=bytes_max);
        bytes.map(|_| [0, b'a', b'b', 0xff][self.random.random_range(0..4)]).collect()
    }

    fn bound(&mut self, bytes_max: usize) -> Bytes {
        if self.random.random_bool(0.4) { self.key(bytes_max) } else { Bytes::new() }
    }

    /// Deletes live keys and puts others, each on two home replicas at least.
    async fn change(&mut self, keys: usize) {
        for _ in 0..keys {
            let key = self.key(4);
            let read = self.client.get(BUCKET, key.clone()).pr(2).await.unwrap();
            if self.live.remove(&key) {
                self.client.delete(BUCKET, key).context(&read.context).pw(2).await.unwrap();
            } else {
                self.live.insert(key.clone());
                self.client.put(BUCKET, key, "v").context(&read.context).pw(2).await.unwrap();
            }
        }
    }

    /// Compares one random listing of each order with the model.
    async fn compare(&mut self) {
        let (prefix, after) = (self.bound(1), self.bound(4));
        let (mut from, mut before) = (self.bound(3), self.bound(3));
        if !before.is_empty() && from > before {
            (from, before) = (before, from);
        }
        let page_keys = [1, 2, 3, 7, 30, 1000][self.random.random_range(0..6)];
        let case = format!("{prefix:?} {from:?}..{before:?} after {after:?} by {page_keys}");
        let list = || self.client.list(BUCKET).prefix(prefix.clone()).after(after.clone());
        let mut keys: Vec<Bytes> = self.live.iter().cloned().collect();
        keys.retain(|key| key.starts_with(&prefix));

        let mut ordered = keys.clone();
        ordered.retain(|key| *key > after && *key >= from && (before.is_empty() || *key < before));
        let range = list().from(from.clone()).before(before.clone());
        assert_eq!(listed(range, page_keys).await, ordered, "{case}");

        // The order is by partition, then by key.
        let partitions = self.client.view().ring().partitions();
        let place = |key: &Bytes| (Position::of(BUCKET, key).partition(partitions), key.clone());
        keys.sort_by_key(place);
        keys.retain(|key| after.is_empty() || place(key) > place(&after));
        assert_eq!(listed(list().concurrency(1), page_keys).await, keys, "{case}");
    }

    async fn compare_often(&mut self) {
        for _ in 0..8 {
            self.compare().await;
        }
    }
}

/// The keys of a listing, which must be complete.
async fn listed(list: List, page_keys: u32) -> Vec<Bytes> {
    let (mut list, mut keys) = (list.page_keys(page_keys), Vec::new());
    while let Some(page) = list.next().await {
        keys.extend(page.unwrap().keys);
    }
    assert!(list.is_complete());
    keys
}

#[test]
fn listings_equal_the_model_with_a_node_down() {
    for (seed, nodes, partitions) in [(1, 3, 4), (2, 5, 16), (3, 6, 64)] {
        simulate(async {
            let mut world = World::new(seed, nodes);
            world.create_cluster(partitions, 3, 0).await;
            let mut model = Model::new(&mut world, seed).await;
            model.change(120).await;
            model.compare_often().await;
            for down in 0..2 {
                world.kill(down);
                model.compare_often().await;
                model.change(40).await;
                world.start(down);
                // The node has missed puts and deletes, and gets them during these listings.
                model.compare_often().await;
                sleep(Duration::from_secs(5)).await;
            }
        });
    }
}

/// Replicas with different records end their pages at different keys.
#[test]
fn missing_and_damaged_records_hide_no_key() {
    simulate(async {
        let mut world = World::new(4, 5);
        world.anti_entropy = false;
        world.create_cluster(16, 3, 0).await;
        let mut model = Model::new(&mut world, 4).await;
        model.change(150).await;
        sleep(Duration::from_secs(5)).await;
        assert!(world.hosts[0].disk.drop_entries(Space::Records, 2) > 0);
        assert!(world.hosts[1].disk.flip_bits(Space::Records, 8) > 0);
        for _ in 0..4 {
            model.compare_often().await;
            // The client then measures the nodes again, and so asks other coordinators.
            sleep(Duration::from_secs(11)).await;
        }
    });
}

#[test]
fn listings_equal_the_model_while_members_change() {
    simulate(async {
        let mut world = World::new(5, 5);
        world.create_cluster(16, 3, 1).await;
        let mut model = Model::new(&mut world, 5).await;
        model.change(120).await;
        for change in [Change::Join(world.member(4)), Change::Leave(world.hosts[0].id)] {
            let moved = |world: &World| world.counters()["configurations_adopted"];
            let moved_before = moved(&world);
            model.client.propose(change, Vec::new()).await.unwrap();
            let begun = Instant::now();
            while begun.elapsed() < Duration::from_secs(6) {
                model.change(2).await;
                model.compare().await;
                sleep(Duration::from_millis(50)).await;
            }
            assert!(moved(&world) > moved_before, "no partition has moved");
        }
    });
}

/// Pages of large values end at their limit of bytes.
#[test]
fn large_values_are_listed_in_both_orders() {
    simulate(async {
        let mut world = World::new(6, 3);
        world.create_cluster(4, 3, 0).await;
        let mut model = Model::new(&mut world, 6).await;
        model.change(30).await;
        for key in ["a-", "aa-", "ab-", "b-", "ba-", "bb-"] {
            model.client.put(BUCKET, key, vec![7; 800_000]).await.unwrap();
            model.live.insert(key.into());
        }
        model.compare_often().await;
    });
}

#[test]
fn few_keys_take_one_request() {
    simulate(async {
        let mut world = World::new(7, 5);
        world.create_cluster(256, 3, 0).await;
        let mut model = Model::new(&mut world, 7).await;
        model.change(20).await;
        for list in [model.client.list(BUCKET).concurrency(1), model.client.list(BUCKET).ordered()]
        {
            let before = world.counters()["requests"];
            assert_eq!(listed(list, 1000).await.len(), model.live.len());
            assert_eq!(world.counters()["requests"], before + 1);
        }
    });
}

#[test]
fn listing_without_enough_replicas_says_so() {
    simulate(async {
        let mut world = World::new(8, 3);
        world.create_cluster(16, 3, 0).await;
        let mut model = Model::new(&mut world, 8).await;
        model.change(20).await;
        let all = || model.client.list(BUCKET).all_replicas();
        assert_eq!(listed(all().ordered(), 1000).await.len(), model.live.len());
        for (down, lists) in [
            (0, [all(), all().ordered()]),
            (1, [model.client.list(BUCKET), model.client.list(BUCKET).ordered()]),
        ] {
            world.kill(down);
            for mut list in lists {
                while let Some(page) = list.next().await {
                    assert!(!page.is_ok_and(|page| page.complete));
                }
                assert!(!list.is_complete());
            }
        }
    });
}

/// Both other replicas answer only after more than half of the time of the request.
#[test]
fn late_replica_completes_the_page_of_a_partition() {
    simulate(async {
        let mut world = World::new(9, 3);
        world.create_cluster(4, 3, 0).await;
        sleep(Duration::from_secs(5)).await;
        let endpoint = world.non_member();
        let host = &world.hosts[0];
        let connection = endpoint.connect(host.address, Expect::Node(host.id)).await.unwrap();
        let request = dynkv_proto::List {
            bucket: BUCKET.into(),
            partition: 0,
            prefix: Default::default(),
            after: None,
            limit: 10,
            timeout_ms: 2_000,
            hops: Default::default(),
        };
        let frame = Frame::new(&request, Bytes::new());
        let pause = async {
            (1..3).for_each(|node| world.set_paused(node, true));
            sleep(Duration::from_millis(1_300)).await;
            (1..3).for_each(|node| world.set_paused(node, false));
        };
        let call = connection.call(Class::Background, frame, Duration::from_secs(5));
        let ((), answer) = tokio::join!(pause, call);
        assert!(answer.unwrap().message::<ListReply>().unwrap().complete);
    });
}
