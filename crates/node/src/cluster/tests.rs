//! Tests of a single node's cluster state.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_datadir::folder::DataDir;
use dynkv_proto::{FailureCode, Feature, Level, NodeInfo, Round};
use dynkv_ring::{Change, Entry, Founding, FoundingId, History, Member, PartitionCount};
use dynkv_store::{MemoryStorage, Space, write_durably};

use crate::cluster::*;

pub(crate) fn info(id: &str, boot: u64, disk: u64, address: &str) -> NodeInfo {
    let id = id.parse().expect("a good id");
    NodeInfo { id, address: address.into(), boot, disk, version: "test".into() }
}

pub(crate) fn load(storage: &Arc<MemoryStorage>, me: NodeInfo) -> Cluster {
    let knows = Level::LATEST;
    Cluster::load(storage.clone(), "test".into(), me, knows).expect("nothing unreadable is stored")
}

#[test]
fn merged_address_with_higher_boot_counter_wins() {
    let cluster = load(&Arc::default(), info("n1", 1, 1, "a:1"));
    cluster.addresses.merge(vec![info("n2", 4, 2, "b:1")]);
    cluster.addresses.merge(vec![info("n2", 4, 3, "b:2"), info("n2", 3, 2, "b:3")]);
    assert_eq!(cluster.addresses.all(), [info("n1", 1, 1, "a:1"), info("n2", 4, 2, "b:1")]);
    cluster.addresses.merge(vec![info("n2", 5, 3, "b:2")]);
    assert_eq!(cluster.addresses.all()[1], info("n2", 5, 3, "b:2"));
}

#[test]
fn announced_address_wins_with_equal_boot_counter() {
    let cluster = load(&Arc::default(), info("n1", 1, 1, "a:1"));
    cluster.addresses.update(vec![info("n2", 4, 2, "b:1")]);
    cluster.addresses.update(vec![info("n2", 4, 3, "b:2")]);
    assert_eq!(cluster.addresses.all()[1], info("n2", 4, 3, "b:2"));
    // From an operator, or from an old message that arrives late.
    cluster.addresses.merge(vec![info("n2", 0, 0, "b:3")]);
    cluster.addresses.update(vec![info("n2", 0, 0, "b:4"), info("n1", 9, 9, "c:1")]);
    assert_eq!(cluster.addresses.all(), [info("n1", 1, 1, "a:1"), info("n2", 4, 3, "b:2")]);
}

#[test]
fn raised_boot_counter_is_continued() {
    let storage = Arc::default();
    let cluster = load(&storage, info("n1", 1, 77, "new:1"));
    cluster.addresses.set_own_boot(8);
    assert_eq!(cluster.addresses.all(), [info("n1", 8, 77, "new:1")]);
    drop(cluster);
    assert_eq!(load(&storage, info("n1", 2, 77, "new:2")).me.boot, 9);
}

fn founded(id: u64) -> History {
    founded_at(id, Level::LATEST)
}

pub(crate) fn founded_at(id: u64, level: Level) -> History {
    let founding = Founding {
        id: FoundingId::new(id),
        cluster: "test".into(),
        partitions: PartitionCount::MIN,
        replicas: 1,
        members: vec![Member::new("n1".parse().expect("a good id"))],
    };
    let mut founded = history(0, Change::Create(founding));
    for feature in level.features() {
        founded.merge(&history(feature.number.into(), feature.to_change())).expect("room");
    }
    founded
}

fn history(time: u64, change: Change) -> History {
    let mut history = History::new();
    let entry = Entry::new(time, "n1".parse().expect("a good id"), change).expect("short");
    history.insert(entry).expect("room");
    history
}

#[tokio::test]
async fn unknown_feature_refuses_requests_after_restart() {
    let storage: Arc<MemoryStorage> = Arc::default();
    let me = info("n1", 1, 1, "a:1");
    let with = |number, name: &str| {
        let change = Feature { number, name: name.into(), since: "9.0.0".into() }.to_change();
        history(number.into(), change)
    };
    let cluster = load(&storage, me.clone());
    assert_eq!(cluster.merge_history(&with(1, "moving")).await, Err(HistoryError::NotFounded));
    cluster.learn(me.id, founded(7)).await.expect("it is stored");
    cluster.merge_history(&with(1, "moving")).await.expect("it is stored");
    assert_eq!(cluster.refused(), None);
    cluster.merge_history(&with(900, "flying")).await.expect("it is stored");
    let reason = cluster.refused().cloned().expect("it refuses");
    assert!(
        matches!(&reason, NotServing::Feature { features, .. } if features.starts_with("flying"))
    );
    assert!(reason.to_string().contains("flying (from dynkv 9.0.0 on)"), "{reason}");
    assert_eq!(cluster.serving(&cluster.view()), Err(reason.clone()));
    drop(cluster);
    assert_eq!(load(&storage, me).refused(), Some(&reason));
}

