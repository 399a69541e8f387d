//! The differences between two nodes, found with their Merkle trees.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynkv_client::proto::{DiffKey, DiffReply, DiffSide, FailureCode, Relation, TreesReply};
use dynkv_client::ring::{Membership, NodeId};
use dynkv_client::{Client, Error};
use serde::Serialize;

use crate::apart;
use crate::condition::Condition;
use crate::error::AdminError;
use crate::hosts::nodes_of;
use crate::live::{Live, State};
use crate::nodes::{
    Question, answer_time, ask_each, check_founded, check_known, check_refused, unanswered,
};
use crate::report::reports;

/// Compares one partition, or all that both nodes store, and lists up to `keys` keys that differ.
/// Nothing is repaired. The nodes need not reach each other.
pub async fn report(
    client: &Client,
    [node, peer]: [NodeId; 2],
    partition: Option<u32>,
    keys: Option<u32>,
    timeout: Duration,
) -> Result<Differences, AdminError> {
    let view = client.view();
    if check_known(&view, node)? == check_known(&view, peer)? {
        let text = format!("{node} cannot be compared with itself: name two nodes");
        return Err(AdminError::Invalid(text));
    }
    // The comparison may take long, so its time limit says nothing about a dead node.
    let limit = answer_time(client);
    let answers = ask_each(client, &[node, peer], |it| client.status(it).timeout(limit)).await;
    let what = format!("merkle diff {node} {peer}");
    match unanswered(&answers).first() {
        Some((silent, error)) if *silent == node => {
            return Err(AdminError::of(what)((*error).clone()));
        }
        Some((_, error)) => return Err(AdminError::Refused(format!("{what}: {error}"))),
        None => {}
    }
    let mut diff = client.diff(node, peer).timeout(timeout);
    if let Some(partition) = partition {
        diff = diff.partition(partition);
    }
    if let Some(limit) = keys {
        diff = diff.keys(limit);
    }
    let reply = match diff.await {
        Err(Error::NotDone { code: FailureCode::NoAnswer, message, .. }) => {
            let failed = format!("{what}: {message}. From this machine");
            let compared = Box::pin(apart::compare(client, [node, peer], partition, keys));
            let compared = tokio::time::timeout(timeout, compared).await.map_err(|_| {
                AdminError::Refused(format!(
                    "{failed}, it has taken too long: allow more time, or ask for one partition"
                ))
            })?;
            compared.map_err(|error| AdminError::Refused(format!("{failed}: {error}")))?
        }
        reply => reply.map_err(AdminError::of(what))?,
    };
    Ok(Differences::of(&reply, peer, keys.is_some()))
}

/// The pairs of nodes, one of each of two hosts or nodes, that share `partition`, or any partition.
/// If there is no such pair, the result has the two names.
pub fn pairs(
    membership: &Membership,
    live: &Live,
    names: [NodeId; 2],
    partition: Option<u32>,
) -> Vec<[NodeId; 2]> {
    let [here, there] = names.map(|name| nodes_of(membership, name));
    let mut pairs = BTreeSet::new();
    let all = membership.partitions().ids().zip(&live.holders);
    for (id, holders) in all.filter(|(id, _)| partition.is_none_or(|only| only == id.0)) {
        let replicas = || holders.iter().flatten().chain(membership.ring().homes(id));
        for node in replicas().filter(|node| here.contains(node)) {
            let peers = replicas().filter(|peer| there.contains(peer) && !here.contains(peer));
            pairs.extend(peers.map(|peer| [*node, *peer]));
        }
    }
    if pairs.is_empty() { vec![names] } else { Vec::from_iter(pairs) }
}

/// The roots of all replicas, compared with each other.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of partitions whose replicas were all compared, and are equal.
    pub equal: u32,
    /// The number of skipped partitions of which several replicas were compared, and are equal.
    pub equal_in_part: u32,
    /// The partitions whose replicas differ, each with its groups of equal ones, the largest first.
    pub differing: BTreeMap<u32, Vec<Replicas>>,
    /// The partitions that differ only because they have not arrived at a new replica yet.
    pub arriving: BTreeSet<u32>,
    /// The move, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub movement: Option<String>,
    /// The partitions of which a replica could not be compared.
    pub skipped: Vec<u32>,
    /// The nodes of those replicas, each with the reason.
    pub without: BTreeMap<NodeId, &'static str>,
}

/// Replicas of a partition that have the same root.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Replicas {
    /// Their nodes.
    pub nodes: Vec<NodeId>,
    /// The number of their records, with tombstones.
    pub records: u64,
}

