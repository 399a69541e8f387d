//! Gives a write its life, in buckets where a delete wins (`docs/protocols/delete-wins.md`).
//!
//! Invariant: a delete ends only the lives that it has read, and a value of an ended life never
//! returns, also after garbage collection has forgotten the delete.

use dynkv_proto::{Actor, ChangeId, Lives, State, Version};
use dynkv_vclock::{CausalContext, Dot};

use crate::{
    planted::{self, Bug},
    replica::former::write::{VersionToWrite, WriteError},
};

/// What the bucket of a write says about deletes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeleteRule {
    /// Whether the bucket has ever had `delete_wins`.
    pub(crate) has_lives: bool,
    /// Whether it has the property now.
    pub(crate) wins: bool,
    /// Whether the write has neither a context nor a condition.
    pub(crate) is_blind: bool,
}

/// The lives that the writer of `request` knows after its write. `floor_ms` is the floor of the
/// partition, which is above all numbers that garbage collection has forgotten.
pub(super) fn after_write(
    state: &State,
    read: &CausalContext<Actor>,
    request: &VersionToWrite,
    floor_ms: impl FnOnce() -> u64,
) -> Lives {
    let (known, mut lives) = (Lives::of(state.context()), Lives::of(read));
    let rule = request.delete_rule;
    // The numbers of a key count also at a node that has not heard of the property yet.
    if !rule.has_lives && known == Lives::default() && lives == known {
        return lives;
    }
    let has_read_version = writers(read).next().is_some();
    if !has_read_version && lives == Lives::default() {
        lives.begun = if planted::is(Bug::LifeBelowFloor) { 1 } else { floor_ms().max(1) };
        // With the time, it also survives an earlier delete that this node has missed.
        if rule.is_blind && !request.tombstone {
            lives.begun = lives.begun.max(known.present()).max(request.now_ms);
        }
    } else if !request.tombstone {
        lives.begun = lives.present();
    } else if rule.wins {
        // From the request alone, so that a delayed attempt cannot end the next life.
        lives.ended = lives.next();
    }
    lives
}

/// What the retry of the write `dot` adds to its writer's context: the life of its value, or the
/// end of a life. A retry begins and ends none, although it may carry the context of a later read.
pub(super) fn after_retry(state: &State, dot: &Dot<Actor>, is_delete: bool) -> Lives {
    let mut lives = Lives::default();
    match is_delete {
        true => lives.ended = Lives::of(state.context()).ended,
        false => lives.begun = state.siblings().get(dot).map_or(0, Version::life),
    }
    lives
}

/// Refuses a put that has read a value whose delete may have been collected since, or whose life
/// its context does not name.
pub(super) fn check_not_forgotten(
    state: &State,
    request: &VersionToWrite,
    floor_ms: impl FnOnce() -> u64,
) -> Result<(), WriteError> {
    if !request.delete_rule.wins || request.tombstone || request.if_tag.is_some() {
        return Ok(());
    }
    let read = &request.context.context;
    let (known, lives) = (Lives::of(state.context()), Lives::of(read));
    if known.ended > 0 && lives == Lives::default() && writers(read).next().is_some() {
        return Err(WriteError::Forgotten);
    }
    let has_read_value =
        (lives.begun > 0 || writers(read).next().is_some()) && lives.begun >= lives.ended;
    let is_known = lives.begun > 0 && lives.begun == known.begun
        || writers(read).any(|actor| state.context().highest(actor) > 0);
    match has_read_value && !is_known && lives.begun < floor_ms() {
        _ if planted::is(Bug::EditOutlivesCollectedDelete) => Ok(()),
        true if request.has_read => Err(WriteError::Forgotten),
        true => Err(WriteError::Unread { is_needed: true }),
        false => Ok(()),
    }
}

/// The actors of the values and tombstones in `context`.
fn writers(context: &CausalContext<Actor>) -> impl Iterator<Item = &Actor> {
    context.actors().filter(|actor| !Lives::is_entry(actor) && ChangeId::of(actor).is_none())
}
