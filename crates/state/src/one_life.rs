//! Maps that have one life. `docs/internals/protocols/one-life.md` has the rules.
//!
//! Invariant: the elements of a state belong to its open life, and all have the expiry of the
//! winning setting. A state without an open life has no setting, and follows the rules of `map`.

use dynkv_vclock::{CausalContext, Dot, Siblings};

use crate::{Actor, ChangeId, FOREVER_MS, MapLife, PutId, State, Version};

/// A lifetime of a whole map. Of concurrent settings, the greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Setting {
    /// Whether a caller has chosen it. Otherwise it is a default.
    pub(crate) is_own: bool,
    /// [`FOREVER_MS`] if the map does not expire.
    pub(crate) until_ms: u64,
}

impl Setting {
    /// What a new map has before its first change names a lifetime.
    pub(crate) const NONE: Setting = Setting { is_own: false, until_ms: FOREVER_MS };

    fn of(version: &Version) -> Option<Setting> {
        let until_ms = version.is_setting().then(|| version.expires_ms()).flatten()?;
        Some(Setting { is_own: version.has_own_lifetime(), until_ms })
    }

    /// The version that holds it. It gets its time and its id when it is written.
    pub(crate) fn to_version(self) -> Version {
        let mut version = Version::new(PutId(0), "");
        version.mark_setting();
        version.set_expires_ms(Some(self.until_ms));
        if self.is_own {
            version.mark_own_lifetime();
        }
        version
    }

    /// The default that shortens none of these elements.
    pub(crate) fn covering<'a>(elements: impl Iterator<Item = &'a Version>) -> Setting {
        let expiries = elements.map(|it| it.expires_ms().unwrap_or(FOREVER_MS));
        Setting { is_own: false, until_ms: expiries.max().unwrap_or(FOREVER_MS) }
    }
}

/// Whether a caller has removed the lifetime of this element of a map without one life.
pub(crate) fn has_removed_expiry(element: &Version) -> bool {
    element.expires_ms() == Some(FOREVER_MS)
}

impl State {
    /// In a bucket with [`one_life`](crate::Facts::one_life), whether the key is a map whose
    /// lifetime a caller has set or removed. The lifetime of its bucket then leaves it alone.
    pub fn has_own_lifetime(&self) -> bool {
        match self.setting() {
            Some(setting) => setting.is_own,
            None => self.elements().any(has_removed_expiry),
        }
    }

    /// The [context](State::context) that a reader gets at `now_ms`. A change with it is no late
    /// change of a map that the reader has found expired. A put with it replaces all copies of a
    /// [repeated put](crate::PutMark).
    pub fn context_at(&self, now_ms: u64) -> CausalContext<Actor> {
        let mut context = self.context_with_handed_marks();
        let life = self.map_life();
        if life.is_open() && !self.shows_map(now_ms) {
            MapLife { was_absent: true, ..life }.add_to(&mut context);
        }
        context
    }

    pub(crate) fn map_life(&self) -> MapLife {
        MapLife::of(self.context())
    }

    /// The elements of the map, also expired ones.
    pub(crate) fn elements(&self) -> impl Iterator<Item = &Version> {
        self.siblings.values().filter(|version| version.is_element() && !version.is_setting())
    }

    pub(crate) fn shows_map(&self, now_ms: u64) -> bool {
        self.elements().any(|element| !element.is_expired(now_ms))
    }

    /// The winning setting.
    pub(crate) fn setting(&self) -> Option<Setting> {
        self.map_life().is_open().then(|| self.siblings.values().filter_map(Setting::of).max())?
    }

    /// Raises the expiry of the winning setting. It keeps its dot, so whatever replaces the setting
    /// also replaces an attempt of this prolongation that only another replica has.
    pub(crate) fn prolong_setting(&mut self, until_ms: u64) {
        let Some(winner) = self.setting().filter(|it| it.until_ms < until_ms) else { return };
        self.siblings = std::mem::take(&mut self.siblings).map(|_, mut version| {
            if Setting::of(&version) == Some(winner) {
                version.set_expires_ms(Some(until_ms));
            }
            version
        });
    }

    /// Whether the open life has expired at `now_ms`. All replicas with one digest agree on that.
    pub(crate) fn has_expired_life(&self, now_ms: u64) -> bool {
        self.setting().is_some_and(|setting| {
            setting.until_ms <= now_ms || self.elements().any(|it| it.expires_by(now_ms))
        })
    }

