//! Lists the keys of a bucket; `GET /v1/kv/BUCKET` answers with lines of JSON.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::request::Parts;
use axum::response::IntoResponse;
use bytes::Bytes;
use dynkv_client::{Error, List};
use futures_util::{Stream, StreamExt, stream};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use crate::address::Query;
use crate::gateway::Inner;
use crate::json::add_key;
use crate::kv::quorum;
use crate::problem::{Answer, Problem};

/// The keys that a node returns at once.
const PAGE_KEYS: u32 = 1000;

/// Keys are sent in pieces of about this length.
const PIECE_BYTES: usize = 16 * 1024;

/// After this time, a piece is sent with the keys that it has. Behind deleted keys it may have
/// none, and then keeps the caller from taking the gateway for silent.
const PIECE_TIME: Duration = Duration::from_millis(500);

/// The type of lines of JSON.
pub(crate) const NDJSON: HeaderValue = HeaderValue::from_static("application/x-ndjson");

/// A part of a list.
#[derive(Debug, Default)]
pub(crate) struct Piece {
    pub(crate) keys: Vec<Bytes>,
    /// The key after which the list goes on; `None` if that is not known, or a key may be missing.
    pub(crate) through: Option<Bytes>,
    /// Only in the last piece.
    pub(crate) end: Option<End>,
}

/// The end of a list.
#[derive(Debug)]
pub(crate) struct End {
    /// Whether no key is missing.
    pub(crate) is_complete: bool,
    pub(crate) keys: u64,
    /// Whether the list has ended at its limit.
    pub(crate) has_more: bool,
    pub(crate) error: Option<Problem>,
}

/// A list that is being sent.
struct Listing {
    list: List,
    /// How many keys may still be sent.
    left: u64,
    keys: u64,
    is_complete: bool,
    first_error: Option<Error>,
    is_ended: bool,
}

/// Sends `list`, which has its options already, and at most `limit` keys. Fails if not even the
/// first keys can be read.
pub(crate) async fn pieces(
    list: List,
    limit: Option<u64>,
) -> Result<impl Stream<Item = Piece> + Send + 'static, Problem> {
    let left = limit.unwrap_or(u64::MAX);
    // One partition after the other, so that `after` can continue the list.
    let list =
        list.concurrency(1).page_keys(u32::try_from(left).unwrap_or(PAGE_KEYS).min(PAGE_KEYS));
    let mut listing =
        Listing { list, left, keys: 0, is_complete: true, first_error: None, is_ended: false };
    let first = listing.next().await;
    if let (0, Some(error)) = (listing.keys, &listing.first_error) {
        return Err(error.clone().into());
    }
    Ok(stream::unfold((first, listing), |(piece, mut listing)| async {
        let piece = piece?;
        let next = listing.next().await;
        Some((piece, (next, listing)))
    }))
}

impl Listing {
    async fn next(&mut self) -> Option<Piece> {
        if self.is_ended {
            return None;
        }
        let (mut piece, mut bytes) = (Piece::default(), 0);
        let until = Instant::now() + PIECE_TIME;
        // While nothing but errors has arrived, the whole request may still fail.
        let is_due = |listing: &Listing| {
            Instant::now() >= until && (listing.keys > 0 || listing.first_error.is_none())
        };
        while bytes < PIECE_BYTES && !self.is_ended && !is_due(self) {
            match self.list.next().await {
                Some(Ok(page)) => {
                    self.is_complete &= page.complete;
                    let through = page.through.or_else(|| page.keys.last().cloned());
                    piece.through = through.or(piece.through);
                    for key in page.keys {
                        if self.left == 0 {
                            break;
                        }
                        bytes += key.len() + 10;
                        piece.keys.push(key);
                        (self.left, self.keys) = (self.left - 1, self.keys + 1);
                    }
                }
                Some(Err(error)) => {
                    self.is_complete = false;
                    self.first_error.get_or_insert(error);
                }
                None => self.is_ended = true,
            }
            self.is_ended |= self.left == 0;
        }
        piece.through.take_if(|_| self.is_ended || !self.is_complete);
        if self.is_ended {
            piece.end = Some(End {
                is_complete: self.is_complete,
                keys: self.keys,
                has_more: self.left == 0,
                error: self.first_error.clone().map(Problem::from),
            });
        }
        Some(piece)
    }
}

pub(crate) async fn list(gateway: &Inner, bucket: &str, request: &Parts) -> Answer {
    let known = ["prefix", "ordered", "from", "before", "after", "limit", "quorum", "timeout"];
    let query = Query::parse(&request.uri, &known)?;
    let limit = query.number("limit")?;
    if limit == Some(0) {
        return Err(Problem::invalid("limit is 0: ask for one key or more"));
    }
    let bytes = |name| query.bytes(name).map(Bytes::copy_from_slice);
    let client = quorum::client(&gateway.client, quorum::of(&query)?);
    let mut list = client.list(bucket).prefix(bytes("prefix").unwrap_or_default());
    if query.flag("ordered")? {
        list = list.ordered();
    } else if query.bytes("ordered").and(bytes("from").or(bytes("before"))).is_some() {
        return Err(Problem::invalid("a range is always in order: leave out ordered=false"));
    }
    if let Some(from) = bytes("from") {
        list = list.from(from);
    }
    if let Some(before) = bytes("before") {
        list = list.before(before);
    }
    if let Some(after) = bytes("after") {
        list = list.after(after);
    }
    if let Some(timeout) = query.duration("timeout")? {
        list = list.timeout(timeout);
    }
    let lines = pieces(list, limit).await?.map(|piece| Ok::<_, Infallible>(lines(&piece)));
    Ok(([(CONTENT_TYPE, NDJSON)], Body::from_stream(lines)).into_response())
}

fn lines(piece: &Piece) -> Bytes {
    let mut lines = String::new();
    for key in &piece.keys {
        let mut object = Map::new();
        add_key(&mut object, key);
        lines.push_str(&Value::from(object).to_string());
        lines.push('\n');
    }
    if let Some(End { is_complete, keys, has_more, error }) = &piece.end {
        let mut end = json!({"complete": is_complete, "keys": keys, "more": has_more});
        if let Some(error) = error {
            end["error"] = error.to_json();
        }
        lines.push_str(&format!("{end}\n"));
    }
    if lines.is_empty() {
        // JSON may begin with spaces, whereas an empty line would break some readers.
        lines.push(' ');
    }
    lines.into()
}
