//! Decides whether a backup has every acknowledged write.

use std::collections::BTreeSet;

use dynkv_client::Client;
use dynkv_client::proto::Holdings;
use dynkv_client::ring::NodeId;

use crate::nodes::answer_time;

/// The acknowledged writes that the snapshots of some nodes have.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Coverage {
    /// All of them.
    All,
    /// All writes of the buckets that were set, or of which these nodes have a key. The absent
    /// members could have begun a further bucket by themselves.
    KnownBuckets,
    /// Some may be missing, for this reason.
    Partial(String),
}

impl Coverage {
    /// The warning about a backup with [`KnownBuckets`](Coverage::KnownBuckets).
    pub const CAVEAT: &str = "the absent members could have begun a new bucket by themselves, which this backup would lack";

    /// Judges the snapshots of `sources` by the holdings `before` and `after` their moment.
    pub async fn of(
        client: &Client,
        sources: &BTreeSet<NodeId>,
        before: &Holdings,
        after: &Holdings,
    ) -> Coverage {
        let objection = |buckets: &[&str]| {
            let of = |holdings: &Holdings| holdings.has_all_writes(buckets, sources).objection();
            let moved = (!after.follows(before)).then_some("partitions moved during the snapshot");
            of(before).or_else(|| of(after)).or(moved.map(String::from))
        };
        let mut buckets = [before.buckets(), after.buckets()].concat();
        let Some(why) = objection(&buckets) else { return Coverage::All };
        // Otherwise the default quorum would count even in a cluster that never uses it.
        buckets.retain(|name| !name.is_empty());
        if client.view().buckets().quorums().next().is_none() {
            return Coverage::Partial(why);
        }
        if let Some(why) = objection(&buckets) {
            return Coverage::Partial(why);
        }
        match client.list_buckets().timeout(answer_time(client)).await {
            Ok(found) if found.unanswered.iter().all(|(node, _)| !sources.contains(node)) => {
                let with_keys = Vec::from_iter(found.buckets.iter().map(String::as_str));
                objection(&with_keys).map_or(Coverage::KnownBuckets, Coverage::Partial)
            }
            _ => Coverage::Partial(why),
        }
    }
}
