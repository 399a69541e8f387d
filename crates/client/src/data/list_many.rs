//! The request for a page of many partitions, and the steps of a listing that follow from it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, ListMany, ListManyReply};
use dynkv_ring::{PartitionCount, PartitionId, Position};
use tokio::time::Instant;

use crate::Error;
use crate::calls::attempts::{Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target, read_reply};
use crate::data::list_page::{INCOMPLETE_PAUSES, Page, Part, Step, waits_again};
use crate::inner::Inner;

/// The partitions in one request, unless the listing is ordered.
pub(crate) const PARTITIONS_MAX: u32 = 1024;

/// If a full page covers fewer partitions, most nodes have nothing to add to it. The listing then
/// goes on with one request for each partition, of which several can run at a time.
const PARTITIONS_MIN: u32 = 8;

/// After this time, further attempts ask for only so many keys. Slow disks may never read a whole
/// page within the time limit of an attempt.
const SHRINK_AFTER: Duration = Duration::from_millis(200);
const SHRUNK_KEYS: u32 = 64;

/// Requests a page from any node, and again from others if too few replicas have answered.
pub(crate) async fn page(
    inner: &Arc<Inner>,
    mut message: ListMany,
    deadline: Instant,
    is_patient: &AtomicBool,
) -> Result<ListManyReply, Error> {
    let (mut pauses, begun) = (INCOMPLETE_PAUSES.into_iter(), Instant::now());
    loop {
        let routing = Routing {
            target: Target::Any,
            preferred: None,
            retry: RetryPolicy::Page,
            class: Class::Background,
            deadline,
            repeat_after: None,
            trace: None,
        };
        let request = |timeout_ms, _: &Attempts| {
            message.list.timeout_ms = timeout_ms;
            if message.ordered && begun.elapsed() > SHRINK_AFTER {
                message.list.limit = message.list.limit.min(SHRUNK_KEYS);
            }
            Frame::new(&message, Bytes::new())
        };
        let read = |frame: &Frame| {
            let reply: ListManyReply = read_reply(frame)?;
            let (view, is_partial) = (reply.view, !is_complete(&reply));
            Ok(Answer { is_partial, ..Answer::new(reply, view) })
        };
        let reply = inner.call(routing, request, read).await?;
        // Without an order, each incomplete partition is requested by itself.
        if is_complete(&reply)
            || !message.ordered
            || !waits_again(&mut pauses, deadline, is_patient).await
        {
            return Ok(reply);
        }
    }
}

fn is_complete(reply: &ListManyReply) -> bool {
    reply.incomplete.iter().next().is_none()
}

/// The pages in the reply to an ordered request, and the rest of the listing.
pub(crate) fn ordered_steps(reply: ListManyReply, page_keys: u32) -> Vec<Step> {
    let (partition, complete) = (PartitionId(0), is_complete(&reply));
    let keys = reply.keys.into_iter().map(|key| key.0).collect();
    let through = reply.through.map(|(_, key)| key.0);
    let mut steps = ready(Page { partition, keys, complete, through: through.clone() }, page_keys);
    steps.extend(through.map(|key| Step::Many(Part { partition, after: Some(key) })));
    steps
}

/// The pages in the reply to a request without an order, and the rest of the listing.
pub(crate) fn partition_steps(
    request: &ListMany,
    reply: ListManyReply,
    page_keys: u32,
    partitions: PartitionCount,
) -> Vec<Step> {
    let ListMany { list, end, .. } = request;
    let last = reply.through.as_ref().map_or(end - 1, |(partition, _)| *partition).min(end - 1);
    let placed = |key: Bytes| (Position::of(&list.bucket, &key).partition(partitions), key);
    let mut keys = reply.keys.into_iter().map(|key| placed(key.0)).peekable();
    let mut steps = Vec::new();
    for partition in (list.partition..=last).map(PartitionId) {
        let own = std::iter::from_fn(|| keys.next_if(|(of, _)| *of == partition));
        let keys = own.map(|(_, key)| key).collect();
        if reply.incomplete.contains(partition.0) {
            let after = list.after.clone().filter(|_| partition.0 == list.partition);
            steps.push(Step::One(Part { partition, after: after.map(|key| key.0) }));
        } else {
            let through = reply.through.as_ref().filter(|(last, _)| *last == partition.0);
            let through = through.map(|(_, key)| key.0.clone());
            steps.extend(ready(Page { partition, keys, complete: true, through }, page_keys));
        }
    }
    let is_dense = reply.through.is_some()
        && list.limit >= ListMany::LIMIT_MAX
        && last < list.partition + PARTITIONS_MIN;
    let rest = match reply.through.filter(|_| !reply.incomplete.contains(last)) {
        Some((_, key)) => Part { partition: PartitionId(last), after: Some(key.0) },
        None => Part { partition: PartitionId(last + 1), after: None },
    };
    if rest.partition.0 < partitions.get() {
        match is_dense {
            true => steps.extend(rest.one_by_one(partitions)),
            false => steps.push(Step::Many(rest)),
        }
    }
    steps
}

/// Splits a page into pages of at most `page_keys` keys.
fn ready(page: Page, page_keys: u32) -> Vec<Step> {
    if page.keys.len() <= page_keys as usize {
        return vec![Step::Ready(page)];
    }
    let Page { partition, keys, complete, through } = page;
    let pages = keys.chunks(page_keys as usize).map(|part| {
        let is_last = part.last() == keys.last();
        let through = if is_last { through.clone() } else { part.last().cloned() };
        Step::Ready(Page { partition, keys: part.to_vec(), complete, through })
    });
    pages.collect()
}
