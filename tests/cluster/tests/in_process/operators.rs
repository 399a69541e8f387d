//! Commands of operators: trees, differences, repair, verification and inspection of replicas.

use std::{ops::ControlFlow, time::Duration};

use bytes::Bytes;
use dynkv_admin::merkle;
use dynkv_client::Client;
use dynkv_net::{Expect, Role};
use dynkv_node::storage::{FjallOptions, FjallStorage, Space, Storage, write_durably};
use dynkv_proto::{
    Actor, Conflict, DiffKey, FailureCode, PutId, Relation, RepairRun, RunState, State, VerifyRun,
    Version, value_hash,
};
use dynkv_ring::{NodeId, Position};
use dynkv_sim::world::{World, simulate};
use dynkv_tests::{
    cluster::{Cluster, id},
    peer::{Peer, put},
    wait::eventually,
};
use dynkv_vclock::{CausalContext, HybridTime};

use crate::support::{
    assert_refused, counter, merge_state, send_state, wait_until_background_runs,
};

/// The nodes' own comparisons may repair a difference before the test sees it. Then the test tries
/// again.
const ATTEMPTS: u64 = 20;

/// For requests that the client library would repeat until their timeout.
const SHORT: Duration = Duration::from_millis(500);

/// `before`, with its versions replaced by one of `actor`.
fn after(before: &State, actor: u64) -> State {
    let version = Version {
        time: HybridTime::from_u64(actor),
        put_id: PutId(actor.into()),
        tombstone: false,
        content_type: String::new(),
        meta: Default::default(),
        hash: value_hash(b"v"),
        value: Bytes::from_static(b"v"),
    };
    let mut state = before.clone();
    let context: CausalContext<Actor> = before.context().clone();
    state.put(Actor(7, actor), &context, version, Conflict::Siblings).expect("a new actor");
    state
}

fn relations(keys: &[DiffKey]) -> Vec<(&[u8], Relation)> {
    keys.iter().map(|key| (&key.key[..], key.relation)).collect()
}

async fn repaired(client: &Client, node: NodeId) -> RepairRun {
    eventually("the repair ends", async || {
        let run = client.repair_status(node).await.unwrap_or_else(|error| panic!("{error}")).run?;
        (run.state != RunState::Running).then_some(run)
    })
    .await
}

async fn verified(client: &Client, node: NodeId) -> VerifyRun {
    eventually("the verification ends", async || {
        let run = client.verify_status(node).await.unwrap_or_else(|error| panic!("{error}")).run?;
        (run.state != RunState::Running).then_some(run)
    })
    .await
}

/// Waits until all nodes have built their trees.
async fn built(cluster: &Cluster, client: &Client) {
    for node in cluster.running() {
        built_at(client, node.id()).await;
    }
}

