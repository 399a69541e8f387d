//! Where a key is stored, and what each node has of it.

use std::collections::BTreeMap;

use dynkv_client::proto::{InspectKeyReply, StoredState, StoredVersion, are_keepers_limited};
use dynkv_client::ring::{NodeId, Position};
use dynkv_client::{Client, ClusterView};
use serde::Serialize;

use crate::error::AdminError;
use crate::live::{self, Live};
use crate::nodes::{NodeAnswer, REASON_WITHIN, answer_time, ask_each, check_founded};
use crate::report::reports;
use crate::ring::address_of;

type Inspected = NodeAnswer<InspectKeyReply>;

/// Finds a key on the ring. With `versions`, asks each node what it stores of the key; nothing is
/// merged or repaired.
pub async fn report(
    client: &Client,
    bucket: &str,
    key: &[u8],
    versions: bool,
) -> Result<Place, AdminError> {
    check_founded(client)?;
    let view = client.view();
    let partition = Position::of(bucket, key).partition(view.ring().partitions());
    let (homes, nodes) = (view.ring().homes(partition), view.ring().preference_list(partition));
    let few =
        are_keepers_limited(view.membership()).then(|| view.membership().fallbacks(partition));
    let mut place =
        Place::of(&view, bucket, key, partition.0, homes, few.as_ref().unwrap_or(&nodes));
    let live = Live::take(client).await;
    let holders = live.holders.get(partition.0 as usize).cloned().flatten();
    place.holders = holders.as_ref().map(|all| all.iter().map(|id| Node::of(&view, id)).collect());
    let listed = place.home_replicas.iter_mut().chain(&mut place.fallbacks);
    listed.chain(place.holders.iter_mut().flatten()).for_each(|it| it.state = live.state(&it.node));
    if versions {
        let homes = holders.as_deref().unwrap_or(homes);
        // A node that leaves is no longer in the preference list.
        let leaving = homes.iter().filter(|id| !nodes.contains(id));
        let leaving = leaving.filter(|id| view.membership().member(id).is_some());
        let nodes: Vec<NodeId> = nodes.iter().chain(leaving).copied().collect();
        let ask = |node| {
            let is_down = live.state(&node) == live::State::Down;
            let limit = if is_down { REASON_WITHIN } else { answer_time(client) };
            client.inspect_key(node, bucket, key.to_vec()).timeout(limit)
        };
        let rows: Vec<Inspected> = ask_each(client, &nodes, ask).await;
        let told = replies(&rows).flat_map(|reply| &reply.details);
        let details =
            BTreeMap::from_iter(told.map(|it| (format!("{}:{}", it.actor, it.counter), it)));
        let mut replicas: Vec<_> = rows.iter().map(|row| Replica::of(row, homes, &rows)).collect();
        let states =
            replicas.iter_mut().flat_map(|it| &mut it.stored.answer).flat_map(|it| &mut it.states);
        for version in states.flat_map(|state| &mut state.versions) {
            if let Some(told) = details.get(&version.dot) {
                (version.expires_ms, version.field) = (told.expires_ms, told.field.clone());
            }
        }
        place.nodes = Some(replicas);
    }
    Ok(place)
}

