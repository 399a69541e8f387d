//! The buckets and keys that clients have used in the last minute.
//!
//! A request counts at the node that has received it from the client, also if that node refuses or
//! forwards it. The minute consists of [slices](Slice), each of which has a bounded size.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    iter, mem,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_proto::{BucketLoadReply, Frame, KeyLoadReply, Warning, WarningKind, check_bucket_name};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Metrics,
    bucket_requests::BucketRequests,
    load_slice::{Counts, KeyId, KeyUse, LARGEST_MAX, Request, Slice, add},
    unusual_keys::key_text,
};

const SLICE: Duration = Duration::from_secs(5);

/// The slices of a report about keys, including the current one.
const MINUTE: usize = 12;

/// The slices of the rates of buckets and of warnings, which must follow a change quickly.
const RECENT: usize = 3;

/// Right after a start, a few requests must not look like a high rate.
const WINDOW_MIN: Duration = Duration::from_secs(1);

/// The hottest keys in a report.
const HOTTEST_MAX: usize = 100;

/// A key with this share of the work is hot ...
const HOT_PERCENT_MIN: u64 = 25;

/// ... if the node has the work of so many small gets per second. It answers fewer without effort.
const HOT_WORK_PER_S_MIN: u64 = 200;

/// The recent requests of clients. Clones share them.
#[derive(Clone)]
pub(crate) struct Load(Arc<Mutex<Slices>>);

struct Slices {
    current: Slice,
    current_ends: Instant,
    /// The latest first.
    past: VecDeque<Slice>,
    /// Its hashes choose the samples. The node's random numbers would change every simulation.
    draws: u64,
    metric: BucketRequests,
}

/// A request in progress. Dropping it notes its key and its size.
pub(crate) struct Usage {
    load: Load,
    request: Request,
}

impl Usage {
    pub(crate) fn note_answer(&mut self, answer: &Frame) {
        self.request.bytes += length(answer) as u64;
        self.note_state(length(answer));
    }

    /// Notes the bytes of the key's state. A small change of a large map writes all of it.
    pub(crate) fn note_state(&mut self, bytes: usize) {
        self.request.size = self.request.size.max(bytes as u64);
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        let mut slices = self.load.0.lock();
        slices.draws += 1;
        let random = xxh3_64(&slices.draws.to_le_bytes());
        slices.current.note(&self.request, random);
    }
}

fn length(frame: &Frame) -> usize {
    frame.header.len() + frame.body.len()
}

impl Load {
    pub(crate) fn new(metrics: &Metrics) -> Load {
        Load(Arc::new(Mutex::new(Slices {
            current: Slice::default(),
            current_ends: Instant::now() + SLICE,
            past: VecDeque::new(),
            draws: 0,
            metric: BucketRequests::new(metrics.bucket_requests.clone()),
        })))
    }

    /// Counts the request in `frame`, unless it is forwarded. `None` if its bucket cannot exist.
    pub(crate) fn begin(
        &self,
        (bucket, key): (&str, Option<&Bytes>),
        frame: &Frame,
        is_write: bool,
        is_forwarded: bool,
    ) -> Option<Usage> {
        let mut counts = [0; 2];
        counts[usize::from(is_write)] = u64::from(!is_forwarded);
        let slice = &mut self.slices().current;
        add(&mut slice.counts, counts);
        // The names in the table have passed the check, which takes longer than the search.
        if slice.buckets.get(bucket).is_none() {
            check_bucket_name(bucket).ok()?;
        }
        let (bucket, key) = (slice.count(bucket, counts), key.cloned().unwrap_or_default());
        let bytes = length(frame) as u64;
        let request = Request { bucket, key, is_write, is_forwarded, bytes, size: bytes };
        Some(Usage { load: self.clone(), request })
    }

    /// Brings the metric of the buckets up to date.
    pub(crate) fn publish(&self) {
        let Slices { current, metric, .. } = &mut *self.slices();
        metric.publish(current);
    }

    /// The recent requests of each bucket.
    pub(crate) fn of_buckets(&self) -> BucketLoadReply {
        let (slices, mut reply) = (self.slices(), BucketLoadReply::default());
        let mut sums: BTreeMap<&str, Counts> = BTreeMap::new();
        for slice in slices.latest(RECENT) {
            reply.other += slice.counts[0] + slice.counts[1];
            reply.missed_max += slice.buckets.missed_max();
            for bucket in slice.buckets.values().filter(|bucket| bucket.counts != [0; 2]) {
                add(sums.entry(&bucket.name).or_default(), bucket.counts);
            }
        }
        for (name, [reads, writes]) in sums {
            let mut row = dynkv_proto::BucketRequests::default();
            (row.bucket, row.reads, row.writes) = (name.into(), reads, writes);
            reply.buckets.push(row);
            reply.other -= reads + writes;
        }
        reply.window_ms = slices.window_ms(RECENT);
        reply
    }

