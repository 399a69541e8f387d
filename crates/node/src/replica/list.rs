//! Lists the keys of a bucket in one partition, and the buckets of all partitions.

use std::{collections::BTreeSet, ops::ControlFlow};

use bytes::Bytes;
use dynkv_proto::{KEY_BYTES_MAX, ListBucketsReply, ListedKey};
use dynkv_ring::PartitionId;

use crate::{
    replica::{
        record::{Record, bucket_prefix, parse_record_key},
        store::Replica,
    },
    support::storage::{Space, StorageError},
};

/// Records read for one page of bucket names. Each costs a seek, some ten microseconds.
const BUCKET_SEEKS: usize = 128;

/// Bytes of records read for one page. The store reads values together with their keys, and other
/// requests wait meanwhile.
pub(crate) const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// A page of a bucket's keys in one partition.
pub(crate) struct Page {
    pub(crate) keys: Vec<ListedKey>,
    pub(crate) more: bool,
}

impl Replica {
    /// A page of at most `limit` keys of `bucket` that begin with `prefix` and come after `after`.
    /// It has fewer keys if their values are large. Values that expire until `now_ms` are not live.
    pub(crate) fn list(
        &self,
        partition: PartitionId,
        bucket: &str,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        now_ms: u64,
    ) -> Result<Page, StorageError> {
        let head = bucket_prefix(partition, bucket);
        let whole = |tail: &[u8]| [&head[..], bound(tail)].concat();
        let (prefix, from) = (whole(prefix), after.map(whole).unwrap_or_default());
        let mut page = Page { keys: Vec::new(), more: false };
        let (mut failed, mut bytes) = (None, 0);
        self.storage.scan(Space::Records, &prefix, &from, &mut |stored, value| {
            if stored == from {
                return ControlFlow::Continue(());
            }
            if page.keys.len() == limit || bytes >= PAGE_BYTES {
                page.more = true;
                return ControlFlow::Break(());
            }
            bytes += stored.len() + value.len();
            match list_entry(&stored.slice(head.len()..), value, now_ms) {
                Ok(entry) => page.keys.push(entry),
                Err(error) => {
                    self.damaged.note(&stored);
                    failed = Some(error);
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })?;
        match failed {
            Some(error) => Err(error),
            None => Ok(page),
        }
    }

    /// A page of the buckets that have a live key on this node, whatever the partition. `after` is
    /// [`ListBucketsReply::next`] of the previous page.
    ///
    /// The keys of a bucket are neighbours within a partition. So one live key is enough, and the
    /// next seek skips the others.
    pub(crate) fn buckets(
        &self,
        after: Option<Bytes>,
        now_ms: u64,
    ) -> Result<ListBucketsReply, StorageError> {
        let (mut buckets, mut bytes) = (BTreeSet::new(), 0);
        let mut from = after.unwrap_or_default();
        for _ in 0..BUCKET_SEEKS {
            if bytes >= PAGE_BYTES {
                break;
            }
            let mut first = None;
            self.storage.scan(Space::Records, &[], &from, &mut |stored, value| {
                first = Some((stored, value));
                ControlFlow::Break(())
            })?;
            let Some((stored, value)) = first else {
                return Ok(ListBucketsReply { buckets: buckets.into_iter().collect(), next: None });
            };
            let Some((bucket, key)) = parse_record_key(&stored) else {
                return Err(StorageError::Damaged { reason: "the key of a record".into() });
            };
            bytes += value.len();
            // A damaged record is that of a key, which the other replicas may have.
            let is_live = || list_entry(&key, value, now_ms).map_or(true, |entry| entry.live);
            from = if buckets.contains(&bucket) || is_live() {
                let after_bucket = next_prefix(&stored[..stored.len() - key.len()]);
                buckets.insert(bucket);
                after_bucket
            } else {
                [&stored[..], &[0]].concat().into()
            };
        }
        let next = Some(from.into());
        Ok(ListBucketsReply { buckets: buckets.into_iter().collect(), next })
    }
}

/// The first bytes after all that begin with `prefix`, which ends with a character of UTF-8.
fn next_prefix(prefix: &[u8]) -> Bytes {
    let mut next = prefix.to_vec();
    if let Some(last) = next.last_mut() {
        *last += 1;
    }
    next.into()
}

/// Shortens a prefix or a bound to a length that the store accepts. It compares with every key as
/// before.
pub(super) fn bound(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(KEY_BYTES_MAX as usize + 1)]
}

pub(super) fn list_entry(
    key: &Bytes,
    value: Bytes,
    now_ms: u64,
) -> Result<ListedKey, StorageError> {
    let record = Record::decode(value)?;
    let live = record.decode_state()?.visible_at(now_ms).next().is_some();
    // Copied, so that the page does not keep whole blocks of the store in memory.
    Ok(ListedKey { key: Bytes::copy_from_slice(key).into(), digest: record.digest()?, live })
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{Conflict, Marks, PutId, State, Version, value_hash};
    use dynkv_ring::PartitionCount;

    use super::*;
    use crate::{
        replica::{
            record::{Incoming, Key},
            repair::tests::replica,
        },
        support::storage::Durability,
    };

    /// Stores a key with a value of this length, or a tombstone.
    fn store(replica: &std::sync::Arc<Replica>, bucket: &str, key: String, value: Option<usize>) {
        let bytes = Bytes::from(vec![7; value.unwrap_or(0)]);
        let version = Version {
            time: Default::default(),
            put_id: PutId(1),
            tombstone: value.is_none(),
            content_type: String::new(),
            meta: Default::default(),
            hash: value_hash(&bytes),
            value: bytes,
        };
        let mut state = State::default();
        let actor = dynkv_proto::Actor(1, 1);
        state.put(actor, &Default::default(), version, Conflict::Siblings).expect("a new actor");
        let incoming = Incoming::verify(state.encode(), Marks::default()).expect("just made");
        let key = Key::new(bucket.into(), key.into(), PartitionCount::MIN);
        replica
            .submit_merge(
                &key,
                incoming,
                Conflict::Siblings,
                Durability::Memory,
                crate::support::storage::Purpose::NewValue,
                |stored| {
                    assert!(stored.is_ok());
                },
            )
            .expect("a store in memory");
    }

    fn buckets(replica: &Replica) -> (Vec<String>, usize) {
        let (mut names, mut pages, mut after) = (BTreeSet::new(), 0, None);
        loop {
            let page = replica.buckets(after, 0).expect("a store in memory");
            names.extend(page.buckets);
            pages += 1;
            match page.next {
                Some(next) => after = Some(next.0),
                None => return (names.into_iter().collect(), pages),
            }
        }
    }

    #[test]
    fn buckets_with_live_keys_are_found() {
        let replica = replica();
        assert_eq!(buckets(&replica), (vec![], 1));
        for number in 0..300 {
            store(&replica, "deleted", format!("k{number}"), None);
            store(&replica, "many", format!("k{number}"), Some(3));
        }
        store(&replica, "many2", "k".into(), Some(3));
        store(&replica, "é", "k".into(), Some(3));
        let (names, pages) = buckets(&replica);
        assert_eq!(names, ["many", "many2", "é"]);
        assert!(pages > 1, "a page is bounded");
    }

    #[test]
    fn page_of_large_values_is_short() {
        let replica = replica();
        for number in 0..20 {
            store(&replica, "b", format!("k{number}"), Some(PAGE_BYTES / 2));
        }
        let partitions = PartitionCount::MIN.ids();
        let pages = partitions.map(|partition| replica.list(partition, "b", b"", None, 1000, 0));
        let pages: Vec<Page> = pages.map(|page| page.expect("a store in memory")).collect();
        assert!(pages.iter().all(|page| page.keys.len() <= 2));
        assert!(pages.iter().any(|page| page.more));
    }
}
