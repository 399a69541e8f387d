//! Keeps up to date how many bytes the buckets with a quota hold in the whole cluster.
//!
//! Writes never wait for this. A node counts its own partitions with each write, and asks other
//! replicas about the rest from time to time. Scaling its own share would need no messages, but a
//! few large values would then fill the quota on their replicas long before the bucket is full.
//!
//! A partition about which no replica answers counts as empty, so a fault refuses no write.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{BucketSizes, BucketSizesReply, Frame};
use dynkv_ring::{Founding, NodeId, PartitionId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::{
    core::Core,
    space::sizes::{now_ms, whole},
};

/// How often expired values are taken off, and how often other nodes are asked at most.
const PERIOD: Duration = Duration::from_secs(1);

/// The pause between two surveys for each member, so that a node answers about ten times a second.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(100);

const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The result of asking other nodes.
#[derive(Default)]
struct Survey {
    /// The partitions about which they were not asked.
    own: BTreeSet<u32>,
    /// The bytes of each bucket in the other partitions.
    elsewhere: BTreeMap<String, u64>,
}

/// Runs until the node stops.
pub(crate) async fn follow_quotas(core: Arc<Core>) {
    let latest = Mutex::new(Survey::default());
    let update = || {
        let (view, survey) = (core.cluster.view(), latest.lock());
        let elsewhere = |bucket: &str| survey.elsewhere.get(bucket).copied().unwrap_or(0);
        let quotas = view.buckets.quotas().map(|(name, quota)| (name, elsewhere(name), quota));
        let quotas: Vec<_> = quotas.collect();
        core.replica.records.sizes.set_quotas(&quotas, &survey.own, now_ms(&core));
    };
    // Apart from the surveys, so that a silent node delays no change of a quota.
    let updates = async {
        let mut changes = core.cluster.subscribe();
        loop {
            update();
            match with_quota(&core).is_empty() {
                true => changes.changed().await,
                false => drop(timeout(PERIOD, changes.changed()).await),
            }
        }
    };
    let surveys = async {
        let mut changes = core.cluster.subscribe();
        loop {
            let buckets = with_quota(&core);
            if buckets.is_empty() {
                *latest.lock() = Survey::default();
                changes.changed().await;
                continue;
            }
            let found = survey(&core, buckets).await;
            *latest.lock() = found;
            update();
            let members = core.cluster.view().membership.members().len() as u32;
            sleep(PERIOD.max(PAUSE_PER_MEMBER * members)).await;
        }
    };
    tokio::join!(biased; updates, surveys);
}

fn with_quota(core: &Core) -> Vec<String> {
    core.cluster.view().buckets.quotas().map(|(bucket, _)| bucket.to_owned()).collect()
}

/// Asks one replica of each partition that this node has not counted, and the next one if needed.
async fn survey(core: &Core, buckets: Vec<String>) -> Survey {
    let own = whole(core, core.replica.records.sizes.counted());
    let all = core.cluster.view().membership.partitions().ids().map(|partition| partition.0);
    let mut open: BTreeSet<u32> = all.filter(|partition| !own.contains(partition)).collect();
    let mut elsewhere = BTreeMap::<String, u64>::new();
    for turn in 0..Founding::MAX_REPLICAS {
        let mut shares = BTreeMap::<NodeId, Vec<u32>>::new();
        for &partition in &open {
            let home = core
                .partitions
                .members(PartitionId(partition))
                .homes
                .get(usize::from(turn))
                .copied();
            let can_answer = |it: &NodeId| *it != core.cluster.me.id && core.peers.is_up(*it);
            if let Some(home) = home.filter(can_answer) {
                shares.entry(home).or_default().push(partition);
            }
        }
        let questions = shares.iter().map(|(node, share)| {
            let request = BucketSizes::new(share.iter().copied().collect(), buckets.clone());
            let frame = Frame::new(&request, Bytes::new());
            core.peers.request::<BucketSizesReply>(*node, Class::Background, frame, ANSWER_WITHIN)
        });
        let answers = join_all(questions.collect::<Vec<_>>()).await;
        for (share, answer) in shares.values().zip(answers) {
            let Ok((reply, _)) = answer else { continue };
            for partition in share.iter().filter(|it| reply.counted.contains(**it)) {
                open.remove(partition);
            }
            for (bucket, size) in reply.buckets {
                let bytes = elsewhere.entry(bucket).or_default();
                *bytes = bytes.saturating_add(size.bytes);
            }
        }
    }
    Survey { own, elsewhere }
}