async fn built_at(client: &Client, node: NodeId) {
    eventually("all trees are built", async || {
        let reply = client.trees(node).await.unwrap_or_else(|error| panic!("{error}"));
        (reply.building == 0 && reply.partitions > 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn trees_are_returned_in_pages() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Reader).await;
    built(&cluster, &client).await;
    let node = id("n1");
    let all = client.trees(node).await.unwrap();
    assert_eq!((all.trees.len(), all.partitions, all.more), (16, 16, false));
    let roots = cluster.node(node).tree_roots();
    let shown: Vec<_> =
        all.trees.iter().map(|tree| (tree.partition, tree.root.map(|root| root.0))).collect();
    assert_eq!(
        shown,
        roots.iter().map(|(partition, root)| (partition.0, *root)).collect::<Vec<_>>()
    );
    let page = client.trees(node).after(3).limit(5).await.unwrap();
    assert_eq!(page.trees.iter().map(|tree| tree.partition).collect::<Vec<_>>(), [4, 5, 6, 7, 8]);
    assert!(page.more);
    assert_eq!(client.trees(node).partition(9).await.unwrap().trees[0].partition, 9);
    assert_refused(client.trees(node).partition(16).await, FailureCode::Invalid);
}

/// A simulated cluster whose nodes repair no difference by themselves, and an admin.
async fn without_anti_entropy() -> (World, Client) {
    let mut world = World::new(1, 3);
    world.anti_entropy = false;
    world.create_cluster(16, 3, 0).await;
    let admin = world.client(Duration::from_secs(5)).await;
    for host in &world.hosts {
        built_at(&admin, host.id).await;
    }
    (world, admin)
}

/// Like [`merge_state`], in a simulated cluster.
async fn give(world: &mut World, node: NodeId, key: &str, state: &State) {
    let other = world.hosts.iter().find(|it| it.id != node).expect("another node").id;
    let address = world.hosts.iter().find(|it| it.id == node).expect("a member").address;
    let endpoint = world.endpoint_of(other);
    let connection = endpoint.connect(address, Expect::Node(node)).await.expect("the node runs");
    send_state(&Peer::new(endpoint, connection), key, state).await;
}

#[test]
fn diff_shows_each_difference_until_it_is_repaired() {
    simulate(async {
        let (mut world, admin) = without_anti_entropy().await;
        let [n1, n2, n3] = ["n1", "n2", "n3"].map(id);
        let keys = ["concurrent", "missing", "older"];
        let base = after(&State::default(), 1);
        for node in [n1, n2, n3] {
            give(&mut world, node, "concurrent", &base).await;
            give(&mut world, node, "older", &base).await;
        }
        give(&mut world, n1, "concurrent", &after(&base, 2)).await;
        give(&mut world, n2, "concurrent", &after(&base, 3)).await;
        give(&mut world, n1, "missing", &base).await;
        give(&mut world, n1, "older", &after(&base, 2)).await;
        let mut here = admin.diff(n1, n2).keys(100).await.unwrap();
        let mut there = admin.diff(n2, n1).keys(100).await.unwrap();
        let first = admin.diff(n1, n2).keys(1).await.unwrap();
        let one = admin.diff(n1, n2).partition(here.keys[0].partition).await.unwrap();
        for reply in [&mut here, &mut there] {
            assert_eq!((reply.shared, reply.skipped.len(), reply.more), (16, 0, false));
            let partitions: Vec<u32> = reply.keys.iter().map(|key| key.partition).collect();
            assert!(
                partitions.is_sorted() && partitions.iter().all(|at| reply.differing.contains(at))
            );
            reply.keys.sort_by(|a, b| a.key.cmp(&b.key));
        }
        let [concurrent, missing, older] = keys.map(str::as_bytes);
        let expected = |missed, behind| {
            [(concurrent, Relation::Concurrent), (missing, missed), (older, behind)]
        };
        assert_eq!(relations(&here.keys), expected(Relation::MissingThere, Relation::OlderThere));
        assert_eq!(relations(&there.keys), expected(Relation::MissingHere, Relation::OlderHere));
        assert!(here.keys[1].here.is_some() && here.keys[1].there.is_none());
        let sides = (here.keys[2].here.as_ref().unwrap(), here.keys[2].there.as_ref().unwrap());
        assert!(
            sides.0.digest != sides.1.digest
                && sides.0.bytes > sides.1.bytes
                && sides.0.versions == 1
        );
        assert_eq!((first.keys.len(), first.more), (1, true));
        assert!(one.shared == 1 && one.keys.is_empty());

        // With three nodes, each is a replica of every partition.
        let run = admin.repair(n1).partition(here.keys[0].partition).await.unwrap();
        assert!(run.started && run.run.partition == Some(here.keys[0].partition));
        repaired(&admin, n1).await;
        admin.repair(n1).await.unwrap();
        let run = repaired(&admin, n1).await;
        assert_eq!(
            (run.number, run.state, run.compared, run.comparisons),
            (2, RunState::Done, 32, 32)
        );
        assert_eq!((run.errors, run.last_errors.len()), (0, 0));
        let after = admin.diff(n1, n2).keys(100).await.unwrap();
        assert!(after.differing.is_empty() && after.keys.is_empty(), "{after:?}");
        assert_eq!(admin.repair_status(n2).await.unwrap().run, None);
    });
}

#[test]
fn nodes_that_are_cut_apart_are_compared_by_the_client() {
    simulate(async {
        let (mut world, admin) = without_anti_entropy().await;
        let pair @ [n1, n2] = ["n1", "n2"].map(id);
        let base = after(&State::default(), 1);
        // More records than a page holds, in one partition.
        let count = admin.view().ring().partitions();
        let keys = (0..).map(|number| format!("k{number}"));
        let keys = keys.filter(|key| Position::of("b", key.as_bytes()).partition(count).0 == 0);
        let keys = Vec::from_iter(keys.take(260));
        for key in &keys[1..] {
            admin.put("b", key.clone(), "v").w(3).await.unwrap();
        }
        give(&mut world, n2, &keys[0], &base).await;
        give(&mut world, n1, keys.iter().max().unwrap(), &base).await;
        give(&mut world, n1, "concurrent", &after(&base, 2)).await;
        give(&mut world, n2, "concurrent", &after(&base, 3)).await;
        let compare = async |limit| {
            let report = merkle::report(&admin, pair, None, Some(limit), Duration::from_secs(30));
            let mut report = report.await.unwrap();
            report.keys.iter_mut().for_each(|keys| keys.sort_by_key(|it| it.key.clone()));
            serde_json::json!(report)
        };
        let by_the_nodes = compare(100).await;
        assert_eq!(by_the_nodes["keys"].as_array().unwrap().len(), 3);

        let [one, other] = [0, 1].map(|node| world.hosts[node].address.ip());
        world.network.cut(one, other);
        world.network.cut(other, one);
        assert_refused(admin.diff(n1, n2).timeout(40 * SHORT).await, FailureCode::NoAnswer);
        assert_eq!(compare(100).await, by_the_nodes);
        let first = compare(2).await;
        assert!(first["more"] == true && first["keys"].as_array().unwrap().len() == 2, "{first}");
    });
}

#[test]
fn repair_reports_progress_and_can_be_stopped() {
    simulate(async {
        let (mut world, admin) = without_anti_entropy().await;
        let (n1, n2, state) = (id("n1"), id("n2"), after(&State::default(), 1));
        give(&mut world, n1, "here", &state).await;
        give(&mut world, n2, "there", &state).await;
        admin.repair(n1).await.unwrap();
        let run = repaired(&admin, n1).await;
        assert_eq!((run.state, run.errors, run.pulled), (RunState::Done, 0, 1), "{run:?}");
        assert!(run.pushed >= 2 && run.differences >= 2, "{run:?}");
        assert!(run.bytes > 0 && run.took_ms <= run.age_ms, "{run:?}");

        assert!(!admin.stop_repair(n1).await.unwrap().stopped, "there is none");
        // A difference is checked again after half a second, so the repair lasts long enough.
        give(&mut world, n1, "again", &state).await;
        let begun = admin.repair(n1).await.unwrap();
        let again = admin.repair(n1).partition(0).await.unwrap();
        assert_eq!((again.started, again.run.number), (false, begun.run.number));
        let reply = admin.stop_repair(n1).await.unwrap();
        let run = reply.run.unwrap();
        assert_eq!((reply.stopped, run.state), (true, RunState::Stopped));
        assert_eq!(admin.repair_status(n1).await.unwrap().run.unwrap().took_ms, run.took_ms);
        admin.repair(n1).await.unwrap();
        assert_eq!(repaired(&admin, n1).await.state, RunState::Done);
    });
}

#[tokio::test]
async fn stopped_node_is_an_error_of_repair_and_diff() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(id("n3")).await;
    cluster.wait_until_missed().await;
    let admin = cluster.client(Role::Admin).await;
    built(&cluster, &admin).await;
    admin.repair(id("n1")).await.unwrap();
    let run = repaired(&admin, id("n1")).await;
    assert_eq!((run.state, run.compared, run.comparisons, run.errors), (RunState::Done, 16, 32, 1));
    assert!(run.last_errors[0].starts_with("16 partitions were not compared with n3: "), "{run:?}");
    let error = assert_refused(admin.diff(id("n1"), id("n3")).await, FailureCode::NoAnswer);
    assert!(error.to_string().contains("n1 was not compared with n3: "), "{error}");
    assert_refused(admin.diff(id("n1"), id("n1")).await, FailureCode::Invalid);
    assert_refused(admin.diff(id("n1"), id("n9")).await, FailureCode::Invalid);
    assert_refused(admin.diff(id("n1"), id("n2")).partition(16).await, FailureCode::Invalid);
    assert_refused(admin.repair(id("n1")).partition(16).await, FailureCode::Invalid);
}

#[tokio::test]
async fn repair_and_verification_need_the_admin_role() {
    let cluster = Cluster::start(3).await;
    let node = id("n2");
    for role in [Role::Reader, Role::Writer] {
        let client = cluster.client(role).await;
        for error in [
            assert_refused(client.repair(node).await, FailureCode::Forbidden),
            assert_refused(client.stop_repair(node).await, FailureCode::Forbidden),
            assert_refused(client.verify(node).await, FailureCode::Forbidden),
            assert_refused(client.stop_verify(node).await, FailureCode::Forbidden),
        ] {
            assert!(error.to_string().contains("the role admin"), "{error}");
        }
        assert!(client.repair_status(node).await.unwrap().run.is_none());
        assert!(client.verify_status(node).await.unwrap().run.is_none());
        client.inspect_key(node, "b", "k").await.unwrap();
        client.diff(node, id("n1")).keys(1).await.unwrap();
    }
}

/// Changes the only value in `space` whose key `wanted` accepts. The node must be stopped.
async fn change(
    cluster: &Cluster,
    node: NodeId,
    space: Space,
    wanted: impl Fn(&[u8]) -> bool,
    change: impl Fn(&mut [u8]) -> bool,
) {
    let store = FjallStorage::open(&cluster.data_dir(node).join("store"), &FjallOptions::default())
        .unwrap();
    let mut changed = Vec::new();
    store
        .scan(space, b"", b"", &mut |at, value| {
            if wanted(&at) {
                let mut bytes = value.to_vec();
                let stays = change(&mut bytes);
                changed.push((space, at, stays.then(|| bytes.into())));
            }
            ControlFlow::Continue(())
        })
        .unwrap();
    assert_eq!(changed.len(), 1, "{node}");
    write_durably(&store, changed).await.unwrap();
    store.close();
}

fn flip_last(bytes: &mut [u8]) -> bool {
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    true
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn verification_finds_and_heals_damage() {
    let mut cluster = Cluster::start(3).await;
    let (n1, n2, n3) = (id("n1"), id("n2"), id("n3"));
    let client = cluster.client(Role::Writer).await;
    for key in ["gone", "header", "sound", "unnamed", "value"] {
        client.put("b", key, "kept").w(3).await.unwrap();
    }
    drop(client);
    cluster.stop(n3).await;
    cluster.wait_until_missed().await;
    let peer = cluster.connect(n2, Role::Writer).await;
    peer.ask(&put("b", "hinted", 1, b"v"), Bytes::from_static(b"v")).await.unwrap();
    eventually("it is kept", async || (cluster.hints(n2).await.totals.len() == 1).then_some(()))
        .await;
    drop(peer);
    cluster.stop(n1).await;
    cluster.stop(n2).await;
    let named =
        |name: &'static str| move |at: &[u8]| at.ends_with(format!("\u{1}b{name}").as_bytes());
    change(&cluster, n2, Space::Records, named("value"), flip_last).await;
    // A byte in the header of the state (`docs/internals/storage.md`).
    let flip_header = |bytes: &mut [u8]| {
        bytes[25 + 4 + 9] ^= 1;
        true
    };
    change(&cluster, n2, Space::Records, named("header"), flip_header).await;
    change(&cluster, n2, Space::Records, named("gone"), |_| false).await;
    change(&cluster, n2, Space::Digests, named("unnamed"), |_| false).await;
    change(&cluster, n2, Space::Hints, |at| at.starts_with(b"h"), flip_last).await;

    cluster.restart(n2).await;
    let admin = cluster.client(Role::Admin).await;
    let begun = admin.verify(n2).rate(1 << 20).await.unwrap();
    assert!(begun.started && begun.run.rate_bytes == 1 << 20);
    let joined = admin.verify(n2).rate(64 << 20).await.unwrap();
    assert_eq!((joined.started, joined.run.number), (false, begun.run.number));
    let run = verified(&admin, n2).await;
    assert_eq!((run.state, run.rate_bytes, run.errors), (RunState::Done, 64 << 20, 0), "{run:?}");
    assert_eq!((run.damaged, run.healed), (3, 0), "{run:?}");
    // Delivery may have found the damaged hint before the verification.
    assert!(counter(&cluster, n2, "hints_damaged") + run.hints_damaged >= 1, "{run:?}");
    let mut unhealed: Vec<_> =
        run.unhealed.iter().map(|name| (&name.bucket[..], &name.key[..])).collect();
    unhealed.sort_unstable();
    assert_eq!(unhealed, [("b", &b"gone"[..]), ("b", b"header"), ("b", b"value")]);
    assert!(run.records >= 5 && run.bytes > 0 && run.steps == run.steps_all, "{run:?}");
    assert!(counter(&cluster, n2, "tree_drifts") >= 1, "the index is set right");
    let held = admin.inspect_key(n2, "b", "value").await.unwrap();
    assert_eq!((held.states.len(), held.damaged.len()), (0, 1));

    cluster.restart(n1).await;
    cluster.restart(n3).await;
    cluster.wait_until_ready().await;
    let whole = eventually("all is healed", async || {
        admin.refresh().await.unwrap();
        admin.verify(n2).await.unwrap();
        let run = verified(&admin, n2).await;
        (run.damaged == run.healed && run.hints_damaged == 0).then_some(run)
    })
    .await;
    assert_eq!(
        (whole.state, whole.errors, whole.unhealed.len()),
        (RunState::Done, 0, 0),
        "{whole:?}"
    );
    cluster.wait_until_drained().await;
    assert_eq!(admin.inspect_key(n2, "b", "value").await.unwrap().states[0].versions[0].len, 4);
}

#[tokio::test]
async fn slow_verification_stops_at_once() {
    let cluster = Cluster::start(3).await;
    let admin = cluster.client(Role::Admin).await;
    admin.put("b", "k", vec![7; 100_000]).w(3).await.unwrap();
    let node = id("n1");
    // At this rate the verification would take two minutes.
    admin.verify(node).rate(1024).await.unwrap();
    eventually("it is read", async || {
        let run = admin.verify_status(node).await.ok()?.run?;
        (run.records == 1).then_some(())
    })
    .await;
    let reply = admin.stop_verify(node).await.unwrap();
    assert!(reply.stopped && reply.run.is_some_and(|run| run.state == RunState::Stopped));
    assert!(!admin.stop_verify(node).await.unwrap().stopped);
    // The rate limit of the stopped verification must not delay the next one.
    assert!(admin.verify(node).await.unwrap().started);
    let run = verified(&admin, node).await;
    assert_eq!((run.state, run.records, run.damaged), (RunState::Done, 1, 0), "{run:?}");
}

#[tokio::test]
async fn inspection_shows_replicas_and_hints_of_a_key() {
    let mut cluster = Cluster::start(4).await;
    let (homes, others) = cluster.homes("b", b"k");
    let (down, fallback) = (homes[2], others[0]);
    let client = cluster.client(Role::Writer).await;
    client.put("b", "k", "first").w(3).await.unwrap();
    cluster.stop(down).await;
    cluster.wait_until_missed().await;
    let read = client.get("b", "k").await.unwrap();
    client.delete("b", "k").context(&read.context).pw(2).await.unwrap();
    let hint = eventually("another node stands in", async || {
        let reply = client.inspect_key(fallback, "b", "k").await.unwrap();
        assert!(!reply.home);
        reply.states.into_iter().next()
    })
    .await;
    assert_eq!(hint.hint_for, Some(down));
    assert!(hint.versions.len() == 1 && hint.versions[0].tombstone);
    for home in &homes[..2] {
        let reply = client.inspect_key(*home, "b", "k").await.unwrap();
        assert!(reply.home && reply.damaged.is_empty());
        let [record] = &reply.states[..] else { panic!("{reply:?}") };
        assert_eq!((record.hint_for, record.digest), (None, hint.digest));
        assert!(record.covers(&hint) && hint.covers(record));
        assert!(client.inspect_key(*home, "b", "other").await.unwrap().states.is_empty());
    }
    let error = client.inspect_key(down, "b", "k").timeout(SHORT).await.unwrap_err();
    assert!(
        matches!(error, dynkv_client::Error::Connect { .. } | dynkv_client::Error::NotDone { .. }),
        "{error}"
    );

    // The inspection shows that one replica differs, and does not repair it.
    wait_until_background_runs(&cluster).await;
    let newer = after(&State::default(), 5);
    for attempt in 0..ATTEMPTS {
        merge_state(&cluster, homes[0], &format!("new {attempt}"), &newer).await;
        let key = format!("new {attempt}");
        let (has, lacks) = (
            client.inspect_key(homes[0], "b", key.clone()),
            client.inspect_key(homes[1], "b", key),
        );
        if has.await.unwrap().states.len() == 1 && lacks.await.unwrap().states.is_empty() {
            break;
        }
        assert!(attempt + 1 < ATTEMPTS, "never seen before it was mended");
    }
    for node in cluster.running() {
        assert_eq!(counter(&cluster, node.id(), "read_repairs"), 0);
    }
}

#[tokio::test]
async fn transfer_limit_needs_the_admin_role() {
    let cluster = Cluster::start(3).await;
    let (admin, reader) = (cluster.client(Role::Admin).await, cluster.client(Role::Reader).await);
    let node = id("n1");
    let told = reader.transfers(node).await.unwrap();
    assert_eq!((told.node, told.to_receive, told.to_give_up, told.limit_bytes), (node, 0, 0, None));
    assert!(told.transfers.is_empty(), "{told:?}");
    assert_refused(reader.limit_transfers(node, Some(4096)).await, FailureCode::Forbidden);
    assert_refused(admin.limit_transfers(node, Some(1023)).await, FailureCode::Invalid);
    assert_eq!(admin.limit_transfers(node, Some(1024)).await.unwrap().before_bytes, None);
    assert_eq!(reader.transfers(node).await.unwrap().limit_bytes, Some(1024));
    assert_eq!(admin.limit_transfers(node, None).await.unwrap().before_bytes, Some(1024));
    assert_eq!(reader.transfers(node).await.unwrap().limit_bytes, None);
}
