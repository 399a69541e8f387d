//! Joins the old tallies of a field into one (`docs/internals/protocols/counters.md`).
//!
//! An increment writes two further tallies that cancel each other: the *sum* of some *sources*, and
//! its *offset*. When all replicas have both, they remove the offset together with the sources.
//!
//! Invariant: no step changes a quantity, and once all replicas have a sum, no reset takes units
//! from its sources without removing the sum.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_vclock::{CausalContext, Dot, Siblings};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Actor, Conflict, Digest, State, TALLIES_MAX, TALLY_START, Version, cbor::to_cbor, display_dot,
    parse_dot, tally::units,
};

/// From this number on, the tallies of a family are sums, each followed by its offset. They are
/// never used again. The limit of context entries keeps other tallies below this number.
pub(crate) const FIRST_SUM: u16 = 0xc000;

/// The highest 32 bits of the digest of a [`JoinStep`].
const STEP_PREFIX: u128 = 0x6a6f_696e;

/// When old tallies are joined. Any numbers are safe, but all replicas need the same ones to agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Joining {
    /// A writer's tallies are old if it has not changed the map for this long.
    pub idle_ms: u64,
    /// The fewest old tallies of a field that are joined. In a large map, three are enough.
    pub tallies_min: usize,
    /// The fewest context entries that are worth a step.
    pub entries_min: usize,
}

impl Default for Joining {
    fn default() -> Joining {
        Joining { idle_ms: 10_000, tallies_min: 8, entries_min: 32 }
    }
}

impl Joining {
    /// The families that have written one of `versions` shortly before `now_ms`.
    pub(crate) fn active<'a>(
        self,
        versions: impl Iterator<Item = (&'a Dot<Actor>, &'a Version)>,
        now_ms: u64,
    ) -> BTreeSet<Actor> {
        let recent = versions.filter(|(_, it)| it.time.wall_ms().abs_diff(now_ms) < self.idle_ms);
        recent.map(|(dot, _)| dot.actor.family()).collect()
    }
}

impl Actor {
    pub(crate) fn is_sum(&self) -> bool {
        self.is_tally() && self.1 as u16 >= FIRST_SUM && self.1 & 1 == 0
    }

    pub(crate) fn is_offset(&self) -> bool {
        self.partner().is_sum()
    }

    /// The offset of a sum, or the sum of an offset.
    pub(crate) fn partner(&self) -> Actor {
        Actor(self.0, self.1 ^ 1)
    }
}

/// How an offset names one of its sources: by its last unit and the number of its units.
pub(crate) fn name_source(dot: &Dot<Actor>, units: u64) -> String {
    format!("{}-{units}", display_dot(dot))
}

/// What replicas can remove from a map next. Further increments do not change it, so replicas can
/// agree on it while their states differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinStep {
    /// Units that add up to zero in each field.
    removed: CausalContext<Actor>,
    /// Context entries without a version.
    forgotten: CausalContext<Actor>,
}

impl JoinStep {
    /// The next step of `state`, if it has one.
    pub fn of(state: &State, joining: Joining) -> Option<JoinStep> {
        state.siblings().iter().find(|(dot, _)| dot.actor.is_tally())?;
        let removed = cancelling(state);
        if !removed.is_empty() {
            return Some(JoinStep { removed, forgotten: CausalContext::new() });
        }
        let forgotten = forgettable(state, joining);
        (forgotten.len() >= joining.entries_min.max(1)).then_some(JoinStep { removed, forgotten })
    }

    /// Equal for equal steps.
    pub fn digest(&self) -> Digest {
        Digest(STEP_PREFIX << 96 | xxh3_128(&to_cbor(&(&self.removed, &self.forgotten))) >> 32)
    }

    /// Whether this can be the digest of a step. Hardly any state has such a digest.
    pub fn may_have(digest: Digest) -> bool {
        digest.0 >> 96 == STEP_PREFIX
    }

    /// Whether a writer must take a new actor in place of this one when it applies the step.
    pub fn retires(&self, actor: &Actor) -> bool {
        self.forgotten.actors().any(|it| it.family() == *actor)
    }

    /// Takes the step in the state from which it was made.
    ///
    /// Every copy of the key must have had this step, and older copies must be refused from then
    /// on. All writes need [`Facts::joining`](crate::Facts::joining). Otherwise units count twice.
    pub fn apply(self, state: &mut State) {
        state.merge(Siblings::from_parts(self.removed, []).into(), Conflict::Siblings);
        let mut siblings = Siblings::from(std::mem::take(state));
        siblings.compact_with(|actor| self.forgotten.highest(actor) == 0);
        *state = siblings.into();
    }
}

