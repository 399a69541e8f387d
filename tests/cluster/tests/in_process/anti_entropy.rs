//! Anti-entropy: different replicas become equal without any client.

use std::ops::ControlFlow;

use bytes::Bytes;
use dynkv_net::Role;
use dynkv_node::storage::{FjallOptions, FjallStorage, Space, Storage, write_durably};
use dynkv_proto::{FailureCode, Get};
use dynkv_ring::{NodeId, PartitionId};
use dynkv_tests::{
    cluster::{Cluster, id},
    peer::get,
    wait::eventually,
};

use crate::support::{counter, give_version, sorted_values};

const KEYS: [&str; 40] = [
    "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p", "q", "r", "s",
    "t", "u", "v", "w", "x", "y", "z", "aa", "ab", "ac", "ad", "ae", "af", "ag", "ah", "ai", "aj",
    "ak", "al", "am", "an",
];

fn nodes() -> [NodeId; 3] {
    ["n1", "n2", "n3"].map(id)
}

async fn started() -> Cluster {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(Role::Writer).await;
    for key in KEYS {
        client.put("b", key, "kept").w(3).await.unwrap_or_else(|error| panic!("{key}: {error}"));
    }
    equal(&cluster).await;
    cluster
}

fn roots(cluster: &Cluster, node: NodeId) -> Vec<(PartitionId, Option<u128>)> {
    cluster.node(node).tree_roots()
}

fn are_equal(cluster: &Cluster) -> bool {
    let first = roots(cluster, id("n1"));
    let all_built = !first.is_empty() && first.iter().all(|(_, root)| root.is_some());
    all_built && nodes().iter().all(|node| roots(cluster, *node) == first)
}