reports! {
    /// The place of a key.
    pub struct Place, fn of(
        view: &ClusterView, bucket: &str, key: &[u8], partition: u32,
        homes: &[NodeId], nodes: &[NodeId],
    ) {
        /// The bucket.
        bucket: String = bucket.into(),
        /// The key.
        #[serde(flatten, serialize_with = "crate::report::key")]
        key: Vec<u8> = key.into(),
        /// Its position on the ring, in hexadecimal.
        position: String = Position::of(bucket, key).to_string(),
        /// Its partition.
        partition: u32 = partition,
        /// The nodes that the ring assigns it to.
        home_replicas: Vec<Node> = homes.iter().map(|id| Node::of(view, id)).collect(),
        /// The rest of the preference list.
        fallbacks: Vec<Node> =
            nodes.iter().filter(|id| !homes.contains(id)).map(|id| Node::of(view, id)).collect(),
        /// The nodes that store it now, if a node has told them. They differ from the
        /// `home_replicas` while the partition moves.
        #[serde(skip_serializing_if = "Option::is_none")]
        holders: Option<Vec<Node>> = None,
        /// The versions on each node, if they were requested.
        #[serde(skip_serializing_if = "Option::is_none")]
        nodes: Option<Vec<Replica>> = None,
    }

    /// A node of the preference list.
    pub struct Node, fn of(view: &ClusterView, id: &NodeId) {
        /// Its id.
        node: NodeId = *id,
        /// Its address; empty if unknown.
        address: String = address_of(view, id),
        /// Its region.
        #[serde(skip_serializing_if = "Option::is_none")]
        region: Option<String> = view.membership().regions().of(id).map(String::from),
        /// Whether it is up.
        state: live::State = live::State::Down,
    }

    /// The answer of one node, compared with `all` answers.
    pub struct Replica, pub fn of(row: &Inspected, homes: &[NodeId], all: &[Inspected]) {
        /// The node and what it stores.
        #[serde(flatten)]
        stored: NodeAnswer<Stored> = row.with(|reply| Stored::of(reply, all)),
        /// Whether it is a home replica.
        home: bool = homes.contains(&row.node),
    }

    /// The versions of a key on one node.
    pub struct Stored, fn of(reply: &InspectKeyReply, all: &[Inspected]) {
        /// Its record and its hints.
        states: Vec<State> = reply.states.iter().map(|state| State::of(state, all)).collect(),
        /// A text for each of them that cannot be read.
        damaged: Vec<String> = reply.damaged.clone(),
    }

    /// A record or a hint.
    pub struct State, fn of(state: &StoredState, all: &[Inspected]) {
        /// The target of a hint.
        hint_for: Option<NodeId> = state.hint_for,
        /// How it compares with the other states.
        state: Completeness = completeness(state, all),
        /// Equal states have equal digests.
        digest: String = state.digest.to_string(),
        /// Its length.
        bytes: u64 = state.bytes,
        /// The writes that it covers.
        context: String = state.context.to_string(),
        /// Its siblings.
        versions: Vec<Version> = state.versions.iter().map(|it| Version::of(it, all)).collect(),
    }

    /// A value or a tombstone.
    pub struct Version, fn of(version: &StoredVersion, all: &[Inspected]) {
        /// The name of its write.
        dot: String = format!("{}:{}", version.actor, version.counter),
        /// When it was written, since 1970.
        time_ms: u64 = version.time_ms,
        /// Whether it is a delete.
        tombstone: bool = version.tombstone,
        /// The length of the value; 0 once it has expired and the node has freed its bytes.
        bytes: u64 = version.len,
        /// The node that has written it. It is known only until its process ends.
        writer: Option<NodeId> =
            replies(all).find(|it| it.incarnation == version.actor.0).map(|it| it.node),
        /// When it expires, since 1970. A node keeps it until garbage collection removes it.
        #[serde(skip_serializing_if = "Option::is_none")]
        expires_ms: Option<u64> = None,
        /// The field of a map of which it is a value or an increment.
        #[serde(skip_serializing_if = "Option::is_none")]
        field: Option<String> = None,
    }
}

/// How complete a state is, compared with the states of all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Completeness {
    /// It covers the states of all nodes.
    Latest,
    /// Another state covers it and has more.
    Behind,
    /// It has writes that no other state has, and lacks some of theirs.
    Concurrent,
}

impl Completeness {
    /// The completeness in one word.
    pub fn text(self) -> &'static str {
        match self {
            Completeness::Latest => "latest",
            Completeness::Behind => "behind",
            Completeness::Concurrent => "concurrent",
        }
    }
}

fn replies(all: &[Inspected]) -> impl Iterator<Item = &InspectKeyReply> {
    all.iter().flat_map(|row| &row.answer)
}

fn completeness(state: &StoredState, all: &[Inspected]) -> Completeness {
    let states = || replies(all).flat_map(|reply| &reply.states);
    if states().all(|other| state.covers(other)) {
        Completeness::Latest
    } else if states().any(|other| other.covers(state) && !state.covers(other)) {
        Completeness::Behind
    } else {
        Completeness::Concurrent
    }
}
