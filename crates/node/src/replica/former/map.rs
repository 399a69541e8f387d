//! Applies the changes of maps.

use dynkv_proto::{Actor, ChangeId, Conflict, Delivery, Element, Field, Replaced, Stamp, State};
use dynkv_vclock::{CausalContext, Dot, Siblings};

use crate::{
    env::ClusterTime,
    planted::{self, Bug},
    record::{Record, RecordAt, partition_of},
    replica::{
        former::expired::unexpired,
        former::map_expiry::MapExpiry,
        former::map_limits::{self, MapError, Size},
        former::simpler_rules,
        former::tallies,
        former::write::{WriteError, WrittenVersion},
        garbage::CUTOFF_MARGIN_MS,
        records::NewRecord,
        sizes::Weight,
        store::{Replica, intact},
    },
};

/// A map with this many changes to forget does not wait for the next pass of garbage collection.
/// It is below the number of ids that make a map busy, because a busy map gets no further ones.
const CROWDED_MIN: usize = 32;

/// A change to apply.
#[derive(Clone)]
pub(crate) struct ChangeToWrite {
    pub(crate) id: ChangeId,
    pub(crate) edit: Edit,
    pub(crate) conflict: Conflict,
    /// `None` if this node does not know the time.
    pub(crate) now: Option<ClusterTime>,
    /// Whether the copies of other replicas were asked for this change.
    pub(crate) has_read: bool,
    /// See [`VersionToWrite::may_be_touched`](super::VersionToWrite::may_be_touched).
    pub(crate) may_be_touched: bool,
}

impl ChangeToWrite {
    /// Whether all that the change adds are increments of fields that `state` has.
    fn only_counts(&self, state: &State) -> bool {
        let now_ms = self.now.map_or(0, |now| now.earliest_ms);
        let has_field = |name| state.visible_at(now_ms).any(|(_, it)| it.field() == Some(name));
        let Edit::Map(MapEdit { elements, .. }) = &self.edit else { return false };
        elements.iter().all(|element| element.value.is_none() && has_field(&element.field))
    }
}

/// What a change removes and adds.
#[derive(Clone)]
pub(crate) enum Edit {
    Map(MapEdit),
    /// The versions of an exported key. Merges may have taken it beyond the limits of writes.
    Restore(State),
}

/// The edits of fields.
#[derive(Clone)]
pub(crate) struct MapEdit {
    pub(crate) covered: CausalContext<Actor>,
    /// The fields that the change replaces; `None` for all that `covered` covers.
    pub(crate) replaced: Option<Replaced>,
    pub(crate) elements: Vec<Element>,
    pub(crate) delivery: Delivery,
    pub(crate) expiry: MapExpiry,
    /// Whether the client gets the new quantities, and expects an overflow to be refused.
    pub(crate) counts: bool,
    /// Limit for the values of all fields together.
    pub(crate) bytes_max: usize,
}

impl Edit {
    /// Whether the change has no id, so that a second attempt would count twice.
    pub(crate) fn is_once(&self) -> bool {
        matches!(self, Edit::Map(MapEdit { delivery: Delivery::Once, .. }))
    }

    pub(super) fn takes_space(&self) -> bool {
        !matches!(self, Edit::Map(edit) if edit.elements.is_empty())
    }
}

/// The numbers of a map after a change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counted {
    /// The quantity of each field that the change has incremented.
    pub(crate) quantities: Vec<(String, Option<i64>)>,
    pub(crate) tallies: usize,
}

/// A record that a change is being applied to.
struct Target {
    state: State,
    local_actor: Option<Actor>,
    partition: u32,
}