/// Waits until all replicas are equal. Starts comparisons early to save time.
async fn equal(cluster: &Cluster) {
    eventually("all replicas are equal", async || {
        if are_equal(cluster) {
            return Some(());
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        cluster.running().for_each(dynkv_node::Node::compare_now);
        None
    })
    .await;
}

fn moved(cluster: &Cluster) -> u64 {
    let of_node =
        |node| counter(cluster, node, "states_pulled") + counter(cluster, node, "states_pushed");
    nodes().into_iter().map(of_node).sum()
}

/// The values that one node holds of a key.
async fn held(cluster: &Cluster, node: NodeId, key: &str) -> Result<Vec<String>, FailureCode> {
    let peer = cluster.connect(node, Role::Reader).await;
    let answer = peer.ask(&Get { r: Some(1), ..get("b", key.to_owned()) }, Bytes::new()).await;
    answer.map(|(reply, body)| sorted_values(&reply, body)).map_err(|failure| failure.code)
}

/// Writes more keys than fit into one batch of differences.
async fn put_many(cluster: &Cluster) {
    let client = cluster.client(Role::Writer).await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..MANY_WRITERS {
        let client = client.clone();
        writers.spawn(async move {
            for key in (writer..MANY).step_by(MANY_WRITERS) {
                client
                    .put("many", format!("{key}"), "kept")
                    .w(3)
                    .await
                    .unwrap_or_else(|error| panic!("{error}"));
            }
        });
    }
    writers.join_all().await;
}

const MANY: usize = 1500;
const MANY_WRITERS: usize = 32;

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn wiped_node_is_refilled_without_traffic() {
    let mut cluster = started().await;
    put_many(&cluster).await;
    equal(&cluster).await;
    let node = id("n2");
    let before = roots(&cluster, node);
    cluster.stop(node).await;
    std::fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    cluster.restart(node).await;
    // An operator who reads this may stop the next node.
    let admin = cluster.client(Role::Admin).await;
    eventually("the node says that nothing moves", async || {
        let told = admin.transfers(node).await.ok()?;
        (told.to_receive == 0 && !told.misplaced).then_some(())
    })
    .await;
    let records = cluster.status(node).await.records;
    assert!(records as usize >= MANY + KEYS.len(), "nothing moves with {records} records");
    equal(&cluster).await;
    assert_eq!(roots(&cluster, node), before);
    for key in KEYS {
        assert_eq!(held(&cluster, node, key).await.unwrap(), ["kept"]);
    }
}

#[tokio::test]
async fn only_missing_states_are_sent() {
    let cluster = started().await;
    let [n1, n2, n3] = nodes();
    let differences = async |here, there| cluster.node(here).compare_with(there, 10).await.unwrap();
    let mut keys = KEYS.into_iter();
    // If the periodic repair comes before the comparisons, they are repeated with other keys.
    let (before, old, new, [at_n2, at_n1, without_n1]) = loop {
        let old = keys.next().expect("comparisons that precede the repair");
        let new = format!("{old} new");
        let (before, unrepaired) = (moved(&cluster), roots(&cluster, n1));
        give_version(&cluster, n1, old, 7, "alone").await;
        give_version(&cluster, n1, &new, 8, "alone").await;
        let found =
            [differences(n2, n1).await, differences(n1, n2).await, differences(n2, n3).await];
        if [n2, n3].iter().all(|node| roots(&cluster, *node) == unrepaired) {
            break (before, old, new, found);
        }
        equal(&cluster).await;
    };
    let keys: Vec<_> = at_n2.iter().map(|found| &found.key[..]).collect();
    assert_eq!(keys, [old.as_bytes(), new.as_bytes()]);
    assert!(at_n2[0].here.is_some() && at_n2[0].there.is_some());
    assert!(at_n2[1].here.is_none() && at_n2[1].there.is_some());
    assert!(at_n1[1].here.is_some() && at_n1[1].there.is_none());
    assert!(without_n1.is_empty());

    equal(&cluster).await;
    for node in nodes() {
        assert_eq!(held(&cluster, node, old).await.unwrap(), ["alone", "kept"]);
        assert_eq!(held(&cluster, node, &new).await.unwrap(), ["alone"]);
    }
    // Two keys go to two nodes. If both nodes of a pair compare at the same time, more states are
    // sent. The forty equal keys are not sent.
    let states = moved(&cluster) - before;
    assert!((4..=15).contains(&states), "{states} states");
}

#[tokio::test]
async fn comparing_equal_replicas_takes_few_bytes() {
    let cluster = started().await;
    let node = id("n1");
    let count = |name| counter(&cluster, node, name);
    let before = ["comparisons", "comparisons_equal", "tree_bytes"].map(count);
    eventually("the nodes are compared again", async || {
        cluster.node(node).compare_now();
        (count("comparisons") >= before[0] + 10).then_some(())
    })
    .await;
    let after = ["comparisons", "comparisons_equal", "tree_bytes"].map(count);
    // The last comparisons may still be running.
    assert!(after[1] - before[1] + 2 >= after[0] - before[0]);
    let bytes = (after[2] - before[2]) / (after[0] - before[0]);
    assert!(bytes < 100, "{bytes} bytes sent for each comparison");
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn trees_survive_a_stop_and_are_rebuilt_after_a_crash() {
    let mut cluster = started().await;
    let node = id("n3");
    let before = roots(&cluster, node);
    cluster.stop(node).await;
    cluster.restart(node).await;
    // The trees were loaded, not rebuilt.
    assert_eq!(roots(&cluster, node), before);
    cluster.wait_until_ready().await;
    // The next write removes the saved trees, and the next stop saves them again.
    give_version(&cluster, node, "k", 7, "more").await;
    equal(&cluster).await;
    let before = roots(&cluster, node);
    cluster.stop(node).await;
    cluster.restart(node).await;
    assert_eq!(roots(&cluster, node), before);
    cluster.wait_until_ready().await;
    give_version(&cluster, node, "k", 8, "still more").await;
    equal(&cluster).await;

    let before = roots(&cluster, node);
    cluster.crash(node);
    cluster.restart(node).await;
    cluster.wait_until_ready().await;
    equal(&cluster).await;
    assert_eq!(roots(&cluster, node), before);
    assert_eq!(counter(&cluster, node, "tree_drifts"), 0);
}

/// Offset of the header in a record (`docs/internals/storage.md`).
const HEADER_AT: usize = 25 + 4;

enum Damage {
    Header,
    Value,
    /// The record is gone, but its digest is still in the index.
    Gone,
}

/// Damages the record of `key`. The node must be stopped.
async fn damage(cluster: &Cluster, node: NodeId, key: &str, damage: Damage) {
    let store = FjallStorage::open(&cluster.data_dir(node).join("store"), &FjallOptions::default())
        .unwrap();
    let mut found = None;
    store
        .scan(Space::Records, b"", b"", &mut |at, record| {
            if at[2..] == *format!("\u{1}b{key}").as_bytes() {
                found = Some((at, record));
            }
            ControlFlow::Continue(())
        })
        .unwrap();
    let (at, record) = found.unwrap_or_else(|| panic!("{node} has no {key}"));
    let mut bytes = record.to_vec();
    let last = bytes.len() - 1;
    let bytes = match damage {
        Damage::Header => {
            bytes[HEADER_AT + 9] ^= 1;
            Some(bytes.into())
        }
        Damage::Value => {
            bytes[last] ^= 1;
            Some(bytes.into())
        }
        Damage::Gone => None,
    };
    write_durably(&store, vec![(Space::Records, at, bytes)]).await.unwrap();
    store.close();
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn damaged_records_heal_and_are_never_served() {
    let mut cluster = started().await;
    let node = id("n2");
    cluster.stop(node).await;
    damage(&cluster, node, "h", Damage::Header).await;
    damage(&cluster, node, "v", Damage::Value).await;
    damage(&cluster, node, "g", Damage::Gone).await;
    cluster.restart(node).await;
    // At first the node may not have reached the others yet. It must not serve the damaged records.
    for key in ["h", "v"] {
        match held(&cluster, node, key).await {
            Ok(values) => assert_eq!(values, ["kept"]),
            Err(code) => {
                assert!(matches!(code, FailureCode::Quorum | FailureCode::Timeout), "{code:?}");
            }
        }
    }
    eventually("all three are healed", async || {
        (counter(&cluster, node, "records_healed") >= 3
            && counter(&cluster, node, "records_unhealed") == 0)
            .then_some(())
    })
    .await;
    for key in ["h", "v", "g"] {
        assert_eq!(held(&cluster, node, key).await.unwrap(), ["kept"]);
    }
    assert!(are_equal(&cluster));
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn damaged_header_heals_once_all_replicas_answer() {
    let mut cluster = started().await;
    let (node, away) = (id("n2"), id("n3"));
    cluster.stop(away).await;
    cluster.stop(node).await;
    damage(&cluster, node, "h", Damage::Header).await;
    damage(&cluster, node, "v", Damage::Value).await;
    cluster.restart(node).await;
    cluster.wait_until_ready().await;
    // One copy is enough to heal a value, but a header needs all other replicas.
    eventually("the value is healed", async || {
        (counter(&cluster, node, "records_healed") >= 1
            && counter(&cluster, node, "records_unhealed") == 1)
            .then_some(())
    })
    .await;
    assert_eq!(held(&cluster, node, "v").await.unwrap(), ["kept"]);
    cluster.restart(away).await;
    cluster.wait_until_ready().await;
    eventually("the header is healed", async || {
        (counter(&cluster, node, "records_unhealed") == 0).then_some(())
    })
    .await;
    assert_eq!(held(&cluster, node, "h").await.unwrap(), ["kept"]);
}
