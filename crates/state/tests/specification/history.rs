//! The terms of the reference: writes and reads as clients see them.

use std::collections::BTreeMap;

/// The expiry of a map whose lifetime was removed.
pub(crate) const NEVER: u64 = dynkv_state::FOREVER_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bucket {
    Siblings,
    Lww,
    DeleteWins,
    /// A bucket with siblings, in which the puts and deletes of some clients ask for a life.
    Shared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    Delete,
    Restore,
    Touch,
    Assign(&'static str),
    /// An increment of a field, with its sign.
    Add(&'static str, i64),
    Remove(&'static str),
    Clear,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ttl {
    Unset,
    Never,
    Until(u64),
    /// Until then, or until the later expiry of the edited value.
    Keep(u64),
    Window(u64),
}

/// The items that a reader gets, with their expiries.
pub(crate) type Answer = BTreeMap<usize, Option<u64>>;

/// A set of writes, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Writes(pub(crate) u64);

impl Writes {
    pub(crate) fn has(self, write: &Write) -> bool {
        self.0 >> write.number & 1 == 1
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Read {
    /// The writes that had reached the replica.
    pub(crate) heard: Writes,
    /// The items of which a repetition had reached the replica.
    pub(crate) repeated: Writes,
    pub(crate) time: u64,
    /// When garbage was last collected; 0 if it never was.
    pub(crate) collected_at: u64,
    pub(crate) answer: Answer,
    pub(crate) concurrent_delete: bool,
    /// For each field, its shown assignment plus its increments.
    pub(crate) quantities: BTreeMap<String, i64>,
}

#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) number: usize,
    /// The number of its first attempt.
    pub(crate) item: usize,
    pub(crate) kind: Kind,
    pub(crate) ttl: Ttl,
    /// Whether its bucket or its client lets a delete win.
    pub(crate) has_life: bool,
    /// Whether it is a put with a life whose client has read a value with a life.
    pub(crate) is_edit: bool,
    pub(crate) is_blind: bool,
    pub(crate) is_conditional: bool,
    pub(crate) has_id: bool,
    /// Whether garbage was collected between an earlier repetition and this one. Real clients stop
    /// repeating before a mark is collected.
    pub(crate) is_too_late: bool,
    /// What its client has read.
    pub(crate) read: Read,
    /// The writes that its client has seen, those that their clients have seen, and so on.
    pub(crate) past: Writes,
    /// Whether its replica has first merged the states of all others.
    pub(crate) asked_all: bool,
    /// What its replica showed just before it, and just after it.
    pub(crate) found: Read,
    pub(crate) left: Read,
}

impl Write {
    pub(crate) fn adds(&self) -> bool {
        matches!(self.kind, Kind::Put | Kind::Restore | Kind::Assign(_) | Kind::Add(..))
    }

    /// Its value or increment: a power of two, so that a sum tells its items.
    pub(crate) fn amount(&self) -> i64 {
        (if let Kind::Add(_, sign) = self.kind { sign } else { 1 }) << self.item
    }

    /// The expiry that it asks for.
    pub(crate) fn expiry(&self) -> Option<u64> {
        match self.ttl {
            Ttl::Until(ms) | Ttl::Keep(ms) | Ttl::Window(ms) => Some(ms),
            Ttl::Unset | Ttl::Never => None,
        }
    }

    pub(crate) fn field(&self) -> Option<&'static str> {
        if let Kind::Assign(field) | Kind::Add(field, _) = self.kind { Some(field) } else { None }
    }
}
