//! Tallies, and the two ways in which a stored version can change: it loses units, or lives longer.
//!
//! A *tally* is an actor with which one coordinator counts one field in one direction. Each unit is
//! a dot, and one element spans them: the amount 4 under `t:14` stands for the units 11 to 14.
//! `docs/internals/protocols/counters.md` has the rules.

use dynkv_vclock::{CausalContext, Dot, Siblings};

use crate::{Actor, Element, Version, map::integer};

/// The two highest bits of the birth of a tally. Those of the id of a change are `10`.
const TALLY: u64 = 1 << 62;

/// The lowest bits of the birth number the tallies of one family.
const INDEX_BITS: u32 = 16;

/// The counter before the first unit. Stored contexts may list the first 1,000 dots of a tally as
/// dead.
pub const TALLY_START: u64 = 1024;

/// The maximum number of tallies of a map. Its header then has about half a megabyte. With
/// [`Joining`](crate::Joining), a map whose fields have short names may have more.
pub const TALLIES_MAX: usize = 4096;

type Versions = Siblings<Actor, Version>;

impl Actor {
    /// Whether the dots of this actor are the units of a tally.
    pub fn is_tally(&self) -> bool {
        self.1 >> 62 == 1
    }

    /// The tally with this number in the [family](Actor::family) of a node's actor.
    pub fn tally(&self, index: u16) -> Actor {
        Actor(self.0, TALLY | self.1 << INDEX_BITS | u64::from(index))
    }

    /// The actor under which a tally was begun. Any other actor is its own family.
    pub fn family(&self) -> Actor {
        if self.is_tally() { Actor(self.0, (self.1 ^ TALLY) >> INDEX_BITS) } else { *self }
    }
}

impl Version {
    /// Whether both versions under `dot` come from one write. Merges and touches may have changed
    /// the expiry of either, and the amount of a tally. Either may be hollow.
    pub(crate) fn is_same_write(&self, other: &Version, dot: &Dot<Actor>) -> bool {
        let lasting = |version: &Version| {
            let mut version = version.clone();
            version.set_expires_ms(None);
            if self.is_hollow() || other.is_hollow() {
                version.make_hollow();
            }
            version
        };
        self == other
            || dot.actor.is_tally() && (self.field(), self.time) == (other.field(), other.time)
            || lasting(self) == lasting(other)
    }
}

/// Whether a merge can change one of these versions.
pub(crate) fn can_change(versions: &Versions) -> bool {
    versions.iter().any(|(dot, version)| dot.actor.is_tally() || version.expires_ms().is_some())
}

/// Prepares `mine` for a merge with `other`: each version takes the later expiry, and each tally
/// loses the units that `other` has seen and no longer has. Returns whether one has changed.
pub(crate) fn adjust(mine: &mut Versions, other: &Versions) -> bool {
    let new = mine.iter().filter_map(|(dot, version)| Some((*dot, adjusted(dot, version, other)?)));
    let mut new = new.collect::<Vec<_>>().into_iter().peekable();
    let has_changed = new.peek().is_some();
    if has_changed {
        *mine = std::mem::take(mine)
            .map(|dot, old| new.next_if(|(at, _)| at == dot).map_or(old, |(_, version)| version));
    }
    has_changed
}

/// Takes from each tally the units that `context` covers.
pub(crate) fn trim(mine: &mut Versions, context: &CausalContext<Actor>) {
    if context.actors().any(Actor::is_tally) {
        adjust(mine, &Siblings::from_parts(context.clone(), []));
    }
}

/// `None` if the version stays as it is, or the merge removes it.
fn adjusted(dot: &Dot<Actor>, version: &Version, other: &Versions) -> Option<Version> {
    let seen = Dot::new(dot.actor, other.context().counter(&dot.actor));
    let theirs = other.get(if dot.actor.is_tally() { &seen } else { dot });
    if theirs == Some(version) || dot.actor.is_tally() && seen.counter > dot.counter {
        return None;
    }
    // `None` is below every time: any expiry beats none.
    let mut expires_ms = version.expires_ms().max(theirs.and_then(Version::expires_ms));
    let mut new = None;
    if dot.actor.is_tally() {
        let mut element = counted(version)?;
        let their_units = theirs.map_or(Some(0), |it| Some(counted(it)?.amount.unsigned_abs()))?;
        let (units, unseen) = (element.amount.unsigned_abs(), dot.counter - seen.counter);
        if unseen >= units {
            // They share no unit, so they may belong to different fields or windows.
            expires_ms = version.expires_ms();
        } else if let left @ 1.. = unseen.saturating_add(their_units)
            && left < units
        {
            element.amount = element.amount.signum() * left.cast_signed();
            new = Some(element.to_tally(dot, version.time));
        }
    }
    if new.is_none() && expires_ms == version.expires_ms() {
        return None;
    }
    // A hollow version has not ended after all if another copy has a later expiry.
    let whole = theirs.filter(|_| version.is_hollow()).unwrap_or(version);
    let mut new = new.unwrap_or_else(|| whole.clone());
    new.set_expires_ms(expires_ms);
    Some(new)
}

/// The number of units that a tally spans.
pub(crate) fn units(tally: &Version) -> u64 {
    integer(&tally.value).map_or(0, i64::unsigned_abs)
}

/// The element of a tally. `None` if it is damaged: a trim would give it a correct hash.
fn counted(version: &Version) -> Option<Element> {
    Element::of(version).filter(|_| version.is_intact())
}
