//! The one meaning that the port gives to all siblings of a key.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use dynkv_client::Sibling;
use dynkv_client::proto::{Field, PutId};

use crate::operation::{Data, NEVER, Value};

/// The metadata in which a put that depends on its read keeps its [`Descent`].
pub(crate) const RANK: &str = "redis-rank";

/// The put id of each value of the port begins with these bytes.
const STAMP: &[u8] = b"redis";

pub(crate) fn new_put_id() -> PutId {
    let mut bytes: [u8; 16] = rand::random();
    bytes[..STAMP.len()].copy_from_slice(STAMP);
    PutId(u128::from_be_bytes(bytes))
}

pub(crate) fn is_from_port(sibling: &Sibling) -> bool {
    sibling.put_id.0.to_be_bytes().starts_with(STAMP)
}

/// The place of a value among its siblings. The greatest one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Descent {
    /// The timestamp of the plain put from which the value descends. For a value that has found the
    /// key absent, it is the latest timestamp that the key had.
    pub(crate) rank: u64,
    /// It grows with each change of the value since then, and is at least the ballot of a decided
    /// one. So neither an `EXPIRE` nor the write of a lost ballot brings an older value back.
    pub(crate) step: u64,
}

impl Descent {
    /// Other clients can write metadata, too, so it never raises a rank.
    fn of(value: &Sibling) -> Descent {
        let text = value.meta.get(RANK).map_or("", String::as_str);
        let (rank, step) = text.split_once('.').unwrap_or((text, ""));
        let rank = value.time.as_u64().min(rank.parse().unwrap_or(u64::MAX));
        Descent { rank, step: step.parse().unwrap_or(0) }
    }
}

impl fmt::Display for Descent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.rank, self.step)
    }
}

/// A key as it was read. Times are milliseconds since 1970, by the clocks of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Found {
    pub(crate) data: Data,
    pub(crate) expires_ms: u64,
    pub(crate) now_ms: u64,
    pub(crate) descent: Descent,
    /// The sum of the put ids. It differs after a write of the same data, too.
    pub(crate) writes: u128,
    /// When the last of the values expires that have lost against this one.
    pub(crate) losers_end_ms: Option<u64>,
    /// Whether the key has elements of a map. A cut can leave them beside a value.
    pub(crate) has_elements: bool,
    /// Whether concurrent changes have left elements with different expiries.
    pub(crate) is_uneven: bool,
    /// Whether the key is a map with one life, whatever its bucket says now.
    pub(crate) has_one_life: bool,
    /// Whether the lifetime of the map counts as one that a client has set.
    pub(crate) has_own_lifetime: bool,
    /// Whether a sibling may come from a native client, which expects to read it again.
    pub(crate) is_shared: bool,
}

impl Found {
    /// `now_ms` is used unless the read has told the time.
    pub(crate) fn of(siblings: &[Sibling], now_ms: impl FnOnce() -> u64) -> Found {
        let told = siblings.iter().find_map(|it| Some(it.expires_ms? - it.ttl?.as_millis() as u64));
        let mut found = Found::absent(told.unwrap_or_else(now_ms));
        let elements = || siblings.iter().filter_map(|it| it.element.as_ref());
        let values = || siblings.iter().filter(|it| it.element.is_none());
        let end = |it: &Sibling| it.expires_ms.unwrap_or(NEVER);
        found.writes = siblings.iter().map(|it| it.put_id.0).fold(0, u128::wrapping_add);
        found.has_elements = elements().next().is_some();
        if let Some(winner) = values().max_by_key(|it| (Descent::of(it), it.time, it.put_id)) {
            let meta = winner.meta.iter().filter(|(name, _)| *name != RANK);
            found.data = Data::Value(Value {
                bytes: winner.value.clone(),
                content_type: winner.content_type.clone(),
                meta: meta.map(|(name, text)| (name.clone(), text.clone())).collect(),
            });
            found.expires_ms = end(winner);
            found.descent = Descent::of(winner);
            found.losers_end_ms = values().filter(|it| it.put_id != winner.put_id).map(end).max();
        } else if found.has_elements {
            let fields = Field::collect(elements()).into_iter();
            let fields = fields.map(|(name, field)| (name.into(), shown(&field)));
            found.data = Data::Map(BTreeMap::from_iter(fields));
            found.expires_ms =
                siblings.iter().filter_map(|it| it.expires_ms).max().unwrap_or(NEVER);
            found.is_uneven = siblings.iter().any(|it| end(it) != found.expires_ms);
        }
        found
    }

    pub(crate) fn absent(now_ms: u64) -> Found {
        Found { expires_ms: NEVER, now_ms, ..Found::default() }
    }

    /// Whether one write can and should let the whole key end at `expires_ms`.
    pub(crate) fn is_untidy(&self, expires_ms: u64) -> bool {
        let has_late_loser = self.losers_end_ms > Some(expires_ms) && !self.has_elements;
        !self.is_shared && (self.is_uneven || has_late_loser)
    }
}

fn shown(field: &Field) -> Bytes {
    match field.increments.and_then(|_| field.sum()) {
        Some(sum) => sum.to_string().into(),
        None => field.value().cloned().unwrap_or_default(),
    }
}
