//! The requests of a few seconds: counts for each bucket, a sample of the keys, the largest keys.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_proto::KeyRequests;
use xxhash_rust::xxh3::xxh3_64;

use super::heaviest::Heaviest;

/// So many buckets are counted exactly.
pub(super) const BUCKETS_MAX: usize = 512;

/// The size of the table of sampled keys.
const KEYS_MAX: usize = 256;

/// The largest keys that are kept of the whole node.
pub(super) const LARGEST_MAX: usize = 32;

/// The largest keys that are kept of each bucket, because those of the node may all be in others.
const LARGEST_OF_BUCKET_MAX: usize = 3;

/// Only so many bytes of a key are kept.
const KEY_BYTES_MAX: usize = 256;

/// The first requests of a slice are all samples. After each further so many, the samples become
/// rarer, ...
const SAMPLE_STEP: u64 = 64;

/// ... until one of so many small gets is a sample.
const SAMPLE_EVERY_MAX: u64 = 32;

/// So many bytes take about as much time as a whole small request.
const BYTES_PER_WORK: u64 = 16 * 1024;

/// A write takes about so many times as long as a read.
const WRITE_FACTOR: u64 = 2;

/// Numbers of reads and of writes, in this order.
pub(super) type Counts = [u64; 2];

/// One request of a client.
pub(super) struct Request {
    pub(super) bucket: Arc<str>,
    /// Empty for a listing.
    pub(super) key: Bytes,
    pub(super) is_write: bool,
    /// Whether it comes from another node, which has counted it.
    pub(super) is_forwarded: bool,
    /// The bytes of the request and its answer.
    pub(super) bytes: u64,
    /// The bytes of the request, of the answer or of the written state, whichever is largest.
    pub(super) size: u64,
}

impl Request {
    /// Its estimated time, in multiples of the time for a small get. The measured time of a request
    /// would mostly be its wait for other requests and nodes.
    fn work(&self) -> u64 {
        (1 + self.size / BYTES_PER_WORK) * if self.is_write { WRITE_FACTOR } else { 1 }
    }
}

/// The hash of a key, and its bucket.
pub(super) type KeyId = (u64, Arc<str>);

/// The estimated requests of one key.
#[derive(Clone)]
pub(super) struct KeyUse {
    pub(super) id: KeyId,
    /// A copy, because the key of a request may share its memory with a large value.
    pub(super) start: Box<[u8]>,
    is_cut: bool,
    pub(super) counts: Counts,
    bytes: u64,
    pub(super) work: u64,
    pub(super) size: u64,
}

impl KeyUse {
    /// The key of a request, without counts.
    fn new(request: &Request, hash: u64) -> KeyUse {
        let key = &request.key[..];
        let end = match str::from_utf8(key) {
            // Text stays text.
            Ok(text) => (0..=KEY_BYTES_MAX).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0),
            Err(_) => key.len().min(KEY_BYTES_MAX),
        };
        KeyUse {
            id: (hash, request.bucket.clone()),
            start: key[..end].into(),
            is_cut: end < key.len(),
            counts: [0; 2],
            bytes: 0,
            work: 0,
            size: request.size,
        }
    }

    /// Adds the requests of the same key in another slice.
    pub(super) fn merge(&mut self, other: &KeyUse) {
        add(&mut self.counts, other.counts);
        self.bytes += other.bytes;
        self.work += other.work;
        self.size = self.size.max(other.size);
    }

    pub(super) fn to_wire(&self) -> KeyRequests {
        let mut wire = KeyRequests::default();
        (wire.bucket, wire.key) = (self.id.1.to_string(), self.start.to_vec().into());
        wire.hash = self.is_cut.then_some(self.id.0);
        [wire.reads, wire.writes] = self.counts;
        (wire.bytes, wire.work, wire.size) = (self.bytes, self.work, self.size);
        wire
    }
}

