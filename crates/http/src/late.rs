//! The headers with which a caller keeps its late attempts from being carried out.
//!
//! `docs/internals/protocols/late-attempts.md` has the rules.

use std::ops::Range;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName};
use dynkv_client::Client;
use dynkv_client::proto::AttemptTimes;
use tokio::time::sleep;

use crate::headers::text;
use crate::problem::Problem;

/// The time of the cluster, in each answer.
const TIME: HeaderName = HeaderName::from_static("dynkv-time");

/// The moment at which the caller gives this attempt up.
const DEADLINE: HeaderName = HeaderName::from_static("attempt-deadline");

/// The moment before which the caller does not repeat this attempt.
const REPEAT_AFTER: HeaderName = HeaderName::from_static("repeat-after");

/// From 1973 on. Other numbers are durations, or have another unit.
const MOMENTS: Range<u64> = 100_000_000_000..100_000_000_000_000;

/// How often the gateway looks whether its time needs a refresh.
const LOOK_PERIOD: Duration = Duration::from_millis(100);

/// Keeps the time of `client` up to date, so that the very first answer has it. Never returns.
pub(crate) async fn follow_time(client: &Client) {
    loop {
        client.learn_time().await;
        sleep(LOOK_PERIOD).await;
    }
}

pub(crate) fn add_time(headers: &mut HeaderMap, client: &Client) {
    if let Some(time_ms) = client.time_ms() {
        headers.insert(TIME, time_ms.into());
    }
}

/// The times that a request names.
pub(crate) fn times(headers: &HeaderMap) -> Result<Option<AttemptTimes>, Problem> {
    let moment = |name: HeaderName| {
        let Some(text) = text(headers, &name)? else { return Ok(None) };
        text.parse().ok().filter(|ms| MOMENTS.contains(ms)).map(Some).ok_or_else(|| {
            Problem::invalid(format!(
                "the header {name} is no moment in milliseconds since 1970: add milliseconds to the Dynkv-Time of an answer"
            ))
        })
    };
    Ok(match (moment(REPEAT_AFTER)?, moment(DEADLINE)?) {
        (None, None) => None,
        (after_ms, deadline_ms) => {
            // A caller that has given an attempt up may repeat it.
            let after_ms = after_ms.unwrap_or(0).min(deadline_ms.unwrap_or(u64::MAX));
            Some(AttemptTimes::new(after_ms, deadline_ms))
        }
    })
}