/// Compares all replicas of one partition, or of each. The nodes need not reach each other.
pub async fn compare_all(client: &Client, only: Option<u32>) -> Result<Comparison, AdminError> {
    check_founded(client)?;
    let (live, view) = (Live::take(client).await, client.view());
    let count = view.ring().partitions();
    if let Some(wrong) = only.filter(|it| *it >= count.get()) {
        let text = format!("there is no partition {wrong}: name one from 0 to {}", count.get() - 1);
        return Err(AdminError::Invalid(text));
    }
    let asked =
        Vec::from_iter(live.states.keys().copied().filter(|it| live.state(it) < State::NotServing));
    let answers = ask_each(client, &asked, |node| trees(client.clone(), node, None)).await;
    let mut roots = BTreeMap::new();
    for reply in check_refused("merkle diff", answers)?.into_iter().flat_map(|row| row.answer) {
        roots.extend(reply.trees.into_iter().map(|tree| ((reply.node, tree.partition), tree)));
    }
    let mut all = Comparison { movement: live.movement(), ..Comparison::default() };
    for (id, holders) in
        count.ids().zip(&live.holders).filter(|(it, _)| only.is_none_or(|only| only == it.0))
    {
        // A planned replica that has no copy yet is not equal either.
        let nodes = BTreeSet::from_iter(holders.iter().flatten().chain(view.ring().homes(id)));
        let (mut groups, mut is_whole) = (BTreeMap::<u128, Replicas>::new(), true);
        for node in nodes {
            let tree = roots.get(&(*node, id.0));
            if let Some((root, records)) = tree.and_then(|it| Some((it.root?, it.entries))) {
                groups
                    .entry(root.0)
                    .or_insert(Replicas { nodes: Vec::new(), records })
                    .nodes
                    .push(*node);
                continue;
            }
            let why = match live.condition(node) {
                Condition::Up | Condition::Joining | Condition::Leaving => "no tree yet",
                other => other.text(),
            };
            all.without.insert(*node, why);
            is_whole = false;
        }
        all.skipped.extend((!is_whole).then_some(id.0));
        if groups.len() == 1 {
            let has_pair = groups.values().any(|group| group.nodes.len() > 1);
            all.equal += u32::from(is_whole);
            all.equal_in_part += u32::from(!is_whole && has_pair);
        }
        if groups.len() > 1 {
            let holders = holders.as_deref().unwrap_or_default();
            let held = groups.values().filter(|it| it.nodes.iter().any(|it| holders.contains(it)));
            if held.count() == 1 {
                all.arriving.insert(id.0);
            }
            let mut groups = Vec::from_iter(groups.into_values());
            groups.sort_by_key(|it| (usize::MAX - it.nodes.len(), it.nodes[0]));
            all.differing.insert(id.0, groups);
        }
    }
    Ok(all)
}

/// Reads the root of one partition, or all roots of a node, page by page.
pub fn trees(
    client: Client,
    node: NodeId,
    partition: Option<u32>,
) -> Question<'static, TreesReply> {
    Box::pin(async move {
        let mut ask = client.trees(node).limit(4096);
        if let Some(partition) = partition {
            ask = ask.partition(partition);
        }
        let mut all = ask.clone().await?;
        while let Some(last) = all.trees.last().filter(|_| all.more) {
            let page = ask.clone().after(last.partition).await?;
            all.more = page.more && !page.trees.is_empty();
            all.trees.extend(page.trees);
        }
        Ok(all)
    })
}

reports! {
    /// The differences between two nodes.
    pub struct Differences, pub fn of(reply: &DiffReply, peer: NodeId, keys: bool) {
        /// The node that has compared itself.
        node: NodeId = reply.node,
        /// The other node.
        peer: NodeId = peer,
        /// The number of partitions to compare.
        shared: u32 = reply.shared,
        /// Partitions whose trees are still being built.
        skipped: Vec<u32> = reply.skipped.clone(),
        /// Partitions that differ.
        differing: Vec<u32> = reply.differing.clone(),
        /// Keys that differ, if they were asked for.
        keys: Option<Vec<Key>> =
            keys.then(|| reply.keys.iter().map(|key| Key::of(key, reply.node, peer)).collect()),
        /// Whether further keys differ.
        more: bool = reply.more,
    }

    /// A key that differs.
    pub struct Key, fn of(key: &DiffKey, node: NodeId, peer: NodeId) {
        /// The bucket.
        bucket: String = key.bucket.clone(),
        /// The key.
        #[serde(flatten, serialize_with = "crate::report::key")]
        key: Vec<u8> = key.key.to_vec(),
        /// Its partition.
        partition: u32 = key.partition,
        /// The difference, for people.
        difference: String = relation(key.relation, node, peer),
        /// Its state on the node.
        here: Option<Side> = key.here.as_ref().map(Side::of),
        /// Its state on the peer.
        there: Option<Side> = key.there.as_ref().map(Side::of),
    }

    /// The state of a key on one node.
    pub struct Side, fn of(side: &DiffSide) {
        /// Its digest.
        digest: String = side.digest.to_string(),
        /// Its length.
        bytes: u64 = side.bytes,
        /// The number of its siblings.
        versions: u32 = side.versions,
    }
}

/// The difference between the two states of a key, in words.
fn relation(relation: Relation, here: NodeId, there: NodeId) -> String {
    match relation {
        Relation::MissingHere => format!("missing on {here}"),
        Relation::MissingThere => format!("missing on {there}"),
        Relation::OlderHere => format!("older on {here}"),
        Relation::OlderThere => format!("older on {there}"),
        Relation::Concurrent => "concurrent".into(),
        Relation::DamagedHere => format!("damaged on {here}"),
        Relation::DamagedThere => format!("damaged on {there}"),
        _ => "differs".into(),
    }
}
