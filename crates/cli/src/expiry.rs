//! Lifetimes in options, and the time that a key has left.

use clap::Args;
use dynkv_admin::address::Address;
use dynkv_client::proto::Lifetime;
use dynkv_client::typed::parse_ttl;
use dynkv_client::{ChangeMap, Fetched, Sibling, Stored};
use serde_json::{Value, json};

use crate::{output, text};

/// How long a map lives after a change.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct MapLifetime {
    /// Let the whole key live at least this long after the change, for example 30m; in a bucket
    /// with `one_life`, exactly this long. Stderr tells the expiry that holds. With the word
    /// `none`, the whole key loses its expiry, also its older fields [default: the bucket's]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Lifetime>,
    /// Let the key expire this long after its first change; later changes do not prolong it. The
    /// word `bucket` stands for the bucket's ttl
    #[arg(long, value_name = "TIME", value_parser = parse_limited, conflicts_with = "ttl")]
    window: Option<Lifetime>,
}

impl MapLifetime {
    pub(crate) fn apply(self, change: ChangeMap) -> ChangeMap {
        match self.window {
            Some(window) => change.lifetime(window).as_window(),
            None => change.lifetime(self.ttl.unwrap_or_default()),
        }
    }

    /// Tells on stderr when the key expires after a change with `--ttl`, which may not shorten it.
    pub(crate) fn note_expiry(self, address: &Address, stored: &Stored) {
        if let Some(at) = stored.expires_ms.filter(|_| self.ttl.is_some()) {
            output::note(format_args!("{address} expires at {}", text::utc(at)));
        }
    }
}

/// Reads a lifetime that ends: a time, or `bucket` for the ttl of the bucket.
pub(crate) fn parse_limited(text: &str) -> Result<Lifetime, &'static str> {
    match parse_ttl(text) {
        Ok(lifetime @ Lifetime::ForMs(_)) => Ok(lifetime),
        _ if text == "bucket" => Ok(Lifetime::OfBucket),
        _ => Err("write a time from 1ms to 100y, for example 30m, or bucket for the bucket's ttl"),
    }
}

/// `in 29m, at TIME`, if the version expires.
pub(crate) fn time_left(sibling: &Sibling) -> Option<String> {
    let (left, at) = (sibling.ttl?.as_millis() as u64, sibling.expires_ms?);
    Some(format!("in {}, at {}", text::duration(left), text::utc(at)))
}

/// When a key expires, as the rest of a sentence. `None` if no version of it does.
pub(crate) fn describe(fetched: &Fetched) -> Option<String> {
    let expiring = fetched.siblings.iter().filter(|it| it.expires_ms.is_some());
    let first = expiring.min_by_key(|it| it.expires_ms)?;
    let is_whole = fetched.siblings.iter().all(|it| it.expires_ms == first.expires_ms);
    let parts = if is_whole { "" } else { "in parts, the first " };
    Some(format!("expires {parts}{}", time_left(first)?))
}

/// Tells on stderr when a key expires, if it does.
pub(crate) fn note(address: &Address, fetched: &Fetched) {
    if let Some(expiry) = describe(fetched) {
        output::note(format_args!("{address} {expiry}"));
    }
}

/// `ttl_ms` and `expires_ms` of the version that lives longest; null if it never expires.
pub(crate) fn json(fetched: &Fetched) -> Value {
    let last = fetched.siblings.iter().max_by_key(|it| it.expires_ms.unwrap_or(u64::MAX));
    json!({
        "ttl_ms": last.and_then(|it| it.ttl).map(|ttl| ttl.as_millis() as u64),
        "expires_ms": last.and_then(|it| it.expires_ms),
    })
}
