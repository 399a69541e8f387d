//! Writes a change under the coordinator's own dots (`docs/internals/protocols/counters.md`).
//!
//! Invariant: a unit of a tally is used once. The tallies of a record belong to the family of its
//! local actor. They are not used again after a restart, or once a round has forgotten one of them.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_vclock::{CausalContext, Dot, HybridTime, Siblings};

use crate::{
    Actor, Element, Facts, Joining, Merged, Now, PutId, Refusal, State, TALLIES_MAX, TALLY_START,
    Version,
    join::{FIRST_SUM, misses_sum, name_source, resets_unknown_tally},
    write::map_expiry::is_open,
};

/// The fewest tallies that a large map joins, and the most that any sum has as its sources.
const SOURCES_MIN: usize = 3;
const SOURCES_MAX: usize = 256;

/// Refuses a write that may not remove exactly the units which it has read.
pub(super) fn check_reset(
    state: &State,
    covered: &CausalContext<Actor>,
    fields: Option<&[String]>,
    facts: &Facts,
) -> Result<(), Refusal> {
    // Each join needs a round, and the agreement of all home replicas.
    let may_lack_sum =
        facts.joining.is_some() && facts.floor_ms > 0 && facts.merged != Merged::Majority;
    if may_lack_sum && resets_unknown_tally(state, covered) || misses_sum(state, covered, fields) {
        return Err(Refusal::Joined);
    }
    Ok(())
}

/// What all elements of one change share.
pub(super) struct OwnDots {
    pub(super) actor: Actor,
    pub(super) time: HybridTime,
    pub(super) put_id: PutId,
    /// The expiry of the new elements.
    pub(super) expires_ms: Option<u64>,
    pub(super) now: Now,
}

/// A map while a change is added to it.
struct Draft<'a> {
    /// Without the new units of tallies, which are cheaper to add all at once.
    context: CausalContext<Actor>,
    versions: BTreeMap<Dot<Actor>, Version>,
    /// The tallies of each field that the change increments.
    tallies: BTreeMap<&'a str, BTreeSet<Actor>>,
    /// The own tallies below this number are not available.
    next_empty: u16,
}

impl Draft<'_> {
    fn last(&self, actor: Actor) -> Dot<Actor> {
        let of_actor = self.versions.range(Dot::new(actor, 0)..=Dot::new(actor, u64::MAX));
        let written = of_actor.map(|(dot, _)| dot.counter).next_back();
        Dot::new(actor, self.context.highest(&actor).max(written.unwrap_or(0)))
    }

    fn next_dot(&mut self, actor: Actor) -> Option<Dot<Actor>> {
        let dot = Dot::new(actor, self.last(actor).counter.checked_add(1)?);
        self.context.insert(dot);
        Some(dot)
    }
}

impl OwnDots {
    /// Adds the elements to `state`. Returns the first dot of the change, or `None` if the actor
    /// has no dot or no tally left.
    pub(super) fn add(
        &self,
        state: &mut State,
        elements: &[Element],
        joining: Option<Joining>,
    ) -> Option<Dot<Actor>> {
        let counts = |it: &Element| it.value.is_none() && it.amount != 0;
        let (context, versions) = Siblings::from(std::mem::take(state)).into_parts();
        let counted = elements.iter().filter(|it| counts(it));
        let mut tallies = BTreeMap::from_iter(counted.map(|it| (&*it.field, BTreeSet::new())));
        for (dot, version) in versions.iter().filter(|(dot, _)| dot.actor.is_tally()) {
            if let Some(of_field) = version.field().and_then(|it| tallies.get_mut(it.as_str())) {
                of_field.insert(dot.actor);
            }
        }
        let versions = versions.into_iter().collect();
        let mut draft = Draft { context, versions, tallies, next_empty: 0 };
        // Even a change without values leaves a dot, by which replicas acknowledge it.
        let first = draft.next_dot(self.actor)?;
        if let Some(joining) = joining {
            self.begin_joins(&mut draft, joining);
        }
        for element in elements {
            if counts(element) {
                self.count(&mut draft, element)?;
                continue;
            }
            // An increment by 0 has no units. It only makes the field exist.
            let is_of_field = |it: &Version| {
                it.field() == Some(&element.field) && !it.expires_by(self.now.earliest_ms)
            };
            if element.value.is_some() || !draft.versions.values().any(is_of_field) {
                let mut version = element.to_version(self.time, self.put_id);
                version.set_expires_ms(self.expires_ms);
                let dot = draft.next_dot(self.actor)?;
                draft.versions.insert(dot, version);
            }
        }
        let units = draft.versions.keys().filter(|dot| dot.actor.is_tally());
        let own = units.filter(|dot| dot.actor.family() == self.actor);
        draft.context.merge(&CausalContext::from_parts(own.map(|it| (it.actor, it.counter)), []));
        *state = Siblings::from_parts(draft.context, draft.versions).into();
        Some(first)
    }

