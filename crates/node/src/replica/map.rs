//! Applies the changes of maps, and checks the limits of their keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use dynkv_proto::{Actor, ChangeId, Conflict, ELEMENTS_MAX, Element, Replaced, Stamp, State};
use dynkv_vclock::{CausalContext, HybridTime};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::Notify;

use crate::{
    planted::{self, Bug},
    record::{Record, RecordAt, partition_of},
    replica::{
        garbage::{CUTOFF_MARGIN_MS, Garbage, garbage_in},
        store::{Replica, intact},
        write::{WriteError, WrittenVersion},
    },
};

/// Limit for the changes that a key remembers. Half the limit of a put, so that a full map can be
/// deleted.
const CHANGES_MAX: usize = 5000;

/// A map with this many changes to forget does not wait for the next pass of garbage collection.
const CROWDED_MIN: usize = 128;

/// Limit for the crowded maps noted. Their next change notes the others again.
const NOTED_MAX: usize = 256;

/// A change of a map to apply.
#[derive(Clone)]
pub(crate) struct ChangeToWrite {
    pub(crate) id: ChangeId,
    pub(crate) covered: CausalContext<Actor>,
    /// The fields that the change replaces; `None` for all that `covered` covers.
    pub(crate) replaced: Option<Replaced>,
    /// Whether the copies of other replicas were asked for this change.
    pub(crate) has_read: bool,
    pub(crate) elements: Vec<Element>,
    pub(crate) conflict: Conflict,
    /// Limit for the values of all fields together.
    pub(crate) bytes_max: usize,
    /// A time that has certainly passed.
    pub(crate) now_ms: u64,
}

/// Why this attempt has not changed the map.
#[derive(Clone, Debug, Error)]
pub(crate) enum MapError {
    #[error("the key holds an ordinary value, not a map or a set: delete it, or use another key")]
    IsValue,
    #[error(
        "the id of the change is too old: changes before {floor_ms} ms since 1970 may be forgotten; read the map, and use a new id if the change is missing"
    )]
    BelowFloor { floor_ms: u64 },
    #[error(
        "the map would have {0} values and increments, the limit is {ELEMENTS_MAX}: remove fields, or assign quantities in place of their increments"
    )]
    Elements(usize),
    #[error(
        "the values of the map would have {bytes} bytes, the limit is {limit}: remove fields, or raise value_bytes_max with `dyn bucket set`"
    )]
    Bytes { bytes: usize, limit: usize },
    #[error(
        "the map remembers {CHANGES_MAX} changes, which is the limit: try again in a minute; changes are forgotten only while all members are up (`dyn status`)"
    )]
    Changes,
}

/// Keys of maps with many changes that a round could forget.
#[derive(Default)]
pub(crate) struct Crowded {
    records: Mutex<BTreeSet<Bytes>>,
    /// Notified of each new one.
    pub(crate) wake: Notify,
}

impl Crowded {
    fn note(&self, record: &Bytes) {
        let mut records = self.records.lock();
        if records.len() < NOTED_MAX && records.insert(record.clone()) {
            self.wake.notify_one();
        }
    }

    pub(crate) fn take(&self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.records.lock())
    }
}

impl Replica {
    /// Merges a change into a record. Returns `None` in place of the record if it has the change
    /// already. Must run in the transaction that writes the record.
    pub(super) fn add_change(
        &self,
        at: &RecordAt,
        before: Option<Record>,
        request: ChangeToWrite,
        stamp: Stamp,
    ) -> Result<(WrittenVersion, Option<(Garbage, Record)>), WriteError> {
        let ChangeToWrite { mut id, mut covered, elements, conflict, bytes_max, now_ms, .. } =
            request;
        if planted::is(Bug::ElementsOfCoordinator) {
            id = ChangeId::new(id.time_ms(), u128::from(self.env.random()) << 64);
        }
        let mut state = match &before {
            Some(record) => intact(record.decode_state()?)?,
            None => State::default(),
        };
        if let Some(replaced) = &request.replaced
            && !planted::is(Bug::ChangeCoversOtherFields)
        {
            // Another replica may have an older element of a replaced field.
            if !request.has_read && !state.context().includes(&covered) {
                return Err(WriteError::Unread);
            }
            covered = replaced.within(&covered, &state);
        }
        let dot = id.first_dot();
        let change = State::of_change(id, covered, &elements);
        if state.siblings().clash(change.siblings()).is_some() {
            return Err(WriteError::IdReused);
        }
        // All dots: the context of an old reader can bring back some of a forgotten change.
        let is_known = state.context().counter(&dot.actor) >= elements.len().max(1) as u64;
        // A round may have forgotten this id, and the removal of its elements with it.
        let floor_ms = self.marks.promised(partition_of(&at.record)).floor_ms();
        if !is_known && id.time_ms() < floor_ms && !planted::is(Bug::ChangeBelowFloor) {
            return Err(MapError::BelowFloor { floor_ms }.into());
        }
        if !is_known && state.visible_at(now_ms).any(|(_, version)| !version.is_element()) {
            return Err(MapError::IsValue.into());
        }
        if forgettable(&state, now_ms) >= CROWDED_MIN {
            self.crowded.note(&at.record);
        }
        let size_before = size(&state);
        let changed = state.merge(change, conflict).changed;
        if !is_known && let Err(full) = check_limits(&state, size_before, bytes_max) {
            self.metrics.map_changes_refused_full.inc();
            return Err(full.into());
        }
        let counter =
            if is_known { &self.metrics.puts_repeated } else { &self.metrics.map_changes };
        counter.inc();
        let record = Record {
            local_actor: before.and_then(|record| record.local_actor),
            state: state.encode(),
        };
        let written = WrittenVersion {
            state: record.state.clone(),
            stamp,
            dot,
            context: CausalContext::new(),
            time: HybridTime::MIN,
            twins: false,
        };
        Ok((written, changed.then(|| (garbage_in(&state), record))))
    }
}

/// The number of old changes that have no live element.
fn forgettable(state: &State, now_ms: u64) -> usize {
    let cutoff_ms = now_ms.saturating_sub(CUTOFF_MARGIN_MS);
    let live: BTreeSet<Actor> = state.siblings().iter().map(|(dot, _)| dot.actor).collect();
    let dead = state.context().actors().filter(|actor| !live.contains(actor));
    dead.filter_map(ChangeId::of).filter(|id| id.time_ms() < cutoff_ms).count()
}

/// The number of elements, and the bytes of their values.
fn size(state: &State) -> (usize, usize) {
    let elements = state.siblings().values().filter(|version| version.is_element());
    elements.fold((0, 0), |(count, bytes), version| (count + 1, bytes + version.value.len()))
}

/// Merges can exceed the limits, so a map may always shrink.
fn check_limits(state: &State, before: (usize, usize), limit: usize) -> Result<(), MapError> {
    let (elements, bytes) = size(state);
    if elements > ELEMENTS_MAX.max(before.0) {
        Err(MapError::Elements(elements))
    } else if bytes > limit.max(before.1) {
        Err(MapError::Bytes { bytes, limit })
    } else if state.context().len() > CHANGES_MAX && elements >= before.0 {
        Err(MapError::Changes)
    } else {
        Ok(())
    }
}
