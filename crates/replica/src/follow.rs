//! Answers the leader of a conditional write, from the record and the [promises](super::promises).

use std::{sync::Arc, time::Duration};

use dynkv_proto::{Ballot, Digest, State};
use dynkv_store::{DiskProblem, Purpose, StorageError};

use crate::{
    partitions::Standing,
    promises::{COMMIT_COURTESY, COURTESY, Claim},
    record::Key,
    store::Replica,
};

impl Replica {
    /// Checks that the disk would store a value, or a tombstone.
    pub fn check_writable(&self, tombstone: bool) -> Result<(), DiskProblem> {
        match self.storage.problem() {
            None | Some(DiskProblem::NearlyFull { .. } | DiskProblem::MemoryFull { .. }) => {}
            Some(problem) => return Err(problem),
        }
        if tombstone { Ok(()) } else { self.storage.check_space(Purpose::NewValue) }
    }

    /// Answers another leader. Other leaders wait for its write only if the condition holds here.
    pub async fn promise(
        self: &Arc<Self>,
        key: &Key,
        ballot: Ballot,
        (if_tag, now_ms): (Digest, u64),
    ) -> Result<Ballot, StorageError> {
        let promised = self.promises.promise(key.position, ballot).await;
        if self.promises.expect(key.position, ballot, COURTESY)
            && self.read_state(key).await?.tag_at(now_ms) != if_tag
        {
            self.promises.release(key.position, ballot);
        }
        Ok(promised)
    }

    /// Answers the leader of a turn. Other leaders wait for its write while the turn `lasts`.
    pub async fn promise_turn(&self, key: &Key, ballot: Ballot, lasts: Duration) -> Ballot {
        let promised = self.promises.promise_in_line(key.position, ballot).await;
        self.promises.expect(key.position, ballot, lasts);
        promised
    }

    /// Runs `merge`, which stores a conditional write and returns its standing. The write is
    /// acknowledged only if its leader has missed no write of this replica.
    pub async fn under_promise<E>(
        self: &Arc<Self>,
        key: &Key,
        claim: &Claim,
        merge: impl Future<Output = Result<Standing, E>>,
    ) -> Result<Standing, E> {
        let mut holds = true;
        if let Some(seen) = &claim.seen {
            self.promises.raise(key.position, claim.ballot);
            holds = self.read_state(key).await.is_ok_and(|state| seen.includes(state.context()));
        }
        self.promises.expect(key.position, claim.ballot, COMMIT_COURTESY);
        match merge.await {
            Ok(standing) => Ok(self.promises.end(key.position, claim, holds, standing)),
            Err(error) => {
                self.promises.release(key.position, claim.ballot);
                Err(error)
            }
        }
    }

    async fn read_state(self: &Arc<Self>, key: &Key) -> Result<State, StorageError> {
        let key = key.clone();
        let read = move |replica: &Replica| {
            let record = replica.read(&key)?;
            record.map_or(Ok(State::default()), |record| record.decode_state())
        };
        self.read_without_delay(read).await
    }
}
