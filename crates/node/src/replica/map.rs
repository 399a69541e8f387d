//! Applies the changes of maps, and checks the limits of their keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use dynkv_proto::{
    Actor, ChangeId, Conflict, ELEMENTS_MAX, Element, HEADER_BYTES_MAX, Replaced, Stamp, State,
};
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

/// Limit for the changes that a key remembers.
const CHANGES_MAX: usize = 5000;

/// A map with this many changes to forget does not wait for the next pass of garbage collection.
const CROWDED_MIN: usize = 128;

/// Limit for the crowded maps noted. Their next change notes the others again.
const NOTED_MAX: usize = 256;

/// Limits for a restored state and its header. It must fit into a frame of 64 MiB.
const RESTORED_BYTES_MAX: usize = 56 * 1024 * 1024;
const RESTORED_HEADER_BYTES_MAX: usize = HEADER_BYTES_MAX / 8 * 7;

/// A change to apply.
#[derive(Clone)]
pub(crate) struct ChangeToWrite {
    pub(crate) id: ChangeId,
    pub(crate) edit: Edit,
    pub(crate) conflict: Conflict,
    /// A time that has certainly passed.
    pub(crate) now_ms: u64,
    /// Whether the copies of other replicas were asked for this change.
    pub(crate) has_read: bool,
}

/// What a change removes and adds.
#[derive(Clone)]
pub(crate) enum Edit {
    Map {
        covered: CausalContext<Actor>,
        /// The fields that the change replaces; `None` for all that `covered` covers.
        replaced: Option<Replaced>,
        elements: Vec<Element>,
        /// Limit for the values of all fields together.
        bytes_max: usize,
    },
    /// The versions of an exported key. Merges may have taken it beyond the limits of writes.
    Restore(State),
}

impl Edit {
    pub(super) fn takes_space(&self) -> bool {
        !matches!(self, Edit::Map { elements, .. } if elements.is_empty())
    }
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
    #[error(
        "{what} would have {bytes} bytes, the limit is {limit}: leave out some of its siblings"
    )]
    Restored { what: &'static str, bytes: usize, limit: usize },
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
        let ChangeToWrite { mut id, edit, conflict, now_ms, has_read } = request;
        if planted::is(Bug::ElementsOfCoordinator) {
            id = ChangeId::new(id.time_ms(), u128::from(self.env.random()) << 64);
        }
        let mut state = match &before {
            Some(record) => intact(record.decode_state()?)?,
            None => State::default(),
        };
        let dot = id.first_dot();
        let (change, bytes_max) = match edit {
            Edit::Map { mut covered, replaced, elements, bytes_max } => {
                if let Some(replaced) = replaced
                    && !planted::is(Bug::ChangeCoversOtherFields)
                {
                    // Another replica may have an older element of a replaced field.
                    if !has_read && !state.context().includes(&covered) {
                        return Err(WriteError::Unread);
                    }
                    covered = replaced.within(&covered, &state);
                }
                (State::of_change(id, covered, &elements), Some(bytes_max))
            }
            Edit::Restore(state) => (state, None),
        };
        let is_restore = bytes_max.is_none();
        if state.siblings().clash(change.siblings()).is_some() {
            return Err(WriteError::IdReused);
        }
        // All dots: the context of an old reader can bring back some of a forgotten change.
        let is_known = state.context().counter(&dot.actor) >= change.siblings().len().max(1) as u64;
        // A round may have forgotten this id, and the removal of its elements with it.
        let floor_ms = self.marks.promised(partition_of(&at.record)).floor_ms();
        if !is_known && id.time_ms() < floor_ms && !planted::is(Bug::ChangeBelowFloor) {
            return Err(MapError::BelowFloor { floor_ms }.into());
        }
        let has_value = || state.visible_at(now_ms).any(|(_, version)| !version.is_element());
        if !is_known && !is_restore && has_value() {
            return Err(MapError::IsValue.into());
        }
        if forgettable(&state, now_ms) >= CROWDED_MIN {
            self.crowded.note(&at.record);
        }
        let size_before = size(&state);
        let changed = state.merge(change, conflict).changed;
        let encoded = state.encode();
        let fits = match bytes_max {
            _ if is_known => Ok(()),
            Some(bytes_max) => check_limits(&state, size_before, bytes_max),
            None => check_restored(&encoded),
        };
        if let Err(full) = fits {
            self.metrics.map_changes_refused_full.inc();
            return Err(full.into());
        }
        let counter =
            if is_known { &self.metrics.puts_repeated } else { &self.metrics.map_changes };
        counter.inc();
        let record =
            Record { local_actor: before.and_then(|record| record.local_actor), state: encoded };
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

/// Checks that a restored state can still be read and replicated.
fn check_restored(encoded: &Bytes) -> Result<(), MapError> {
    // A state begins with the length of its header.
    let header_bytes = encoded.first_chunk().map_or(0, |len| u32::from_be_bytes(*len) as usize);
    for (what, bytes, limit) in [
        ("the key", encoded.len(), RESTORED_BYTES_MAX),
        ("the names and metadata of the key", header_bytes, RESTORED_HEADER_BYTES_MAX),
    ] {
        if bytes > limit {
            return Err(MapError::Restored { what, bytes, limit });
        }
    }
    Ok(())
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
