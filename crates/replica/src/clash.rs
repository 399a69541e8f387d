//! Keeps both versions when two have the same dot.

use bytes::Bytes;
use dynkv_proto::{Conflict, State, Version};
use dynkv_store::StorageError;
use dynkv_vclock::CausalContext;

use crate::{record::parse_record_key, store::Replica};

impl Replica {
    /// Writes both versions again, under new dots, if `state` and `incoming` have different ones
    /// under one dot. Returns whether there was such a dot.
    ///
    /// Nodes never use a dot twice (see [`actor`](super::actor)), so this means that a node breaks
    /// that rule. A merge would keep a different version on each replica for ever. The next put
    /// would then replace both, although its client has read only one.
    ///
    /// A client that has read one of the versions under the old dot does not replace it any more.
    /// So the key may get a sibling too many, but no value is lost.
    pub(super) fn separate_clashes(
        &self,
        record: &Bytes,
        state: &mut State,
        incoming: &State,
        conflict: Conflict,
    ) -> Result<bool, StorageError> {
        let mut new_actor = None;
        while let Some(dot) = state.clash(incoming) {
            let versions = [&*state, incoming].map(|state| state.siblings().get(&dot).cloned());
            // A damaged value differs from its copies, too. It is healed.
            if !versions.iter().flatten().all(Version::is_intact) {
                break;
            }
            self.metrics.dots_clashed.inc();
            let (bucket, key) = parse_record_key(record).unwrap_or_default();
            tracing::error!(%bucket, key = %key.escape_ascii(), %dot, "two versions have the same dot, and both are kept as siblings; a node has continued under an old identity: check for copied disks and machines");
            // Not the record's local actor: if this merge is not written, its dots are not used
            // again.
            let actor = *new_actor.get_or_insert_with(|| {
                self.actors.choose(None, state.context(), incoming.context())
            });
            let clashed = CausalContext::from_iter([dot]);
            for version in versions.into_iter().flatten() {
                state
                    .put(actor, &clashed, version, conflict)
                    .map_err(|error| StorageError::Failed { reason: error.to_string() })?;
            }
        }
        Ok(new_actor.is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dynkv_proto::{Actor, Marks};

    use super::*;
    use crate::{
        env::Env,
        record::Incoming,
        repair::tests::{assert_index_matches, key, merge, replica_with, version},
    };

    /// A state with one version under the first dot of an actor.
    fn state(value: &[u8]) -> Incoming {
        let mut state = State::default();
        let nothing = CausalContext::new();
        state
            .put(Actor(1000, 0), &nothing, version(value), Conflict::Siblings)
            .expect("a new actor");
        Incoming::verify(state.encode(), Marks::default()).expect("just made")
    }

    #[test]
    fn versions_with_the_same_dot_are_both_kept() {
        // With different random numbers, so that their actors differ.
        let replicas = [1, 2].map(|draws| {
            let env = Env::fixed(5);
            for _ in 0..draws {
                env.random();
            }
            replica_with(env)
        });
        let stored = |at: usize| {
            let record = replicas[at].read(&key(1)).expect("readable").expect("written");
            Incoming::verify(record.state, Marks::default()).expect("intact")
        };
        for (replica, value) in replicas.iter().zip([b"milk", b"eggs"]) {
            merge(replica, &key(1), state(value)).expect("accepted");
        }
        // Both replicas find the clash at the same time, and then get the other's result.
        let (first, second) = (stored(0), stored(1));
        merge(&replicas[0], &key(1), second).expect("accepted");
        merge(&replicas[1], &key(1), first).expect("accepted");
        let (first, second) = (stored(0), stored(1));
        merge(&replicas[0], &key(1), second).expect("accepted");
        merge(&replicas[1], &key(1), first).expect("accepted");
        assert_eq!(stored(0).state, stored(1).state);
        for (at, replica) in replicas.iter().enumerate() {
            let state = stored(at).state;
            // Each replica has written both, and readers see each value once.
            let values: BTreeSet<_> = state.visible().map(|(_, version)| &version.value).collect();
            assert!(values.into_iter().eq(["eggs", "milk"]));
            assert_eq!(state.visible().count(), 2);
            assert_eq!(replica.metrics.dots_clashed.get(), 1);
            assert_index_matches(replica);
        }
    }
}
