//! Finds out what the write of a draft needs unchanged since its read. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use bytes::Bytes;
use dynkv_client::proto::COUNTER_FIELD;

use crate::draft::{Draft, Edit, SLACK_MS};
use crate::operation::{Life, NEVER, Operation, Read, integer};
use crate::reply::{Reply, unsupported};

/// Without `one_life`, a map ignores a shortening of up to [`SLACK_MS`], because rate limiters
/// round their times. For a named moment, it also ignores one part in so many of its remaining
/// life. Spring Session counts from the start of a request, and a slow request may end after a
/// later one.
const MOMENT_SLACK_PARTS: u64 = 20;

pub(super) fn not_shortened() -> Reply {
    unsupported(
        "the life of a hash or counter cannot be shortened in this cluster: \
        run `dyn cluster enable safety`",
    )
}

/// Refuses a shortening that a map without `one_life` cannot ignore.
pub(crate) fn check_shortening(life: Life, by_ms: u64, left_ms: u64) -> Result<(), Reply> {
    let slack_ms = match life {
        Life::Until(_) => SLACK_MS.max(left_ms / MOMENT_SLACK_PARTS),
        _ => SLACK_MS,
    };
    if by_ms <= slack_ms { Ok(()) } else { Err(not_shortened()) }
}

#[derive(Clone, Default)]
pub(crate) struct Guards {
    /// Whether an operation has looked at the data that was read, if it is no map.
    pub(crate) is_conditional: bool,
    /// Whether a `GETDEL` or `RENAME` takes the data away, so that even a map must be unchanged.
    pub(crate) is_taken: bool,
    /// Whether the key must be unchanged, because a reply depends on the data that was read.
    pub(crate) is_guarded: bool,
    /// Whether the replaced fields must be unchanged, because a reply shows one of them.
    pub(crate) takes_fields: bool,
    /// Whether a reply depends on the life that was read, so that no increment may begin another.
    pub(crate) needs_same_life: bool,
    /// Whether a reply tells anything about the data that was read.
    has_shown_found: bool,
    /// Whether the reply of a `SET` with `NX` or `XX` tells if that data exists.
    has_shown_existence: bool,
    /// The fields of that data that replies show, unless they show all.
    shown_fields: BTreeSet<Bytes>,
    has_shown_all_fields: bool,
    /// Whether the latest edit has added a field, so that the map exists whatever was read.
    is_filled: bool,
    /// Whether there was an `EXPIRE`, even one without an effect.
    pub(crate) has_expire: bool,
}

/// The fields that an operation reads; `None` for all.
fn fields_read(operation: &Operation) -> Option<&[Bytes]> {
    match operation {
        Operation::Read(Read::Field(name) | Read::HasField(name)) => Some(slice::from_ref(name)),
        Operation::Read(Read::Fields(names)) => Some(names),
        Operation::Read(Read::Exists | Read::Type | Read::Ttl { .. }) => Some(&[]),
        Operation::Read(_) | Operation::GetExpire(_) => None,
        _ => Some(&[]),
    }
}

impl Draft<'_> {
    pub(crate) fn guard_before(&mut self, operation: &Operation) {
        let guards = &mut self.guards;
        let is_expire = matches!(operation, Operation::Expire(..));
        guards.is_conditional |= !self.is_overwritten && !operation.overwrites() && !is_expire;
        guards.has_expire |= is_expire;
        guards.needs_same_life |= matches!(operation, Operation::Read(Read::Ttl { .. }));
        if self.is_replaced {
            return;
        }
        guards.has_shown_found |= operation.shows_data();
        guards.has_shown_existence |=
            matches!(operation, Operation::Set { only, .. } if only.nx || only.xx);
        match fields_read(operation) {
            Some(names) => guards.shown_fields.extend(names.iter().cloned()),
            None => guards.has_shown_all_fields = true,
        }
    }

    pub(crate) fn guard_after(&mut self, operation: &Operation, reply: &Reply) {
        // The write would also remove the changes that the reply has missed.
        let guards = &mut self.guards;
        guards.is_guarded |= self.rules.one_life && guards.has_shown_found && self.is_replaced;
        if operation.writes() && reply.code().is_some() {
            self.rely_on_found();
        }
    }

    pub(crate) fn guard_set(&mut self, life: Life) {
        // The life of a counter goes on, so an increment would outlast a plain write.
        self.guards.is_guarded |= self.has_one_life() && life == Life::Kept;
    }

    pub(crate) fn guard_copy(&mut self) {
        // A plain write would lose against the delete of a `RENAME` of this key.
        self.guards.is_conditional = true;
        self.guards.is_guarded |= self.rules.one_life;
    }

    pub(crate) fn guard_delete(&mut self) {
        // Unlike a change, a plain delete also succeeds if another command has taken the key.
        self.guards.is_guarded |= self.guards.has_shown_existence && self.rules.is_ordered;
    }

    pub(crate) fn guard_edit(&mut self, name: &Bytes, edit: &Edit) {
        let guards = &mut self.guards;
        guards.is_filled = *edit != Edit::Remove;
        let is_shown = guards.has_shown_all_fields || guards.shown_fields.contains(name);
        match self.edits.get(name) {
            _ if matches!(edit, Edit::Add(_)) => {}
            // The write has no increment any more, whose quantity would correct the reply.
            Some(Edit::Add(_)) => self.rely_on_found(),
            Some(_) => {}
            None => guards.takes_fields |= is_shown && self.rules.is_ordered,
        }
    }

    /// Notes that a reply comes from the data that was read, and that no node can correct it.
    pub(crate) fn rely_on_found(&mut self) {
        self.guards.is_guarded |= self.rules.is_ordered && !self.is_replaced;
    }

    /// Notes that a reply depends on whether the key exists, unless an edit has made sure of that.
    pub(crate) fn rely_on_existence(&mut self) {
        if self.guards.is_filled {
            return;
        }
        if self.data.exists() {
            self.guards.needs_same_life |= self.rules.is_ordered;
        } else {
            self.rely_on_found();
        }
    }

    /// Counts the concurrent additions, which only the `quantities` of the write show, in a reply.
    pub(super) fn correct(
        &self,
        operation: &Operation,
        reply: &Reply,
        quantities: &BTreeMap<String, Option<i64>>,
    ) -> Option<Reply> {
        let name = match operation {
            Operation::Increment(_) => COUNTER_FIELD,
            Operation::IncrementField(name, _) => str::from_utf8(name).ok()?,
            _ => return None,
        };
        let (Reply::Integer(own), false) = (reply, self.is_replaced) else { return None };
        let expected = integer(self.fields().ok()?.get(name.as_bytes())?)?;
        // A map that has expired since the read has no quantities left.
        let is_lasting = self.expires_ms == NEVER || self.rules.one_life;
        let quantity = quantities.get(name)?.filter(|it| *it != 0 || is_lasting)?;
        let concurrent = quantity.checked_sub(expected)?;
        own.checked_add(concurrent).map(Reply::Integer)
    }
}
