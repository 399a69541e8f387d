//! Carries out a write in a transaction: gathers the facts, lets [`State::decide`] judge the
//! operation, and stores the result.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use dynkv_proto::{Actor, AttemptTimes, Conflict, ReplacedState, Stamp, State};
use dynkv_state::{
    Applied, Decision, Effect, Facts, JoinStep, Merged, Operation, ReadFirst, Receipt, Writer,
    forgettable_changes,
};
use dynkv_store::{Apply, Done, Durability, Purpose, StorageError, Transaction};
use dynkv_vclock::{CausalContext, HybridClock, HybridTime};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    env::CLOCK_ERROR_MS_MAX,
    garbage::CUTOFF_MARGIN_MS,
    hints::HintError,
    partitions::Standing,
    promises::WritePermit,
    put_ids::Attempt,
    record::{Incoming, Key, Place, Record, RecordAt, partition_of},
    records::NewRecord,
    sizes::{OverQuota, Weight},
    store::Replica,
    write_copy::{StoredChange, keys_of_copy},
    write_error::WriteError,
};

/// A key with so many old changes or marks does not wait for the next pass of garbage collection.
/// It is below the number of ids that make a map busy, because a busy map gets no further ones.
const CROWDED_MIN: usize = 32;

/// An operation, and what its coordinator knows.
#[derive(Clone)]
pub struct ToWrite {
    /// What the client asks for.
    pub operation: Arc<Operation>,
    /// The transaction adds the facts that only the replica knows.
    pub facts: Facts,
    /// If it is not the first attempt, the other replicas were asked about the put before.
    pub attempt: Attempt,
    /// Allows a write that is conditional, or ends a turn.
    pub permit: Option<Arc<WritePermit>>,
    /// The latest timestamp that the client has read.
    pub seen_time: HybridTime,
    /// The timestamp that its turn has drawn for it. So a late write outranks no later one.
    pub turn_time: Option<HybridTime>,
    /// The time for its timestamp, taken before the attempt was found not to be late.
    pub wall_ms: u64,
    /// The moments of an attempt that has looked too early to ask for its repetition.
    pub early_for: Option<AttemptTimes>,
    /// The states on which the write of a fallback depends. Its hints may lack them by now.
    pub bases: Vec<Arc<Incoming>>,
    /// The longest stored state for which the coordinator has set memory aside.
    pub state_bytes_max: usize,
}

impl ToWrite {
    /// The first attempt of an operation.
    pub fn new(operation: Operation, facts: Facts) -> ToWrite {
        let (operation, attempt) = (Arc::new(operation), Attempt { number: 0, is_first: true });
        ToWrite {
            operation,
            facts,
            attempt,
            permit: None,
            seen_time: HybridTime::MIN,
            turn_time: None,
            wall_ms: 0,
            early_for: None,
            bases: Vec::new(),
            state_bytes_max: usize::MAX,
        }
    }

    /// The read that the write needs whatever this replica has.
    pub fn first_read(&self) -> Option<ReadFirst> {
        let of_life = self.changes_one_life().then_some(ReadFirst::MajorityIfPossible);
        self.operation.always_reads().or(of_life)
    }

    /// Whether the write may begin or end a life of a map.
    pub fn changes_one_life(&self) -> bool {
        self.facts.one_life
            && matches!(*self.operation, Operation::Change(_) | Operation::Restore(..))
    }

    /// Notes that the other replicas were asked for their copies.
    pub fn note_read(&mut self, has_majority: bool) {
        self.facts.merged = if has_majority { Merged::Majority } else { Merged::Minority };
    }
}

/// A version that was written by this attempt or an earlier one.
#[derive(Clone, Debug)]
pub struct WrittenVersion {
    /// The resulting state, encoded for the other replicas.
    pub state: Bytes,
    /// The epoch and the marks, taken before the state was read.
    pub stamp: Stamp,
    /// What the rules of the key have done.
    pub receipt: Receipt,
    /// The state that it has replaced, if other replicas may gain from knowing it.
    pub replaced: Option<Box<ReplacedState>>,
}

/// The two results of a write: the new version as soon as it is known, and later the outcome of the
/// local write.
pub struct PendingWrite {
    pub version: oneshot::Receiver<Result<WrittenVersion, WriteError>>,
    pub written: oneshot::Receiver<Result<(), StorageError>>,
    /// For a write that cannot be repeated, and has no permit. It is carried out only if the store
    /// sets this first.
    pub decided: Option<Arc<AtomicBool>>,
}

