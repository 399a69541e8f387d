//! The turns of the Redis port, with the test in the place of its gateways.

use std::{collections::BTreeSet, time::Duration};

use dynkv_client::{Client, Error, Fetched, Turn, TurnRequest};
use dynkv_proto::{COUNTER_FIELD, FailureCode, Features, Level, Lifetime, Outcome};
use dynkv_ring::Position;
use dynkv_sim::world::{World, simulate};
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep};

use crate::{
    defaults::{enable_safety, upgrade},
    first_seeds,
};

const BUCKET: &str = "redis";
const KEY: &str = "k";
const SECOND: Duration = Duration::from_secs(1);

struct Cluster {
    world: World,
    one: Client,
    other: Client,
    /// The hosts of the key, the leader first.
    homes: Vec<usize>,
}

async fn start(seed: u64) -> Cluster {
    let mut world = World::new(seed, 3);
    world.anti_entropy = false;
    world.create_cluster(8, 3, 0).await;
    let one = world.client(5 * SECOND).await;
    let other = world.client(5 * SECOND).await;
    sleep(10 * SECOND).await;
    let view = one.refresh().await.unwrap();
    let partition = Position::of(BUCKET, KEY.as_bytes()).partition(view.ring().partitions());
    let index = |id| world.hosts.iter().position(|host| host.id == id).unwrap();
    let homes = view.ring().homes(partition).iter().copied().map(index).collect();
    Cluster { world, one, other, homes }
}

impl Cluster {
    /// Cuts the links between two homes, or mends them.
    fn set_cut(&self, one: usize, other: usize, is_cut: bool) {
        let [one, other] = [one, other].map(|at| self.world.hosts[self.homes[at]].address.ip());
        let network = &self.world.network;
        for (from, to) in [(one, other), (other, one)] {
            if is_cut { network.cut(from, to) } else { network.mend(from, to) }
        }
    }
}

async fn try_turn(client: &Client, is_decided: bool) -> Result<Fetched, Error> {
    client.get(BUCKET, KEY).in_turn(TurnRequest { is_decided, bytes: 1, if_exists: None }).await
}

async fn decided(client: &Client) -> Fetched {
    try_turn(client, true).await.unwrap()
}

fn turn(read: &Fetched) -> Option<Turn> {
    read.turn.as_deref().copied()
}

fn count(read: &Fetched) -> i64 {
    read.map().unwrap().count().unwrap()
}

fn change(client: &Client, read: &Fetched) -> dynkv_client::ChangeMap {
    let change = client.change(BUCKET, KEY).context(&read.map().unwrap().context);
    change.with_life(true).without_id().ending(turn(read))
}

/// The write of an `INCR`. Returns its reply.
async fn increment(client: &Client, read: &Fetched) -> Result<i64, Error> {
    change(client, read).increment(COUNTER_FIELD, 1).await.map(|_| count(read) + 1)
}

#[test]
fn stalled_leader_gives_no_number_twice() {
    for seed in first_seeds(4) {
        simulate(async {
            let Cluster { world, one, other, homes } = start(seed).await;
            let read = decided(&one).await;
            world.set_paused(homes[0], true);
            assert_eq!(increment(&other, &decided(&other).await).await, Ok(1));
            world.set_paused(homes[0], false);
            assert!(increment(&one, &read).await.is_err());
            assert!(increment(&other, &decided(&other).await).await.unwrap() >= 2);
        });
    }
}

#[test]
fn gateway_that_dies_costs_only_its_turn() {
    for is_decided in [true, false] {
        simulate(async {
            let Cluster { world: _world, one, other, .. } = start(1).await;
            let read = try_turn(&one, is_decided).await.unwrap();
            let begun = Instant::now();
            let next = decided(&other).await;
            assert!((95..150).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());
            assert_eq!(increment(&other, &next).await, Ok(1));
            let refused = increment(&one, &read).await.unwrap_err();
            assert_eq!(refused.code(), Some(FailureCode::Condition));
            assert_eq!(refused.outcome(), Outcome::NotDone);
        });
    }
}

