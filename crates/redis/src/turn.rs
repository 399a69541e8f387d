//! The read of a key and its write, in a turn of the key's leader
//! (`docs/internals/protocols/turns.md`).

use dynkv_client::proto::{ContextToken, FailureCode};
use dynkv_client::vclock::HybridTime;
use dynkv_client::{Context, Error, Fetched, Turn, TurnRequest};

use crate::draft::Draft;
use crate::found::Found;
use crate::job::Job;
use crate::operation::Operation;
use crate::plan::{Write, plan};
use crate::reply::{Reply, TRY_AGAIN};
use crate::store::{Failure, Key, Written, after_delete, map_context};

/// For a moment, a stall can look like a cut. So blind jobs ask more than once for a ballot.
const BALLOT_TRIES: usize = 2;

/// A read on which a write may rest. Dropping it ends its turn.
pub(crate) struct Reading<'a> {
    key: &'a Key<'a>,
    pub(crate) read: Fetched,
}

impl<'a> Reading<'a> {
    pub(crate) fn new(key: &'a Key<'a>, read: Fetched) -> Reading<'a> {
        Reading { key, read }
    }

    /// Waits for a turn with a ballot, for the write of these `jobs`.
    pub(crate) async fn decided(key: &'a Key<'a>, jobs: &[Job]) -> Result<Reading<'a>, Failure> {
        let get = key.get().in_turn(request(true, jobs));
        let read = key.read_for_write(get, false, false).await;
        Ok(Reading::new(key, read.map_err(in_turn)?))
    }

    /// The same for blind jobs. `None` if the nodes find no majority for a ballot.
    pub(crate) async fn decided_if_possible(
        key: &'a Key<'a>,
        jobs: &[Job],
    ) -> Result<Option<Reading<'a>>, Failure> {
        use FailureCode::{Quorum, Stale, Storage};
        for _ in 0..BALLOT_TRIES {
            let get = key.get().in_turn(request(true, jobs));
            match key.read_for_write(get, false, false).await {
                Ok(read) => return Ok(Some(Reading::new(key, read))),
                Err(error) if matches!(error.code(), Some(Quorum | Stale | Storage)) => {}
                Err(error) => return Err(in_turn(error)),
            }
        }
        Ok(None)
    }

    /// Waits for a turn without a ballot.
    pub(crate) async fn blind(
        key: &'a Key<'a>,
        jobs: &[Job],
        only_adds: bool,
        deletes: bool,
    ) -> Result<Reading<'a>, Failure> {
        let get = key.get().in_turn(request(false, jobs));
        let read = key.read_for_write(get, only_adds, deletes).await;
        Ok(Reading::new(key, read.map_err(in_turn)?))
    }

    pub(crate) fn has_turn(&self) -> bool {
        self.read.turn.is_some()
    }

    pub(crate) fn found(&self) -> Found {
        let mut found = self.key.found(&self.read);
        if !found.data.exists() {
            // A new value outranks the late writes of one that has expired.
            let token = ContextToken::decode(self.read.context.as_bytes());
            found.descent.rank = token.map_or(0, |token| token.time.as_u64());
        }
        found
    }

    /// Writes a draft of this read. Only then may its replies be given.
    pub(crate) async fn carry_out(&mut self, draft: &Draft<'_>) -> Result<Written, Failure> {
        let Reading { key, read } = &*self;
        let turn = read.turn.as_deref().copied();
        let mut writes = plan(draft, turn.and_then(|it| it.ballot).map(HybridTime::as_u64));
        if writes == [Write::Delete] && key.has_nothing_to_delete(read, read.has_open_life()) {
            writes.clear();
        }
        let mut writes = writes.into_iter();
        let Some(first) = writes.next() else {
            return self.store_read().await.map(|()| Written::default());
        };
        self.read.turn = None;
        let sent = self.send(&self.read.context, first, turn).await;
        let mut written = sent.map_err(if turn.is_some() { in_turn } else { Failure::from })?;
        for write in writes {
            let context = written.context.as_ref().unwrap_or(&self.read.context);
            written = self.send(context, write, None).await.map_err(after_delete)?;
        }
        Ok(written)
    }

    /// Makes sure that each later decided read has all of this one.
    pub(crate) async fn store_read(&mut self) -> Result<(), Failure> {
        if let Some(turn) = self.read.turn.take_if(|turn| turn.needs_write) {
            let Key { client, bucket, name, .. } = *self.key;
            client.end_turn(bucket, name.clone(), *turn, self.key.left()).await.map_err(in_turn)?;
        }
        Ok(())
    }

    async fn send(
        &self,
        context: &Context,
        write: Write,
        turn: Option<Turn>,
    ) -> Result<Written, Error> {
        let Reading { key, read } = self;
        let stored = match write {
            Write::Touch(lifetime) => {
                return key.touch(key.get().touch(lifetime).ending(turn), read).await;
            }
            Write::Delete => key.delete(context).at_leader().ending(turn).await,
            Write::Put(value, lifetime) => {
                let put = key.put(value, lifetime).ending(turn);
                if read.is_guess() { put } else { put.context(context) }.await
            }
            Write::Change(plan) => {
                let mut change = key.change().context(&map_context(read, context)?).ending(turn);
                if plan.clears {
                    change = change.rewrite();
                }
                // It is never repeated, so the map need not remember it.
                if turn.is_some_and(|turn| turn.ballot.is_some()) {
                    change = change.without_id();
                }
                key.edit(change, plan).await
            }
        };
        stored.map(Written::from)
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let Some(turn) = self.read.turn.take_if(|turn| !turn.has_passed) else { return };
        let client = self.key.client.clone();
        let bucket = self.key.bucket.to_owned();
        let name = self.key.name.clone();
        let left = self.key.left();
        // If this fails, the turn passes by itself.
        tokio::spawn(async move { client.end_turn(&bucket, name, *turn, left).await });
    }
}

fn request(is_decided: bool, jobs: &[Job]) -> TurnRequest {
    let added = |job: &Job| job.operations.iter().map(Operation::added_bytes).sum::<usize>();
    // The jobs of a batch mostly replace each other's bytes.
    let bytes = jobs.iter().map(added).max().unwrap_or(0).try_into().unwrap_or(u32::MAX);
    TurnRequest { is_decided, bytes, if_exists: writes_if_exists(jobs) }
}

/// A wrong guess costs a refusal. So jobs that were refused make none.
fn writes_if_exists(jobs: &[Job]) -> Option<bool> {
    let mut guesses = jobs.iter().flat_map(|job| &job.operations).map(Operation::writes_if_exists);
    let first = guesses.next()?;
    first.filter(|_| guesses.all(|it| it == first) && jobs.iter().all(|it| it.refusal.is_none()))
}

/// The client repeats no request of a turn, so each refusal that may pass needs a new turn.
fn in_turn(error: Error) -> Failure {
    match Failure::from(error) {
        Failure::Other(refusal @ Reply::Error(TRY_AGAIN, _)) => Failure::Refused(refusal),
        failure => failure,
    }
}
