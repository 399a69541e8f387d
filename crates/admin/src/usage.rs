//! The sizes of buckets, and how much of their quotas they use.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynkv_client::proto::{BucketSize, BucketSizes, BucketSizesReply, FailureCode};
use dynkv_client::ring::NodeId;
use dynkv_client::{BucketNames, Client, Error};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use crate::bucket_names::with_names;
use crate::load::{self, BucketsLoad};
use crate::nodes::{answer_time, member_ids};
use crate::text;

/// Once the answers cover all partitions, the other nodes get this much more time. They may know
/// that the first ones are behind.
const STRAGGLERS_WITHIN: Duration = Duration::from_millis(100);

/// How often the nodes are asked, if some fail between the two questions.
const ATTEMPTS: usize = 3;

/// How far the numbers of a bucket can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Accuracy {
    /// They are those of one replica of each partition.
    Exact,
    /// Likewise, but it is estimated which values have expired, or the replicas disagree while a
    /// member does not answer.
    Estimate,
    /// Some partitions are missing, so the true numbers may be higher.
    AtLeast,
}

/// The size of one bucket. Each key counts once, whatever the number of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BucketUsage {
    /// The keys with a value that has not expired.
    pub keys: u64,
    /// The bytes of those keys and their values: see [`BucketSize::bytes`].
    pub bytes: u64,
    /// The deleted keys that are still stored.
    pub tombstones: u64,
    /// The bytes that have expired and are still stored.
    pub expired_bytes: u64,
    /// How far these numbers can be trusted.
    pub accuracy: Accuracy,
    /// The limit for `bytes`, if there is one.
    pub quota_bytes: Option<u64>,
}

impl BucketUsage {
    /// A sentence for operators if `bucket` uses nine tenths of its quota, or more.
    pub fn quota_warning(&self, bucket: &str) -> Option<String> {
        let quota = self.quota_bytes?;
        let percent = (u128::from(self.bytes) * 100).checked_div(quota.into())?;
        (percent >= 90).then(|| {
            let (used, quota) = (text::bytes(self.bytes), text::bytes(quota));
            format!("bucket '{bucket}' holds {used}, which is {percent} % of its quota of {quota}")
        })
    }
}

/// The sizes of buckets.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Usage {
    /// The buckets with records or with a quota, or those that were asked for.
    pub buckets: BTreeMap<String, BucketUsage>,
    /// The number of partitions.
    pub partitions: u32,
    /// The partitions that are missing, because no replica that answers has counted them.
    pub partitions_missing: u32,
    /// Whether there are so many buckets that nodes have left some out.
    pub omits_buckets: bool,
    /// The members that have not answered, or not in time.
    pub unanswered: Vec<NodeId>,
}

impl Usage {
    /// The size of any bucket that was asked for; `None` if no partition is counted.
    pub fn of(&self, bucket: &str) -> Option<BucketUsage> {
        let empty = || self.to_usage(&BucketSize::default(), self.omits_buckets, None);
        (self.partitions_missing < self.partitions)
            .then(|| self.buckets.get(bucket).cloned().unwrap_or_else(empty))
    }

    fn to_usage(&self, size: &BucketSize, is_omitted: bool, quota: Option<u64>) -> BucketUsage {
        let &BucketSize { keys, bytes, tombstones, expired_bytes, .. } = size;
        let accuracy = match size.is_estimate {
            _ if size.is_partial || is_omitted || self.partitions_missing > 0 => Accuracy::AtLeast,
            true => Accuracy::Estimate,
            false => Accuracy::Exact,
        };
        BucketUsage { keys, bytes, tombstones, expired_bytes, accuracy, quota_bytes: quota }
    }

    /// Why some numbers are only lower limits, and what to do.
    pub fn why_partial(&self) -> Option<String> {
        let cause = if self.partitions_missing == 0 {
            let many = "there are too many buckets to count each of them in all partitions";
            return self.omits_buckets.then(|| many.into());
        } else if !self.unanswered.is_empty() {
            format!("{} did not answer; see `dyn status`", text::join(&self.unanswered))
        } else {
            "their replicas are counting them; repeat this later".into()
        };
        let Usage { partitions, partitions_missing: missing, .. } = self;
        Some(format!("the sizes lack {missing} of {partitions} partitions: {cause}"))
    }
}