    /// The hottest and the largest keys of `buckets`, or of all buckets if the set is empty.
    pub(crate) fn of_keys(&self, buckets: &BTreeSet<String>) -> KeyLoadReply {
        let (slices, mut reply) = (self.slices(), KeyLoadReply::default());
        let is_wanted = |bucket: &str| buckets.is_empty() || buckets.contains(bucket);
        let mut sums: BTreeMap<&KeyId, KeyUse> = BTreeMap::new();
        for slice in slices.latest(MINUTE) {
            let mut keys: Vec<&KeyUse> = slice.keys.values().chain(&slice.largest.0).collect();
            if buckets.is_empty() {
                reply.requests += slice.counts[0] + slice.counts[1];
                reply.work += slice.work;
            }
            for bucket in slice.buckets.values().filter(|it| buckets.contains(&*it.name)) {
                reply.requests += bucket.counts[0] + bucket.counts[1];
                reply.work += bucket.work;
                keys.extend(&bucket.largest.0);
            }
            for key in keys.into_iter().filter(|key| is_wanted(&key.id.1)) {
                sums.entry(&key.id).and_modify(|sum| sum.merge(key)).or_insert_with(|| key.clone());
            }
        }
        let mut keys: Vec<&KeyUse> = sums.values().collect();
        keys.sort_by_key(|key| Reverse(key.size));
        let others = keys.len().min(LARGEST_MAX);
        keys[others..].sort_by_key(|key| Reverse(key.work));
        reply.keys = keys.into_iter().take(others + HOTTEST_MAX).map(KeyUse::to_wire).collect();
        reply.window_ms = slices.window_ms(MINUTE);
        reply
    }

    /// A warning about the key that takes a large share of the time of a busy node.
    pub(crate) fn hot_key(&self) -> Option<Warning> {
        let slices = self.slices();
        let (recent, window_ms) = (|| slices.latest(RECENT), slices.window_ms(RECENT));
        let work: u64 = recent().map(|slice| slice.work).sum();
        if work * 1000 < HOT_WORK_PER_S_MIN * window_ms {
            return None;
        }
        let is_hot = |key: &KeyUse, work| key.work * 100 >= work * HOT_PERCENT_MIN;
        // A key with this share of all slices has it in one of them.
        let candidates =
            recent().flat_map(|it| it.keys.values().filter(|key| is_hot(key, it.work)));
        let sums = candidates.filter_map(|key| {
            let mut parts = recent().filter_map(|slice| slice.keys.get(&key.id));
            let mut sum = parts.next()?.clone();
            parts.for_each(|part| sum.merge(part));
            Some(sum)
        });
        let hot = sums.max_by_key(|key| key.work).filter(|key| is_hot(key, work))?;
        let (key, percent) = (key_text(&hot.id.1, &hot.start), hot.work * 100 / work);
        let rate = ((hot.counts[0] + hot.counts[1]) * 1000).div_ceil(window_ms);
        let text = format!(
            "hot key: it takes about {percent} % of the time that the node spends on clients; \
             {rate} requests per second are for {key}"
        );
        Some(Warning { kind: WarningKind::HotKey, key, text })
    }

    /// The slices, the current one of which contains the present moment.
    fn slices(&self) -> MutexGuard<'_, Slices> {
        let (mut slices, now) = (self.0.lock(), Instant::now());
        if now >= slices.current_ends {
            slices.advance(now);
        }
        slices
    }
}

impl Slices {
    #[cold]
    fn advance(&mut self, now: Instant) {
        self.metric.publish(&mut self.current);
        let ended = 1 + (now - self.current_ends).as_secs() / SLICE.as_secs();
        for _ in 0..ended.min(MINUTE as u64) {
            self.past.push_front(mem::take(&mut self.current));
        }
        self.past.truncate(MINUTE - 1);
        self.current_ends += Duration::from_secs(ended * SLICE.as_secs());
    }

    fn latest(&self, count: usize) -> impl Iterator<Item = &Slice> {
        iter::once(&self.current).chain(&self.past).take(count)
    }

    /// The time that the latest slices cover.
    fn window_ms(&self, count: usize) -> u64 {
        let whole = SLICE * self.latest(count).count() as u32;
        let to_come = self.current_ends.saturating_duration_since(Instant::now());
        whole.saturating_sub(to_come).max(WINDOW_MIN).as_millis() as u64
    }
}
