//! Chooses the actor of each new version.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use dynkv_proto::Actor;
use dynkv_vclock::CausalContext;

use crate::env::Env;

/// The actors of one run of a node.
///
/// Invariant: no dot is used twice, whatever happens to the disk. The incarnation is random, so
/// another run, or another process on a copy of the disk, shares no actor with this one. Births are
/// counted within a run, so two records never share an actor.
pub(crate) struct Actors {
    env: Arc<Env>,
    incarnation: AtomicU64,
    births: AtomicU64,
}

impl Actors {
    pub(crate) fn new(env: Arc<Env>) -> Actors {
        let incarnation = AtomicU64::new(draw(&env));
        Actors { env, incarnation, births: AtomicU64::new(0) }
    }

    /// Chooses the actor for a new version. `local` is the record's local actor, `stored` the
    /// record's context, and `context` the writer's.
    ///
    /// `local` is used again only if it belongs to this incarnation, and if the writer has seen no
    /// later dots of it than the record. Otherwise, the record has lost writes.
    pub(crate) fn choose(
        &self,
        local: Option<Actor>,
        stored: &CausalContext<Actor>,
        context: &CausalContext<Actor>,
    ) -> Actor {
        let incarnation = self.incarnation();
        match local {
            Some(actor)
                if actor.0 == incarnation && context.highest(&actor) <= stored.highest(&actor) =>
            {
                actor
            }
            _ => Actor(incarnation, self.births.fetch_add(1, Ordering::SeqCst)),
        }
    }

    /// The incarnation of new versions.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation.load(Ordering::SeqCst)
    }

    /// Draws a new incarnation. Called after a local write that failed or has an unknown outcome:
    /// its dot may be on disk or on another replica, while the record here does not contain it. So
    /// the old incarnation must write nothing more.
    pub(crate) fn renew(&self) {
        self.incarnation.store(draw(&self.env), Ordering::SeqCst);
    }
}

/// Never 0, because a record stores the actor (0, 0) for "none".
fn draw(env: &Env) -> u64 {
    env.random().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dynkv_vclock::Dot;

    fn seen(actor: Actor, counter: u64) -> CausalContext<Actor> {
        (1..=counter).map(|counter| Dot { actor, counter }).collect()
    }

    #[test]
    fn actor_is_reused_only_if_nothing_was_lost() {
        let actors = Actors::new(Arc::new(Env::fixed(5)));
        let none = CausalContext::new();
        let first = actors.choose(None, &none, &none);
        assert_eq!(actors.choose(Some(first), &seen(first, 3), &seen(first, 3)), first);
        assert_eq!(actors.choose(Some(first), &seen(first, 3), &none), first);

        // Three reasons for a new actor: another run wrote the field, the record is behind the
        // writer, or there is no field.
        let elsewhere = Actor(first.0 + 1, first.1);
        let births = [
            actors.choose(Some(elsewhere), &seen(elsewhere, 3), &none),
            actors.choose(Some(first), &seen(first, 2), &seen(first, 3)),
            actors.choose(None, &none, &none),
        ];
        for (i, birth) in births.iter().enumerate() {
            assert!(*birth != first && *birth != elsewhere && !births[..i].contains(birth));
        }
    }

    #[test]
    fn failed_write_renews_incarnation() {
        let actors = Actors::new(Arc::new(Env::fixed(5)));
        let none = CausalContext::new();
        let before = actors.choose(None, &none, &none);
        actors.renew();
        let after = actors.choose(Some(before), &none, &none);
        assert_ne!(before.0, after.0);
    }
}
