//! Which buckets contain keys.

use std::collections::BTreeSet;
use std::time::Duration;

use dynkv_client::proto::{Answer, BucketSizes};
use dynkv_client::ring::NodeId;
use dynkv_client::{BucketNames, Client, Error};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use crate::nodes::{answer_time, member_ids};
use crate::usage::{Usage, report};

/// A search for the names of buckets passes over deleted keys. It is given up after this time if
/// the counts have all names.
const NAMES_WITHIN: Duration = Duration::from_millis(500);

/// Those of `buckets` that contain keys, and their sizes. If it is empty, all buckets.
pub(crate) async fn with_names(
    client: &Client,
    buckets: &[String],
    timeout: Duration,
) -> Result<(BucketNames, Usage), Error> {
    if !buckets.is_empty() {
        let usage = report(client, buckets).await?;
        return Ok((counted(client, buckets, &usage).await, usage));
    }
    let until = Instant::now() + NAMES_WITHIN;
    let mut listing = client.list_buckets().timeout(timeout).into_future();
    let mut counting = Box::pin(report(client, buckets));
    let usage = tokio::select! {
        names = &mut listing => return Ok((names?, counting.await?)),
        usage = &mut counting => usage?,
    };
    let by_counts = async {
        sleep_until(until).await;
        Some(counted(client, buckets, &usage).await).filter(|names| names.complete)
    };
    let names = tokio::select! {
        biased;
        names = listing => names?,
        Some(names) = by_counts => names,
    };
    Ok((names, usage))
}

/// The names by the counts of nodes. `usage` is not enough to deny a bucket: it has one replica of
/// each partition, and that may have missed the bucket's first put.
async fn counted(client: &Client, buckets: &[String], usage: &Usage) -> BucketNames {
    let mut names = BucketNames::default();
    let with_keys = usage.buckets.iter().filter(|(_, size)| size.keys > 0);
    names.buckets = with_keys.map(|(name, _)| name.clone()).collect();
    if usage.partitions_missing > 0 {
        return names;
    }
    let all = member_ids(&client.view());
    let prompt = Vec::from_iter(all.iter().copied().filter(|it| !usage.unanswered.contains(it)));
    names.complete = !buckets.is_empty() && buckets.iter().all(|it| names.buckets.contains(it))
        || add_counts(client, buckets, &prompt, &mut names.buckets).await
        || prompt != all && add_counts(client, buckets, &all, &mut names.buckets).await;
    names
}

/// Adds the buckets in which `nodes` count keys to `names`. Returns whether that leaves none out.
async fn add_counts(
    client: &Client,
    buckets: &[String],
    nodes: &[NodeId],
    names: &mut BTreeSet<String>,
) -> bool {
    let (view, time) = (client.view(), answer_time(client));
    let partitions = view.ring().partitions().ids().map(|it| it.0);
    let request = BucketSizes::new(partitions.collect(), buckets.to_vec());
    let ask = async |node: &NodeId| {
        Some((*node, client.bucket_sizes(*node, request.clone(), time).await.ok()?))
    };
    let replies = join_all(Vec::from_iter(nodes.iter().map(ask))).await;
    let replies = Vec::from_iter(replies.into_iter().flatten());
    let answering = Vec::from_iter(replies.iter().map(|(node, _)| *node));
    let holdings = client.holdings(&answering, time).await;
    let mut whole = BTreeSet::new();
    for (node, reply) in replies {
        let mut held = holdings.iter().filter(|(_, it)| it.homes().contains(&node));
        if !reply.omits_buckets && held.all(|(partition, _)| reply.counted.contains(partition.0)) {
            whole.insert(node);
        }
        names.extend(reply.buckets.into_iter().filter(|(_, it)| it.keys > 0).map(|(name, _)| name));
    }
    let denied = match buckets.is_empty() {
        true => holdings.buckets(),
        false => buckets.iter().filter(|it| !names.contains(*it)).map(String::as_str).collect(),
    };
    denied.is_empty() || holdings.has_all_writes(&denied, &whole) == Answer::Yes
}