    /// Advances the tally of this field and sign. Without one, it takes an empty or a new tally.
    fn count(&self, draft: &mut Draft<'_>, increment: &Element) -> Option<()> {
        let units = increment.amount.unsigned_abs();
        let has_room =
            |last: &Dot<Actor>| last.counter.max(TALLY_START).checked_add(units).is_some();
        let own = draft.tallies[&*increment.field]
            .range(self.actor.tally(0)..self.actor.tally(FIRST_SUM));
        let mut found = (own.map(|tally| draft.last(*tally)).filter(has_room))
            .filter_map(|last| Some((last, self.sum(draft.versions.get(&last)?, increment)?)))
            .max_by_key(|(last, _)| draft.versions[last].time);
        while found.is_none() && draft.next_empty < FIRST_SUM {
            let last = draft.last(self.actor.tally(draft.next_empty));
            draft.next_empty += 1;
            found = (has_room(&last) && !draft.versions.contains_key(&last))
                .then_some((last, increment.amount));
        }
        let (last, amount) = found?;
        let earlier_ms = draft.versions.remove(&last).and_then(|version| version.expires_ms());
        let dot = Dot::new(last.actor, last.counter.max(TALLY_START) + units);
        let mut version = Element { amount, ..increment.clone() }.to_tally(&dot, self.time);
        version.set_expires_ms(self.expires_ms.max(earlier_ms));
        draft.versions.insert(dot, version);
        draft.tallies.get_mut(&*increment.field)?.insert(dot.actor);
        Some(())
    }

    /// Writes a sum and its offset for each incremented field with enough old tallies. In another
    /// field, these two would outlive a concurrent removal, and bring the field back.
    fn begin_joins(&self, draft: &mut Draft<'_>, joining: Joining) {
        let is_large = draft.versions.len() > TALLIES_MAX / 2;
        let needed = joining.tallies_min.min(if is_large { SOURCES_MIN } else { SOURCES_MAX });
        let mut fields = draft.tallies.clone();
        fields
            .retain(|_, tallies| tallies.len() >= needed && !tallies.iter().any(Actor::is_offset));
        if fields.is_empty() {
            return;
        }
        let mut active = joining.active(draft.versions.iter(), self.time.wall_ms());
        active.insert(self.actor);
        let mut sums = (FIRST_SUM..u16::MAX).step_by(2).map(|index| self.actor.tally(index));
        for (field, tallies) in fields {
            let source = |last: Dot<Actor>| {
                let tally = draft.versions.get(&last)?;
                let element =
                    Element::of(tally).filter(|_| tally.expires_ms() == self.expires_ms)?;
                Some((last, element.amount))
            };
            let is_old = |it: &Actor| it.is_sum() || !active.contains(&it.family());
            let chosen = tallies.into_iter().filter(|it| is_old(it) || it.family() == self.actor);
            let sources = chosen.map(|it| draft.last(it)).filter_map(source).take(SOURCES_MAX);
            let sources = Some(Vec::from_iter(sources))
                .filter(|all| all.iter().filter(|(dot, _)| is_old(&dot.actor)).count() >= needed);
            let Some((names, amount)) = sources.and_then(add_up) else { continue };
            let Some(sum) = sums.find(|it| draft.context.highest(it) == 0) else { return };
            // In an older tally, the increment could get an expiry that the sum does not get.
            draft.tallies.insert(field, BTreeSet::new());
            for (actor, amount) in [(sum, amount), (sum.partner(), -amount)] {
                let dot = Dot::new(actor, TALLY_START + amount.unsigned_abs());
                let element = Element { field: field.into(), value: None, amount };
                let mut version = element.to_tally(&dot, self.time);
                version.set_expires_ms(self.expires_ms);
                if actor.is_offset() {
                    version.set_sources(&names);
                }
                draft.versions.insert(dot, version);
            }
        }
    }

    /// The amount of `tally` after the increment, if the increment can continue it.
    fn sum(&self, tally: &Version, increment: &Element) -> Option<i64> {
        let fits =
            tally.expires_ms().is_some() == self.expires_ms.is_some() && is_open(tally, self.now);
        let amount = fits.then(|| Element::of(tally))??.amount;
        let has_sign = (amount < 0) == (increment.amount < 0);
        amount.checked_add(increment.amount).filter(|_| has_sign)
    }
}

/// The names and the sum of the first sources, of as many as a tally and its opposite can hold.
fn add_up(mut sources: Vec<(Dot<Actor>, i64)>) -> Option<(Vec<String>, i64)> {
    while sources.len() > 1 {
        let sum = i64::try_from(sources.iter().map(|it| i128::from(it.1)).sum::<i128>());
        if let Some(sum) = sum.ok().filter(|sum| ![0, i64::MIN].contains(sum)) {
            let names = sources.iter().map(|(dot, amount)| name_source(dot, amount.unsigned_abs()));
            return Some((names.collect(), sum));
        }
        sources.pop();
    }
    None
}