impl Replica {
    /// Merges a change into a record. Returns `None` in place of the record if it has the change
    /// already. Must run in the transaction that writes the record.
    pub(super) fn add_change(
        &self,
        at: &RecordAt,
        before: Option<Record>,
        mut request: ChangeToWrite,
        stamp: Stamp,
    ) -> Result<(WrittenVersion, Option<NewRecord>), WriteError> {
        if planted::is(Bug::ElementsOfCoordinator) {
            request.id = ChangeId::new(request.id.time_ms(), u128::from(self.env.random()) << 64);
        }
        let state = match &before {
            Some(record) => intact(record.decode_state()?)?,
            None => State::default(),
        };
        let cutoff_ms =
            request.now.map_or(0, |now| now.earliest_ms.saturating_sub(CUTOFF_MARGIN_MS));
        if state.context().len() >= CROWDED_MIN
            && map_limits::forgettable(&state, cutoff_ms) >= CROWDED_MIN
        {
            self.crowded.note(&at.record);
        }
        let local_actor = before.as_ref().and_then(|record| record.local_actor);
        let replaced = Weight::of(&state);
        // Counting goes on at a full quota. The limits of a map bound the increments of a field.
        let quota = self.records.sizes.quota(&at.record).filter(|_| !request.only_counts(&state));
        let mut target = Target { state, local_actor, partition: partition_of(&at.record) };
        let edited = match &request.edit {
            Edit::Map(edit) => self.edit_map(&mut target, &request, edit),
            Edit::Restore(change) => self.restore(&mut target, &request, change),
        };
        let (dot, is_known, counted) = edited?;
        if let Some(quota) = quota.filter(|_| !is_known)
            && let Err(over) = quota.check(&replaced, &Weight::of(&target.state))
        {
            // Another replica may have the change already, or the elements that it replaces.
            return Err(self.refuse_growth(over, !request.has_read, false));
        }
        let counter =
            if is_known { &self.metrics.puts_repeated } else { &self.metrics.map_changes };
        counter.inc();
        let record = Record { local_actor: target.local_actor, state: target.state.encode() };
        let changed = before.is_none_or(|before| before.state != record.state);
        let written = WrittenVersion::without_context(record.state.clone(), stamp, dot);
        Ok((
            WrittenVersion { counted, ..written },
            changed.then(|| NewRecord::new(record, &target.state, Some(replaced))),
        ))
    }

