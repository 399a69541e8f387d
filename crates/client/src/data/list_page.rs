//! The pages and steps of a listing, and the request for a page of one partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, ListAll, ListReply};
use dynkv_ring::{PartitionCount, PartitionId};
use tokio::time::{Instant, sleep};

use crate::Error;
use crate::calls::attempts::{Attempts, RetryPolicy};
use crate::calls::request::{Answer, Routing, Target, read_reply};
use crate::inner::Inner;

/// The pauses before an incomplete page is requested again. The first node may merely be cut off,
/// so the next one is asked at once.
pub(crate) const INCOMPLETE_PAUSES: [Duration; 6] = [
    Duration::ZERO,
    Duration::ZERO,
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_millis(800),
    Duration::from_millis(2000),
];

/// The keys of a partition after `after`, or all its keys.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) partition: PartitionId,
    pub(crate) after: Option<Bytes>,
}

/// A page of a [`List`](crate::List): some keys of one partition, or of all if it is ordered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The partition to which the keys belong. Always 0 in an [ordered](crate::List::ordered) list.
    pub partition: PartitionId,
    /// The next keys, in byte order. Can be empty.
    pub keys: Vec<Bytes>,
    /// Whether enough home replicas answered to include every write that `w` home replicas had
    /// acknowledged. Writes that are only kept as hints can be missing.
    pub complete: bool,
    /// The key after which the next page begins, for [`List::after`](crate::List::after). It may be
    /// a deleted key, so even an empty page shows progress. `None` if the page ends its partition,
    /// or an ordered list.
    pub through: Option<Bytes>,
}

/// A step of a listing.
pub(crate) enum Step {
    /// Return this page.
    Ready(Page),
    /// Request this part.
    One(Part),
    /// Request this part together with the partitions after it.
    Many(Part),
}

impl Part {
    /// The steps that request this part and each later partition by themselves.
    pub(crate) fn one_by_one(self, partitions: PartitionCount) -> impl Iterator<Item = Step> {
        let later = (self.partition.0 + 1..partitions.get()).map(PartitionId);
        let later = later.map(|partition| Part { partition, after: None });
        std::iter::once(self).chain(later).map(Step::One)
    }
}

/// Requests a page. If too few replicas have answered, it tries again for a while: a replica that
/// is busy or has just restarted answers soon.
pub(crate) async fn page(
    inner: &Arc<Inner>,
    mut message: dynkv_proto::List,
    asks_all: bool,
    deadline: Instant,
    is_patient: &AtomicBool,
) -> Result<ListReply, Error> {
    let mut pauses = INCOMPLETE_PAUSES.into_iter();
    let partition = PartitionId(message.partition);
    // A coordinator that is cut off answers quickly, and so would be asked each time.
    let mut homes = inner.view().ring().homes(partition).to_vec().into_iter().cycle();
    let mut preferred = None;
    loop {
        let routing = Routing {
            target: Target::Partition(partition),
            preferred,
            retry: RetryPolicy::Page,
            class: Class::Background,
            deadline,
            repeat_after: None,
            trace: None,
        };
        let request = |timeout_ms, _: &Attempts| {
            message.timeout_ms = timeout_ms;
            match asks_all {
                true => Frame::new(&ListAll { list: message.clone() }, Bytes::new()),
                false => Frame::new(&message, Bytes::new()),
            }
        };
        let read = |frame: &Frame| {
            let reply: ListReply = read_reply(frame)?;
            let (view, is_partial) = (reply.view, !reply.complete);
            Ok(Answer { is_partial, ..Answer::new(reply, view) })
        };
        let reply = inner.call(routing, request, read).await?;
        if reply.complete || !waits_again(&mut pauses, deadline, is_patient).await {
            return Ok(reply);
        }
        preferred = homes.next();
    }
}

/// Waits before an incomplete page is requested again. Returns `false` if it is not.
///
/// If all pauses have not helped, some replicas are down. Then `is_patient` becomes `false`, so
/// that the other pages do not wait as well.
pub(crate) async fn waits_again(
    pauses: &mut impl Iterator<Item = Duration>,
    deadline: Instant,
    is_patient: &AtomicBool,
) -> bool {
    let fits = |pause: &Duration| Instant::now() + *pause < deadline;
    match pauses.next().filter(fits).filter(|_| is_patient.load(Ordering::Relaxed)) {
        Some(pause) => {
            sleep(pause).await;
            true
        }
        None => {
            is_patient.store(false, Ordering::Relaxed);
            false
        }
    }
}