pub(super) fn add(sum: &mut Counts, [reads, writes]: Counts) {
    *sum = [sum[0] + reads, sum[1] + writes];
}

/// The `MAX` largest keys, the largest first. They have no counts.
#[derive(Default)]
pub(super) struct Largest<const MAX: usize>(pub(super) Vec<KeyUse>);

impl<const MAX: usize> Largest<MAX> {
    fn note(&mut self, request: &Request) {
        let keys = &mut self.0;
        if request.key.is_empty() || keys.get(MAX - 1).is_some_and(|it| it.size >= request.size) {
            return;
        }
        let hash = xxh3_64(&request.key);
        let key = match keys.iter().position(|it| it.id.0 == hash && it.id.1 == request.bucket) {
            Some(at) if keys[at].size >= request.size => return,
            Some(at) => KeyUse { size: request.size, ..keys.remove(at) },
            None => KeyUse::new(request, hash),
        };
        keys.truncate(MAX - 1);
        keys.insert(keys.partition_point(|it| it.size >= key.size), key);
    }
}

/// The requests of one bucket.
pub(super) struct BucketUse {
    pub(super) name: Arc<str>,
    pub(super) counts: Counts,
    /// The part of `counts` that the metrics have.
    pub(super) published: Counts,
    /// The work of its samples.
    pub(super) work: u64,
    pub(super) largest: Largest<LARGEST_OF_BUCKET_MAX>,
}

impl BucketUse {
    fn entry(name: Arc<str>) -> (Arc<str>, BucketUse) {
        let (counts, published, largest) = ([0; 2], [0; 2], Largest::default());
        (name.clone(), BucketUse { name, counts, published, work: 0, largest })
    }
}

/// The requests of one slice of time.
#[derive(Default)]
pub(super) struct Slice {
    /// All requests, also those of buckets that are not in the table.
    pub(super) counts: Counts,
    /// The part of `counts` that the metrics have.
    pub(super) published: Counts,
    /// The work of all samples.
    pub(super) work: u64,
    pub(super) buckets: Heaviest<Arc<str>, BucketUse, BUCKETS_MAX>,
    pub(super) keys: Heaviest<KeyId, KeyUse, KEYS_MAX>,
    pub(super) largest: Largest<LARGEST_MAX>,
}

impl Slice {
    /// Counts a request for a bucket. Returns the name, shared with the table.
    pub(super) fn count(&mut self, bucket: &str, counts: Counts) -> Arc<str> {
        let new = || BucketUse::entry(bucket.into());
        self.buckets.add(bucket, counts[0] + counts[1], new, |entry| {
            add(&mut entry.counts, counts);
            entry.name.clone()
        })
    }

    /// Notes the size of a request that has ended. `random` decides whether it is a sample.
    pub(super) fn note(&mut self, request: &Request, random: u64) {
        let every = ((self.counts[0] + self.counts[1]) / SAMPLE_STEP).clamp(1, SAMPLE_EVERY_MAX);
        // The number of requests that a sample stands for. Costly requests are samples more often.
        let stands_for = every.div_ceil(request.work());
        let is_sample = !request.is_forwarded && random.is_multiple_of(stands_for);
        let work = if is_sample { stands_for * request.work() } else { 0 };
        self.work += work;
        self.largest.note(request);
        let new = || BucketUse::entry(request.bucket.clone());
        self.buckets.add(&*request.bucket, 0, new, |entry| {
            entry.work += work;
            entry.largest.note(request);
        });
        if is_sample && !request.key.is_empty() {
            let id = (xxh3_64(&request.key), request.bucket.clone());
            let new = || (id.clone(), KeyUse::new(request, id.0));
            self.keys.add(&id, work, new, |key| {
                key.counts[usize::from(request.is_write)] += stands_for;
                key.bytes += stands_for * request.bytes;
                key.work += work;
                key.size = key.size.max(request.size);
            });
        }
    }
}