    /// Merges numbers of lives, and drops the elements of a life that they end.
    pub(crate) fn learn(&mut self, life: MapLife) {
        let mut context = CausalContext::new();
        life.add_to(&mut context);
        self.drop_outlived(&Siblings::from_parts(context.clone(), []).into());
        self.siblings.discard(&context);
    }

    /// Before a merge, drops the elements of which `other` has not heard, if it shows that their
    /// life is over.
    pub(crate) fn drop_outlived(&mut self, other: &State) {
        let Some(over_ms) = self.outlived_at_ms(other) else { return };
        let is_over = |it: &Version| it.expires_ms().unwrap_or(u64::MAX) <= over_ms;
        let keeps_settings = !self.elements().all(is_over);
        self.siblings.retain(|dot, version| {
            let stays = if version.is_setting() { keeps_settings } else { !is_over(version) };
            stays || !version.is_element() || other.context().contains(dot)
        });
    }

    /// The latest expiry of elements that must not join the map of `other`.
    fn outlived_at_ms(&self, other: &State) -> Option<u64> {
        let mine = self.map_life();
        let theirs = other.map_life();
        if mine.is_open() && mine.begun < theirs.ended {
            Some(u64::MAX)
        } else if theirs.is_open() {
            (!mine.is_open() || mine.begun < theirs.begun).then_some(theirs.begun)
        } else if mine.is_open() {
            // The property may have been switched off, and this life collected.
            other.elements().map(|element| element.time.wall_ms()).max()
        } else {
            None
        }
    }

    /// Before a merge, drops the settings of changes whose other attempt has been replaced. Each
    /// attempt writes under a dot of its coordinator, so the contexts do not cover them.
    pub(crate) fn drop_replaced_attempts(&mut self, other: &mut State) {
        let mine = self.attempts_replaced_in(other);
        let theirs = other.attempts_replaced_in(self);
        for (state, dots) in [(self, mine), (other, theirs)] {
            if !dots.is_empty() {
                state.siblings.retain(|dot, _| !dots.contains(dot));
            }
        }
    }

    /// Notes an attempt of the change `id`, with a dot after those of its `versions`. These are no
    /// proof, because a removal lists them without the setting.
    pub(crate) fn note_attempt(&mut self, id: ChangeId, versions: usize) {
        let dot = Dot { counter: versions.max(1) as u64 + 1, ..id.first_dot() };
        self.siblings.discard(&CausalContext::from_iter([dot]));
    }

    /// The settings of changes of which `other` has had an attempt, and in whose place it has a
    /// later setting. The latest setting is never among them, so a merge leaves one.
    fn attempts_replaced_in(&self, other: &State) -> Vec<Dot<Actor>> {
        let stays =
            |dot: &Dot<Actor>| self.siblings.get(dot).is_some() || !self.context().contains(dot);
        let has_had = |id: ChangeId| {
            let actor = id.first_dot().actor;
            other.context().contains(&Dot::new(actor, self.context().counter(&actor).max(2)))
        };
        let is_replaced = |setting: &Version| {
            ChangeId::try_from(setting.put_id).is_ok_and(has_had)
                && other.settings().all(|(_, it)| it.put_id != setting.put_id)
                && other.settings().any(|(dot, it)| it.time > setting.time && stays(dot))
        };
        self.settings().filter(|(_, it)| is_replaced(it)).map(|(dot, _)| *dot).collect()
    }

    fn settings(&self) -> impl Iterator<Item = (&Dot<Actor>, &Version)> {
        self.siblings.iter().filter(|(_, version)| version.is_setting())
    }

    /// Gives all elements the expiry of the winning setting. No hollow element is prolonged, and
    /// none of the others outlives it.
    pub(crate) fn settle(&mut self) {
        let Some(setting) = self.setting() else { return };
        let freed = self.elements().filter(|it| it.is_hollow()).filter_map(Version::expires_ms);
        let until_ms = Some(freed.fold(setting.until_ms, u64::min));
        if self.elements().any(|element| element.expires_ms() != until_ms) {
            self.siblings = std::mem::take(&mut self.siblings).map(|_, mut version| {
                if version.is_element() && !version.is_setting() {
                    version.set_expires_ms(until_ms);
                }
                version
            });
        }
    }
}
