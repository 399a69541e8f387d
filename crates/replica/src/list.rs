//! Lists the keys of a bucket in one partition, and the buckets of all partitions.

use std::{collections::BTreeSet, ops::ControlFlow, time::Duration};

use bytes::Bytes;
use dynkv_proto::{KEY_BYTES_MAX, ListBucketsReply, ListedKey};
use dynkv_ring::PartitionId;
use dynkv_store::{Space, StorageError};
use tokio::{task::yield_now, time::Instant};

use crate::{
    record::{Record, bucket_prefix, parse_record_key},
    store::Replica,
};

/// Records read in one piece of a search for bucket names. Each may cost a seek, some ten
/// microseconds. Other requests run between the pieces.
const SEARCH_PIECE_RECORDS: usize = 128;

/// A page of bucket names takes no further piece after so many pieces, names or this time.
const SEARCH_PIECES_MAX: usize = 128;
const SEARCH_NAMES_MAX: usize = 128;
const SEARCH_TIME_MAX: Duration = Duration::from_millis(50);

/// Bytes of records read for one page. The store reads values together with their keys, and other
/// requests wait meanwhile.
pub const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// A page of a bucket's keys in one partition.
pub struct Page {
    /// The keys, in order.
    pub keys: Vec<ListedKey>,
    /// Whether further keys may follow.
    pub more: bool,
}

impl Replica {
    /// A page of at most `limit` keys of `bucket` that begin with `prefix` and come after `after`.
    /// It has fewer keys if their values are large. Values that expire until `now_ms` are not live.
    pub fn list(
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
    pub async fn buckets(
        &self,
        after: Option<Bytes>,
        now_ms: u64,
    ) -> Result<ListBucketsReply, StorageError> {
        let until = Instant::now() + SEARCH_TIME_MAX;
        let mut buckets = BTreeSet::new();
        let mut next = self.search_buckets(after.unwrap_or_default(), now_ms, &mut buckets)?;
        for _ in 1..SEARCH_PIECES_MAX {
            let has_room = buckets.len() < SEARCH_NAMES_MAX && Instant::now() < until;
            let Some(from) = next.take_if(|_| has_room) else { break };
            yield_now().await;
            next = self.search_buckets(from, now_ms, &mut buckets)?;
        }
        Ok(ListBucketsReply { buckets: buckets.into_iter().collect(), next: next.map(Into::into) })
    }

    /// Adds the buckets in one piece of the records. Returns where the next piece begins.
    ///
    /// The keys of a bucket are neighbours within a partition. So one live key is enough, and the
    /// next seek skips the others.
    fn search_buckets(
        &self,
        mut from: Bytes,
        now_ms: u64,
        buckets: &mut BTreeSet<String>,
    ) -> Result<Option<Bytes>, StorageError> {
        let is_full = |records, bytes| records >= SEARCH_PIECE_RECORDS || bytes >= PAGE_BYTES;
        let mut records = 0;
        let mut bytes = 0;
        while !is_full(records, bytes) {
            let mut next = Ok(None);
            self.storage.scan(Space::Records, &[], &from, &mut |stored, value| {
                records += 1;
                bytes += value.len();
                let Some((bucket, key)) = parse_record_key(&stored) else {
                    next = Err(StorageError::Damaged { reason: "the key of a record".into() });
                    return ControlFlow::Break(());
                };
                // A damaged record is that of a key, which the other replicas may have.
                let is_live = || list_entry(&key, value, now_ms).map_or(true, |entry| entry.live);
                if buckets.contains(&bucket) || is_live() {
                    buckets.insert(bucket);
                    next = Ok(Some(next_prefix(&stored[..stored.len() - key.len()])));
                } else if is_full(records, bytes) {
                    next = Ok(Some([&stored[..], &[0]].concat().into()));
                } else {
                    return ControlFlow::Continue(());
                }
                ControlFlow::Break(())
            })?;
            let Some(next) = next? else { return Ok(None) };
            from = next;
        }
        Ok(Some(from))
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
    use dynkv_store::Durability;

    use super::*;
    use crate::{
        record::{Incoming, Key},
        repair::tests::replica,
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
                dynkv_store::Purpose::NewValue,
                |stored| {
                    assert!(stored.is_ok());
                },
            )
            .expect("a store in memory");
    }

    async fn buckets(replica: &Replica) -> (Vec<String>, usize) {
        let (mut names, mut pages, mut after) = (BTreeSet::new(), 0, None);
        loop {
            let page = replica.buckets(after, 0).await.expect("a store in memory");
            names.extend(page.buckets);
            pages += 1;
            match page.next {
                Some(next) => after = Some(next.0),
                None => return (names.into_iter().collect(), pages),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn buckets_with_live_keys_are_found() {
        let replica = replica();
        assert_eq!(buckets(&replica).await, (vec![], 1));
        for number in 0..20_000 {
            store(&replica, "deleted", format!("k{number}"), None);
        }
        for number in 0..300 {
            store(&replica, "many", format!("k{number}"), Some(3));
            store(&replica, "many2", format!("k{number}"), None);
        }
        store(&replica, "many2", "z".into(), Some(3));
        store(&replica, "é", "k".into(), Some(3));
        let (names, pages) = buckets(&replica).await;
        assert_eq!(names, ["many", "many2", "é"]);
        assert_eq!(pages, 2, "a page is bounded, but passes thousands of tombstones");
    }

    #[tokio::test(start_paused = true)]
    async fn page_has_a_limited_number_of_names() {
        let replica = replica();
        for number in 0..600 {
            store(&replica, &format!("b{number}"), "k".into(), Some(3));
        }
        let (names, pages) = buckets(&replica).await;
        assert_eq!((names.len(), pages), (600, 5));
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
