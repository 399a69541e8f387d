//! Compares two nodes that do not reach each other, through this client.
//!
//! A client has no tree to descend. So it reads the names of all records in the partitions whose
//! roots differ, which takes longer than a comparison between the nodes.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

use dynkv_client::proto::{
    DiffKey, DiffReply, DiffSide, InspectKeyReply, InspectPartition, Relation, StoredKey,
    StoredState,
};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use tokio::try_join;

use crate::merkle::trees;

/// Compares one partition or all shared ones, and lists up to `keys` keys that differ.
pub(crate) async fn compare(
    client: &Client,
    pair: [NodeId; 2],
    partition: Option<u32>,
    keys: Option<u32>,
) -> Result<DiffReply, Error> {
    let [here, there] = pair.map(|node| trees(client.clone(), node, partition));
    let (here, there) = try_join!(here, there)?;
    let roots = BTreeMap::from_iter(there.trees.iter().map(|tree| (tree.partition, tree.root)));
    let mut reply = DiffReply {
        node: pair[0],
        shared: 0,
        skipped: Vec::new(),
        differing: Vec::new(),
        keys: Vec::new(),
        more: false,
    };
    for tree in here.trees {
        let Some(other) = roots.get(&tree.partition) else { continue };
        reply.shared += 1;
        if tree.root.is_none() || other.is_none() {
            reply.skipped.push(tree.partition);
        } else if tree.root != *other {
            reply.differing.push(tree.partition);
        }
    }
    let Some(limit) = keys else { return Ok(reply) };
    for partition in reply.differing.clone() {
        let mut sides = pair.map(|node| Records::new(node, partition));
        while let Some(record) = next_unequal(client, &mut sides).await? {
            let Some(key) = explain(client, pair, partition, record).await? else { continue };
            if reply.keys.len() == limit as usize {
                reply.more = true;
                return Ok(reply);
            }
            reply.keys.push(key);
        }
    }
    Ok(reply)
}

/// The records of one node in one partition, read page by page.
struct Records {
    node: NodeId,
    page: VecDeque<StoredKey>,
    /// The request for the next page; `None` after the last one.
    next: Option<InspectPartition>,
}

impl Records {
    fn new(node: NodeId, partition: u32) -> Records {
        let mut first = InspectPartition::default();
        first.partition = partition;
        Records { node, page: VecDeque::new(), next: Some(first) }
    }

    async fn peek(&mut self, client: &Client) -> Result<Option<&StoredKey>, Error> {
        if self.page.is_empty()
            && let Some(mut request) = self.next.take()
        {
            self.page = client.inspect_partition(self.node, &request).await?.keys.into();
            request.after = self.page.back().cloned();
            self.next = request.after.is_some().then_some(request);
        }
        Ok(self.page.front())
    }
}

/// The next record that one side lacks, or has with another state or with damage.
async fn next_unequal(
    client: &Client,
    [here, there]: &mut [Records; 2],
) -> Result<Option<StoredKey>, Error> {
    loop {
        let order = match try_join!(here.peek(client), there.peek(client))? {
            (Some(one), Some(other)) => one.order().cmp(&other.order()),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return Ok(None),
        };
        let one = if order.is_le() { here.page.pop_front() } else { None };
        let other = if order.is_ge() { there.page.pop_front() } else { None };
        let digest = |record: &Option<StoredKey>| record.as_ref()?.digest;
        if digest(&one).is_none() || digest(&one) != digest(&other) {
            return Ok(one.or(other));
        }
    }
}

/// How the states of a key differ; `None` if they have become equal.
async fn explain(
    client: &Client,
    pair: [NodeId; 2],
    partition: u32,
    StoredKey { bucket, key, .. }: StoredKey,
) -> Result<Option<DiffKey>, Error> {
    let [here, there] = pair.map(|node| client.inspect_key(node, &bucket, key.0.clone()));
    let (here, there) = try_join!(here.into_future(), there.into_future())?;
    let is_damaged = |it: &InspectKeyReply| record(it).is_none() && !it.damaged.is_empty();
    let relation = match (record(&here), record(&there)) {
        _ if is_damaged(&here) => Relation::DamagedHere,
        _ if is_damaged(&there) => Relation::DamagedThere,
        (None, None) => return Ok(None),
        (None, Some(_)) => Relation::MissingHere,
        (Some(_), None) => Relation::MissingThere,
        (Some(one), Some(other)) if one.digest == other.digest => return Ok(None),
        (Some(one), Some(other)) => match (one.covers(other), other.covers(one)) {
            (true, false) => Relation::OlderThere,
            (false, true) => Relation::OlderHere,
            _ => Relation::Concurrent,
        },
    };
    let side = |state: &StoredState| DiffSide {
        digest: state.digest,
        bytes: state.bytes,
        versions: state.versions.len() as u32,
    };
    let [here, there] = [&here, &there].map(|reply| record(reply).map(side));
    Ok(Some(DiffKey { partition, bucket, key, relation, here, there }))
}

/// The state in the node's own record, as opposed to its hints.
fn record(reply: &InspectKeyReply) -> Option<&StoredState> {
    reply.states.iter().find(|state| state.hint_for.is_none())
}