/// Asks for the sizes of `buckets`, or of all if it is empty. Each partition is taken from one
/// replica, so nodes that are down or silent delay nothing while the others have all partitions.
///
/// # Errors
/// [`Error`] if the client may not read these buckets.
pub async fn report(client: &Client, buckets: &[String]) -> Result<Usage, Error> {
    if !client.view().membership().is_founded() {
        client.refresh().await?;
    }
    let view = client.view();
    let mut open: BTreeSet<u32> = view.ring().partitions().ids().map(|it| it.0).collect();
    let mut usage = Usage { partitions: open.len() as u32, ..Usage::default() };
    let (all, mut offers, mut replies) = (open.clone(), Vec::new(), Vec::new());
    for _ in 0..ATTEMPTS {
        offers = ask_offers(client, buckets, &open, &mut usage).await?;
        if !usage.unanswered.is_empty() {
            sort_by_uptime(client, &mut offers).await;
        }
        let shares = divide(&open, &offers);
        let answers = ask_shares(client, buckets, &shares).await;
        for (share, reply) in shares.values().zip(answers) {
            let Ok(reply) = reply else { continue };
            open.retain(|partition| {
                !(share.contains(partition) && reply.counted.contains(*partition))
            });
            replies.push(reply);
        }
        if shares.values().all(|share| share.is_disjoint(&open)) {
            break;
        }
    }
    usage.partitions_missing = open.len() as u32;
    // With each size, the number of replies that omit buckets, but not this one.
    let mut sizes = BTreeMap::<String, (BucketSize, usize)>::new();
    sizes.extend(buckets.iter().map(|bucket| (bucket.clone(), Default::default())));
    if buckets.is_empty() {
        sizes
            .extend(view.buckets().quotas().map(|(bucket, _)| (bucket.into(), Default::default())));
    }
    for reply in &replies {
        for (bucket, size) in &reply.buckets {
            let (sum, named) = sizes.entry(bucket.clone()).or_default();
            sum.add(size);
            *named += usize::from(reply.omits_buckets);
        }
    }
    if !usage.unanswered.is_empty() {
        // A silent member may keep hints for a chosen replica, so other replicas must confirm it.
        offers.reverse();
        let answers = ask_shares(client, buckets, &divide(&all, &offers)).await;
        let mut second = BTreeMap::<String, BucketSize>::new();
        for (bucket, size) in answers.into_iter().flatten().flat_map(|reply| reply.buckets) {
            sizes.entry(bucket.clone()).or_default();
            second.entry(bucket).or_default().add(&size);
        }
        for (bucket, (size, _)) in &mut sizes {
            let other = second.remove(bucket).unwrap_or_default();
            size.is_estimate |= (size.keys, size.bytes) != (other.keys, other.bytes);
        }
    }
    let omitting = replies.iter().filter(|reply| reply.omits_buckets).count();
    usage.omits_buckets = omitting > 0;
    for (bucket, (size, named)) in sizes {
        let found = usage.to_usage(&size, named < omitting, view.buckets().quota_bytes(&bucket));
        usage.buckets.insert(bucket, found);
    }
    Ok(usage)
}

/// Asks each node for the sizes in its share of the partitions.
async fn ask_shares(
    client: &Client,
    buckets: &[String],
    shares: &BTreeMap<NodeId, BTreeSet<u32>>,
) -> Vec<Result<BucketSizesReply, Error>> {
    let questions = shares.iter().map(|(node, share)| {
        let request = BucketSizes::new(share.iter().copied().collect(), buckets.to_vec());
        client.bucket_sizes(*node, request, answer_time(client))
    });
    join_all(questions.collect::<Vec<_>>()).await
}

