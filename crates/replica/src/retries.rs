//! Answers questions about puts that clients retry.

use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{Actor, Conflict, FindRepetition, PutId, PutLookupReply, PutOutcome};
use dynkv_store::StorageError;
use dynkv_vclock::Dot;
use tokio::time::Instant;

use crate::{
    put_ids::{Attempt, PutIds, applied_seen},
    record::{Incoming, Key, Place, Record},
    store::Replica,
    write_error::WriteError,
};

/// Stands for "no dot" in a reply.
const NO_DOT: Dot<Actor> = Dot { actor: Actor(0, 0), counter: 0 };

impl Replica {
    /// Answers another coordinator about a put, with the state that contains it.
    pub fn answer_put_seen(
        &self,
        key: &Key,
        place: &Place,
        conflict: Conflict,
        put_id: PutId,
        attempt: u32,
    ) -> Result<(PutLookupReply, Bytes), StorageError> {
        // The memory is read before the record. A put that is committed in between is then either
        // in the record, or known to have begun.
        let (seen, known) = {
            let mut ids = self.put_ids();
            (ids.answer(put_id, attempt, Instant::now()), ids.dot(put_id))
        };
        let stamp = self.stamp(key);
        let record = self.read_at(key, place, conflict)?;
        let (seen, dot) = match (self.applied(put_id, record.as_ref())?, seen) {
            (Some(dot), seen) => (applied_seen(seen, known, dot), dot),
            // The put was applied, but its record is gone. There is no state to return, and *not
            // applied* would be wrong.
            (None, PutOutcome::Applied | PutOutcome::AppliedPerhapsTwice) => {
                (PutOutcome::Unknown, NO_DOT)
            }
            (None, seen) => (seen, NO_DOT),
        };
        let state = match (seen, record) {
            (PutOutcome::Applied | PutOutcome::AppliedPerhapsTwice, Some(record)) => record.state,
            _ => Bytes::new(),
        };
        let reply = PutLookupReply {
            outcome: seen,
            actor: dot.actor,
            counter: dot.counter,
            stamp,
            forwarded_to: self.forwards.receivers(put_id, attempt),
            has_won: self.forwards.has_won(put_id),
        };
        Ok((reply, state))
    }

    /// Whether the put was applied, or a later attempt has asked about it. `None` if this node's
    /// memory of puts is too young to tell.
    pub fn find_repetition(&self, question: &FindRepetition) -> Option<bool> {
        let within = Duration::from_millis(question.within_ms);
        self.put_ids().is_repeated(question.put_id, within, Instant::now())
    }

    /// Whether this node has begun to write a put, and has not seen a success.
    pub fn is_writing(&self, put_id: PutId) -> bool {
        self.put_ids().is_begun(put_id)
    }

    /// Begins a retry with this node as coordinator. Returns what this node knows of the put, and
    /// its copy if that has the put.
    pub fn begin_retry(
        &self,
        key: &Key,
        place: &Place,
        conflict: Conflict,
        put_id: PutId,
        attempt: Attempt,
    ) -> Result<(PutOutcome, Option<Incoming>), WriteError> {
        let (seen, known) = {
            let mut ids = self.put_ids();
            (ids.begin(put_id, attempt, Instant::now())?, ids.dot(put_id))
        };
        let (marks, record) = (self.stamp(key).1, self.read_at(key, place, conflict)?);
        let Some((dot, record)) = self.applied(put_id, record.as_ref())?.zip(record) else {
            return Ok((seen, None));
        };
        Ok((applied_seen(seen, known, dot), Incoming::verify(record.state, marks).ok()))
    }

    /// The dot of the put, if `record` contains or covers it.
    fn applied(
        &self,
        put_id: PutId,
        record: Option<&Record>,
    ) -> Result<Option<Dot<Actor>>, StorageError> {
        let Some(record) = record else { return Ok(None) };
        let state = record.decode_state()?;
        let remembered = self.put_ids().dot(put_id);
        Ok(state.trace_of_put(put_id, remembered))
    }

    /// Remembers that puts were applied, here or on another replica.
    pub fn remember(&self, puts: impl IntoIterator<Item = (PutId, Dot<Actor>)>) {
        let now = Instant::now();
        let mut ids = self.put_ids();
        for (id, dot) in puts {
            ids.remember(id, dot, now);
        }
        self.metrics.put_ids.set(ids.len() as i64);
    }

    pub(crate) fn renew_actor(&self) {
        self.actors.renew();
        self.metrics.incarnations_renewed.inc();
    }

    pub(super) fn put_ids(&self) -> parking_lot::MutexGuard<'_, PutIds> {
        // Only inserts that cannot fail: a panic elsewhere leaves the memory whole.
        self.put_ids.lock()
    }
}