impl Replica {
    /// Adds a new version to the copy of `key` at `place`. `durability` says when `written` gets
    /// the outcome.
    pub fn write_version(
        self: &Arc<Self>,
        key: &Key,
        place: Place,
        request: ToWrite,
        durability: Durability,
    ) -> Result<PendingWrite, StorageError> {
        let put_id = request.operation.put_id();
        if request.operation.adds_data() {
            self.storage.check_space(Purpose::NewValue)?;
        }
        let (version_sender, version) = oneshot::channel();
        let (written_sender, written) = oneshot::channel();
        let (replica, at, keys) = (self.clone(), key.at(), keys_of_copy(&key.record, &place));
        let has_permit = request.permit.is_some();
        let decided = (request.operation.is_once() && !has_permit).then(Arc::<AtomicBool>::default);
        let decided_here = decided.clone();
        let apply: Apply = Box::new(move |tx| {
            let is_withdrawn = version_sender.is_closed()
                || decided_here.is_some_and(|decided| decided.swap(true, Ordering::SeqCst));
            if is_withdrawn {
                // The coordinator has given up: do not write what no client waits for.
                return Box::new(|_| {}) as Done;
            }
            let outcome = replica.write_within(tx, &at, &place, request);
            let (version, kept) = match outcome {
                Ok(outcome) => outcome,
                Err(error) => {
                    if matches!(error, WriteError::Storage(StorageError::Damaged { .. }))
                        && place == Place::Home
                    {
                        replica.damaged.note(&at.record);
                    }
                    error.count(&replica.metrics);
                    drop(version_sender.send(Err(error)));
                    return Box::new(|_| {}) as Done;
                }
            };
            let put = put_id.zip(version.receipt.dot);
            // The other replicas get the state while this one writes it. If the write fails, the
            // version exists only there. No other version gets its dot, because the incarnation is
            // renewed before the next write.
            drop(version_sender.send(Ok(version)));
            Box::new(move |result| {
                match &result {
                    Ok(()) => {
                        if let Some(kept) = kept {
                            kept.committed();
                        }
                        if let Some(put) = put {
                            replica.remember([put]);
                        }
                    }
                    Err(_) => replica.renew_actor(),
                }
                drop(written_sender.send(result));
            })
        });
        self.storage.submit_reading(&keys, durability, apply)?;
        Ok(PendingWrite { version, written, decided })
    }

    fn write_within(
        &self,
        tx: &mut Transaction<'_>,
        at: &RecordAt,
        place: &Place,
        request: ToWrite,
    ) -> Result<(WrittenVersion, Option<StoredChange>), WriteError> {
        let partition = partition_of(&at.record);
        // Taken before the record is read.
        let stamp = self.partitions.look(partition, |part| {
            let may_write = part.rules.keeps() && (part.rules.holds() || *place != Place::Home);
            let standing = Standing::of_service(part.rules.service());
            may_write.then(|| standing.stamp(part.rules.durable_marks()))
        });
        let stamp = stamp.ok_or(WriteError::NotHeld { partition })?;
        let conflict = request.facts.conflict;
        let mut found = self.find(tx, &at.record, place, conflict)?;
        let found_bytes = found.record.as_ref().map_or(0, |record| record.state.len());
        if found_bytes > request.state_bytes_max {
            return Err(WriteError::Large(found_bytes));
        }
        debug_assert!(request.bases.is_empty() || *place != Place::Home);
        for basis in &request.bases {
            self.check_marks(&at.record, basis).map_err(HintError::from)?;
            let (before, basis) = (found.record.clone(), Incoming::clone(basis));
            let merged = self.merged(&at.record, before, basis, conflict)?;
            found.record = merged.map(|merged| merged.record).or(found.record);
        }
        let (state, receipt, record) = self.next_record(at, found.record.as_ref(), request)?;
        let replaced = found.record.as_ref().and_then(|old| self.describe_replaced(old, &state));
        self.metrics.lww_discarded.inc_by(receipt.discarded as u64);
        match receipt.effect {
            Effect::Version => _ = self.metrics.versions_written.inc(),
            Effect::Change => _ = self.metrics.map_changes.inc(),
            Effect::Repeated => _ = self.metrics.puts_repeated.inc(),
            _ => {}
        }
        // An earlier attempt may have left its version in the hint for another home replica. The
        // version is copied into the first one's hint, because this node acknowledges for that
        // replica.
        let record = match (record, found.unstored_merge(place)) {
            (None, Some(unstored_merge)) => {
                let state = unstored_merge.decode_state()?;
                Some(NewRecord::new(unstored_merge, &state, None))
            }
            (record, _) => record,
        };
        let kept = match record {
            Some(new) => self.write_copy(tx, at, place, found, new)?,
            None => None,
        };
        Ok((WrittenVersion { state, stamp, receipt, replaced: replaced.map(Box::new) }, kept))
    }

