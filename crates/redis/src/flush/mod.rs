//! `FLUSHDB` while its client waits (`docs/internals/protocols/late-attempts.md`).

mod circle;
mod unattended;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_admin::empty::Tickets;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::circle::Circle;
use crate::buckets::has_safety;
use crate::command::Keyed;
use crate::keyspace::{Allowance, Keyspace};
use crate::operation::Operation;
use crate::reply::{OK, Reply, TRY_AGAIN, UNKNOWN};
use crate::scan::PAGE_KEYS_MAX;
use crate::scope::Scope;
use crate::store::time_left;

/// The buckets whose unfinished `FLUSHDB` is kept. Beyond that, another one is given up.
const UNFINISHED_MAX: usize = 1024;

/// A quick `FLUSHDB` waits so long for the ticket of a silent member.
const TICKET_TIME: Duration = Duration::from_millis(100);

/// The unfinished `FLUSHDB` of each bucket.
#[derive(Debug, Default)]
pub(crate) struct Flushes(Mutex<BTreeMap<String, Kept>>);

#[derive(Debug)]
struct Kept {
    unfinished: Arc<Unfinished>,
    /// Dropping it stops the run without a client.
    _stop: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct Unfinished {
    /// The key after which the next page begins.
    after: Mutex<Option<Bytes>>,
    /// With tickets, it goes on without a client.
    tickets: Option<Arc<Tickets>>,
}

impl Flushes {
    /// Stops the unfinished `FLUSHDB` of a bucket, and returns it.
    fn take(&self, bucket: &str) -> Arc<Unfinished> {
        self.0.lock().remove(bucket).map(|kept| kept.unfinished).unwrap_or_default()
    }

    /// Goes on with the latest tickets, because their run deletes all that the others would.
    fn keep(&self, scope: &Arc<Scope>, after: Option<Bytes>, mut tickets: Vec<Arc<Tickets>>) {
        let mut all = self.0.lock();
        tickets.extend(all.remove(&scope.bucket).and_then(|it| it.unfinished.tickets.clone()));
        if all.len() == UNFINISHED_MAX
            && let Some((bucket, _)) = all.pop_first()
        {
            tracing::warn!(bucket, "an unfinished FLUSHDB is given up, because there are too many");
        }
        let tickets = tickets.into_iter().max_by_key(|it| it.earliest_time());
        let unfinished = Arc::new(Unfinished { after: Mutex::new(after), tickets });
        let (_stop, stopped) = oneshot::channel();
        tokio::spawn(unattended::run(scope.clone(), unfinished.clone(), stopped));
        all.insert(scope.bucket.clone(), Kept { unfinished, _stop });
    }

    /// Forgets a `FLUSHDB` that has ended, unless a later one has taken its place.
    fn forget(&self, bucket: &str, ended: &Arc<Unfinished>) {
        let mut all = self.0.lock();
        if all.get(bucket).is_some_and(|kept| Arc::ptr_eq(&kept.unfinished, ended)) {
            all.remove(bucket);
        }
    }
}

/// Goes once round the bucket, from the key that the last call has reached. So each call makes
/// progress, and only a call that has seen all keys itself answers `OK`.
pub(crate) async fn flush(scope: &Arc<Scope>, allowance: &Allowance) -> Result<Reply, Reply> {
    let keyspace = scope.open(true, allowance).await?;
    let earlier = scope.port.flushes.take(&scope.bucket);
    let mut run = Run { circle: Circle::after(earlier.after.lock().clone()), has_deleted: false };
    let (running, ended) = oneshot::channel::<()>();
    let (flushed, tickets) = tokio::join!(
        async {
            let _running = running;
            run.delete_all(&keyspace).await
        },
        take_tickets(scope, ended)
    );
    let Err(error) = flushed else {
        if let Some(tickets) = tickets {
            tickets.end_briefly().await;
        }
        return Ok(OK);
    };
    // A client that hears that nothing was changed must be able to rely on it.
    let tickets = tickets.filter(|_| run.has_deleted || scope.guest.peer().has_left());
    let goes_on = tickets.is_some();
    let tickets = tickets.map(Arc::new).into_iter().chain(earlier.tickets.clone());
    scope.port.flushes.keep(scope, run.circle.place(), tickets.collect());
    let is_late = time_left(allowance.deadline).is_err();
    Err(match (goes_on, is_late) {
        (true, _) => {
            let text = "FLUSHDB has deleted some keys, and goes on without this connection: \
                to wait for its end, repeat it at this gateway";
            Reply::Error(UNKNOWN, text.into())
        }
        (false, true) => Reply::Error(
            if run.has_deleted { UNKNOWN } else { TRY_AGAIN },
            format!(
                "FLUSHDB ran out of time: repeat it at this gateway, and it continues. \
                `dyn bucket empty {}` has no time limit",
                scope.bucket
            ),
        ),
        (false, false) if run.has_deleted => error.after("FLUSHDB has deleted some keys"),
        (false, false) => error,
    })
}

/// The tickets that arrive while the client waits, and before the deletes have `ended`.
async fn take_tickets(scope: &Scope, ended: oneshot::Receiver<()>) -> Option<Tickets> {
    let client = scope.guest.client();
    if !has_safety(&client.view()) {
        return None;
    }
    let peer = scope.guest.peer();
    let until = async { drop(tokio::join!(ended, sleep(TICKET_TIME))) };
    Tickets::take_for_flush(client, &scope.bucket, until, || !peer.has_left()).await
}

struct Run {
    circle: Circle,
    has_deleted: bool,
}

impl Run {
    async fn delete_all(&mut self, keyspace: &Keyspace<'_>) -> Result<(), Reply> {
        loop {
            let (keys, last) = keyspace.page(b"*", self.circle.place(), PAGE_KEYS_MAX).await?;
            let deleted = keyspace.run_one(Keyed::each(&keys, Operation::Discard, |_| OK)).await;
            self.has_deleted |=
                !keys.is_empty() && deleted.as_ref().err().is_none_or(Reply::may_be_done);
            deleted?;
            if self.circle.is_closed_by(last) {
                return Ok(());
            }
        }
    }
}
