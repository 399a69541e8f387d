//! The rules of changes of maps, and of restores (`docs/internals/protocols/maps.md`).

use std::{borrow::Cow, collections::BTreeSet};

use dynkv_vclock::{CausalContext, Dot, Siblings};

use crate::{
    Actor, Applied, Change, ChangeId, Conflict, Delivery, Effect, Element, Facts, Field, Joining,
    MapError, MapExpiry, MapLife, Now, Receipt, Refusal, State, Writer,
    one_life::Setting,
    write::{
        expired::{self, unexpired},
        lives,
        map_expiry::{counted_at_ms, last_expiry_ms},
        map_life::{self, Wanted},
        map_limits::{self, Size},
        order,
        tallies::{OwnDots, check_reset},
    },
};

/// Whether `state` has the change `id`, which has so many versions.
fn knows(state: &State, id: ChangeId, versions: usize) -> bool {
    // One dot is no proof: an old reader's context can bring back some dots of a forgotten change.
    state.context().counter(&id.first_dot().actor) >= versions.max(1) as u64
}

fn is_known(state: &State, change: &Change) -> bool {
    change.delivery != Delivery::Once && knows(state, change.id, change.elements.len())
}

/// Whether the id has named a change with fewer elements. The dot that notes its attempt would
/// hide the next element.
fn has_grown(state: &State, change: &Change) -> bool {
    let actor = change.id.first_dot().actor;
    let last = Dot::new(actor, state.context().counter(&actor));
    // An element shows that the state has had a whole attempt, and not only some of its dots.
    (2..=change.elements.len() as u64).contains(&last.counter)
        && state.map_life().is_open()
        && state.siblings().get(&last).is_none()
        && state.siblings().iter().any(|(dot, _)| dot.actor == actor)
}

/// Refuses an unknown id that may have been forgotten. Its removed elements would return.
fn check_floor(id: ChangeId, &Facts { floor_ms, .. }: &Facts) -> Result<(), MapError> {
    if id.time_ms() < floor_ms { Err(MapError::BelowFloor { floor_ms }) } else { Ok(()) }
}

pub(super) fn check(state: &State, change: &Change, facts: &Facts) -> Result<(), Refusal> {
    let is_new = !is_known(state, change);
    if is_new && change.delivery != Delivery::Once {
        check_floor(change.id, facts)?;
    }
    let visible = || state.visible_at(facts.now_ms()).map(|(_, version)| version.field());
    // Counting goes on at a full quota. The limits of a map bound the increments of a field.
    let only_counts =
        |it: &Element| it.value.is_none() && visible().any(|field| field == Some(&it.field));
    if has_grown(state, change) {
        Err(Refusal::IdReused)
    } else if is_new && change.delivery == Delivery::WithIdUnlessBusy && map_limits::is_busy(state)
    {
        Err(MapError::Busy.into())
    } else if facts.now.is_none() && state.has_expiry() && !change.elements.is_empty() {
        Err(MapError::NoTime.into())
    } else if is_new && change.expected_tag.is_some_and(|it| it != state.tag_at(facts.now_ms())) {
        Err(MapError::Changed.into())
    } else if is_new && visible().any(|field| field.is_none()) {
        Err(MapError::IsValue.into())
    } else if is_new && facts.exceeds_quota && !change.elements.iter().all(only_counts) {
        Err(Refusal::Quota)
    } else if is_new {
        check_context(state, change, facts)
    } else {
        Ok(())
    }
}

/// Refuses a new change because of what has happened since its writer's read.
fn check_context(state: &State, change: &Change, facts: &Facts) -> Result<(), Refusal> {
    order::check_life(state, change, facts.now_ms())?;
    if map_life::is_late(state, change) {
        return Ok(());
    }
    map_life::check(state, change, facts)?;
    order::check_fields(state, change, facts)?;
    let fields = change.replaced.as_ref().map(|it| &it.fields[..]);
    check_reset(state, &covered(state, change, facts), fields, facts)
}

/// The dots that a change removes.
fn covered<'a>(state: &State, change: &'a Change, facts: &Facts) -> Cow<'a, CausalContext<Actor>> {
    let seen = order::replaceable(state, change, facts);
    match &change.replaced {
        Some(replaced) => Cow::Owned(replaced.within(&seen, state)),
        None => seen,
    }
}

