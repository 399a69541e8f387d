//! Exports: their first line, and what all their sources share.

pub(crate) mod backup;
pub(crate) mod cluster;
mod lines;
pub(crate) mod offline;
mod writer;

use std::time::{SystemTime, UNIX_EPOCH};

use dynkv_client::proto::{Actor, Buckets, DEFAULT_QUORUM_MIN, Lives, MapLife};
use dynkv_client::vclock::CausalContext;
use dynkv_http::json;
use serde_json::{Value, json};

use crate::format;
use crate::properties::unchosen_names;

/// Lines are written in pieces of about this size.
const PIECE_BYTES: usize = 256 * 1024;

/// The keys to export; by default all.
#[derive(Debug, Default)]
pub struct Selection {
    /// The names of the buckets; empty for all.
    pub buckets: Vec<String>,
    /// Only this key of each bucket.
    pub key: Option<String>,
    /// Only the keys that begin with this text.
    pub prefix: Option<String>,
}

impl Selection {
    fn has(&self, bucket: &str, key: &[u8]) -> bool {
        (self.buckets.is_empty() || self.buckets.iter().any(|it| it == bucket))
            && self.key.as_ref().is_none_or(|it| key == it.as_bytes())
            && self.prefix.as_ref().is_none_or(|it| key.starts_with(it.as_bytes()))
    }
}

/// The properties of a bucket, without the quorums that should follow the importing cluster.
fn properties(buckets: &Buckets, bucket: &str) -> Value {
    let set = buckets.get(bucket);
    let mut chosen = buckets.chosen_quorums(bucket);
    // A cluster with fewer replicas has lower defaults, which these parts could exceed.
    if set.pr > DEFAULT_QUORUM_MIN {
        chosen.r = Some(set.r);
    }
    if set.pw.max(chosen.dw.unwrap_or(0)) > DEFAULT_QUORUM_MIN {
        chosen.w = Some(set.w);
    }
    let mut properties = json::bucket(bucket, set);
    if let Some(members) = properties.as_object_mut() {
        members.retain(|name, _| !unchosen_names(&chosen).contains(&name.as_str()));
        // An import that names all quorums could not choose `r=2`, `w=2` or `dw=1`.
        members.retain(|name, value| !matches!(name.as_str(), "pr" | "pw") || *value != 0);
    }
    properties
}

/// The first line, with the members of `source` and the `chosen` buckets, or all.
fn header(source: Value, buckets: &Buckets, chosen: &[String]) -> Value {
    let is_chosen = |name: &str| chosen.is_empty() || chosen.iter().any(|chosen| chosen == name);
    let wanted = buckets.iter().filter(|(name, _)| is_chosen(name));
    let mut rest = json!({
        "time_ms": now_ms(),
        "buckets": wanted.map(|(name, _)| properties(buckets, name)).collect::<Vec<_>>(),
    });
    let mut format = format::OF_VALUES;
    for (name, ttl_ms) in buckets.ttls_ms().filter(|(name, _)| is_chosen(name)) {
        (format, rest["ttls_ms"][name]) = (format::OF_DATA, ttl_ms.into());
    }
    let delete_wins: Vec<&str> = buckets.with_delete_wins().filter(|it| is_chosen(it)).collect();
    if !delete_wins.is_empty() {
        (format, rest["delete_wins"]) = (format::OF_COUNTERS, delete_wins.into());
    }
    for (name, bytes) in buckets.quotas().filter(|(name, _)| is_chosen(name)) {
        (format, rest["quotas_bytes"][name]) = (format::OF_COUNTERS, bytes.into());
    }
    for (name, quorum) in buckets.quorums().filter(|(name, _)| !name.is_empty() && is_chosen(name))
    {
        (format, rest["quorums"][name]) = (format::OF_QUORUMS, quorum.name().into());
    }
    let one_life: Vec<&str> = buckets.with_one_life().filter(|it| is_chosen(it)).collect();
    if !one_life.is_empty() {
        (format, rest["one_life"]) = (format::OF_ONE_LIFE, one_life.into());
    }
    let local: Vec<&str> = buckets.with_local_decisions().filter(|it| is_chosen(it)).collect();
    if !local.is_empty() {
        format = format::LATEST;
        rest["local_decisions"] = local.into();
    }
    json::merged(json::merged(json!({"dynkv_export": format}), source), rest)
}

/// Whether the key with this context has a life that an import must ask for.
fn has_own_life(context: &CausalContext<Actor>, is_map: bool, bucket_has_one_life: bool) -> bool {
    if is_map {
        MapLife::of(context).is_open() && !bucket_has_one_life
    } else {
        let lives = Lives::of(context);
        lives.is_optional && lives.begun > 0
    }
}

/// Raises the format in the first line to at least `format`, and returns it.
fn raise_format(header: &mut Value, format: u32) -> u64 {
    let raised = header["dynkv_export"].as_u64().unwrap_or(0).max(format.into());
    header["dynkv_export"] = raised.into();
    raised
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