    /// Decides and applies a write. Returns the encoded state, and the record if it has changed.
    pub(super) fn next_record(
        &self,
        at: &RecordAt,
        before: Option<&Record>,
        mut request: ToWrite,
    ) -> Result<(Bytes, Receipt, Option<NewRecord>), WriteError> {
        let (mut state, found) = (state_of(before)?, before.map(|record| &record.state));
        self.add_facts(at, found, &mut request);
        let ToWrite { operation, facts, .. } = &request;
        let cutoff_ms = facts.now_ms().saturating_sub(CUTOFF_MARGIN_MS);
        if state.context().len() >= CROWDED_MIN
            && forgettable_changes(&state, cutoff_ms) >= CROWDED_MIN
        {
            self.crowded.note(&at.record);
        }
        let refused = |refusal| WriteError::refused(refusal, was_applied(facts));
        let actor = before.and_then(|record| record.local_actor);
        let plan = match state.decide(operation, facts) {
            Decision::ReadFirst(read) => return Err(WriteError::Unread(read)),
            Decision::Refused(refusal) => return Err(refused(refusal)),
            Decision::Repeated(mut receipt) => {
                self.take_permit(&request, found)?;
                receipt.time = receipt.time.max(request.seen_time);
                receipt.twins |= operation.put_id().is_some_and(|id| self.put_ids().has_twins(id));
                if !state.add_marks(&receipt.marks) {
                    return Ok((found.cloned().unwrap_or_default(), receipt, None));
                }
                let record = Record { local_actor: actor, state: state.encode() };
                let encoded = record.state.clone();
                let weight = Weight::of(&state);
                return Ok((encoded, receipt, Some(NewRecord::new(record, &state, Some(weight)))));
            }
            Decision::Write(plan) => plan,
        };
        self.check_early(&request, &state)?;
        self.begin_write(&request, found)?;
        let mut writer = LocalWriter { replica: self, request: &request, actor };
        let weight = Weight::of(&state);
        let applied = state.apply(plan, &mut writer);
        // A full map may wait for a join.
        let has_step = |joining| match &applied {
            Ok(it) => it.receipt.tallies > 0 && JoinStep::of(&it.state, joining).is_some(),
            Err(_) => operation.is_once(),
        };
        if facts.joining.is_some_and(has_step) {
            self.due_joins.note(&at.record);
        }
        let Applied { state, encoded, receipt, .. } = applied.map_err(refused)?;
        if let Some(quota) = self.records.sizes.quota(&at.record)
            && let Err(over) = quota.check(&weight, &Weight::of(&state))
        {
            check_beyond_quota(&state_of(before)?, &request, over)?;
        }
        let has_changed = found.map_or(!state.context().is_empty(), |found| *found != encoded);
        let record = Record { local_actor: writer.actor, state: encoded.clone() };
        Ok((encoded, receipt, has_changed.then(|| NewRecord::new(record, &state, Some(weight)))))
    }

    fn add_facts(&self, at: &RecordAt, found: Option<&Bytes>, request: &mut ToWrite) {
        let (facts, put_id) = (&mut request.facts, request.operation.put_id());
        facts.floor_ms = self.partitions.promised(partition_of(&at.record)).floor_ms();
        facts.earlier_attempt = put_id.and_then(|id| self.put_ids().dot(id));
        // With the time of its first ballot, the version would lose against a rival that no replica
        // here has seen yet. So a conditional retry writes it again, if it is still alone.
        facts.renews = facts.conflict == Conflict::Lww
            && request.permit.as_ref().zip(found).is_some_and(|(permit, found)| {
                self.promises.sole_writer(permit.position, found, true) == put_id
            });
    }

