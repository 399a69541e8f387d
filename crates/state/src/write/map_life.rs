//! Gives a write its life and its setting, for maps with one life
//! (`docs/internals/protocols/one-life.md`).
//!
//! Invariant: a change that has read an element of a life adds nothing once that life has ended or
//! expired. A life that begins has a higher number than all known and all forgotten ones.

use dynkv_vclock::{CausalContext, Dot, HybridTime};

use crate::{
    Actor, Change, ChangeId, FOREVER_MS, Facts, MapError, MapExpiry, MapLife, PutId, Refusal,
    State, Version, Writer,
    one_life::{Setting, has_removed_expiry},
};

/// The setting that a map must have after a write.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub(super) setting: Setting,
    /// Whether it is written even if the map has it already, to compete with concurrent settings.
    pub(super) is_renewed: bool,
    /// Whether it replaces only the settings that its writer has read.
    pub(super) spares_unread: bool,
}

/// Whether a change follows these rules.
pub(super) fn applies(state: &State, change: &Change, facts: &Facts) -> bool {
    facts.one_life || state.map_life().is_open() || life_read(change).is_some()
}

/// The life of which the writer has read an element.
pub(super) fn life_read(change: &Change) -> Option<u64> {
    let read = MapLife::of(&change.seen);
    (read.is_open() && !read.was_absent).then_some(read.begun)
}

/// Whether the change belongs to a life that has ended.
pub(super) fn is_late(state: &State, change: &Change) -> bool {
    life_read(change).is_some_and(|life| life < state.map_life().ended)
}

/// Whether the change belongs to a life that this state has missed, or that may be forgotten.
fn is_foreign(state: &State, change: &Change, facts: &Facts) -> bool {
    let present = state.map_life().begun;
    let has_joined = |life| (facts.floor_ms..present).contains(&life);
    life_read(change).is_some_and(|life| life != present && !has_joined(life))
}

/// Whether the open life has expired. A hollow element proves that, whatever the clock says.
fn is_over(state: &State, now_ms: u64) -> bool {
    state.has_expired_life(now_ms)
        || state.setting().is_some() && state.elements().any(Version::is_hollow)
}

/// Refuses a change that is not late, but would be acknowledged without its effect.
pub(super) fn check(state: &State, change: &Change, facts: &Facts) -> Result<(), MapError> {
    let sets_lifetime = change.expiry != MapExpiry::Kept && applies(state, change, facts);
    if sets_lifetime && facts.now.is_none() && state.has_expiry() {
        return Err(MapError::NoTime);
    }
    let removes = match &change.replaced {
        Some(replaced) => !replaced.fields.is_empty(),
        None => !change.seen.is_empty(),
    };
    let only_sets = sets_lifetime && !facts.is_default && !removes;
    let needs_life =
        if change.elements.is_empty() { only_sets } else { life_read(change).is_some() };
    if needs_life && (is_foreign(state, change, facts) || is_over(state, facts.now_ms())) {
        return Err(MapError::Ended);
    }
    Ok(())
}

/// Ends and begins lives before a new change. `None` if it leaves the settings alone.
pub(super) fn enter(state: &mut State, change: &Change, facts: &Facts) -> Option<Wanted> {
    if !applies(state, change, facts) {
        return None;
    }
    let read = MapLife::of(&change.seen);
    let is_foreign = is_foreign(state, change, facts);
    let ended = if change.clears() && !change.is_rewrite { read.next() } else { read.ended };
    state.learn(MapLife { ended, ..MapLife::default() });
    if change.elements.is_empty() && (is_foreign || !state.shows_map(facts.now_ms())) {
        return None;
    }
    // The reader's node may know the time a little better.
    let was_absent = read.was_absent && read.begun == state.map_life().begun;
    if was_absent && facts.now.is_some_and(|now| is_over(state, now.latest_ms)) {
        state.learn(state.map_life().after_end());
    }
    let had_life = state.map_life().is_open();
    if !open(state, life_read(change).is_some(), facts) {
        return None;
    }
    let present = if change.clears() && (change.is_rewrite || state.setting().is_none()) {
        Setting::NONE
    } else if let Some(setting) = state.setting() {
        setting
    } else {
        let is_own = !had_life && inherits_own(state, change, facts);
        Setting { is_own, ..Setting::covering(state.elements()) }
    };
    let wanted = after(present, change.expiry, facts.is_default);
    let is_renewed = wanted.is_renewed || change.is_rewrite;
    Some(Wanted { is_renewed, spares_unread: change.spares_unread, ..wanted })
}