    /// Returns the dot of the change, whether the map had it already, and the map's numbers.
    fn edit_map(
        &self,
        target: &mut Target,
        request: &ChangeToWrite,
        edit: &MapEdit,
    ) -> Result<(Dot<Actor>, bool, Counted), WriteError> {
        let (id, elements) = (request.id, &edit.elements[..]);
        let has_id = edit.delivery != Delivery::Once;
        let is_known = has_id && self.knows(target, id, elements.len())?;
        let state = &mut target.state;
        if !is_known
            && edit.delivery == Delivery::WithIdUnlessBusy
            && map_limits::is_busy(state)
            && !planted::is(Bug::MapKeepsEveryId)
        {
            return Err(MapError::Busy.into());
        }
        let now = match request.now {
            Some(now) => now,
            None if state.has_expiry() && !elements.is_empty() => {
                return Err(MapError::NoTime.into());
            }
            None => ClusterTime { earliest_ms: 0, latest_ms: 0 },
        };
        let replaced =
            edit.replaced.as_ref().filter(|_| !planted::is(Bug::ChangeCoversOtherFields));
        // Another replica may have an older element of a replaced field, or a later expiry.
        let lacks_read = || replaced.is_some() && !state.context().includes(&edit.covered);
        // A node without the record may have missed a map that expires.
        let may_expire = || state.has_expiry() || edit.counts && state.context().is_empty();
        if !request.has_read && (lacks_read() || may_expire()) {
            return Err(WriteError::Unread { is_needed: false });
        }
        if !is_known && state.visible_at(now.earliest_ms).any(|(_, it)| !it.is_element()) {
            return Err(MapError::IsValue.into());
        }
        let now_ms = now.earliest_ms;
        if !request.may_be_touched {
            state.drop_expired(now_ms);
        }
        let mut covered =
            replaced.map_or_else(|| edit.covered.clone(), |it| it.within(&edit.covered, state));
        // A repetition must not undo a lifetime that a later change has given.
        let expiry = if is_known { MapExpiry::Kept } else { edit.expiry };
        // Without the time, a removal could not tell live elements from expired ones.
        let expires_ms = (request.now.is_some() || !elements.is_empty())
            .then(|| expiry.apply(state, (&covered, replaced.is_none()), now))
            .flatten();
        let has_field = |name| unexpired(state, now_ms).any(|it| it.field() == Some(name));
        let before = (Size::of(state, now_ms), elements.iter().any(|it| !has_field(&it.field)));
        let dot = if has_id {
            let change = Siblings::from(State::of_change(id, covered, elements));
            let change = change.map(|_, mut version| {
                version.set_expires_ms(expires_ms);
                version
            });
            merge_change(state, change.into(), request.conflict)?;
            id.first_dot()
        } else {
            let actor = self.actors.choose(target.local_actor, state.context(), &edit.covered);
            let earlier = target.local_actor.filter(|_| planted::is(Bug::TallyOutlivesRestart));
            let actor = earlier.unwrap_or(actor);
            target.local_actor = Some(actor);
            let miscounted = simpler_rules::miscounts()
                .then(|| [elements, &simpler_rules::miscount(state, actor, &mut covered)].concat());
            let elements = miscounted.as_deref().unwrap_or(elements);
            state.merge(Siblings::from_parts(covered, []).into(), request.conflict);
            let time = self.time_after(state.latest_time(), self.env.wall_ms());
            let writer = tallies::Writer { actor, time, put_id: id.into(), expires_ms, now };
            writer.add(state, elements).ok_or(WriteError::Counter)?
        };
        if !is_known {
            let fits = map_limits::check(state, now_ms, before, edit.bytes_max, edit.delivery);
            fits.map_err(|full| self.refuse_full(full))?;
            if !elements.is_empty() {
                self.check_expired(state, now_ms)?;
            }
        }
        let quantities =
            if edit.counts { quantities(state, now_ms, elements, is_known)? } else { Vec::new() };
        Ok((dot, is_known, Counted { quantities, tallies: Size::of(state, now_ms).tallies }))
    }

    fn restore(
        &self,
        target: &mut Target,
        request: &ChangeToWrite,
        change: &State,
    ) -> Result<(Dot<Actor>, bool, Counted), WriteError> {
        let is_known = self.knows(target, request.id, change.siblings().len())?;
        merge_change(&mut target.state, change.clone(), request.conflict)?;
        if !is_known {
            let fits = map_limits::check_restored(&target.state.encode());
            fits.map_err(|full| self.refuse_full(full))?;
        }
        Ok((request.id.first_dot(), is_known, Counted::default()))
    }

    /// Whether the record has the change `id` with so many versions. Refuses an id that a round
    /// may have forgotten, and the removal of its elements with it.
    fn knows(&self, target: &Target, id: ChangeId, versions: usize) -> Result<bool, MapError> {
        // All dots: the context of an old reader can bring back some of a forgotten change.
        let is_known =
            target.state.context().counter(&id.first_dot().actor) >= versions.max(1) as u64;
        let floor_ms = self.marks.promised(target.partition).floor_ms();
        if !is_known && id.time_ms() < floor_ms && !planted::is(Bug::ChangeBelowFloor) {
            return Err(MapError::BelowFloor { floor_ms });
        }
        Ok(is_known)
    }

    fn refuse_full(&self, full: MapError) -> MapError {
        if !matches!(full, MapError::Busy) {
            self.metrics.map_changes_refused_full.inc();
        }
        full
    }
}

/// Merges a change whose client has named the dots.
fn merge_change(state: &mut State, change: State, conflict: Conflict) -> Result<(), WriteError> {
    if state.clash(&change).is_some() {
        return Err(WriteError::IdReused);
    }
    state.merge(change, conflict);
    Ok(())
}

/// The quantities of the fields that `elements` increment. Refuses a new change that takes one out
/// of its range, or further away from it.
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
