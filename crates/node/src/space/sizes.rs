//! Reports the sizes of the buckets on this node: to clients, to other nodes, and as metrics.

use std::{cmp::Reverse, collections::BTreeSet};

use dynkv_proto::{BucketSize, BucketSizes, BucketSizesReply, Failure};

use crate::{
    core::Core,
    metrics::{BUCKET_LABELS_MAX, BucketLabel},
    space::count::uncounted,
};

/// Limit for the buckets in a reply, which then has at most 1 MiB.
const BUCKETS_MAX: usize = 10_000;

/// The time by which values count as expired.
pub(super) fn now_ms(core: &Core) -> u64 {
    core.now().map_or_else(|| core.env.wall_ms(), |now| now.earliest_ms)
}

/// Those of the `counted` partitions of which this node is a replica, so that it has all keys.
pub(super) fn whole(core: &Core, mut counted: BTreeSet<u32>) -> BTreeSet<u32> {
    counted.retain(|partition| !core.partitions.lacks_data(*partition));
    counted
}

/// Answers a caller that may read the buckets of the request.
pub(crate) fn bucket_sizes(
    core: &Core,
    request: &BucketSizes,
) -> Result<BucketSizesReply, Failure> {
    core.cluster.serving(&core.cluster.view())?;
    let sizes = &core.replica.records.sizes;
    let whole = whole(core, sizes.counted());
    let wanted: BTreeSet<&[u8]> = request.buckets.iter().map(String::as_bytes).collect();
    let (counted, mut buckets, rest) = sizes.sum(
        &|partition| request.partitions.contains(partition) && whole.contains(&partition),
        &wanted,
        now_ms(core),
    );
    let mut reply = BucketSizesReply::default();
    reply.counted = counted.intersection(&whole).copied().collect();
    reply.omits_buckets = !keep_largest(&mut buckets, BUCKETS_MAX).is_empty() || rest.is_some();
    reply.buckets = buckets;
    let hints = core.replica.hints.totals();
    reply.behind = hints.iter().filter(|(_, it)| it.hints > 0).map(|(node, _)| *node).collect();
    Ok(reply)
}

/// Leaves the `max` buckets with the most bytes, and returns the others.
fn keep_largest(buckets: &mut Vec<(String, BucketSize)>, max: usize) -> Vec<(String, BucketSize)> {
    buckets.sort_by_key(|(_, size)| Reverse(size.bytes));
    buckets.split_off(max.min(buckets.len()))
}

/// Sets the metrics of sizes and quotas, before they are read.
pub(crate) fn set_size_metrics(core: &Core) {
    let (metrics, sizes) = (&core.metrics, &core.replica.records.sizes);
    let gauge = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    metrics.partitions_uncounted.set(uncounted(core).len() as i64);
    let whole = whole(core, sizes.counted());
    let (_, mut buckets, mut rest) =
        sizes.sum(&|it| whole.contains(&it), &BTreeSet::new(), now_ms(core));
    for (_, size) in keep_largest(&mut buckets, BUCKET_LABELS_MAX) {
        rest.get_or_insert_default().add(&size);
    }
    let named = buckets.into_iter().map(|(bucket, size)| (BucketLabel::of(&bucket), size));
    let of_sizes = [
        &metrics.bucket_keys,
        &metrics.bucket_bytes,
        &metrics.bucket_tombstones,
        &metrics.bucket_expired_bytes,
    ];
    let of_quotas = [&metrics.bucket_quota_used_bytes, &metrics.bucket_quota_bytes];
    of_sizes.iter().chain(&of_quotas).for_each(|family| family.clear());
    for (label, size) in named.chain(rest.map(|size| (BucketLabel::others(), size))) {
        let numbers = [size.keys, size.bytes, size.tombstones, size.expired_bytes];
        for (family, number) in of_sizes.iter().zip(numbers) {
            family.get_or_create(&label).set(gauge(number));
        }
    }
    let mut quotas = sizes.quotas();
    quotas.sort_by_key(|(_, used, quota)| Reverse(u128::from(*used) * 1000 / u128::from(*quota)));
    for (bucket, used, quota) in quotas.into_iter().take(BUCKET_LABELS_MAX) {
        for (family, number) in of_quotas.iter().zip([used, quota]) {
            family.get_or_create(&BucketLabel::of(&bucket)).set(gauge(number));
        }
    }
}