    /// Stops an attempt that would get a timestamp from after its possible repetition.
    fn check_early(&self, request: &ToWrite, state: &State) -> Result<(), WriteError> {
        let Some(times) = request.early_for else { return Ok(()) };
        let mut met = state.latest_time();
        if request.facts.conflict == Conflict::Lww {
            met = met.max(self.clock.lock().last());
        }
        match met.wall_ms() < times.repeat_after_ms {
            true => Ok(()),
            false => Err(WriteError::MayBeLate(times, met)),
        }
    }

    /// Refuses a put that a later attempt or another leader has overtaken.
    fn begin_write(&self, request: &ToWrite, found: Option<&Bytes>) -> Result<(), WriteError> {
        let Some(put_id) = request.operation.put_id() else {
            return self.take_permit(request, found);
        };
        if was_applied(&request.facts) || request.operation.if_tag().is_some() {
            self.put_ids().write_again(put_id, request.attempt)?;
        }
        self.take_permit(request, found)?;
        if request.attempt.is_first {
            self.put_ids().begin(put_id, request.attempt, Instant::now())?;
        }
        Ok(())
    }

    fn take_permit(&self, request: &ToWrite, found: Option<&Bytes>) -> Result<(), WriteError> {
        match &request.permit {
            Some(permit) if !permit.take(&self.promises, found.cloned()) => {
                Err(WriteError::Unpromised)
            }
            _ => Ok(()),
        }
    }

    /// A timestamp later than `past`, and not before `wall_ms`.
    pub fn time_after(&self, past: HybridTime, wall_ms: u64) -> HybridTime {
        let mut clock = self.clock.lock();
        if clock.last().wall_ms() > wall_ms.saturating_add(CLOCK_ERROR_MS_MAX) {
            // The time was set back. As after a restart, only `past` orders the key's versions.
            *clock = HybridClock::new();
        }
        if clock.observe(past, wall_ms, CLOCK_ERROR_MS_MAX).is_err() {
            // A node with a wrong clock has written this key. Other keys keep to this clock.
            self.metrics.timestamps_ahead.inc();
            return HybridTime::from_u64(past.as_u64().saturating_add(1));
        }
        clock.now(wall_ms)
    }
}

fn state_of(record: Option<&Record>) -> Result<State, StorageError> {
    record.map_or_else(|| Ok(State::default()), Record::decode_state)
}

fn was_applied(facts: &Facts) -> bool {
    facts.renews || facts.earlier_attempt.is_some()
}

/// Decides a write again, now that its result is known to exceed the quota.
fn check_beyond_quota(state: &State, request: &ToWrite, over: OverQuota) -> Result<(), WriteError> {
    let mut facts = request.facts;
    facts.exceeds_quota = true;
    match state.decide(&request.operation, &facts) {
        Decision::ReadFirst(read) => Err(WriteError::Unread(read)),
        Decision::Refused(_) => Err(WriteError::Quota { over, was_applied: was_applied(&facts) }),
        Decision::Repeated(_) | Decision::Write(_) => Ok(()),
    }
}

/// Gives a write an actor and a timestamp of this node.
struct LocalWriter<'a> {
    replica: &'a Replica,
    request: &'a ToWrite,
    /// The local actor of the record.
    actor: Option<Actor>,
}

impl Writer for LocalWriter<'_> {
    fn actor(&mut self, stored: &CausalContext<Actor>, seen: &CausalContext<Actor>) -> Actor {
        let chosen = self.replica.actors.choose(self.actor, stored, seen);
        *self.actor.insert(chosen)
    }

    fn time_after(&mut self, stored: HybridTime) -> HybridTime {
        let LocalWriter { replica, request, .. } = self;
        if let Some(time) = request.turn_time {
            return time;
        }
        // The new version must also be later than those that it replaces on other replicas.
        let latest = stored.max(request.seen_time);
        match request.permit.as_ref().and_then(|permit| permit.ballot) {
            // With its ballot's time, a write that has lost its promises cannot beat the winner.
            Some((time, _)) if time > latest => time,
            _ => replica.time_after(latest, request.wall_ms),
        }
    }
}