#[test]
fn turn_that_expects_no_write_passes_at_once() {
    for is_decided in [true, false] {
        simulate(async {
            let Cluster { world: _world, one, other, .. } = start(1).await;
            let request = TurnRequest { is_decided, bytes: 1, if_exists: Some(true) };
            let read = one.get(BUCKET, KEY).in_turn(request).await.unwrap();
            assert!(turn(&read).unwrap().has_passed);
            assert_eq!(increment(&one, &read).await.unwrap_err().outcome(), Outcome::NotDone);
            let begun = Instant::now();
            let next = decided(&other).await;
            assert!(begun.elapsed() < SECOND / 20, "{:?}", begun.elapsed());
            assert_eq!(increment(&other, &next).await, Ok(1));
            let read = one.get(BUCKET, KEY).in_turn(request).await.unwrap();
            assert_eq!(increment(&one, &read).await, Ok(2));
        });
    }
}

#[test]
fn slow_gateway_without_a_rival_keeps_its_turn() {
    simulate(async {
        let Cluster { world: _world, one, .. } = start(1).await;
        for (pause, is_done) in [(SECOND, true), (3 * SECOND, false)] {
            let read = decided(&one).await;
            sleep(pause).await;
            assert_eq!(increment(&one, &read).await.is_ok(), is_done, "{pause:?}");
        }
    });
}

#[test]
fn far_gateway_keeps_its_turn_beside_a_near_one() {
    simulate(async {
        let Cluster { mut world, one, .. } = start(1).await;
        let far = world.client(5 * SECOND).await;
        world.network.move_far(world.latest_client_ip(), Duration::from_millis(150));
        for _ in 0..30 {
            sleep(SECOND).await;
            far.get(BUCKET, KEY).at_leader().await.unwrap();
        }
        let read = decided(&far).await;
        let near = async { increment(&one, &decided(&one).await).await };
        assert_eq!(join(increment(&far, &read), near).await, (Ok(1), Ok(2)));
    });
}

#[test]
fn take_leaves_a_blind_write_and_is_not_refused_by_it() {
    simulate(async {
        let Cluster { world: _world, one, other, .. } = start(1).await;
        other.count(BUCKET, KEY, 5).with_life(true).without_id().await.unwrap();
        let read = decided(&one).await;
        other.count(BUCKET, KEY, 2).without_id().await.unwrap();
        change(&one, &read).remove(COUNTER_FIELD).await.unwrap();
        assert_eq!([count(&read), count(&decided(&one).await)], [5, 2]);
    });
}

#[test]
fn decided_delete_drops_no_value_that_its_leader_has_got_since_the_read() {
    simulate(async {
        let Cluster { world: _world, one, other, .. } = start(1).await;
        other.put(BUCKET, KEY, "old").with_life(true).await.unwrap();
        let read = decided(&one).await;
        other.put(BUCKET, KEY, "new").context(&read.context).with_life(true).w(3).await.unwrap();
        let delete = one.delete(BUCKET, KEY).context(&read.context).with_life(true);
        assert_eq!(delete.ending(turn(&read)).await.unwrap_err().outcome(), Outcome::NotDone);
        assert_eq!(decided(&one).await.value().unwrap(), "new");
    });
}

#[test]
fn reply_without_a_write_first_stores_its_read() {
    simulate(async {
        let Cluster { mut world, one, homes, .. } = start(1).await;
        assert!(!turn(&decided(&one).await).unwrap().needs_write);
        // The other replicas lose the write, and get no hint of it.
        one.put(BUCKET, KEY, "v").w(3).dw(0).await.unwrap();
        for home in &homes[1..] {
            world.crash(*home);
            world.start(*home);
        }
        sleep(20 * SECOND).await;
        let lock = TurnRequest { is_decided: true, bytes: 1, if_exists: Some(false) };
        let read = one.get(BUCKET, KEY).in_turn(lock).await.unwrap();
        let turn = turn(&read).unwrap();
        assert!(turn.needs_write && !read.is_absent(), "{read:?}");
        one.end_turn(BUCKET, KEY.into(), turn, SECOND).await.unwrap();
        world.kill(homes[0]);
        assert_eq!(decided(&one).await.value().unwrap(), "v");
    });
}

