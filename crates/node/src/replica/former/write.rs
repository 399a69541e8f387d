//! Writes new versions: gives each a dot and a timestamp, and checks the limits of its key.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use dynkv_proto::{Actor, Conflict, ContextToken, Digest, Lives, PutId, Stamp, State, Version};
use dynkv_vclock::{CausalContext, Dot, HybridTime};
use thiserror::Error;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    env::CLOCK_ERROR_MS_MAX,
    planted::{self, Bug},
    record::{Key, Place, Record, RecordAt, partition_of},
    replica::{
        former::expired::{self, unexpired},
        former::lives::{self, DeleteRule},
        former::map::{ChangeToWrite, Counted},
        former::map_limits::MapError,
        former::touch::TouchToWrite,
        former::writer_context::{bounded, replaced_in},
        hints::HintError,
        promises::WritePermit,
        put_ids::{Attempt, Superseded},
        records::NewRecord,
        sizes::{OverQuota, Weight},
        store::{Replica, damaged_value},
        write_copy::StoredChange,
    },
    storage::{Apply, Done, Durability, Purpose, StorageError, Transaction},
};

/// Limit for the context entries of one key: far more than restarts add in years, and far less than
/// a message header can hold.
const CONTEXT_ENTRIES_MAX: usize = 10_000;

/// The same limit for a delete: as many as fit into a header. The sides of a cut can each fill a
/// map with changes and tallies, and the merged map must remain deletable.
const DELETE_CONTEXT_ENTRIES_MAX: usize = 135_000;

/// Limits for the bytes of all siblings of a key, and of their headers. A put that would leave
/// several siblings beyond them is refused. Each home replica may reach the limit separately before
/// they merge, and the result must still fit into a frame (64 MiB) and its header (4 MiB).
/// Otherwise, the key could neither be read nor replicated, and so never be merged again.
const STATE_BYTES_MAX: usize = 16 * 1024 * 1024;

const STATE_HEADER_BYTES_MAX: usize = 1024 * 1024;

/// A version to write.
#[derive(Clone)]
pub(crate) struct VersionToWrite {
    pub(crate) context: ContextToken,
    pub(crate) put_id: PutId,
    /// If it is not the first attempt, the other replicas were asked about the put before.
    pub(crate) attempt: Attempt,
    pub(crate) tombstone: bool,
    pub(crate) content_type: String,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) value: Bytes,
    pub(crate) hash: u64,
    pub(crate) conflict: Conflict,
    pub(crate) siblings_max: u32,
    pub(crate) expires_ms: Option<u64>,
    /// The tag that the visible values must have.
    pub(crate) if_tag: Option<Digest>,
    /// Allows a conditional write that needs promises.
    pub(crate) permit: Option<Arc<WritePermit>>,
    /// A time that has certainly passed.
    pub(crate) now_ms: u64,
    /// The time for its timestamp, taken before the attempt was found not to be late.
    pub(crate) wall_ms: u64,
    pub(crate) delete_rule: DeleteRule,
    /// Whether the copies of other replicas were asked for this write.
    pub(crate) has_read: bool,
    /// Whether another replica may have prolonged the versions that have expired here. The write
    /// then keeps those that its context does not cover.
    pub(crate) may_be_touched: bool,
    /// Whether it lives at least as long as the versions that it replaces.
    pub(crate) keeps_touches: bool,
}

/// What a client writes.
#[derive(Clone)]
pub(crate) enum ToWrite {
    Version(VersionToWrite),
    Change(ChangeToWrite),
    Touch(TouchToWrite),
}

impl ToWrite {
    /// Notes that the copies of other replicas were asked: see [`WriteError::Unread`].
    pub(crate) fn after_read(mut self, has_majority: bool) -> ToWrite {
        match &mut self {
            ToWrite::Version(VersionToWrite { has_read, may_be_touched, .. })
            | ToWrite::Change(ChangeToWrite { has_read, may_be_touched, .. }) => {
                *has_read = true;
                *may_be_touched &= !has_majority && !planted::is(Bug::ExpiredDroppedUnread);
            }
            ToWrite::Touch(_) => {}
        }
        self
    }
}

/// A version that was written by this attempt or an earlier one.
#[derive(Clone, Debug)]
pub(crate) struct WrittenVersion {
    /// The resulting state, encoded for the other replicas.
    pub(crate) state: Bytes,
    /// The epoch and the marks, taken before the state was read.
    pub(crate) stamp: Stamp,
    pub(crate) dot: Dot<Actor>,
    /// The context for the writer's next put.
    pub(crate) context: CausalContext<Actor>,
    pub(crate) time: HybridTime,
    /// Whether earlier attempts may have written it more than once.
    pub(crate) twins: bool,
    /// What the writer of a map learns.
    pub(crate) counted: Counted,
}

