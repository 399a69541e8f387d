//! The rest of a `FLUSHDB` whose client no longer waits, and may write again.
//!
//! Invariant: it removes only versions that it has read, that are older than its tickets, and
//! whose read a ticket has outlasted. It ends no life, because a later write may continue one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_admin::empty::{Stop, Tickets};
use dynkv_client::proto::{ContextToken, Lives};
use dynkv_client::{Context, Sibling};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Unfinished;
use super::circle::Circle;
use crate::draft::Draft;
use crate::found::RANK;
use crate::keyspace::{Allowance, KEYS_AT_ONCE};
use crate::operation::{Data, Operation, Read};
use crate::reply::{Reply, TRY_AGAIN, quoted};
use crate::scan::PAGE_KEYS_MAX;
use crate::scope::Scope;
use crate::store::{Failure, Key, now_ms};
use crate::turn::Reading;

/// The time limit for the listing of a page, and for the removal of a key.
const STEP_TIME: Duration = Duration::from_secs(5);

/// A page that fails is repeated after this pause, so many times.
const PAUSE: Duration = Duration::from_secs(1);
const REPETITIONS_MAX: u32 = 60;

/// The gateway's estimate of the time is at most so far behind a correct timestamp.
const AHEAD_MS_MAX: u64 = 1000;

/// The log names so many keys of a run.
const NAMED_MAX: usize = 100;

enum Hindrance {
    Overtaken,
    Failed(Reply),
}

impl<E: Into<Reply>> From<E> for Hindrance {
    fn from(error: E) -> Hindrance {
        Hindrance::Failed(error.into())
    }
}

enum Fate {
    Removed,
    /// It is absent, or has only a value that was written since.
    Untouched,
    /// It stays, although it may have data from before the `FLUSHDB`.
    InDoubt(Bytes),
}

struct Run<'a> {
    scope: &'a Scope,
    tickets: &'a Tickets,
    removed: u64,
    in_doubt: u64,
    /// The first of the keys in doubt.
    named: Vec<String>,
}

/// Returns at once without tickets, and when a later `FLUSHDB` of this gateway has `stopped` it.
pub(super) async fn run(
    scope: Arc<Scope>,
    unfinished: Arc<Unfinished>,
    stopped: oneshot::Receiver<()>,
) {
    let Some(tickets) = &unfinished.tickets else { return };
    let bucket = &scope.bucket;
    tracing::info!(bucket, "FLUSHDB goes on without its client");
    let mut run = Run { scope: &scope, tickets, removed: 0, in_doubt: 0, named: Vec::new() };
    let outcome = tokio::select! {
        biased;
        _ = stopped => return,
        outcome = run.remove_all(&unfinished) => outcome,
    };
    scope.port.flushes.forget(bucket, &unfinished);
    let Run { removed, in_doubt, named, .. } = run;
    if in_doubt > 0 {
        let keys = named.join(" ");
        tracing::warn!(bucket, in_doubt, %keys, "FLUSHDB keeps keys that may have older data");
    }
    match outcome {
        Ok(()) => {
            tracing::info!(bucket, removed, "FLUSHDB has ended");
            tickets.end_briefly().await;
        }
        Err(Hindrance::Overtaken) => tracing::info!(bucket, "a later emptying has ended FLUSHDB"),
        Err(Hindrance::Failed(error)) => {
            let error = error.after("FLUSHDB has stopped before its end");
            scope.port.refusals.note(&scope, b"flushdb", &error);
        }
    }
}

impl Run<'_> {
    async fn remove_all(&mut self, unfinished: &Unfinished) -> Result<(), Hindrance> {
        let mut circle = Circle::after(unfinished.after.lock().clone());
        let mut repetitions = 0;
        loop {
            let last = match self.remove_page(circle.place()).await {
                Err(Hindrance::Failed(_)) if repetitions < REPETITIONS_MAX => {
                    repetitions += 1;
                    sleep(PAUSE).await;
                    continue;
                }
                removed => removed?,
            };
            if circle.is_closed_by(last) {
                return Ok(());
            }
            *unfinished.after.lock() = circle.place();
            repetitions = 0;
        }
    }

    /// Returns the end of the page.
    async fn remove_page(&mut self, after: Option<Bytes>) -> Result<Option<Bytes>, Hindrance> {
        let allowance = Allowance::new(Instant::now() + STEP_TIME, 0);
        let keyspace = self.scope.open(true, &allowance).await?;
        let (keys, last) = keyspace.page(b"*", after, PAGE_KEYS_MAX).await?;
        let removals = stream::iter(keys).map(|name| self.remove(name));
        let fates: Vec<Fate> = removals.buffer_unordered(KEYS_AT_ONCE).try_collect().await?;
        for fate in fates {
            match fate {
                Fate::Removed => self.removed += 1,
                Fate::Untouched => {}
                Fate::InDoubt(name) => {
                    self.in_doubt += 1;
                    self.named.extend((self.named.len() < NAMED_MAX).then(|| quoted(&name)));
                }
            }
        }
        Ok(last)
    }

    async fn remove(&self, name: Bytes) -> Result<Fate, Hindrance> {
        let client = self.scope.guest.client();
        let key = Key::new(client, &self.scope.bucket, &name, Instant::now() + STEP_TIME);
        let mut read = key.read_for_write(key.get(), false, true).await?;
        if read.is_absent() {
            return Ok(Fate::Untouched);
        }
        let token = ContextToken::decode(read.context.as_bytes()).map_err(failed)?;
        if token.time >= self.tickets.earliest_time() {
            let is_new = read.siblings.iter().all(|it| self.is_new(it));
            return Ok(if is_new { Fate::Untouched } else { Fate::InDoubt(name) });
        }
        match self.tickets.check().await {
            Ok(()) => {}
            Err(Stop::Overtaken) => return Err(Hindrance::Overtaken),
            Err(stop) => return Err(failed(stop)),
        }
        let found = key.found(&read);
        if matches!(found.data, Data::Value(_)) {
            read.context = Context::from_bytes(without_lives(token).encode()).map_err(failed)?;
        }
        // The read makes it a take, which removes only the fields that it has found.
        let mut draft = Draft::new(&found, key.rules(&found));
        draft.run(&[Operation::Read(Read::GetIfString), Operation::Delete]);
        match Reading::new(&key, read).carry_out(&draft).await {
            Ok(_) => Ok(Fate::Removed),
            Err(Failure::Refused(error) | Failure::Invalid(error) | Failure::Other(error)) => {
                Err(Hindrance::Failed(error))
            }
        }
    }

    /// Whether a plain put has written this version after the tickets, by the timestamps.
    fn is_new(&self, version: &Sibling) -> bool {
        let is_plain = version.element.is_none() && !version.meta.contains_key(RANK);
        let latest_ms = now_ms(self.scope.guest.client()) + AHEAD_MS_MAX;
        is_plain && version.time > self.tickets.latest_time() && version.time.wall_ms() < latest_ms
    }
}

/// A delete ends the lives that its context names.
fn without_lives(mut token: ContextToken) -> ContextToken {
    let entries = Vec::from_iter(token.context.actors().copied().filter(Lives::is_entry));
    for entry in &entries {
        token.context.remove_actor(entry);
    }
    token
}

fn failed(error: impl ToString) -> Hindrance {
    Hindrance::Failed(Reply::Error(TRY_AGAIN, error.to_string()))
}