#[tokio::test]
async fn cluster_below_the_floor_is_not_entered() {
    let me = info("n1", 1, 1, "a:1");
    let cluster = load(&Arc::default(), me.clone());
    let old = founded_at(7, Level(10));
    cluster.promise(attempt(1)).await.expect("it is stored");
    let accepted = cluster.accept(attempt(1), vec![me.clone()], old.to_bytes().into()).await;
    for failure in [accepted.unwrap_err(), cluster.learn(me.id, old).await.unwrap_err()] {
        assert!(failure.message.contains("not enabled: one_life."), "{failure}");
    }
    assert_eq!(cluster.founding(), None);
}

#[tokio::test]
async fn level_is_not_used_before_its_format_is_stored() {
    let me = info("n1", 1, 1, "a:1");
    let dir = tempfile::tempdir().expect("a temporary folder");
    let data_dir = DataDir::open(dir.path(), "test", me.id, 1).expect("a new directory");
    let data_dir = Arc::new(parking_lot::Mutex::new(Some(data_dir)));
    let format = || data_dir.lock().as_ref().map(|it| it.identity().format);
    let cluster = load(&Arc::default(), me.clone());
    cluster.maintain_format_of(&data_dir).expect("it is stored");
    cluster.learn(me.id, founded_at(7, Level::FLOOR)).await.expect("it is stored");

    let with_safety = founded_at(7, Level::SAFETY);
    let obstacle = dir.path().join("node.json.new");
    std::fs::create_dir(&obstacle).expect("a new folder");
    assert!(matches!(cluster.merge_history(&with_safety).await, Err(HistoryError::Storage(_))));
    assert_eq!((cluster.view().features.level(), format()), (Level::FLOOR, Some(8)));

    std::fs::remove_dir(obstacle).expect("an empty folder");
    cluster.merge_history(&with_safety).await.expect("it is stored");
    assert_eq!((cluster.view().features.level(), format()), (Level::SAFETY, Some(9)));
}

fn attempt(number: u64) -> Round {
    Round(number, 100 + number)
}

/// Has `cluster` promise and accept an attempt that founds `founding`.
async fn accept(cluster: &Cluster, number: u64, founding: u64) {
    cluster.promise(attempt(number)).await.expect("it is stored");
    let history = founded(founding).to_bytes().into();
    let accepted = cluster.accept(attempt(number), vec![cluster.me.clone()], history).await;
    assert_eq!(accepted, Ok(attempt(number)));
}

#[tokio::test]
async fn promise_and_accepted_founding_survive_a_restart() {
    let storage: Arc<MemoryStorage> = Arc::default();
    let me = info("n1", 1, 1, "a:1");
    let cluster = load(&storage, me.clone());
    accept(&cluster, 3, 7).await;
    drop(cluster);

    let cluster = load(&storage, me.clone());
    let promise = cluster.promise(attempt(2)).await.expect("it is stored");
    assert_eq!((promise.promised, promise.participants), (attempt(3), vec![me.clone()]));
    let lower = founded(8).to_bytes().into();
    assert_eq!(cluster.accept(attempt(2), vec![me.clone()], lower).await, Ok(attempt(3)));
    assert!(matches!(cluster.unfounded(), Unfounded::Incomplete { .. }));
    assert!(matches!(cluster.commit(attempt(2)).await, Ok(Committed::Outbid(_))));
    assert!(matches!(cluster.commit(attempt(3)).await, Ok(Committed::Founded(_))));
    assert_eq!(cluster.founding(), Some(FoundingId::new(7)));
    drop(cluster);
    let cluster = load(&storage, me);
    assert_eq!(cluster.founding(), Some(FoundingId::new(7)));
    let refused = cluster.promise(attempt(9)).await.map(drop).expect_err("it is founded");
    assert_eq!(refused.code, FailureCode::Founded);
}

