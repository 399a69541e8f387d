//! The differences between two nodes, found with their Merkle trees.

use std::time::Duration;

use dynkv_client::Client;
use dynkv_client::proto::{DiffKey, DiffReply, DiffSide, Relation, TreesReply};
use dynkv_client::ring::NodeId;

use crate::error::AdminError;
use crate::nodes::{Question, check_known};
use crate::report::reports;

/// Compares one partition, or all that both nodes store, and lists up to `keys` keys that differ.
/// Nothing is repaired.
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
    let mut diff = client.diff(node, peer).timeout(timeout);
    if let Some(partition) = partition {
        diff = diff.partition(partition);
    }
    if let Some(limit) = keys {
        diff = diff.keys(limit);
    }
    let reply = diff.await.map_err(AdminError::of(format!("merkle diff {node} {peer}")))?;
    Ok(Differences::of(&reply, peer, keys.is_some()))
}

/// Reads the root of one partition, or all roots of a node, page by page.
pub fn trees(client: Client, node: NodeId, partition: Option<u32>) -> Question<TreesReply> {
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