/// Whether the lifetime of a map from before the property counts as a caller's own.
///
/// The map does not tell where its expiry came from. It is a default only for a change that slides
/// with the bucket's `ttl`, because the map would otherwise expire while it is in use.
fn inherits_own(state: &State, change: &Change, facts: &Facts) -> bool {
    if state.elements().any(has_removed_expiry) {
        // No default gives it a new lifetime, but a caller's window does.
        return facts.is_default;
    }
    let slides = facts.is_default && matches!(change.expiry, MapExpiry::Sliding(_));
    // Without the time, a removal does not name the bucket's `ttl`.
    let may_slide = slides || facts.now.is_none();
    !may_slide && Setting::covering(state.elements()).until_ms != FOREVER_MS
}

/// Makes sure that the map has a life that has not expired. Returns `false` if the bucket begins
/// none. An empty life goes on only for a writer that `has_read` an element of it.
pub(super) fn open(state: &mut State, has_read: bool, facts: &Facts) -> bool {
    let now_ms = facts.now_ms();
    if is_over(state, now_ms) {
        state.learn(state.map_life().after_end());
    }
    let life = state.map_life();
    if !life.is_open() && !facts.one_life {
        return false;
    }
    // Elements from before the property may have expired one by one.
    state.siblings.retain(|_, it| !it.is_element() || it.is_setting() || !it.is_expired(now_ms));
    if !life.is_open() || !has_read && !state.shows_map(now_ms) {
        state.siblings.retain(|_, version| !version.is_setting());
        let begun = life.next().max(facts.floor_ms).max(now_ms).max(1);
        state.learn(MapLife { begun, ..MapLife::default() });
    }
    true
}

/// The setting that follows the `present` one if a write names this expiry.
fn after(present: Setting, expiry: MapExpiry, is_default: bool) -> Wanted {
    let has_no_expiry = present.until_ms == FOREVER_MS;
    let until_ms = match expiry {
        MapExpiry::Kept => None,
        MapExpiry::Window(_) if present.is_own => None,
        _ if is_default && present.is_own => None,
        MapExpiry::Never => (!is_default).then_some(FOREVER_MS),
        MapExpiry::Sliding(ms) | MapExpiry::Window(ms) if !is_default || has_no_expiry => Some(ms),
        MapExpiry::Sliding(ms) => Some(ms.max(present.until_ms)),
        MapExpiry::Window(_) => None,
    };
    let setting = until_ms.map_or(present, |until_ms| Setting { is_own: !is_default, until_ms });
    Wanted { setting, is_renewed: until_ms.is_some() && !is_default, spares_unread: false }
}

/// Prolongs the present setting. It stays a default, or a caller's own.
pub(super) fn touch(state: &mut State, until_ms: u64, now_ms: u64, facts: &Facts) {
    let applies = state.setting().is_some_and(|present| !(present.is_own && facts.is_default));
    if applies && state.shows_map(now_ms) && !is_over(state, now_ms) {
        state.prolong_setting(until_ms);
        state.settle();
    }
}

impl Wanted {
    /// Gives `state` this setting, if it has elements. `id` names a change that may be repeated.
    pub(super) fn write(
        self,
        state: &mut State,
        id: Option<ChangeId>,
        seen: &CausalContext<Actor>,
        writer: &mut dyn Writer,
    ) -> Result<(), Refusal> {
        if state.elements().next().is_none() {
            return Ok(());
        }
        let Wanted { setting, is_renewed, spares_unread } = self;
        let is_kept = |it: Setting| it.is_own == setting.is_own && it.until_ms <= setting.until_ms;
        if !is_renewed && state.setting().is_some_and(is_kept) {
            state.prolong_setting(setting.until_ms);
        } else {
            // Never a dot of the id: two attempts of a change may find different lives.
            let actor = writer.actor(state.context(), seen);
            let time = writer.time_after(state.latest_time()).max(earliest_time(setting, state));
            let put_id = id.map_or(PutId(0), PutId::from);
            let version = Version { time, put_id, ..setting.to_version() };
            let is_spared = |dot: &Dot<Actor>| spares_unread && !seen.contains(dot);
            state.siblings.retain(|dot, version| !version.is_setting() || is_spared(dot));
            let written = state.siblings.put(actor, &CausalContext::new(), version);
            written.map_err(|_| Refusal::Counter)?;
        }
        state.settle();
        Ok(())
    }
}

/// The earliest time of a new setting. A shortening gets a later millisecond than the state,
/// because an import tells it from a missed touch by that.
fn earliest_time(new: Setting, state: &State) -> HybridTime {
    let latest = state.latest_time();
    if state.setting().is_some_and(|it| it.is_own && new.until_ms < it.until_ms) {
        HybridTime::from_parts(latest.wall_ms() + 1, 0)
    } else {
        latest
    }
}
