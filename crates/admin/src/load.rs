//! The load that clients cause: the requests of each bucket, and the hottest and largest keys.
//!
//! Each node counts the requests that it has received from clients, so a sum has each request once.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_client::Client;
use dynkv_client::proto::{BucketLoadReply, FailureCode, KeyLoadReply, check_bucket_name};
use futures_util::FutureExt;
use serde::Serialize;

use crate::error::AdminError;
use crate::nodes::{NodeAnswer, answer_time, ask_each, member_ids};

/// How long [`buckets`] waits for a node.
const BUCKETS_WITHIN: Duration = Duration::from_millis(700);

/// The usual length of each list of [`keys`].
pub const KEYS_DEFAULT: usize = 10;

/// The greatest length of each list of [`keys`].
pub const KEYS_MAX: usize = 32;

/// Asks all members for the requests of each bucket in the last 10 to 15 seconds. It takes less
/// than a second: a node that has not answered by then is left out.
pub async fn buckets(client: &Client) -> BucketsLoad {
    let (nodes, limit) = (member_ids(&client.view()), answer_time(client).min(BUCKETS_WITHIN));
    let ask = |node| client.bucket_load(node, limit).boxed();
    BucketsLoad::of(&ask_each(client, &nodes, ask).await)
}

/// Asks all members for the `limit` hottest and the `limit` largest keys of the last minute.
///
/// The keys are those of `buckets`. Without any, they are those of all buckets that the client may
/// read.
///
/// # Errors
/// [`AdminError::Invalid`] for a wrong name or limit. [`AdminError::Request`] if the client may not
/// read one of the buckets, or if no node answers.
pub async fn keys(
    client: &Client,
    buckets: &[String],
    limit: usize,
) -> Result<KeysLoad, AdminError> {
    for bucket in buckets {
        check_bucket_name(bucket).map_err(|error| AdminError::Invalid(error.to_string()))?;
    }
    if !(1..=KEYS_MAX).contains(&limit) {
        let text = format!("the limit is {limit}: ask for 1 to {KEYS_MAX} keys");
        return Err(AdminError::Invalid(text));
    }
    let ask = |node| client.key_load(node, buckets.to_vec(), answer_time(client)).boxed();
    let rows = ask_each(client, &member_ids(&client.view()), ask).await;
    if rows.iter().all(|row| row.answer.is_err()) {
        // A refusal says more than the silence of a node that is down.
        let errors = rows.iter().filter_map(|row| row.answer.as_ref().err());
        let error = errors.min_by_key(|error| error.code() != Some(FailureCode::Forbidden));
        if let Some(error) = error {
            return Err(AdminError::of("the load of keys")(error.clone()));
        }
    }
    Ok(KeysLoad::of(&rows, limit))
}

/// The requests of all buckets.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct BucketsLoad {
    /// The buckets with requests, sorted by name.
    pub buckets: Vec<BucketRate>,
    /// The requests of further buckets, and those with an invalid name of a bucket.
    pub other_requests_per_second: f64,
    /// Whether all members have answered. Otherwise the requests at the others are missing.
    pub complete: bool,
    /// Whether a node has seen more buckets than it counts exactly. The rates of buckets are then
    /// too low by a small share of all requests.
    pub estimated: bool,
    /// The members.
    pub nodes: Vec<NodeAnswer<Window>>,
}

/// The requests of one bucket.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct BucketRate {
    /// The bucket.
    pub bucket: String,
    /// Its requests.
    #[serde(flatten)]
    pub rate: Rate,
}

/// Requests of clients per second, including those that nodes have refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Rate {
    /// All requests.
    pub requests_per_second: f64,
    /// The gets and the pages of listings among them.
    pub reads_per_second: f64,
    /// The rest: puts, deletes, touches, and changes of maps and counters.
    pub writes_per_second: f64,
}

impl Rate {
    fn add(&mut self, reads: u64, writes: u64, window_ms: u64) {
        self.reads_per_second += per_second(reads, window_ms);
        self.writes_per_second += per_second(writes, window_ms);
        self.requests_per_second = self.reads_per_second + self.writes_per_second;
    }
}

/// The time that the answer of a node covers.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Window {
    /// It is shorter after the start of the node.
    pub window_ms: u64,
}

fn per_second(count: u64, window_ms: u64) -> f64 {
    count as f64 * 1000.0 / window_ms.max(1) as f64
}