/// Puts the nodes that have started last at the end, because they may have missed writes.
async fn sort_by_uptime(client: &Client, offers: &mut [(NodeId, BucketSizesReply)]) {
    let questions = offers
        .iter()
        .map(|(node, _)| client.status(*node).timeout(answer_time(client)).into_future());
    let answers = join_all(questions.collect::<Vec<_>>()).await.into_iter().flatten();
    let uptimes: BTreeMap<_, _> = answers.map(|it| (it.node.id, it.uptime_ms)).collect();
    offers.sort_by_key(|(node, _)| Reverse(uptimes.get(node)));
}

/// Asks the members which partitions they have counted, until the answers cover the `open` ones.
async fn ask_offers(
    client: &Client,
    buckets: &[String],
    open: &BTreeSet<u32>,
    usage: &mut Usage,
) -> Result<Vec<(NodeId, BucketSizesReply)>, Error> {
    usage.unanswered = member_ids(&client.view());
    let mut questions = FuturesUnordered::new();
    for node in usage.unanswered.clone() {
        let request = BucketSizes::new(Default::default(), buckets.to_vec());
        questions.push(async move {
            (node, client.bucket_sizes(node, request, answer_time(client)).await)
        });
    }
    let (mut offers, mut lacking) = (Vec::new(), open.clone());
    let mut until = Instant::now() + 2 * answer_time(client);
    while let Ok(Some((node, answer))) = timeout_at(until, questions.next()).await {
        match answer {
            Ok(offer) => {
                lacking.retain(|partition| !offer.counted.contains(*partition));
                usage.unanswered.retain(|other| *other != node);
                offers.push((node, offer));
            }
            Err(error) if error.code() == Some(FailureCode::Forbidden) => return Err(error),
            Err(_) => {}
        }
        if lacking.is_empty() {
            until = until.min(Instant::now() + STRAGGLERS_WITHIN);
        }
    }
    Ok(offers)
}

/// Gives each partition to the replica for which the fewest nodes keep hints. Among equals, the
/// first one in `offers` gets it.
fn divide(
    open: &BTreeSet<u32>,
    offers: &[(NodeId, BucketSizesReply)],
) -> BTreeMap<NodeId, BTreeSet<u32>> {
    let mut ranked: Vec<_> = offers.iter().collect();
    ranked.sort_by_cached_key(|(node, _)| {
        offers.iter().filter(|(_, other)| other.behind.contains(node)).count()
    });
    let mut shares = BTreeMap::<NodeId, BTreeSet<u32>>::new();
    for &partition in open {
        if let Some((node, _)) = ranked.iter().find(|(_, offer)| offer.counted.contains(partition))
        {
            shares.entry(*node).or_default().insert(partition);
        }
    }
    shares
}

/// All that `dyn bucket list` knows of the buckets, besides their properties.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overview {
    /// The buckets that contain keys.
    pub names: BucketNames,
    /// The sizes.
    pub usage: Usage,
    /// The requests. Nodes tell them only to a client that may read all buckets.
    pub load: BucketsLoad,
}

/// Like [`report`], and also asks for the requests, and which buckets contain keys, as
/// [`Client::list_buckets`] does with this `timeout`.
///
/// # Errors
/// [`Error`] if the client may not read these buckets, or the cluster is not founded.
pub async fn overview(
    client: &Client,
    buckets: &[String],
    timeout: Duration,
) -> Result<Overview, Error> {
    let load = async { Ok(load::buckets(client).await) };
    let ((names, usage), load) =
        tokio::try_join!(Box::pin(with_names(client, buckets, timeout)), Box::pin(load))?;
    Ok(Overview { names, usage, load })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;

    #[test]
    fn replica_that_is_behind_is_asked_last() {
        let offer = |node, counted: &[u32], behind: &[&str]| {
            let mut reply = BucketSizesReply::default();
            reply.counted = counted.iter().copied().collect();
            reply.behind = behind.iter().map(|node| id(node)).collect();
            (id(node), reply)
        };
        let offers = [offer("n1", &[0, 1, 2], &[]), offer("n2", &[1, 2], &["n1"])];
        let shares = divide(&[0, 1, 3].into(), &offers);
        assert_eq!(shares, [(id("n1"), [0].into()), (id("n2"), [1].into())].into());
    }
}
