//! What a client can write.

use dynkv_vclock::CausalContext;
use serde::{Deserialize, Serialize};

use crate::{Actor, Blob, ChangeId, Digest, Element, MapExpiry, PutId, Replaced, State, Version};

/// A write of one key.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Operation {
    /// Writes a value or a tombstone.
    Put(Put),
    /// Changes the fields of a map.
    Change(Change),
    /// Prolongs the live versions that expire before this time. It adds and replaces nothing.
    Touch(u64),
    /// Writes back exported versions, which have the dots of this id. It replaces the versions
    /// that the context of the state covers, and ignores the limits in [`Facts`](crate::Facts).
    Restore(ChangeId, State),
}

impl Operation {
    /// The id by which replicas must remember the write, because the state can forget it.
    pub fn put_id(&self) -> Option<PutId> {
        match self {
            Operation::Put(put) => Some(put.version.put_id),
            Operation::Change(_) | Operation::Touch(_) | Operation::Restore(..) => None,
        }
    }

    /// The [tag](State::tag_at) that the key must have, if the write is conditional.
    pub fn if_tag(&self) -> Option<Digest> {
        if let Operation::Put(put) = self { put.if_tag } else { None }
    }

    /// Whether a second attempt would count twice.
    pub fn is_once(&self) -> bool {
        matches!(self, Operation::Change(Change { delivery: Delivery::Once, .. }))
    }

    /// Whether the write needs free space. Deletes, removals and touches do not.
    pub fn adds_data(&self) -> bool {
        match self {
            Operation::Put(put) => !put.version.tombstone,
            Operation::Change(change) => !change.elements.is_empty(),
            Operation::Touch(_) => false,
            Operation::Restore(..) => true,
        }
    }
}

/// Replaces the versions that the writer has seen by a value or a tombstone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Put {
    /// The new version with its expiry. The write gives it its time and its life.
    pub version: Version,
    /// The [context](State::context_at) of the writer's read.
    pub seen: CausalContext<Actor>,
    /// Write only if the key has this [tag](State::tag_at), and then replace all its values.
    pub if_tag: Option<Digest>,
    /// Whether the writer has not read the key at all. Such a put begins a new life.
    pub is_blind: bool,
    /// Whether the value lives at least as long as the expiring versions that it replaces.
    pub keeps_touches: bool,
    /// Whether a conditional delete of a map with [one life](crate::MapLife) only empties the map.
    /// Concurrent changes then stay, because the life goes on.
    pub is_take: bool,
    /// Whether the writer knows that the key is absent. No delete of a former value then wins over
    /// the put, however late it arrives.
    pub begins_life: bool,
    /// Whether a value that the writer has not read refuses the write. For a delete whose writer
    /// uses what it has read, because the end of the life would drop that value unseen.
    pub needs_all_read: bool,
    /// Set if another attempt may have stored a copy. The put then stores a
    /// [`PutMark`](crate::PutMark), which all replicas must understand.
    pub repetition: Option<Repetition>,
}

/// What a repeated put knows about its earlier attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Repetition {
    /// They had the same context.
    SameContext,
    /// They may have had another one, because each attempt may have read the key for itself.
    Resumed,
}

impl Put {
    /// A put without a condition.
    pub fn new(version: Version, seen: CausalContext<Actor>) -> Put {
        Put {
            version,
            seen,
            if_tag: None,
            is_blind: false,
            keeps_touches: false,
            is_take: false,
            begins_life: false,
            needs_all_read: false,
            repetition: None,
        }
    }

    /// Deletes what the writer has seen.
    pub fn delete(id: PutId, seen: CausalContext<Actor>) -> Put {
        Put::new(Version { tombstone: true, ..Version::new(id, "") }, seen)
    }
}

/// How a change makes sure that it takes effect once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Delivery {
    /// The map remembers the id, so the change can be sent again.
    #[serde(rename = "i")]
    WithId,
    /// Like `WithId`, but a map with many ids or increments refuses the change as busy.
    #[serde(rename = "b")]
    WithIdUnlessBusy,
    /// The map does not remember the id, so the change must not be repeated if it may have arrived.
    #[serde(rename = "o")]
    Once,
}

