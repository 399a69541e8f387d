//! Keys for which a delete wins. `docs/internals/protocols/delete-wins.md` has the rules.
//!
//! A key has one *life* after another, and each value names the life that its writer has read. A
//! delete ends a life, and a merge drops the values of ended lives.

use dynkv_vclock::CausalContext;

use crate::{Actor, MapLife};

/// The actors whose counters hold [`Lives`]. No node reaches these births, and no change has them.
const OPTIONAL: Actor = Actor(0, u64::MAX - 5);
const FLOOR: Actor = Actor(0, u64::MAX - 2);
const BEGUN: Actor = Actor(0, u64::MAX - 1);
const ENDED: Actor = Actor(0, u64::MAX);

/// What a context knows about the lives of its key.
///
/// The numbers are entries of the context. So they merge with it, and every client carries
/// them from its read to its write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lives {
    /// The number of the latest life.
    pub begun: u64,
    /// All lives with a lower number have ended.
    pub ended: u64,
    /// No new life gets a lower number, because lower ones may have been ended and forgotten.
    pub floor: u64,
    /// Whether a request has asked for these lives, and not the bucket. The values of other
    /// requests then have no life, and no delete wins over them.
    pub is_optional: bool,
}

impl Lives {
    /// The lives that `context` knows.
    pub fn of(context: &CausalContext<Actor>) -> Lives {
        let mut lives = Lives::default();
        // The entries sort before the actors of nodes, so one comparison is enough for most keys.
        for (entry, counter) in context.vector().take_while(|(actor, _)| **actor <= ENDED) {
            match *entry {
                BEGUN => lives.begun = counter,
                ENDED => lives.ended = counter,
                FLOOR => lives.floor = counter,
                OPTIONAL => lives.is_optional = true,
                _ => {}
            }
        }
        lives
    }

    /// Whether the counter of `actor` is a number of a life, and counts no versions.
    pub fn is_entry(actor: &Actor) -> bool {
        [OPTIONAL, FLOOR, BEGUN, ENDED].contains(actor) || MapLife::is_entry(actor)
    }

    /// Whether it has no number.
    pub(crate) fn is_empty(self) -> bool {
        (self.begun, self.ended, self.floor) == (0, 0, 0)
    }

    /// Whether a delete has won over the values of this life. A value without a life has 0.
    pub(crate) fn has_ended(self, life: u64) -> bool {
        life < self.ended && !(life == 0 && self.is_optional)
    }

    /// The life of a value that is written with this knowledge: the latest one, or the next one if
    /// the latest has ended.
    pub fn present(self) -> u64 {
        if self.is_between() { self.ended.max(self.floor) } else { self.begun }
    }

    /// Whether the next put begins a life: the latest one has ended, or the key was only a map.
    pub(crate) fn is_between(self) -> bool {
        self.begun < self.ended || self.begun == 0 && self.floor > 0
    }

    /// A number above that of every known life.
    pub fn next(self) -> u64 {
        self.begun.saturating_add(1).max(self.ended)
    }

    /// Adds these numbers to `context`.
    pub fn add_to(self, context: &mut CausalContext<Actor>) {
        let Lives { begun, ended, floor, is_optional } = self;
        let entries =
            [(OPTIONAL, is_optional.into()), (FLOOR, floor), (BEGUN, begun), (ENDED, ended)];
        context.merge(&CausalContext::from_parts(entries, []));
    }
}