/// The version of a tally, with the counter before its first unit.
fn live<'a>(state: &'a State, tally: &Actor) -> Option<(u64, &'a Version)> {
    let last = Dot::new(*tally, state.context().counter(tally));
    let version = state.siblings().get(&last)?;
    Some((last.counter.saturating_sub(units(version)), version))
}

/// Each offset with its sources. If a source has changed, the offset goes with its sum instead.
fn cancelling(state: &State) -> CausalContext<Actor> {
    let mut removed = BTreeMap::new();
    for (dot, offset) in state.siblings().iter().filter(|(dot, _)| dot.actor.is_offset()) {
        let unchanged = |name: &str| {
            let (last, units) = name.split_once('-')?;
            let (last, units) = (parse_dot(last)?, units.parse().ok()?);
            let (before, source) = live(state, &last.actor)?;
            let is_whole = last.counter.checked_sub(units) == Some(before);
            let is_free = !removed.contains_key(&last.actor);
            (is_whole && is_free && source.expires_ms() == offset.expires_ms())
                .then_some((last.actor, last.counter))
        };
        let sources: Option<Vec<_>> = offset.sources().map(unchanged).collect();
        removed.extend(sources.unwrap_or_else(|| vec![(dot.actor.partner(), dot.counter)]));
        removed.insert(dot.actor, dot.counter);
    }
    CausalContext::from_parts(removed, [])
}

/// The entries of emptied tallies that no writer is likely to use again, and of dead families.
fn forgettable(state: &State, joining: Joining) -> CausalContext<Actor> {
    let (siblings, context) = (state.siblings(), state.context());
    let mut emptied = BTreeMap::<Actor, Vec<Actor>>::new();
    for (tally, last) in context.vector().filter(|(it, _)| it.is_tally()) {
        // The entry of an offset shows that a reader knows its sum.
        let kept_by = if tally.is_offset() { tally.partner() } else { *tally };
        if siblings.get(&Dot::new(kept_by, last)).is_none() {
            emptied.entry(tally.family()).or_default().push(*tally);
        }
    }
    if emptied.is_empty() {
        return CausalContext::new();
    }
    let active = joining.active(siblings.iter(), state.latest_time().wall_ms());
    emptied.retain(|family, tallies| !active.contains(family) || tallies.len() > TALLIES_MAX);
    let living: BTreeSet<Actor> = siblings.iter().map(|(dot, _)| dot.actor.family()).collect();
    let is_dead = |it: &&Actor| !living.contains(it) && context.counter(it) == context.highest(it);
    let actors = emptied.keys().filter(is_dead).chain(emptied.values().flatten());
    CausalContext::from_parts(actors.map(|actor| (*actor, context.counter(actor))), [])
}

/// The tallies of which a write covers units.
fn reset_tallies(covered: &CausalContext<Actor>) -> impl Iterator<Item = (&Actor, u64)> {
    covered.vector().filter(|(actor, last)| actor.is_tally() && *last > TALLY_START)
}

/// Whether a write covers a tally of which `state` has never heard. The state may lack its sum.
pub(crate) fn resets_unknown_tally(state: &State, covered: &CausalContext<Actor>) -> bool {
    reset_tallies(covered).any(|(tally, _)| state.context().counter(tally) <= TALLY_START)
}

/// Whether a write may cover units that live on in a sum which it leaves. `fields` are those that
/// it replaces, if it names them.
pub(crate) fn misses_sum(
    state: &State,
    covered: &CausalContext<Actor>,
    fields: Option<&[String]>,
) -> bool {
    if reset_tallies(covered).next().is_none() {
        return false;
    }
    let trimmed =
        |(tally, last)| live(state, tally).filter(|(before, _)| *before < last)?.1.field();
    let trimmed: BTreeSet<&String> = reset_tallies(covered).filter_map(trimmed).collect();
    let left = state.siblings().iter().filter(|(it, _)| it.actor.is_sum() && !covered.contains(it));
    left.filter_map(|(dot, sum)| Some((dot, sum.field()?))).any(|(dot, field)| {
        let offset = Dot::new(dot.actor.partner(), dot.counter);
        // A write that names no fields is meant for each sum whose offset it leaves.
        let is_meant = fields.map_or(!covered.contains(&offset), |all| all.contains(field));
        trimmed.contains(field) || is_meant && state.siblings().get(&offset).is_none()
    })
}
