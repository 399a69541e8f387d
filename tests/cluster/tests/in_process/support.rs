//! Helpers of several test modules.

use bytes::Bytes;
use dynkv_client::{Client, Error, Fetched};
use dynkv_net::PeerName;
use dynkv_proto::{
    Actor, Conflict, FailureCode, GetReply, Outcome, PutId, ReplicaPut, Stamp, State, Version,
    value_hash,
};
use dynkv_ring::NodeId;
use dynkv_tests::{
    cluster::{CLUSTER, Cluster},
    peer::Peer,
    wait::in_time,
};
use dynkv_vclock::{CausalContext, HybridTime};

/// The values in an answer, sorted.
pub(crate) fn values(fetched: &Fetched) -> Vec<String> {
    let mut values: Vec<String> =
        fetched.siblings.iter().map(|sibling| text(&sibling.value)).collect();
    values.sort();
    values
}

/// Gets a key with the bucket's quorum, and returns its values, sorted.
pub(crate) async fn read(client: &Client, bucket: &str, key: &'static str) -> Vec<String> {
    let fetched = client.get(bucket, key).await.unwrap_or_else(|error| panic!("{key}: {error}"));
    values(&fetched)
}

/// The values in a direct answer of a node, sorted.
pub(crate) fn sorted_values(reply: &GetReply, mut body: Bytes) -> Vec<String> {
    let cut =
        |len: u64| text(&body.split_to(usize::try_from(len).expect("as long as the body at most")));
    let mut values: Vec<String> =
        reply.versions.iter().map(|version| version.len).map(cut).collect();
    values.sort();
    values
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Checks that a request was refused with this code and certainly not done.
#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(
    result: Result<T, Error>,
    code: FailureCode,
) -> Error {
    let error = result.expect_err("it was not refused");
    assert_eq!((error.code(), error.outcome()), (Some(code), Outcome::NotDone), "{error}");
    assert!(!error.to_string().contains('\n'), "more than one line: {error}");
    error
}

/// Stores a version on one node only. Each number makes another version.
pub(crate) async fn give_version(
    cluster: &Cluster,
    node: NodeId,
    key: &str,
    number: u64,
    value: &'static str,
) {
    let version = Version {
        time: HybridTime::from_u64(number),
        put_id: PutId(number.into()),
        tombstone: false,
        content_type: String::new(),
        meta: Default::default(),
        hash: value_hash(value.as_bytes()),
        value: value.into(),
    };
    let mut state = State::default();
    state
        .put(Actor(1, number), &CausalContext::new(), version, Conflict::Siblings)
        .expect("a new actor");
    merge_state(cluster, node, key, &state).await;
}

/// Sends a state to one node, as another node would, and lets it merge the state.
pub(crate) async fn merge_state(cluster: &Cluster, node: NodeId, key: &str, state: &State) {
    let other = cluster.running().find(|other| other.id() != node).expect("another node runs").id();
    let peer =
        cluster.connect_as(node, &PeerName::node(CLUSTER, other).expect("a good name")).await;
    send_state(&peer, key, state).await;
}

/// Sends a state over a connection that has the certificate of a node.
pub(crate) async fn send_state(peer: &Peer, key: &str, state: &State) {
    let request = ReplicaPut {
        bucket: "b".into(),
        key: key.to_owned().into(),
        stamp: Stamp::default(),
        durable: true,
        hint_for: None,
        is_unpromised: false,
        replaced: None,
    };
    peer.ask(&request, state.encode()).await.unwrap_or_else(|failure| panic!("{key}: {failure}"));
}

/// Waits until all running nodes do background work. After its start, a node first measures its
/// load.
pub(crate) async fn wait_until_background_runs(cluster: &Cluster) {
    for node in cluster.running() {
        let other = cluster
            .running()
            .find(|other| other.id() != node.id())
            .expect("another node runs")
            .id();
        // A comparison waits until background work is allowed.
        let compared = in_time("nodes are compared", node.compare_with(other, 1)).await;
        compared.unwrap_or_else(|error| panic!("{}: {error}", node.id()));
    }
}

/// The value of a counter or gauge on a node.
pub(crate) fn counter(cluster: &Cluster, node: NodeId, name: &str) -> u64 {
    let (total, gauge) = (format!("dynkv_{name}_total "), format!("dynkv_{name} "));
    let text = cluster.node(node).metrics();
    let value = |line: &str| {
        line.strip_prefix(&total).or_else(|| line.strip_prefix(&gauge)).map(str::to_owned)
    };
    let value = text.lines().find_map(value).unwrap_or_else(|| panic!("no metric {name}"));
    value.parse().unwrap_or_else(|error| panic!("{name}: {error}"))
}
