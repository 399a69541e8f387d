//! The limits of a map, and the reasons for which a change is refused.

use std::collections::BTreeSet;

use thiserror::Error;

use crate::{
    ChangeId, Content, Delivery, ELEMENTS_MAX, FIELD_BYTES_MAX, Facts, HEADER_BYTES_MAX, State,
    TALLIES_MAX, write::expired::unexpired,
};

/// Limit for the changes that a key remembers.
const CHANGES_MAX: usize = 5000;

/// From this many context entries on, a map gets no further tallies. The entry of an emptied tally
/// stays until garbage collection, and the merged map of three sides of a cut must stay deletable.
const CONTEXT_ENTRIES_MAX: usize = 40_000;

/// Where tallies are joined, a map may exceed [`TALLIES_MAX`] while they take at most this much of
/// its header. It then has room for a rolling restart, during which nothing is joined.
const TALLIES_BYTES_MAX: usize = 1 << 20;

/// The same with the tallies that a join will remove: enough to join all fields of a full map.
const WHILE_JOINING_BYTES_MAX: usize =
    (TALLIES_MAX + 3 * ELEMENTS_MAX) * (TALLY_BYTES + FIELD_BYTES_MAX);

/// The bytes of a tally in a header, without the name of its field.
const TALLY_BYTES: usize = 100;

/// A map is *busy* when it remembers this many ids of increments and of removed elements.
const BUSY_MIN: usize = 48;

/// Limits for a restored state and its header. It must fit into a frame of 64 MiB.
const RESTORED_BYTES_MAX: usize = 56 * 1024 * 1024;
const RESTORED_HEADER_BYTES_MAX: usize = HEADER_BYTES_MAX / 8 * 7;

/// Why this attempt has not changed the map.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum MapError {
    #[error("the key holds an ordinary value, not a map or a set: delete it, or use another key")]
    IsValue,
    #[error(
        "the id of the change is too old: changes before {floor_ms} ms since 1970 may be forgotten; read the map, and use a new id if the change is missing"
    )]
    BelowFloor { floor_ms: u64 },
    #[error(
        "the map would have {0} values and increments, the limit is {ELEMENTS_MAX}: remove fields, or send new increments without an id"
    )]
    Elements(usize),
    #[error(
        "the map would have {0} fields or values, the limit is {ELEMENTS_MAX}: remove fields, or use several keys"
    )]
    Fields(usize),
    #[error(
        "the map would have {0} tallies, which is above its limit: try again when old ones are joined, remove fields that you no longer need, or count on in another key"
    )]
    Tallies(usize),
    #[error(
        "the map remembers {0} tallies and changes, the limit is {CONTEXT_ENTRIES_MAX}: count on in another key; tallies are forgotten only while all members are up"
    )]
    Entries(usize),
    #[error(
        "the values of the map would have {bytes} bytes, the limit is {limit}: remove fields, or raise the limit"
    )]
    Bytes { bytes: usize, limit: usize },
    #[error(
        "the map remembers {CHANGES_MAX} changes, which is the limit: send the change without an id of your own, or try again in a minute; changes are forgotten only while all members are up"
    )]
    Changes,
    #[error("the map remembers many changes already: send this one without an id")]
    Busy,
    #[error(
        "the quantity of the field {0:?} would not fit into 64 bits: assign or remove the field, or reset the counter"
    )]
    Overflow(String),
    #[error(
        "it has not heard the clock of another machine yet, so it cannot tell when this key expires: try again"
    )]
    NoTime,
    #[error("the map has expired or was deleted since it was read: read it again")]
    Ended,
    #[error("the key has changed since it was read: read it again")]
    Changed,
    #[error(
        "{what} would have {bytes} bytes, the limit is {limit}: leave out some of its siblings"
    )]
    Restored { what: &'static str, bytes: usize, limit: usize },
}

/// What the limits count.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    values: usize,
    /// Increments that are no tallies.
    increments: usize,
    tallies: usize,
    tallies_bytes: usize,
    /// The joins that have begun.
    offsets: usize,
    /// The tallies that these joins will remove.
    leaving: usize,
    /// The bytes of all elements but tallies.
    bytes: usize,
}

