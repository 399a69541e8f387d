//! Shows operators which records this node stores in a partition.

use std::ops::ControlFlow;

use bytes::Bytes;
use dynkv_proto::{
    Failure, FailureCode, InspectPartition, InspectPartitionReply, KEY_BYTES_MAX, StoredKey,
    check_bucket_name,
};
use dynkv_replica::{
    list::PAGE_BYTES,
    record::{Record, bucket_prefix, parse_record_key, partition_prefix},
};
use dynkv_ring::PartitionId;
use dynkv_store::Space;

use crate::core::Core;

/// With the longest keys, a page stays far below the longest header.
const PAGE_KEYS_MAX: usize = 256;

/// Answers with the next records. Changes nothing, and asks no other node.
pub(super) fn page(
    core: &Core,
    request: &InspectPartition,
) -> Result<InspectPartitionReply, Failure> {
    let view = core.cluster.view();
    core.cluster.serving(&view)?;
    let is_key = |it: &StoredKey| {
        check_bucket_name(&it.bucket).is_ok() && it.key.len() <= KEY_BYTES_MAX as usize
    };
    if request.partition >= view.membership.partitions().get() || !request.after.iter().all(is_key)
    {
        return Err(Failure::not_done(FailureCode::Invalid, "there is no such partition or key"));
    }
    let partition = PartitionId(request.partition);
    let from = match &request.after {
        // The zero byte leaves out that record itself.
        Some(last) => [&bucket_prefix(partition, &last.bucket)[..], &last.key[..], &[0]].concat(),
        None => Vec::new(),
    };
    let mut reply = InspectPartitionReply::default();
    let mut bytes = 0;
    let mut add = |stored: Bytes, value: Bytes| {
        let Some((bucket, key)) = parse_record_key(&stored) else {
            return ControlFlow::Continue(());
        };
        bytes += value.len();
        let mut entry = StoredKey::default();
        entry.bucket = bucket;
        // Copied, so that the page does not keep whole blocks of the store in memory.
        entry.key = Bytes::copy_from_slice(&key).into();
        entry.digest = Record::decode(value).and_then(|record| record.digest()).ok();
        reply.keys.push(entry);
        if reply.keys.len() < PAGE_KEYS_MAX && bytes < PAGE_BYTES {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    let prefix = partition_prefix(partition);
    core.replica.storage.scan(Space::Records, &prefix, &from, &mut add).map_err(|error| {
        Failure::not_done(FailureCode::Storage, format!("node {}: {error}", core.cluster.me.id))
    })?;
    Ok(reply)
}
