//! The context that the answer to a put contains.
//!
//! Invariant: it covers the put's own versions, and otherwise only versions that are replaced in
//! the state which the put brings to its quorum. `docs/protocols/versions.md` has the argument.

use dynkv_proto::{Actor, State};
use dynkv_vclock::{CausalContext, Dot};

/// The single dots of one actor that a writer carries on. Each takes about 22 characters.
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

fn isolated(context: &CausalContext<Actor>) -> impl Iterator<Item = Dot<Actor>> {
    context.isolated().map(|dot| Dot::new(*dot.actor, dot.counter))
}
