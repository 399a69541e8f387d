//! The method `WatchBucket`: the changes of a bucket.

use dynkv_client::net::Right;
use dynkv_client::{Cursor, WatchEvent};
use futures_util::{Stream, TryStreamExt};
use tonic::Status;

use super::convert;
use super::generated::watch_event::Kind;
use super::generated::{self, WatchBucketRequest};
use crate::access::Caller;
use crate::gateway::Inner;
use crate::watchers::from_cursor;

pub(super) async fn watch_bucket(
    gateway: &Inner,
    caller: Caller,
    request: WatchBucketRequest,
) -> Result<impl Stream<Item = Result<generated::WatchEvent, Status>> + Send + use<>, Status> {
    let WatchBucketRequest { bucket, prefix, cursor, skip_existing } = request;
    let bucket = convert::bucket(bucket)?;
    caller.check(Right::Read(&bucket))?;
    let mut watch = from_cursor(gateway.client.watch(bucket).prefix(prefix), &cursor)?;
    if skip_existing {
        watch = watch.skip_existing();
    }
    Ok(gateway.watchers.events(watch, &gateway.budget).await?.map_ok(message).map_err(Status::from))
}

fn message((event, cursor): (WatchEvent, Option<Cursor>)) -> generated::WatchEvent {
    let cursor = cursor.map(|cursor| cursor.to_string()).unwrap_or_default();
    let mut message = generated::WatchEvent { cursor, ..Default::default() };
    let kind = match event {
        WatchEvent::Change { key, fetched } => {
            (message.key, message.state) = (key, Some(fetched.into()));
            Kind::Change
        }
        WatchEvent::Reset => Kind::Reset,
        WatchEvent::Synced => Kind::Synced,
        WatchEvent::Stalled { reason } => {
            message.reason = reason;
            Kind::Stalled
        }
        _ => Kind::Progress,
    };
    message.set_kind(kind);
    message
}
