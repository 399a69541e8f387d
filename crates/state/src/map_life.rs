//! The numbers of a map's lives. `docs/internals/protocols/one-life.md` has the rules.

use dynkv_vclock::CausalContext;

use crate::Actor;

/// The actors whose counters hold a [`MapLife`], beside those of [`Lives`](crate::Lives).
const BEGUN: Actor = Actor(0, u64::MAX - 4);
const ENDED: Actor = Actor(0, u64::MAX - 3);

/// The numbers of lives in the context of a map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MapLife {
    /// The number of the latest life; 0 if the map has had none.
    pub begun: u64,
    /// All lives with a lower number have ended.
    pub ended: u64,
    /// Whether the context comes from a read that has shown no element of the latest life.
    pub was_absent: bool,
}

impl MapLife {
    /// The lives that `context` knows.
    pub fn of(context: &CausalContext<Actor>) -> MapLife {
        // The entries sort before the actors of nodes, so one comparison is enough for most keys.
        if context.vector().next().is_none_or(|(first, _)| *first > ENDED) {
            return MapLife::default();
        }
        let entry = context.counter(&BEGUN);
        MapLife { begun: entry / 2, ended: context.counter(&ENDED), was_absent: entry % 2 == 1 }
    }

    /// Whether the latest life has begun, and no write has ended it. It may have expired.
    pub fn is_open(self) -> bool {
        self.begun > 0 && self.begun >= self.ended
    }

    pub(crate) fn is_entry(actor: &Actor) -> bool {
        [BEGUN, ENDED].contains(actor)
    }

    /// A number above that of every known life; 0 if none is known.
    pub(crate) fn next(self) -> u64 {
        if self.is_open() { self.begun + 1 } else { self.ended }
    }

    /// The lives after the end of the latest one.
    pub(crate) fn after_end(self) -> MapLife {
        MapLife { ended: self.next(), was_absent: false, ..self }
    }

    /// Adds these numbers to `context`. `was_absent` is the lowest bit beside `begun`, so that the
    /// context of a later life includes that of such a read.
    pub(crate) fn add_to(self, context: &mut CausalContext<Actor>) {
        let begun = self.begun.saturating_mul(2) | u64::from(self.was_absent);
        context.merge(&CausalContext::from_parts([(BEGUN, begun), (ENDED, self.ended)], []));
    }

    /// Puts these numbers in place of those that `context` has.
    pub(crate) fn replace_in(self, context: &mut CausalContext<Actor>) {
        context.remove_actor(&BEGUN);
        context.remove_actor(&ENDED);
        self.add_to(context);
    }
}