/// The leader gets a rival's write through a get, and no ballot of that rival. The only other
/// replica that it reaches has forgotten its promise.
#[test]
fn replica_that_was_not_read_compares_itself_with_the_read() {
    simulate(async {
        let mut cluster = start(1).await;
        let (one, other) = (cluster.one.clone(), cluster.other.clone());
        cluster.set_cut(0, 2, true);
        let read = decided(&one).await;
        cluster.set_cut(0, 1, true);
        let leader = cluster.world.hosts[cluster.homes[0]].address.ip();
        cluster.world.network.cut(cluster.world.latest_client_ip(), leader);
        assert_eq!(increment(&other, &decided(&other).await).await, Ok(1));
        cluster.world.stop(cluster.homes[2]).await;
        cluster.world.start(cluster.homes[2]);
        cluster.set_cut(0, 2, false);
        sleep(SECOND / 2).await;
        assert_eq!(count(&one.get(BUCKET, KEY).at_leader().await.unwrap()), 1);
        sleep(SECOND / 10).await;
        let overtaken = increment(&one, &read).await.unwrap_err();
        assert_eq!(overtaken.outcome(), Outcome::Unknown, "{overtaken}");
        assert!(overtaken.to_string().contains("came between"), "{overtaken}");
    });
}

/// Each gateway asks the leader of its region, and never rests.
#[test]
fn busy_key_serves_both_regions() {
    for (seed, writes) in [(1, [true, true]), (2, [true, false]), (3, [false, true])] {
        simulate(async {
            let sides = crate::defaults::start(seed, 6, 6).await;
            let until = Instant::now() + 20 * SECOND;
            let work = async |side: usize| {
                let client = &sides.clients[side];
                let mut replies = Vec::new();
                while Instant::now() < until {
                    let Ok(read) = try_turn(client, true).await else { continue };
                    replies.push(if writes[side] {
                        increment(client, &read).await.map(Some)
                    } else {
                        let turn = turn(&read).unwrap();
                        client.end_turn(BUCKET, KEY.into(), turn, SECOND).await.map(|()| None)
                    });
                }
                replies
            };
            let both = <[_; 2]>::from(join(work(0), work(1)).await);
            for replies in &both {
                let errors = replies.iter().filter_map(|it| it.as_ref().err());
                let unknown = errors.filter(|it| it.outcome() == Outcome::Unknown).count();
                assert!(replies.iter().flatten().count() >= 15 && unknown == 0, "{both:?}");
            }
            let numbers = Vec::from_iter(both.iter().flatten().flatten().flatten());
            assert_eq!(BTreeSet::from_iter(&numbers).len(), numbers.len(), "{both:?}");
        });
    }
}

#[test]
fn late_lifetime_replaces_no_later_one() {
    simulate(async {
        let Cluster { world: _world, one, other, .. } = start(1).await;
        let expire = async |client, read: &Fetched, ms| {
            change(client, read).lifetime(Lifetime::ForMs(ms)).await.unwrap().expires_ms
        };
        one.count(BUCKET, KEY, 1).with_life(true).await.unwrap();
        let read = one.get(BUCKET, KEY).await.unwrap();
        let later = expire(&other, &read, 900_000).await;
        assert_eq!(expire(&one, &read, 1_000).await, later);
        assert!(expire(&one, &decided(&one).await, 5_000).await < later);
    });
}

/// A busy map takes changes only without an id, and so with a timestamp of their leader.
#[test]
fn late_assignment_loses_against_a_later_one() {
    simulate(async {
        let Cluster { world, one, other, homes } = start(1).await;
        let late = try_turn(&one, false).await.unwrap();
        world.network.cut(world.latest_client_ip(), world.hosts[homes[0]].address.ip());
        let read = try_turn(&other, false).await.unwrap();
        change(&other, &read).assign("user", "later").await.unwrap();
        sleep(SECOND / 10).await;
        change(&one, &late).assign("user", "late").await.unwrap();
        let map = decided(&one).await.map().unwrap();
        assert_eq!(map.fields["user"].value().unwrap(), "later");
    });
}