impl BucketsLoad {
    /// Makes the report without asking any node.
    pub(crate) fn of(rows: &[NodeAnswer<BucketLoadReply>]) -> BucketsLoad {
        let mut report = BucketsLoad::default();
        let mut rates: BTreeMap<&str, Rate> = BTreeMap::new();
        for reply in rows.iter().flat_map(|row| &row.answer) {
            for row in &reply.buckets {
                rates.entry(&row.bucket).or_default().add(row.reads, row.writes, reply.window_ms);
            }
            report.other_requests_per_second += per_second(reply.other, reply.window_ms);
            report.estimated |= reply.missed_max > 0;
        }
        let rates = rates.into_iter();
        report.buckets =
            rates.map(|(name, rate)| BucketRate { bucket: name.into(), rate }).collect();
        report.complete = rows.iter().all(|row| row.answer.is_ok());
        let window = |reply: &BucketLoadReply| Window { window_ms: reply.window_ms };
        report.nodes = rows.iter().map(|row| row.with(window)).collect();
        report
    }

    /// The requests of one bucket, which are zero if it has had none. `None` if no node has
    /// answered.
    pub fn rate(&self, bucket: &str) -> Option<Rate> {
        let found = self.buckets.binary_search_by(|row| row.bucket.as_str().cmp(bucket));
        let is_known = self.nodes.iter().any(|row| row.answer.is_ok());
        is_known.then(|| found.map_or_else(|_| Rate::default(), |at| self.buckets[at].rate))
    }
}

/// The hottest and the largest keys of the last minute.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct KeysLoad {
    /// All requests for the buckets of the report.
    pub requests_per_second: f64,
    /// The keys with the largest share, the hottest first.
    pub hottest: Vec<KeyRate>,
    /// The keys with the greatest size, the largest first.
    pub largest: Vec<KeyRate>,
    /// Whether all members have answered. Otherwise the requests at the others are missing.
    pub complete: bool,
    /// Always true, because the rates of keys come from a sample.
    pub estimated: bool,
    /// The members.
    pub nodes: Vec<NodeAnswer<Window>>,
}

/// The requests of one key. Its rates are zero if the sample has none of them.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct KeyRate {
    /// The bucket.
    pub bucket: String,
    /// The key. JSON has `key_hex` instead if it is not UTF-8.
    #[serde(flatten, serialize_with = "crate::report::key")]
    pub key: Vec<u8>,
    /// Whether `key` is only the beginning of a long key.
    pub truncated: bool,
    /// Its requests.
    #[serde(flatten)]
    pub rate: Rate,
    /// The bytes of its requests and their answers.
    pub bytes_per_second: f64,
    /// The bytes of its largest request, answer or written state, including metadata.
    pub size_bytes: u64,
    /// Its share of the time that the nodes spend on the buckets of the report, from 0 to 1.
    pub share: f64,
}

impl KeysLoad {
    /// Makes the report without asking any node. Each list has at most `limit` keys.
    pub fn of(rows: &[NodeAnswer<KeyLoadReply>], limit: usize) -> KeysLoad {
        let replies = || rows.iter().flat_map(|row| &row.answer);
        let sum = |count: fn(&KeyLoadReply) -> u64| {
            replies().fold(0.0, |sum, reply| sum + per_second(count(reply), reply.window_ms))
        };
        let work = sum(|reply| reply.work).max(f64::MIN_POSITIVE);
        let mut sums = BTreeMap::new();
        for KeyLoadReply { keys, window_ms, .. } in replies() {
            for row in keys {
                let key =
                    sums.entry((&row.bucket, &row.key, row.hash)).or_insert_with(|| KeyRate {
                        bucket: row.bucket.clone(),
                        key: row.key.to_vec(),
                        truncated: row.hash.is_some(),
                        ..KeyRate::default()
                    });
                key.rate.add(row.reads, row.writes, *window_ms);
                key.bytes_per_second += per_second(row.bytes, *window_ms);
                key.size_bytes = key.size_bytes.max(row.size);
                key.share = (key.share + per_second(row.work, *window_ms) / work).min(1.0);
            }
        }
        let mut keys: Vec<KeyRate> = sums.into_values().collect();
        keys.sort_by(|a, b| b.share.total_cmp(&a.share));
        let hottest = keys.iter().filter(|key| key.share > 0.0).take(limit).cloned().collect();
        keys.sort_by_key(|key| std::cmp::Reverse(key.size_bytes));
        keys.truncate(limit);
        let window = |reply: &KeyLoadReply| Window { window_ms: reply.window_ms };
        KeysLoad {
            requests_per_second: sum(|reply| reply.requests),
            hottest,
            largest: keys,
            complete: rows.iter().all(|row| row.answer.is_ok()),
            estimated: true,
            nodes: rows.iter().map(|row| row.with(window)).collect(),
        }
    }
}
