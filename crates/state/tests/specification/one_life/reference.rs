//! The allowed reads of a map with one life, derived from the writes that a replica has heard of.

use std::collections::{BTreeMap, BTreeSet};

/// A set of the numbers of writes.
pub(super) type Set = u64;

/// Whether a caller has chosen it, and when the map expires.
pub(super) type Setting = (bool, u64);

#[derive(Clone, Debug, Default)]
pub(super) struct Write {
    pub(super) life: u64,
    /// The field to which it adds an item, and whether that is an increment.
    pub(super) adds: Option<(&'static str, bool)>,
    pub(super) setting: Option<Setting>,
    /// A lifetime that counts only if joined lives have dropped their settings (rule 8).
    pub(super) possible_ms: Option<u64>,
    /// The items that it removes.
    pub(super) removes: Set,
    /// The settings that it replaces.
    pub(super) replaces: Set,
    /// The settings that it prolongs, and until when.
    pub(super) prolongs: (Set, u64),
    /// The other attempts of its change. What replaces one of their settings replaces this one.
    pub(super) attempts: Set,
    pub(super) ends_below: u64,
}

/// The writes of which a replica has heard.
#[derive(Clone, Copy)]
pub(super) struct Heard<'a>(pub(super) &'a [Write], pub(super) Set);

impl<'a> Heard<'a> {
    fn writes(self) -> impl Iterator<Item = (usize, &'a Write)> {
        self.0.iter().enumerate().filter(move |(number, _)| self.1 >> number & 1 == 1)
    }

    pub(super) fn ended(self) -> u64 {
        self.writes().map(|(_, it)| it.ends_below).max().unwrap_or(0)
    }

    /// The items that a write has removed, also those of which only the removal was heard.
    pub(super) fn removed(self) -> Set {
        self.writes().fold(0, |all, (_, it)| all | it.removes)
    }

    /// The items that no write has removed, also those of ended lives.
    fn unremoved(self) -> impl Iterator<Item = (usize, &'a Write)> {
        let removed = self.removed();
        self.writes().filter(move |(number, it)| it.adds.is_some() && removed >> number & 1 == 0)
    }

    pub(super) fn items(self) -> impl Iterator<Item = (usize, &'a Write)> {
        let ended = self.ended();
        self.unremoved().filter(move |(_, it)| it.life >= ended)
    }

    fn settings(self) -> impl Iterator<Item = (usize, Setting)> {
        let replaced = self.writes().fold(0, |all, it| all | it.1.replaces);
        // An ended life takes no setting from a later one, in which another attempt has counted.
        let living = self.writes().filter(|(_, it)| it.life >= self.ended());
        let replaced_by_living = living.fold(0, |all, it| all | it.1.replaces);
        let is_left = move |(number, it): &(usize, &Write)| {
            let is_replaced = replaced >> number & 1 == 1 || replaced_by_living & it.attempts != 0;
            !is_replaced && it.life >= self.ended()
        };
        self.writes().filter(is_left).filter_map(move |(number, it)| {
            let (is_own, until_ms) = it.setting?;
            let prolongations = self.writes().map(|(_, it)| it.prolongs);
            let later = prolongations.filter(|(settings, _)| settings >> number & 1 == 1);
            Some((number, (is_own, later.map(|(_, ms)| ms).fold(until_ms, u64::max))))
        })
    }

    /// Own settings win against defaults, and then the longer one wins.
    pub(super) fn setting(self) -> Option<Setting> {
        self.settings().map(|(_, setting)| setting).max()
    }

    /// The writes that have the winning setting.
    pub(super) fn winners(self) -> Set {
        let winners = self.settings().filter(|(_, setting)| Some(*setting) == self.setting());
        winners.fold(0, |all, (number, _)| all | 1 << number)
    }

    /// Whether several lives have joined, or will.
    pub(super) fn has_several_lives(self) -> bool {
        let settings = self.settings().map(|(number, _)| &self.0[number]);
        let writes = self.items().map(|(_, it)| it).chain(settings);
        writes.map(|it| it.life).collect::<BTreeSet<_>>().len() > 1
    }

    /// The items with their expiry, if no lives have joined and nothing was freed.
    pub(super) fn answer(self, now_ms: u64) -> BTreeMap<usize, u64> {
        let until_ms = self.setting().map_or(0, |(_, until_ms)| until_ms);
        self.items().filter(|_| now_ms < until_ms).map(|(number, _)| (number, until_ms)).collect()
    }

    /// Checks what holds even if lives have joined. No life may be above `latest`.
    pub(super) fn check_bounds(self, shown: &BTreeMap<usize, u64>, now_ms: u64, latest: u64) {
        assert!(shown.values().collect::<BTreeSet<_>>().len() <= 1, "the map expires in pieces");
        let may_show = |item: &usize| self.unremoved().any(|(number, _)| number == *item);
        assert!(shown.keys().all(may_show), "a removed item is back");
        assert!(shown.is_empty() || self.ended() <= latest, "an ended life is back");
        let settings = self.0.iter().filter_map(|it| it.setting).map(|(_, until_ms)| until_ms);
        let possible = self.0.iter().filter_map(|it| it.possible_ms);
        if settings.chain(possible).all(|until_ms| now_ms < until_ms) {
            assert!(self.items().all(|(number, _)| shown.contains_key(&number)), "an item is lost");
        }
    }
}