#[tokio::test]
async fn promised_attempt_prevents_a_lower_one() {
    let cluster = load(&Arc::default(), info("n1", 1, 1, "a:1"));
    accept(&cluster, 1, 7).await;
    cluster.promise(attempt(2)).await.expect("it is stored");
    assert!(
        matches!(cluster.commit(attempt(1)).await, Ok(Committed::Outbid(higher)) if higher == attempt(2))
    );
}

#[tokio::test]
async fn lost_disk_does_not_accept() {
    let cluster = load(&Arc::default(), info("n1", 1, 2, "a:1"));
    cluster.promise(attempt(1)).await.expect("it is stored");
    let history = founded(7).to_bytes().into();
    let before = vec![info("n1", 1, 1, "a:1")];
    let refused = cluster.accept(attempt(1), before, history).await.expect_err("another disk");
    assert!(refused.message.contains("has lost its disk"), "{refused}");
}

#[tokio::test]
async fn founding_is_learned_unless_another_was_accepted() {
    let peer = "n2".parse().expect("a good id");
    let cluster = load(&Arc::default(), info("n1", 1, 1, "a:1"));
    accept(&cluster, 1, 7).await;
    let refused = cluster.learn(peer, founded(8)).await.expect_err("it has accepted another one");
    assert_eq!(refused.code, FailureCode::Founded);
    let text = cluster.unfounded().to_string();
    assert!(text.contains("n2 belongs to founding 0000000000000008"), "{text}");
    assert!(text.contains("empty its data directory"), "{text}");
    assert_eq!(cluster.learn(peer, founded(7)).await, Ok(true));
    assert_eq!(cluster.learn(peer, founded(7)).await, Ok(false));
    assert!(cluster.learn(peer, founded(8)).await.is_err());
    assert_eq!(cluster.founding(), Some(FoundingId::new(7)));
}

#[tokio::test]
async fn node_with_records_is_never_told_to_delete_them() {
    let storage: Arc<MemoryStorage> = Arc::default();
    let record = vec![(Space::Records, Bytes::from_static(b"k"), Some(Bytes::from_static(b"v")))];
    write_durably(&*storage, record).await.expect("it is stored");
    let cluster = load(&storage, info("n1", 1, 1, "a:1"));
    accept(&cluster, 1, 7).await;
    let peer = "n2".parse().expect("a good id");
    let refused = cluster.learn(peer, founded(8)).await.expect_err("it has accepted another one");
    assert!(!refused.message.contains("empty its data directory"), "{refused}");
}

#[tokio::test]
async fn node_without_its_store_returns_to_its_founding() {
    let cluster = load(&Arc::default(), info("n1", 1, 1, "a:1"));
    cluster.set_lost_founding(FoundingId::new(7));
    assert!(!cluster.unfounded().to_string().contains("dyn cluster create"));
    assert!(cluster.promise(attempt(1)).await.is_err());
    let peer = "n2".parse().expect("a good id");
    assert!(cluster.learn(peer, founded(8)).await.is_err());
    assert_eq!(cluster.learn(peer, founded(7)).await, Ok(true));
}

#[test]
fn only_a_node_whose_seeds_answer_suggests_to_found_a_cluster() {
    let cluster = load(&Arc::default(), info("n1", 1, 1, "a:1"));
    let suggests = || cluster.unfounded().to_string().contains("dyn cluster create");
    assert!(suggests());
    cluster.set_silent_seeds(vec![("b:1".into(), "no answer".into())]);
    assert!(!suggests() && cluster.unfounded().to_string().contains("b:1 (no answer)"));
    cluster.set_silent_seeds(vec![("b:1".into(), crate::cluster::OTHER_CA.into())]);
    assert!(cluster.unfounded().to_string().contains("dyn cert node n1"));
    cluster.set_silent_seeds(Vec::new());
    assert!(suggests());
    cluster.set_joins();
    assert!(!suggests());
}

#[test]
fn first_reason_for_refusal_stays() {
    let cluster = load(&Arc::default(), info("n1", 1, 1, "a:1"));
    let reason =
        |address: &str| NotServing::Duplicate { node: cluster.me.id, address: address.into() };
    cluster.refuse(reason("b:1"));
    cluster.refuse(reason("c:1"));
    assert_eq!(cluster.serving(&cluster.view()), Err(reason("b:1")));
    assert!(reason("b:1").to_string().contains("another process runs as node n1 at b:1"));
}