impl WrittenVersion {
    /// The result of a write that gives its client no context.
    pub(super) fn without_context(state: Bytes, stamp: Stamp, dot: Dot<Actor>) -> WrittenVersion {
        let (context, time, counted) = (CausalContext::new(), HybridTime::MIN, Counted::default());
        WrittenVersion { state, stamp, dot, context, time, twins: false, counted }
    }
}

/// Why no version was written.
#[derive(Clone, Debug, Error)]
pub(crate) enum WriteError {
    #[error(
        "the key has {siblings} siblings, the limit is {limit}: get it, merge them, and put the result with the context of that get"
    )]
    SiblingLimit { siblings: usize, limit: u32 },
    #[error(
        "the key's {siblings} siblings would have {bytes} bytes together, the limit is {limit}: get it, merge them, and put the result with the context of that get"
    )]
    SiblingBytes { siblings: usize, bytes: usize, limit: usize },
    #[error(
        "the key's context has {entries} entries, the limit is {limit}: get the key again and put with the context of that get"
    )]
    ContextLimit { entries: usize, limit: usize },
    #[error(
        "the key's expired versions have {bytes} bytes, the limit is {limit}, and too few replicas answer to drop them: see `dyn status`, or delete the key"
    )]
    ExpiredBytes { bytes: usize, limit: usize },
    #[error("another node carries out a later attempt of this put")]
    Superseded,
    #[error(
        "the put id belongs to a write with another value, and this one was not stored: give each write its own id"
    )]
    IdReused,
    #[error("the key has changed since it was read, or exists already: get it again")]
    Condition {
        /// Whether an earlier attempt was applied, of which nothing is left.
        was_applied: bool,
    },
    #[error("{over}")]
    Quota {
        over: OverQuota,
        /// As for `Condition`.
        was_applied: bool,
    },
    /// The leader asks for promises, and tries again.
    #[error("another node leads a conditional write of this key: try again")]
    Unpromised,
    /// The coordinator asks other replicas for their copies, and tries again.
    #[error("this node lacks what other replicas may have: try again")]
    Unread {
        /// Whether the write fails if they do not answer.
        is_needed: bool,
    },
    #[error(
        "the key may have been deleted since the read from which this context comes: get the key again"
    )]
    Forgotten,
    #[error("the key holds a map or a set: change its fields, or delete it before a put")]
    IsMap,
    #[error(transparent)]
    Map(#[from] MapError),
    #[error("the actor's counter is used up: try again")]
    Counter,
    #[error("this node does not hold partition {partition} any more")]
    NotHeld { partition: u32 },
    #[error("this node keeps hints for the home replicas of this key: {0}")]
    Hint(HintError),
    #[error("the local replica: {0}")]
    Storage(#[from] StorageError),
}

impl From<Superseded> for WriteError {
    fn from(Superseded: Superseded) -> WriteError {
        WriteError::Superseded
    }
}

impl From<HintError> for WriteError {
    fn from(error: HintError) -> WriteError {
        match error {
            HintError::Storage(error) => WriteError::Storage(error),
            refused => WriteError::Hint(refused),
        }
    }
}

impl Replica {
    /// Adds a version to a record. Returns `None` in place of the record if an earlier attempt has
    /// added it already.
    pub(super) fn add_version(
        &self,
        at: &RecordAt,
        before: Option<Record>,
        mut request: VersionToWrite,
        stamp: Stamp,
    ) -> Result<(WrittenVersion, Option<NewRecord>), WriteError> {
        let local_actor = before.as_ref().and_then(|record| record.local_actor);
        let mut state = match &before {
            Some(record) => record.decode_state()?,
            None => State::default(),
        };
        let replaced = Weight::of(&state);
        let floor_ms = || self.marks.promised(partition_of(&at.record)).floor_ms();
        let not_forgotten = lives::check_not_forgotten(&state, &request, floor_ms);
        let context = std::mem::take(&mut request.context.context);
        let mut token = ContextToken { context, ..request.context };
        let VersionToWrite { put_id, conflict, now_ms, .. } = request;
        // The siblings that stay are sent to the other replicas, so they must be whole.
        if state
            .siblings()
            .iter()
            .any(|(dot, version)| !token.context.contains(dot) && !version.is_intact())
        {
            return Err(damaged_value().into());
        }
        let (permit, found) = (request.permit.take(), before.as_ref().map(|it| &it.state));
        let take_permit = || match &permit {
            Some(permit) if !permit.take(&self.promises, found.cloned()) => {
                Err(WriteError::Unpromised)
            }
            _ => Ok(()),
        };
        let remembered = self.put_ids().dot(put_id).filter(|dot| state.context().contains(dot));
        let earlier = state.find_put(put_id).copied().or(remembered);
        let is_other = |version: &Version| {
            version.hash != request.hash || version.tombstone != request.tombstone
        };
        if earlier.and_then(|dot| state.siblings().get(&dot)).is_some_and(is_other) {
            return Err(WriteError::IdReused);
        }
        // With the time of its first ballot, the version would lose against a rival that no replica
        // here has seen yet. So a conditional retry writes it again, if it is still alone.
        let is_renewed = conflict == Conflict::Lww
            && earlier.is_some()
            && permit.as_ref().zip(found).is_some_and(|(permit, found)| {
                self.promises.sole_writer(permit.position, found, true) == Some(put_id)
            });
        if let (Some(dot), Some(record), false) = (earlier, &before, is_renewed) {
            take_permit()?;
            self.metrics.puts_repeated.inc();
            // The writer knows its own value, so its context also covers duplicates that earlier
            // attempts have left.
            let twins = state.siblings().iter().filter(|(_, version)| version.put_id == put_id);
            let mut own: CausalContext<Actor> = twins.map(|(twin, _)| *twin).collect();
            own.insert(dot);
            let ids = self.put_ids();
            let is_another = ids.dot(put_id).is_some_and(|known| known != dot);
            let twins = own.len() > 1 || is_another || ids.has_twins(put_id);
            drop(ids);
            let mut context = bounded(replaced_in(&state, &token.context));
            context.merge(&own);
            lives::after_retry(&state, &dot, request.tombstone).add_to(&mut context);
            let time = state
                .siblings()
                .get(&dot)
                .map_or(token.time, |version| version.time.max(token.time));
            return Ok((
                WrittenVersion {
                    state: record.state.clone(),
                    stamp,
                    dot,
                    context,
                    time,
                    twins,
                    counted: Counted::default(),
                },
                None,
            ));
        }
        // The put was applied, and nothing of it is left, probably because it was replaced and
        // collected. It is written again, and the writer is told of the possible duplicate.
        let twins = is_renewed || self.put_ids().dot(put_id).is_some();
        if let Some(tag) = request.if_tag {
            if !is_renewed && tag != state.tag_at(now_ms) {
                self.metrics.puts_refused_condition.inc();
                return Err(WriteError::Condition { was_applied: twins });
            }
            // The writer has seen all values, so it replaces tombstones and duplicates as well.
            if request.may_be_touched && unexpired(&state, now_ms).count() < state.siblings().len()
            {
                let seen = state.siblings().iter().filter(|(_, it)| !it.expires_by(now_ms));
                token.context.merge(&seen.map(|(dot, _)| *dot).collect());
                Lives::of(state.context()).add_to(&mut token.context);
            } else {
                token.context.merge(state.context());
            }
        }
        // The writer's own read has shown the expired versions that it covers.
        let expired = || state.siblings().iter().filter(|(_, it)| it.expires_by(now_ms));
        if request.may_be_touched
            && !request.has_read
            && (request.keeps_touches || expired().any(|(dot, _)| !token.context.contains(dot)))
        {
            return Err(WriteError::Unread { is_needed: false });
        }
        let mut expires_ms = request.expires_ms;
        if request.keeps_touches {
            let covered = state.siblings().iter().filter(|(dot, _)| token.context.contains(dot));
            expires_ms = covered.map(|(_, it)| it.expires_ms()).fold(expires_ms, Option::max);
        }
        let is_live_element =
            |version: &Version| version.is_element() && !version.is_expired(now_ms);
        if !request.tombstone && state.siblings().values().any(is_live_element) {
            return Err(WriteError::IsMap);
        }
        not_forgotten?;
        let quota = self.records.sizes.quota(&at.record).filter(|_| !request.tombstone);
        // This node may lack the versions that the put replaces, and so see a growth that is none.
        let lacks_read =
            quota.is_some() && !request.has_read && !state.context().includes(&token.context);
        let lives = lives::after_write(&state, &token.context, &request, floor_ms);
        if lives != Lives::default() {
            lives.add_to(&mut token.context);
        }
        if twins || request.if_tag.is_some() {
            self.put_ids().write_again(put_id, request.attempt)?;
        }
        take_permit()?;
        if request.attempt.is_first {
            self.put_ids().begin(put_id, request.attempt, Instant::now())?;
        }
        let latest = latest_known(token.time, &state);
        let time = match permit.map(|permit| permit.ballot.0) {
            // So a write that has lost its promises cannot discard the winner in an lww bucket.
            Some(_) if planted::is(Bug::TimeAfterBallot) => {
                self.time_after(latest, self.env.wall_ms())
            }
            Some(time) if time > latest => time,
            _ => self.time_after(latest, request.wall_ms),
        };
        if !request.may_be_touched {
            state.drop_expired(now_ms);
        }
        let entries_max =
            if request.tombstone { DELETE_CONTEXT_ENTRIES_MAX } else { CONTEXT_ENTRIES_MAX };
        self.check_limits(&state, &token.context, &request, entries_max)?;
        let actor = self.actors.choose(local_actor, state.context(), &token.context);
        let mut version = Version {
            time,
            put_id,
            tombstone: request.tombstone,
            content_type: request.content_type,
            meta: request.meta,
            value: request.value,
            hash: request.hash,
        };
        version.set_expires_ms(expires_ms);
        if !version.tombstone {
            version.set_life(lives.begun);
        }
        let (written, discarded) =
            state.put(actor, &token.context, version, conflict).map_err(|_| WriteError::Counter)?;
        if let Some(Err(over)) = quota.map(|quota| quota.check(&replaced, &Weight::of(&state))) {
            return Err(self.refuse_growth(over, lacks_read, twins));
        }
        let encoded = state.encode();
        self.check_bytes(plain_dots(&state, now_ms).count(), &encoded)?;
        if !request.tombstone {
            self.check_expired(&state, now_ms)?;
        }
        self.metrics.lww_discarded.inc_by(discarded as u64);
        self.metrics.versions_written.inc();
        let record = Record { local_actor: Some(actor), state: encoded.clone() };
        let context = context_for_client(written.context, &state);
        let result = WrittenVersion {
            state: encoded,
            stamp,
            dot: written.dot,
            context,
            time,
            twins,
            counted: Counted::default(),
        };
        Ok((result, Some(NewRecord::new(record, &state, Some(replaced)))))
    }

    /// The error for a write beyond the quota. With `lacks_read`, it is tried again after a read.
    pub(super) fn refuse_growth(
        &self,
        over: OverQuota,
        lacks_read: bool,
        was_applied: bool,
    ) -> WriteError {
        if lacks_read {
            return WriteError::Unread { is_needed: false };
        }
        self.metrics.writes_refused_quota.inc();
        WriteError::Quota { over, was_applied }
    }

    fn check_limits(
        &self,
        state: &State,
        context: &CausalContext<Actor>,
        &VersionToWrite { conflict, siblings_max, now_ms, .. }: &VersionToWrite,
        entries_max: usize,
    ) -> Result<(), WriteError> {
        let siblings = plain_dots(state, now_ms).count();
        let stay = plain_dots(state, now_ms).filter(|dot| !context.contains(dot)).count();
        if conflict == Conflict::Siblings && stay == siblings && siblings >= siblings_max as usize {
            self.metrics.puts_refused_siblings.inc();
            return Err(WriteError::SiblingLimit { siblings, limit: siblings_max });
        }
        let entries = state.context().len().max(context.len());
        if entries >= entries_max {
            self.metrics.puts_refused_context_entries.inc();
            return Err(WriteError::ContextLimit { entries, limit: entries_max });
        }
        Ok(())
    }

    /// Checks that a state with a new version still fits into a message.
    fn check_bytes(&self, siblings: usize, encoded: &Bytes) -> Result<(), WriteError> {
        // A state begins with the length of its header.
        let header_bytes = State::header_bytes(encoded) - 4;
        for (bytes, limit) in
            [(encoded.len(), STATE_BYTES_MAX), (header_bytes, STATE_HEADER_BYTES_MAX)]
        {
            if siblings > 1 && bytes > limit {
                self.metrics.puts_refused_siblings.inc();
                return Err(WriteError::SiblingBytes { siblings, bytes, limit });
            }
        }
        Ok(())
    }

    /// Checks the limits of expired versions after a write that has added data.
    pub(super) fn check_expired(&self, state: &State, now_ms: u64) -> Result<(), WriteError> {
        let Some((bytes, limit)) = expired::excess(state, now_ms) else { return Ok(()) };
        self.metrics.writes_refused_expired.inc();
        Err(WriteError::ExpiredBytes { bytes, limit })
    }
}

/// The versions that the limits of siblings count. Expired ones and the elements of a map have
/// their own limits, and must not keep a delete from removing what it has read.
fn plain_dots(state: &State, now_ms: u64) -> impl Iterator<Item = &Dot<Actor>> {
    let counts = move |version: &Version| !version.is_element() && !version.expires_by(now_ms);
    state.siblings().iter().filter(move |(_, version)| counts(version)).map(|(dot, _)| dot)
}

/// The time that a new version must exceed: that of every version it replaces, here or elsewhere.
fn latest_known(replaced: HybridTime, state: &State) -> HybridTime {
    let replaced = if planted::is(Bug::TimeIgnoresContext) { HybridTime::MIN } else { replaced };
    replaced.max(state.latest_time())
}

/// The client gets the context of what it has read and written, not of siblings it has not seen.
fn context_for_client(written: CausalContext<Actor>, state: &State) -> CausalContext<Actor> {
    match planted::is(Bug::ContextOfCoordinator) {
        true => state.context().clone(),
        false => bounded(written),
    }
}
