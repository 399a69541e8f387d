//! Wrong rules of a key, built around the right ones. Only
//! [planted bugs](crate::support::planted) use them.

use std::sync::Arc;

use dynkv_state::{
    Actor, Applied, Change, ChangeId, Decision, Delivery, Element, Facts, Garbage, Lives,
    MapExpiry, Merged, Operation, Refusal, State, TALLY_START, Writer, garbage_in,
};
use dynkv_vclock::{CausalContext, Dot, Siblings};

use crate::support::{
    env::Env,
    planted::{self, Bug},
};

/// Changes a write before it is decided.
pub(super) fn distort(operation: &mut Arc<Operation>, facts: &mut Facts, env: &Env) {
    let Some(bug) = planted::bug() else { return };
    match (bug, Arc::make_mut(operation)) {
        (Bug::LifeBelowFloor, Operation::Put(put)) if put.seen.is_empty() => facts.floor_ms = 0,
        (Bug::EditOutlivesCollectedDelete, Operation::Put(put)) if !put.seen.is_empty() => {
            facts.floor_ms = 0;
        }
        (Bug::ChangeBelowFloor, Operation::Change(_) | Operation::Restore(..)) => {
            facts.floor_ms = 0;
        }
        (Bug::ElementsOfCoordinator, Operation::Change(Change { id, .. })) => {
            *id = ChangeId::new(id.time_ms(), u128::from(env.random()) << 64);
        }
        (
            Bug::MapKeepsEveryId,
            Operation::Change(Change { delivery: delivery @ Delivery::WithIdUnlessBusy, .. }),
        ) => *delivery = Delivery::WithId,
        (Bug::ChangeCoversOtherFields, Operation::Change(change)) => change.replaced = None,
        _ => {}
    }
}

/// Like [`State::apply`] for an accepted operation. `local` is the local actor of the record.
pub(super) fn apply(
    before: State,
    operation: &Operation,
    mut facts: Facts,
    local: Option<Actor>,
    writer: &mut dyn Writer,
) -> Result<Applied, Refusal> {
    let mut operation = operation.clone();
    let mut flipped = false;
    if let Operation::Change(change @ Change { delivery: Delivery::Once, .. }) = &mut operation {
        flipped = planted::is(Bug::TallyForBothSigns) && flip_sign(&before, local, change);
        if miscounts() {
            if let Some(replaced) = change.replaced.take() {
                change.seen = replaced.within(&change.seen, &before);
            }
            change.elements.extend(miscount(&before, local.unwrap_or_default(), &mut change.seen));
        }
    }
    if facts.merged == Merged::NotAsked {
        facts.merged = Merged::Minority;
    }
    let Decision::Write(plan) = before.decide(&operation, &facts) else {
        return Err(Refusal::Counter);
    };
    let mut applied = before.clone().apply(plan, writer)?;
    let state = &mut applied.state;
    match (planted::bug(), operation) {
        (Some(Bug::ContextOfCoordinator), Operation::Put(_)) => {
            applied.receipt.context = state.context().clone();
        }
        (Some(Bug::HollowIsTouched), Operation::Touch(ms)) => prolong_hollow(state, |_| Some(ms)),
        (Some(Bug::TouchWritesVersions), Operation::Touch(ms)) if *state != before => {
            write_again(state, Actor(ms, 0));
        }
        (_, Operation::Change(change)) => spoil_elements(&before, state, &change, flipped),
        _ => {}
    }
    applied.encoded = state.encode();
    Ok(applied)
}

/// Gives the first increment the sign of the local tally, so that it continues that tally.
fn flip_sign(state: &State, local: Option<Actor>, change: &mut Change) -> bool {
    let [new, ..] = &mut change.elements[..] else { return false };
    let own = state.visible().filter(|(dot, _)| Some(dot.actor.family()) == local);
    let is_opposite = |it: Element| it.field == new.field && it.amount.signum() * new.amount < 0;
    let flips = own.filter_map(|(_, it)| Element::of(it)).any(is_opposite);
    new.amount *= if flips { -1 } else { 1 };
    flips
}

/// Changes the elements that `change` has added to `before`.
fn spoil_elements(before: &State, state: &mut State, change: &Change, flipped: bool) {
    let (mut context, mut versions) = Siblings::from(std::mem::take(state)).into_parts();
    for (dot, version) in versions.iter_mut().filter(|(dot, _)| !before.context().contains(dot)) {
        if planted::is(Bug::MapExpiresInPieces)
            && let MapExpiry::Sliding(until_ms) = change.expiry
        {
            version.set_expires_ms(Some(until_ms));
        } else if planted::is(Bug::TalliesCountFromOne) && dot.actor.is_tally() {
            dot.counter -= TALLY_START.saturating_sub(before.context().highest(&dot.actor));
            context.remove_actor(&dot.actor);
            context.merge(&CausalContext::from_parts([(dot.actor, dot.counter)], []));
        } else if flipped
            && let Some(mut tally) = Element::of(version)
            && tally.field == change.elements[0].field
        {
            tally.amount -= 2 * change.elements[0].amount;
            let expires_ms = version.expires_ms();
            *version = tally.to_tally(dot, version.time);
            version.set_expires_ms(expires_ms);
        }
    }
    *state = Siblings::from_parts(context, versions).into();
}

/// Lets a round begin although readers still need a tombstone, or a family its empty tallies.
pub(super) fn collect_sooner(state: &State, garbage: Garbage) -> Garbage {
    let since_ms = || state.latest_time().wall_ms().max(1);
    if planted::is(Bug::ConcurrentDeleteForgotten) && state.has_concurrent_delete(0) {
        let mut values = Siblings::from(state.clone());
        values.retain(|_, version| !version.tombstone);
        Garbage { since_ms: since_ms(), ..garbage_in(&values.into()) }
    } else if planted::is(Bug::TallyOutlivesRound)
        && forget_more(state.clone()).as_ref() != Some(state)
    {
        Garbage { since_ms: since_ms(), ..garbage }
    } else {
        garbage
    }
}

/// Removes context entries that a round must keep.
pub(super) fn forget_more(state: State) -> Option<State> {
    let stays: fn(&Actor) -> bool = match planted::bug() {
        Some(Bug::YoungChangesForgotten) => |actor| ChangeId::of(actor).is_none(),
        Some(Bug::TallyOutlivesRound) => |it| ChangeId::of(it).is_some() || Lives::is_entry(it),
        _ => return Some(state),
    };
    let mut siblings = Siblings::from(state);
    siblings.compact_with(stays);
    (!siblings.context().is_empty()).then(|| siblings.into())
}

/// Moves all versions to new dots of `actor`.
fn write_again(state: &mut State, actor: Actor) {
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
fn miscount(state: &State, actor: Actor, covered: &mut CausalContext<Actor>) -> Vec<Element> {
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
fn miscounts() -> bool {
    planted::is(Bug::RemovalDoesNotTrim)
        || planted::is(Bug::ResetAddsNegative)
        || planted::is(Bug::ResetTakesCoordinatorsTotal)
        || planted::is(Bug::TalliesOfOthersAddedUp)
}
