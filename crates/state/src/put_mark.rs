//! Makes all copies of a repeated put one value (`docs/internals/protocols/versions.md`).
//!
//! A repetition adds a *mark* to the context: an entry that names its put, with the counter 1.
//! Clients get that entry with the counter 2, and their next write stores it. From then on, every
//! merge drops the copies of that put whose writers have read only earlier marks.
//!
//! Invariant: a state has no such copy whose mark has the counter 2, and only a write whose writer
//! has read that put, or has got its answer, stores this counter.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_vclock::{CausalContext, Dot};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Actor, ChangeId, PutId, State, Version, cbor::to_cbor};

/// The two highest bits of the birth of a mark. The others hold its time.
const MARK: u64 = 0b11 << 62;

/// The counters of a mark.
const REPEATED: u64 = 1;
const REPLACED: u64 = 2;

/// The maximum number of marks that repetitions add to one copy of a key.
pub const PUT_MARKS_MAX: usize = 4096;

/// Limit for the marks of replaced puts in the context of a client. Like old single dots, the
/// others are left to the quorum that has stored them.
const HANDED_MAX: usize = 8;

/// An entry of a context which says that a put was repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PutMark(Actor);

/// The name of the copies that have the context of the first attempt. Names are odd, because the
/// entries of [lives](crate::Lives) have the same highest bits as a mark, and the name 0.
pub(crate) fn name_of(id: PutId) -> u64 {
    xxh3_64(&id.0.to_be_bytes()) | 1
}

/// The name of the copies of [resumed](crate::Repetition::Resumed) attempts with this context.
pub(crate) fn name_of_read(id: PutId, seen: &CausalContext<Actor>) -> u64 {
    xxh3_64(&to_cbor(&(id, seen))) | 1
}

impl PutMark {
    pub(crate) fn new(name: u64, time_ms: u64) -> PutMark {
        PutMark(Actor(name, MARK | time_ms))
    }

    pub(crate) fn name(self) -> u64 {
        self.0.0
    }

    /// The mark that has this actor, if it is one.
    pub fn of(actor: &Actor) -> Option<PutMark> {
        (actor.1 & MARK == MARK && actor.0 != 0).then_some(PutMark(*actor))
    }

    /// Whether it names the put `id`.
    pub fn is_for(self, id: PutId) -> bool {
        self.name() == name_of(id)
    }

    /// When it was made, in milliseconds since 1970.
    pub fn time_ms(self) -> u64 {
        self.0.1 & !MARK
    }

    /// The dot that every state with this mark contains.
    pub fn dot(self) -> Dot<Actor> {
        Dot::new(self.0, REPEATED)
    }

    /// Removes all marks. Only without them does the context of a later read include that of an
    /// earlier one.
    pub fn remove_from(context: &mut CausalContext<Actor>) {
        remove(context, |_| true);
    }

    /// Makes `context` replace every copy of the put.
    pub(crate) fn replace_in(self, context: &mut CausalContext<Actor>) {
        context.merge(&CausalContext::from_parts([(self.0, REPLACED)], []));
    }

    /// The marks in `context`, sorted by their names, and then by their times.
    pub(crate) fn all_in(context: &CausalContext<Actor>) -> impl Iterator<Item = PutMark> {
        context.vector().filter_map(|(actor, _)| PutMark::of(actor))
    }

    /// The marks of the puts that `context` replaces, in the same order.
    pub(crate) fn replaced_in(context: &CausalContext<Actor>) -> impl Iterator<Item = PutMark> {
        let raised = context.vector().filter(|(_, counter)| *counter >= REPLACED);
        raised.filter_map(|(actor, _)| PutMark::of(actor))
    }
}

/// The time of the latest mark in `context`.
pub(crate) fn latest_ms(context: &CausalContext<Actor>) -> Option<u64> {
    PutMark::all_in(context).map(PutMark::time_ms).max()
}

/// Removes the marks for which `is_meant` is true.
pub(crate) fn remove(context: &mut CausalContext<Actor>, is_meant: impl Fn(PutMark) -> bool) {
    let marks: Vec<PutMark> = PutMark::all_in(context).filter(|mark| is_meant(*mark)).collect();
    for mark in marks {
        context.remove_actor(&mark.0);
    }
}

/// Gives the context of a client its marks: all `current` ones, and the latest `earlier` ones.
pub(crate) fn hand_out(
    context: &mut CausalContext<Actor>,
    current: &[PutMark],
    mut earlier: Vec<PutMark>,
) {
    PutMark::remove_from(context);
    earlier.sort_by_key(|mark| mark.time_ms());
    for mark in current.iter().chain(earlier.iter().rev().take(HANDED_MAX)) {
        mark.replace_in(context);
    }
}

/// The name by which a mark finds a version. The dot of a change or of a restored value is the same
/// in all attempts, so these have no copies.
fn name_of_copy(dot: &Dot<Actor>, version: &Version) -> Option<u64> {
    let has_copies = !version.is_element() && ChangeId::of(&dot.actor).is_none();
    has_copies.then(|| version.read_name().unwrap_or_else(|| name_of(version.put_id)))
}

impl State {
    /// A mark of the put `id`. A state that has one has, or has replaced, a copy of that put.
    pub fn find_mark(&self, id: PutId) -> Option<PutMark> {
        PutMark::all_in(self.context()).find(|mark| mark.is_for(id))
    }

    /// Stores the marks of a [`Receipt`](crate::Receipt). Returns whether one is new.
    pub fn add_marks(&mut self, marks: &[PutMark]) -> bool {
        self.siblings.discard(&marks.iter().map(|mark| mark.dot()).collect())
    }

    /// The marks of the versions for which `is_meant` is true, and the other marks.
    pub(crate) fn split_marks(
        &self,
        is_meant: impl Fn(&Dot<Actor>, &Version) -> bool,
    ) -> (Vec<PutMark>, Vec<PutMark>) {
        if PutMark::all_in(self.context()).next().is_none() {
            return (Vec::new(), Vec::new());
        }
        let meant = self.siblings.iter().filter(|(dot, version)| is_meant(dot, version));
        let names =
            meant.filter_map(|(dot, it)| Some([name_of_copy(dot, it)?, name_of(it.put_id)]));
        let names: BTreeSet<u64> = names.flatten().collect();
        PutMark::all_in(self.context()).partition(|mark| names.contains(&mark.name()))
    }

    /// The context for a client that has read all versions.
    pub(crate) fn context_with_handed_marks(&self) -> CausalContext<Actor> {
        let mut context = self.context().clone();
        let (current, earlier) = self.split_marks(|_, _| true);
        if !current.is_empty() || !earlier.is_empty() {
            hand_out(&mut context, &current, earlier);
        }
        context
    }

    /// Removes the copies of replaced puts. Their dots stay in the context.
    pub(crate) fn drop_replaced_puts(&mut self) {
        let marks = PutMark::replaced_in(self.context());
        let times: BTreeMap<u64, u64> = marks.map(|mark| (mark.name(), mark.time_ms())).collect();
        if !times.is_empty() {
            self.siblings.retain(|dot, version| {
                let mark_ms = name_of_copy(dot, version).and_then(|name| times.get(&name));
                mark_ms.copied() <= version.after_mark_ms()
            });
        }
    }
}
