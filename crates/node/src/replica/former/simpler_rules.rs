//! Wrong rules for tallies and lifetimes. Only [planted bugs](crate::planted) follow them.

use dynkv_proto::{Actor, Element, State};
use dynkv_vclock::{CausalContext, Dot, Siblings};

use crate::planted::{self, Bug};

/// Moves all versions to new dots of `actor`.
pub(super) fn write_again(state: &mut State, actor: Actor) {
    let (mut context, versions) = Siblings::from(std::mem::take(state)).into_parts();
    let dots = (context.highest(&actor) + 1..).map(|counter| Dot::new(actor, counter));
    let versions: Vec<_> = dots.zip(versions.into_iter().map(|(_, version)| version)).collect();
    context.extend(versions.iter().map(|(dot, _)| *dot));
    *state = Siblings::from_parts(context, versions).into();
}

/// Takes the expiry from each version that `incoming` has, too.
pub(super) fn forget_expiries(state: &mut State, incoming: &State) {
    let versions = Siblings::from(std::mem::take(state)).map(|dot, mut version| {
        if incoming.siblings().get(dot).is_some() {
            version.set_expires_ms(None);
        }
        version
    });
    *state = versions.into();
}

/// Raises the expiries of hollow versions, and leaves them hollow.
pub(super) fn prolong_hollow(state: &mut State, until_ms: impl Fn(&Dot<Actor>) -> Option<u64>) {
    let versions = Siblings::from(std::mem::take(state)).map(|dot, mut version| {
        if version.is_hollow() {
            version.set_expires_ms(version.expires_ms().max(until_ms(dot)));
        }
        version
    });
    *state = versions.into();
}

/// Changes what a change of the coordinator `actor` removes from `state`. Returns the increments
/// that it adds in their place.
pub(super) fn miscount(
    state: &State,
    actor: Actor,
    covered: &mut CausalContext<Actor>,
) -> Vec<Element> {
    let mut added = Vec::new();
    for (dot, version) in state.siblings().iter().filter(|(dot, _)| dot.actor.is_tally()) {
        let Some(tally) = Element::of(version) else { continue };
        let read = covered.counter(&dot.actor);
        let whole = CausalContext::from_parts([(dot.actor, dot.counter)], []);
        if planted::is(Bug::RemovalDoesNotTrim) && read < dot.counter {
            covered.remove_actor(&dot.actor);
        } else if planted::is(Bug::ResetAddsNegative) && covered.remove_actor(&dot.actor) {
            let unread = dot.counter.saturating_sub(read).cast_signed() * tally.amount.signum();
            added.push(Element { amount: unread - tally.amount, ..tally });
        } else if planted::is(Bug::ResetTakesCoordinatorsTotal) && read > 0 {
            covered.merge(&whole);
        } else if planted::is(Bug::TalliesOfOthersAddedUp) && dot.actor.family() != actor {
            covered.merge(&whole);
            added.push(tally);
        }
    }
    added
}

/// Whether [`miscount`] has an effect.
pub(super) fn miscounts() -> bool {
    planted::is(Bug::RemovalDoesNotTrim)
        || planted::is(Bug::ResetAddsNegative)
        || planted::is(Bug::ResetTakesCoordinatorsTotal)
        || planted::is(Bug::TalliesOfOthersAddedUp)
}