/// A change that leaves only the dots of this one, by which replicas acknowledge and recognize it.
fn without_effect(change: &Change) -> Change {
    let dots = (change.id.first_dot().actor, change.elements.len() as u64);
    let dots = (change.delivery != Delivery::Once).then_some(dots);
    let seen = CausalContext::from_parts(dots, []);
    Change { seen, is_partial: true, ..Change::new(change.id, change.delivery) }
}

pub(super) fn apply(
    mut state: State,
    change: &Change,
    facts: &Facts,
    writer: &mut dyn Writer,
) -> Result<Applied, Refusal> {
    let is_known = is_known(&state, change);
    let late = (!is_known && map_life::is_late(&state, change)).then(|| without_effect(change));
    let has_life = late.is_none() && map_life::applies(&state, change, facts);
    let change = late.as_ref().unwrap_or(change);
    let Change { id, seen, replaced, elements, .. } = change;
    let mut now = facts.now.unwrap_or_default();
    let now_ms = facts.now_ms();
    let wanted =
        (!is_known && late.is_none()).then(|| map_life::enter(&mut state, change, facts)).flatten();
    if wanted.is_some_and(|wanted| wanted.is_renewed) {
        order::check_setting(&state, change, facts)?;
    }
    if !facts.may_be_touched() {
        state.drop_expired(now_ms);
    }
    let covered = covered(&state, change, facts).into_owned();
    let mut covered = lives::without_life(&state, covered, facts);
    state.map_life().replace_in(&mut covered);
    let expires_ms = if state.map_life().is_open() {
        // New elements share the expiry of the others, however near it is.
        now = Now { latest_ms: now_ms, ..now };
        state.setting().or(wanted.map(|it| it.setting)).map(|setting| setting.until_ms)
    } else {
        // A repetition must not undo a lifetime that a later change has given.
        let expiry = if is_known { MapExpiry::Kept } else { change.expiry };
        // Only a repetition can find a value beside the map, and it must not prolong that value.
        let has_value = is_known && state.visible_at(now_ms).any(|(_, it)| !it.is_element());
        // Without the time, a removal could not tell live elements from expired ones.
        (!has_value && (facts.now.is_some() || !elements.is_empty()))
            .then(|| expiry.apply(&mut state, (&covered, replaced.is_none()), now))
            .flatten()
    };
    let mut new_fields: BTreeSet<&String> = elements.iter().map(|it| &it.field).collect();
    let mut fields = unexpired(&state, now_ms).filter_map(|it| it.field());
    while !new_fields.is_empty()
        && let Some(field) = fields.next()
    {
        new_fields.remove(field);
    }
    drop(fields);
    let before = (Size::of(&state, now_ms), !new_fields.is_empty());
    let dot = if change.delivery == Delivery::Once {
        let actor = writer.actor(state.context(), seen);
        state.merge(Siblings::from_parts(covered, []).into(), facts.conflict);
        let time = writer.time_after(state.latest_time());
        let own = OwnDots { actor, time, put_id: (*id).into(), expires_ms, now };
        // A map that may fill up cannot wait until its writers are idle.
        let is_urgent = before.0.counted_tallies() + elements.len() > before.0.tallies_max(facts);
        let joining =
            facts.joining.map(|it| if is_urgent { Joining { idle_ms: 0, ..it } } else { it });
        own.add(&mut state, elements, joining).ok_or(Refusal::Counter)?
    } else {
        let new = Siblings::from(State::of_change(*id, covered, elements)).map(|_, mut version| {
            // A repetition must not give a new life to its own elements after they have expired.
            version.set_expires_ms(expires_ms.filter(|_| !is_known));
            version
        });
        merge_change(&mut state, new.into(), facts.conflict)?;
        if has_life {
            state.note_attempt(*id, elements.len());
        }
        id.first_dot()
    };
    if let Some(wanted) = wanted {
        let id = (change.delivery != Delivery::Once).then_some(*id);
        wanted.write(&mut state, id, seen, writer)?;
    }
    let size = Size::of(&state, now_ms);
    if !is_known {
        map_limits::check(&state, size, before, facts, change.delivery)?;
        if !elements.is_empty() {
            expired::check(&state, now_ms)?;
        }
    }
    let quantities = quantities(&state, counted_at_ms(expires_ms, now), elements, is_known)?;
    // Since the read, another writer has assigned a text to an incremented field.
    if change.is_ordered && !is_known && quantities.iter().any(|(_, it)| it.is_none()) {
        return Err(MapError::Changed.into());
    }
    let receipt = Receipt {
        effect: if is_known { Effect::Repeated } else { Effect::Change },
        dot: Some(dot),
        quantities,
        expires_ms: last_expiry_ms(&state, now_ms),
        tallies: size.counted_tallies(),
        tallies_max: size.tallies_max(facts),
        ..Receipt::default()
    };
    Ok(Applied::new(state, receipt))
}

