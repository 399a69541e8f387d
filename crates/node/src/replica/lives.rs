//! Gives a write its life, in buckets where a delete wins (`docs/protocols/delete-wins.md`).
//!
//! Invariant: a delete ends only the lives that it has read, and a value of an ended life never
//! returns, also after garbage collection has forgotten the delete.

use dynkv_proto::{Actor, ChangeId, Lives, State, Version};
use dynkv_vclock::{CausalContext, Dot};

use crate::{
    planted::{self, Bug},
    replica::write::{VersionToWrite, WriteError},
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dynkv_proto::{Conflict, ContextToken, PutId};
    use dynkv_ring::Position;
    use proptest::prelude::*;

    use super::*;
    use crate::replica::{garbage::without_garbage, put_ids::Attempt};

    fn write(state: &mut State, read: &State, id: usize, tombstone: bool, floor_ms: u64) {
        let request = VersionToWrite {
            context: ContextToken::blind(Position(0)),
            put_id: PutId(id as u128),
            attempt: Attempt { number: 0, is_first: true },
            tombstone,
            content_type: String::new(),
            meta: Default::default(),
            value: Default::default(),
            hash: 0,
            conflict: Conflict::Siblings,
            siblings_max: 100,
            expires_ms: None,
            if_tag: None,
            permit: None,
            now_ms: 0,
            wall_ms: 0,
            delete_rule: DeleteRule { has_lives: true, wins: true, is_blind: false },
            has_read: true,
            may_be_touched: false,
            keeps_touches: false,
        };
        let mut context = read.context().clone();
        let lives = after_write(state, &context, &request, || floor_ms);
        lives.add_to(&mut context);
        let VersionToWrite { put_id, content_type, meta, value, hash, .. } = request;
        let time = Default::default();
        let mut version = Version { time, put_id, tombstone, content_type, meta, value, hash };
        version.set_life(lives.begun);
        state.put(Actor(1, id as u64), &context, version, Conflict::Siblings).unwrap();
    }

    fn merged<'a>(states: impl IntoIterator<Item = &'a State>) -> State {
        let mut all = State::default();
        for state in states {
            all.merge(state.clone(), Conflict::Siblings);
        }
        all
    }

    fn ids(state: &State) -> BTreeSet<usize> {
        state.visible().map(|(_, version)| version.put_id.0 as usize).collect()
    }

    proptest! {
        /// Clients write with any earlier read of any replica, and replicas merge now and then.
        #[test]
        fn only_edits_of_deleted_values_are_dropped(
            steps in prop::collection::vec((0..6_u8, 0..3_usize, any::<usize>()), 0..60),
            floor_ms in 0..3_u64,
        ) {
            let (mut replicas, mut reads) = (<[State; 3]>::default(), vec![State::default()]);
            // For each write, the values that it has read; and the values that deletes have read.
            let (mut parents, mut deleted) = (Vec::new(), BTreeSet::new());
            for (id, (kind, node, pick)) in steps.into_iter().enumerate() {
                let read = reads[pick % reads.len()].clone();
                parents.push(ids(&read));
                match kind {
                    0 | 1 => write(&mut replicas[node], &read, id, false, floor_ms),
                    2 => {
                        write(&mut replicas[node], &read, id, true, floor_ms);
                        deleted.extend(ids(&read));
                    }
                    3 => replicas[node] = merged([&replicas[node], &replicas[pick % 3]]),
                    _ => reads.push(replicas[node].clone()),
                }
            }
            let all = merged(&replicas);
            prop_assert_eq!(&all, &merged(replicas.iter().rev()));
            for (id, parents) in parents.iter().enumerate() {
                if !parents.is_empty() && parents.is_subset(&deleted) {
                    deleted.insert(id);
                }
            }
            prop_assert!(ids(&all).is_disjoint(&deleted));

            // A login survives all that came before it, also after a collection that one replica
            // has missed.
            let mut ended = all.clone();
            write(&mut ended, &all, 100, true, floor_ms);
            for cutoff_ms in [0, 1, 2, 100] {
                let read = without_garbage(ended.clone(), cutoff_ms).unwrap_or_default();
                let mut renewed = read.clone();
                write(&mut renewed, &read, 101, false, cutoff_ms);
                prop_assert_eq!(ids(&merged([&renewed, &ended])), [101].into());
            }
        }
    }
}