/// The rule of an [ordered](Change::is_ordered) change or a [rewrite](Change::is_rewrite) if the
/// fields that it replaces have changed since its writer's read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Unread {
    /// It is refused, also if an element was only removed. For a writer that uses what it has read.
    #[serde(rename = "f")]
    Refuse,
    /// It replaces the unread elements of changes without an id, unless it may be
    /// [late](Change::late_from_ms). Any other unread element refuses it.
    #[serde(rename = "r")]
    Replace,
    /// It leaves the unread elements alone. For a repetition, whose refusal would leave the outcome
    /// of the change unknown.
    #[serde(rename = "k")]
    Keep,
}

/// Removes elements that the writer has seen from a map, and adds new ones.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Change {
    /// The id, which is the same in all attempts.
    pub id: ChangeId,
    /// Whether the map remembers the id.
    pub delivery: Delivery,
    /// The [context](State::context_at) of the writer's read.
    pub seen: CausalContext<Actor>,
    /// The fields that the change replaces; `None` for all that `seen` covers.
    pub replaced: Option<Replaced>,
    /// Whether `seen` has only the dots of a change that has no effect. It then clears no map.
    pub(super) is_partial: bool,
    /// The new values and increments.
    pub elements: Vec<Element>,
    /// How long the map lives.
    pub expiry: MapExpiry,
    /// Change the map only if this replica's copy has this [tag](State::tag_at). Unlike with
    /// [`Put::if_tag`], two replicas can each let a change pass.
    pub expected_tag: Option<Digest>,
    /// Whether the change must follow all writes that this replica has. It is refused if the map
    /// that the writer has read has ended. [`unread`](Change::unread) decides the other cases.
    pub is_ordered: bool,
    /// Whether a change that clears a map with one life continues that life, so that a delete of it
    /// still wins. It treats unread elements as an [ordered](Change::is_ordered) change does.
    pub is_rewrite: bool,
    /// The rule if a replaced field has an element that the writer has not read. With `None`,
    /// the change is refused, unless both writes have [`Delivery::Once`]. It then replaces that
    /// element, however late it is.
    pub unread: Option<Unread>,
    /// The time before which the writer neither repeats this attempt nor gives it up. The attempt
    /// is refused if it would replace an element or a lifetime that may have been sent later.
    pub late_from_ms: Option<u64>,
    /// Whether the change leaves all elements and lifetimes that its writer has not read. No other
    /// write then refuses it, and it may arrive however late.
    pub spares_unread: bool,
}

impl Change {
    /// A change that removes and adds nothing yet. Each change needs an id of its own.
    pub fn new(id: ChangeId, delivery: Delivery) -> Change {
        Change {
            id,
            delivery,
            seen: CausalContext::new(),
            replaced: None,
            is_partial: false,
            elements: Vec::new(),
            expiry: MapExpiry::Kept,
            expected_tag: None,
            is_ordered: false,
            is_rewrite: false,
            unread: None,
            late_from_ms: None,
            spares_unread: false,
        }
    }

    /// Whether it replaces the whole map.
    pub(super) fn clears(&self) -> bool {
        self.replaced.is_none() && !self.is_partial && (self.is_rewrite || !self.seen.is_empty())
    }

    /// Removes what the state `read` has of these fields. A further call replaces this one.
    #[must_use]
    pub fn replacing(self, read: &State, fields: &[&str]) -> Change {
        let is_named = |field: &String| fields.contains(&field.as_str());
        let named = read.visible().filter(|(_, version)| version.field().is_some_and(is_named));
        let dots = named.map(|(dot, _)| (dot.actor, dot.counter)).collect();
        let replaced = Replaced::new(fields.iter().map(ToString::to_string).collect(), dots);
        Change { seen: read.context().clone(), replaced: Some(replaced), ..self }
    }

    /// Gives a field a value. Earlier values stay, unless the change [replaces](Change::replacing)
    /// the field.
    #[must_use]
    pub fn assign(mut self, field: &str, value: impl Into<Blob>) -> Change {
        self.elements.push(Element { field: field.into(), value: Some(value.into()), amount: 0 });
        self
    }

    /// Adds to the quantity of a field.
    #[must_use]
    pub fn increment(mut self, field: &str, amount: i64) -> Change {
        self.elements.push(Element { field: field.into(), value: None, amount });
        self
    }
}
