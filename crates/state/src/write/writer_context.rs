//! The context that the answer to a put contains.
//!
//! Invariant: it covers the put's own versions, and otherwise only versions that are replaced in
//! the state which the put brings to its quorum. `docs/internals/protocols/versions.md` has the
//! argument.

use dynkv_vclock::{CausalContext, Dot};

use crate::{Actor, State};

/// Limit for the single dots of one actor in a writer's context. Each takes about 22 characters.
const ISOLATED_MAX: usize = 8;

/// Leaves out all but the latest single dots of each actor.
///
/// Behind a version that the writer has not read, its own dots cannot join the version vector, and
/// each write would add one.
pub(super) fn bounded(context: CausalContext<Actor>) -> CausalContext<Actor> {
    if context.len() <= ISOLATED_MAX {
        return context;
    }
    let dots: Vec<_> = isolated(&context).collect();
    let by_actor = dots.chunk_by(|a, b| a.actor == b.actor);
    let latest = by_actor.flat_map(|dots| dots.iter().rev().take(ISOLATED_MAX).copied());
    CausalContext::from_parts(context.vector().map(|(actor, counter)| (*actor, counter)), latest)
}

/// Leaves out the versions that are current in `state`, or unknown to it.
///
/// A retry replaces nothing, but may carry a later context than the attempt that was applied: a
/// gateway reads the key anew for each attempt that has none.
pub(super) fn replaced_in(state: &State, context: &CausalContext<Actor>) -> CausalContext<Actor> {
    let vector = context.vector().map(|(actor, counter)| {
        let current = state.siblings().iter().filter(|(dot, _)| dot.actor == *actor);
        let known = counter.min(state.context().counter(actor));
        (*actor, current.map(|(dot, _)| dot.counter - 1).fold(known, u64::min))
    });
    let is_replaced =
        |dot: &Dot<Actor>| state.context().contains(dot) && state.siblings().get(dot).is_none();
    CausalContext::from_parts(vector, isolated(context).filter(is_replaced))
}

pub(super) fn isolated(context: &CausalContext<Actor>) -> impl Iterator<Item = Dot<Actor>> {
    context.isolated().map(|dot| Dot::new(*dot.actor, dot.counter))
}

#[cfg(test)]
mod tests {
    use crate::{Conflict, PutId, Version};
    use proptest::prelude::*;

    use super::*;

    fn put(state: &mut State, node: usize, context: &CausalContext<Actor>) -> CausalContext<Actor> {
        let version = Version {
            time: Default::default(),
            put_id: PutId(0),
            tombstone: false,
            content_type: String::new(),
            meta: Default::default(),
            value: Default::default(),
            hash: 0,
        };
        state.put(Actor(1, node as u64), context, version, Conflict::Siblings).unwrap().0.context
    }

    fn merged(replicas: &[State]) -> State {
        let mut all = State::default();
        for replica in replicas {
            all.merge(replica.clone(), Conflict::Siblings);
        }
        all
    }

    proptest! {
        /// Three writers never read. Three replicas merge now and then.
        #[test]
        fn shorter_contexts_converge_to_the_same_state(
            steps in prop::collection::vec((0..3_usize, 0..3_usize, 0..30_usize), 0..200),
        ) {
            let run = |shorten: fn(CausalContext<Actor>) -> CausalContext<Actor>| {
                let mut replicas: [State; 3] = Default::default();
                let mut writers: [CausalContext<Actor>; 3] = Default::default();
                for &(writer, node, peer) in &steps {
                    writers[writer] = shorten(put(&mut replicas[node], node, &writers[writer]));
                    if let Some(peer) = replicas.get(peer).cloned() {
                        replicas[node].merge(peer, Conflict::Siblings);
                    }
                }
                (replicas, writers)
            };
            let (replicas, writers) = run(bounded);
            let all = merged(&replicas);
            prop_assert_eq!(&all, &merged(&run(|context| context).0));
            prop_assert!(writers.iter().all(|context| context.len() <= 3 * (ISOLATED_MAX + 1)));
            for (replica, context) in replicas.iter().zip(writers) {
                for given in [&context, all.context()] {
                    let returned = replaced_in(replica, given);
                    prop_assert!(all.siblings().iter().all(|(dot, _)| !returned.contains(dot)));
                }
                // A retry with the context of its first attempt keeps all of it.
                let mut replica = replica.clone();
                put(&mut replica, 3, &context);
                prop_assert_eq!(replaced_in(&replica, &context), context);
            }
        }
    }
}