pub(super) fn check_restore(
    state: &State,
    id: ChangeId,
    versions: &State,
    facts: &Facts,
) -> Result<(), Refusal> {
    if knows(state, id, versions.siblings().len()) {
        return Ok(());
    }
    check_floor(id, facts)?;
    check_reset(state, versions.context(), None, facts)?;
    if facts.exceeds_quota { Err(Refusal::Quota) } else { Ok(()) }
}

pub(super) fn restore(
    mut state: State,
    id: ChangeId,
    versions: &State,
    facts: &Facts,
    writer: &mut dyn Writer,
) -> Result<Applied, Refusal> {
    let is_known = knows(&state, id, versions.siblings().len());
    let versions = lives::of_restore(&state, versions.clone(), id, facts);
    let ended = MapLife::of(versions.context()).next();
    state.learn(MapLife { ended, ..MapLife::default() });
    let is_new_map = !is_known && versions.elements().next().is_some();
    let setting = (is_new_map && facts.one_life && map_life::open(&mut state, false, facts))
        .then(|| Setting { is_own: !facts.is_default, ..Setting::covering(versions.elements()) });
    let count = versions.siblings().len();
    let (mut seen, versions) = Siblings::from(versions).into_parts();
    state.map_life().replace_in(&mut seen);
    merge_change(&mut state, Siblings::from_parts(seen.clone(), versions).into(), facts.conflict)?;
    if let Some(setting) = setting {
        state.note_attempt(id, count);
        let wanted = Wanted { setting, is_renewed: true, spares_unread: false };
        wanted.write(&mut state, Some(id), &seen, writer)?;
    }
    let effect = if is_known { Effect::Repeated } else { Effect::Change };
    let applied =
        Applied::new(state, Receipt { effect, dot: Some(id.first_dot()), ..Receipt::default() });
    if !is_known {
        map_limits::check_restored(&applied.encoded)?;
    }
    Ok(applied)
}

/// Merges a change whose client has named the dots.
fn merge_change(state: &mut State, change: State, conflict: Conflict) -> Result<(), Refusal> {
    if state.clash(&change).is_some() {
        return Err(Refusal::IdReused);
    }
    state.merge(change, conflict);
    Ok(())
}

/// The quantities of the fields that `elements` increment. Refuses a new change that takes a
/// quantity beyond 64 bits, or further beyond them.
fn quantities(
    state: &State,
    now_ms: u64,
    elements: &[Element],
    is_known: bool,
) -> Result<Vec<(String, Option<i64>)>, MapError> {
    let added = Field::collect(elements.iter().filter(|element| element.value.is_none()));
    if added.is_empty() {
        return Ok(Vec::new());
    }
    let is_added = |name: &String| added.contains_key(name);
    let held =
        state.shown_at(now_ms).into_iter().filter(|(_, it)| it.field().is_some_and(is_added));
    let held: Vec<Element> = held.filter_map(|(_, version)| Element::of(version)).collect();
    let mut fields = Field::collect(&held);
    let quantity = |(name, added): (String, Field)| {
        let field = fields.remove(&name).unwrap_or_default();
        let direction = added.increments.unwrap_or(0).signum();
        match (field.quantity(), field.sum()) {
            (None, Some(sum)) if sum.signum() == direction && !is_known => {
                Err(MapError::Overflow(name))
            }
            (quantity, _) => Ok((name, quantity)),
        }
    };
    added.into_iter().map(quantity).collect()
}