impl Size {
    pub(super) fn of(state: &State, now_ms: u64) -> Size {
        let mut size = Size::default();
        let live = state.siblings().iter().filter(|(_, it)| !it.expires_by(now_ms));
        let live = live.filter(|(_, it)| !it.is_setting());
        for (dot, version) in live {
            let (count, bytes) = match version.content(dot) {
                Content::Field(_) | Content::Hollow(Some(_)) => {
                    (&mut size.values, version.value.len())
                }
                Content::Increment(_) => (&mut size.increments, version.value.len()),
                Content::Tally(field) => {
                    size.tallies_bytes += TALLY_BYTES + field.len();
                    if dot.actor.is_offset() {
                        size.offsets += 1;
                        size.leaving += 1 + version.sources().count();
                    }
                    (&mut size.tallies, 0)
                }
                Content::Value | Content::Tombstone | Content::Hollow(None) => continue,
            };
            *count += 1;
            size.bytes += bytes;
        }
        size
    }

    /// The tallies that count for the limit. Those that leave do not, unless they fill the header.
    pub(super) fn counted_tallies(self) -> usize {
        let has_room = self.tallies_bytes <= WHILE_JOINING_BYTES_MAX;
        let leaving = if has_room { self.leaving.min(2 * TALLIES_MAX) } else { 0 };
        self.tallies.saturating_sub(leaving).max(self.offsets)
    }

    pub(super) fn tallies_max(self, facts: &Facts) -> usize {
        let each = self.tallies_bytes.checked_div(self.tallies).filter(|_| facts.joining.is_some());
        each.map_or(0, |bytes| TALLIES_BYTES_MAX / bytes).max(TALLIES_MAX)
    }

    fn elements(self) -> usize {
        self.values + self.increments
    }
}

/// Whether further ids would make each change of the map noticeably slower.
pub(super) fn is_busy(state: &State) -> bool {
    let ids = state.context().actors().filter_map(ChangeId::of).count();
    let values = state.siblings().iter().filter(|(_, version)| !version.is_increment());
    let of_values = values.filter_map(|(dot, _)| ChangeId::of(&dot.actor));
    ids >= BUSY_MIN && ids - of_values.collect::<BTreeSet<_>>().len() >= BUSY_MIN
}

/// Checks the state after a change. Merges can exceed the limits, so a map may always shrink.
pub(super) fn check(
    state: &State,
    size: Size,
    (before, adds_field): (Size, bool),
    facts: &Facts,
    delivery: Delivery,
) -> Result<(), MapError> {
    let (now_ms, limit) = (facts.now_ms(), facts.map_bytes_max);
    // An increment that begins a join adds up to three tallies. A full map needs it to shrink.
    let for_joins = 3 * size.offsets.saturating_sub(before.offsets);
    let elements = || unexpired(state, now_ms).filter(|it| !it.is_setting());
    let fields = || elements().filter_map(|it| it.field()).collect::<BTreeSet<_>>();
    let has_id = delivery != Delivery::Once;
    let entries = state.context().len();
    let changes = || entries - state.context().actors().filter(|actor| actor.is_tally()).count();
    let shrinks = size.elements() + size.tallies < before.elements() + before.tallies;
    let full = if size.bytes > limit.max(before.bytes) {
        MapError::Bytes { bytes: size.bytes, limit }
    } else if has_id && size.elements() > ELEMENTS_MAX.max(before.elements()) {
        MapError::Elements(size.elements())
    } else if has_id && entries > CHANGES_MAX && !shrinks && changes() > CHANGES_MAX {
        MapError::Changes
    } else if size.values > ELEMENTS_MAX.max(before.values) {
        MapError::Fields(size.values)
    } else if adds_field && state.siblings().len() > ELEMENTS_MAX && fields().len() > ELEMENTS_MAX {
        MapError::Fields(fields().len())
    } else if size.counted_tallies() > size.tallies_max(facts)
        && size.tallies > before.tallies + for_joins
    {
        MapError::Tallies(size.counted_tallies())
    } else if !has_id && entries > CONTEXT_ENTRIES_MAX && size.tallies > before.tallies {
        MapError::Entries(entries)
    } else if delivery == Delivery::WithIdUnlessBusy
        && size.increments > before.increments
        && size.elements() + size.increments > ELEMENTS_MAX
    {
        // Half of the room stays for retries, which must keep their ids.
        MapError::Busy
    } else {
        return Ok(());
    };
    // Without an id, the change may fit.
    Err(if delivery == Delivery::WithIdUnlessBusy { MapError::Busy } else { full })
}

/// Checks that a restored state can still be read and replicated.
pub(super) fn check_restored(encoded: &[u8]) -> Result<(), MapError> {
    let header_bytes = State::header_bytes(encoded) - 4;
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