#[test]
fn late_delete_spares_the_next_holder_of_a_lock() {
    simulate(async {
        let Cluster { world: _world, one, other, .. } = start(1).await;
        let lock = async |client: &Client, name: &'static str| {
            let read = decided(client).await;
            assert!(read.is_absent());
            let put = client.put(BUCKET, KEY, name).context(&read.context).with_life(true);
            put.ttl(SECOND).ending(turn(&read)).await.unwrap().context
        };
        let held = lock(&one, "one").await;
        sleep(2 * SECOND).await;
        lock(&other, "other").await;
        one.delete(BUCKET, KEY).context(&held).with_life(true).await.unwrap();
        assert_eq!(decided(&one).await.value().unwrap(), "other");
    });
}

#[test]
fn write_brings_back_nothing_that_has_expired_since_its_read() {
    simulate(async {
        let Cluster { world: _world, one, .. } = start(1).await;
        one.count(BUCKET, KEY, 1).with_life(true).ttl(SECOND / 2).await.unwrap();
        let read = decided(&one).await;
        sleep(SECOND).await;
        assert!(change(&one, &read).ttl(100 * SECOND).await.is_err());
        assert!(decided(&one).await.is_absent());
    });
}

#[test]
fn ordered_change_of_an_old_gateway_is_refused_by_name() {
    simulate(async {
        let Cluster { world: _world, one, .. } = start(1).await;
        let refused = one.count(BUCKET, KEY, 1).in_order().await.unwrap_err();
        assert!(refused.to_string().contains("upgrade this gateway"), "{refused}");
    });
}

/// Ordered increments wait for slow replicas while their leader enables `safety`.
#[test]
fn turns_begin_after_the_last_ordered_change() {
    (0..4).for_each(|step| enable_between_ordered_changes(Duration::from_millis(500 + 12 * step)));
}

fn enable_between_ordered_changes(delay: Duration) {
    simulate(async {
        let mut world = upgrade(World::new(1, 3), 3).await;
        let early = try_turn(&world.client(5 * SECOND).await, true).await;
        assert_eq!(early.unwrap_err().outcome(), Outcome::NotDone);
        let client = world.client(5 * SECOND).await;
        let leader = client.view().ring().replicas(Position::of(BUCKET, KEY.as_bytes()))[0];
        for host in world.hosts.iter().filter(|host| host.id != leader) {
            world.network.slow_down(host.address.ip(), Duration::from_millis(10));
        }
        let in_order = async |begin_ms: u64| {
            sleep(Duration::from_millis(begin_ms)).await;
            let mut numbers = Vec::new();
            while let Ok(stored) = client.count(BUCKET, KEY, 1).with_life(true).in_order().await {
                numbers.extend(stored.count());
                assert!(numbers.len() < 100, "the level does not arrive");
            }
            numbers
        };
        let (_, node) = world.running().find(|(id, _)| *id == leader).unwrap();
        let in_turn = async {
            while Features::fold(&node.history()).level() < Level::SAFETY {
                sleep(Duration::from_millis(1)).await;
            }
            let read = decided(&client).await;
            sleep(SECOND / 2).await;
            increment(&client, &read).await.unwrap()
        };
        let switch = async {
            sleep(delay).await;
            join(enable_safety(&client), in_turn).await.1
        };
        let (ordered, number) = join(join_all([0, 10, 20, 30].map(in_order)), switch).await;
        assert_eq!(ordered.concat().into_iter().max(), Some(number - 1), "{delay:?}");
    });
}

/// The port of the last release takes an answer without sums for a refusal, and counts again.
#[test]
fn ordered_increment_at_a_fallback_is_answered_with_a_sum() {
    simulate(async {
        let mut world = upgrade(World::new(1, 3), 1).await;
        let client = world.client(5 * SECOND).await;
        let home = client.view().ring().replicas(Position::of(BUCKET, KEY.as_bytes()))[0];
        world.kill(world.hosts.iter().position(|host| host.id == home).unwrap());
        sleep(10 * SECOND).await;
        assert_eq!(client.count(BUCKET, KEY, 1).await.unwrap().count(), None);
        assert!(client.count(BUCKET, KEY, 1).in_order().await.unwrap().count().is_some());
    });
}
