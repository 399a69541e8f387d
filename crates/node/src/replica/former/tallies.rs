//! Writes a change under the coordinator's own dots (`docs/protocols/counters.md`).
//!
//! Invariant: a unit of a tally is used once. The tallies of a record belong to the family of its
//! local actor, so they end when that does: with the process, or when a round forgets the family.

use std::collections::BTreeMap;

use dynkv_proto::{Actor, Element, PutId, State, TALLY_START, Version};
use dynkv_vclock::{CausalContext, Dot, HybridTime, Siblings};

use crate::{
    env::ClusterTime,
    planted::{self, Bug},
    replica::former::map_expiry::is_open,
};

/// The coordinator of one change.
pub(super) struct Writer {
    pub(super) actor: Actor,
    pub(super) time: HybridTime,
    pub(super) put_id: PutId,
    /// The expiry of the new elements.
    pub(super) expires_ms: Option<u64>,
    pub(super) now: ClusterTime,
}

type Versions = BTreeMap<Dot<Actor>, Version>;

impl Writer {
    /// Adds the elements to `state`. Returns the first dot of the change, or `None` if the actor
    /// has no dot or no tally left.
    pub(super) fn add(&self, state: &mut State, elements: &[Element]) -> Option<Dot<Actor>> {
        let (mut context, versions) = Siblings::from(std::mem::take(state)).into_parts();
        let mut versions: Versions = versions.into_iter().collect();
        // Also a change without values leaves a dot, by which replicas acknowledge it.
        let first = self.next_dot(&mut context)?;
        for element in elements {
            if element.value.is_none() && element.amount != 0 {
                self.count(&mut context, &mut versions, element)?;
                continue;
            }
            // An increment by 0 has no units. It only makes the field exist.
            let is_of_field = |it: &Version| {
                it.field() == Some(&element.field) && !it.expires_by(self.now.earliest_ms)
            };
            if element.value.is_some() || !versions.values().any(is_of_field) {
                let mut version = element.to_version(self.time, self.put_id);
                version.set_expires_ms(self.expires_ms);
                versions.insert(self.next_dot(&mut context)?, version);
            }
        }
        *state = Siblings::from_parts(context, versions).into();
        Some(first)
    }

    fn next_dot(&self, context: &mut CausalContext<Actor>) -> Option<Dot<Actor>> {
        let dot = Dot::new(self.actor, context.highest(&self.actor).checked_add(1)?);
        context.insert(dot);
        Some(dot)
    }

    /// Advances the tally of this field and sign. Without one, it takes an empty or a new tally.
    fn count(
        &self,
        context: &mut CausalContext<Actor>,
        versions: &mut Versions,
        increment: &Element,
    ) -> Option<()> {
        let units = increment.amount.unsigned_abs();
        let (mut continued, mut empty) = (None, None);
        for tally in (0..=u16::MAX).map(|index| self.actor.tally(index)) {
            let last = Dot::new(tally, context.highest(&tally));
            if last.counter.max(TALLY_START).checked_add(units).is_none() {
                continue;
            }
            match versions.get(&last) {
                Some(version) => continued = self.sum(version, increment).map(|sum| (last, sum)),
                None => empty = empty.or(Some((last, increment.amount))),
            }
            // The tallies of a family are numbered without gaps.
            if continued.is_some() || last.counter == 0 {
                break;
            }
        }
        let (last, amount) = continued.or(empty)?;
        let earlier_ms = versions.remove(&last).and_then(|version| version.expires_ms());
        let start = if planted::is(Bug::TalliesCountFromOne) { 0 } else { TALLY_START };
        let dot = Dot::new(last.actor, last.counter.max(start) + units);
        context.merge(&CausalContext::from_parts([(dot.actor, dot.counter)], []));
        let mut version = Element { amount, ..increment.clone() }.to_tally(&dot, self.time);
        version.set_expires_ms(self.expires_ms.max(earlier_ms));
        versions.insert(dot, version);
        Some(())
    }

    /// The amount of `tally` after the increment, if the increment can continue it.
    fn sum(&self, tally: &Version, increment: &Element) -> Option<i64> {
        let fits = tally.field() == Some(&increment.field)
            && tally.expires_ms().is_some() == self.expires_ms.is_some()
            && is_open(tally, self.now);
        let amount = fits.then(|| Element::of(tally))??.amount;
        let has_sign = (amount < 0) == (increment.amount < 0);
        amount
            .checked_add(increment.amount)
            .filter(|_| has_sign || planted::is(Bug::TallyForBothSigns))
    }
}
