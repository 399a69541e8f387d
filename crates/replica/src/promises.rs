//! The promises of a replica to the leaders of conditional writes
//! (`docs/internals/protocols/conditions.md`).
//!
//! Invariant: if a replica acknowledges two conditional writes of a key, the leader of the second
//! one had merged the first one before it checked its condition.
//!
//! A write holds the replica's promise from before the record is read until its own version is
//! committed. Promises are only in memory. A replica that has forgotten one acknowledges less.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_proto::{Actor, Ballot, Digest, Lives, PutId, State};
use dynkv_ring::{NodeId, Position};
use dynkv_vclock::CausalContext;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::{partitions::Standing, recent::Recent};

/// For this time, other leaders wait for a write that has a promise. Safety does not depend on it:
/// it only keeps two living leaders from spoiling each other's writes.
pub(super) const COURTESY: Duration = Duration::from_millis(100);

/// The same for a write that has arrived, and only waits for this node's disk.
pub(super) const COMMIT_COURTESY: Duration = Duration::from_secs(1);

/// The promises of this node, by key.
pub struct Promises {
    keys: Mutex<Recent<Position, OfKey>>,
    /// Wakes the leaders that wait for a write.
    ended: Notify,
    /// When the disk last kept a leader on this node waiting for too long.
    pub disk_late_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct OfKey {
    promised: Option<Ballot>,
    /// Until when the write of that ballot is expected.
    expected_until: Option<Instant>,
    /// The digest of the state that the latest conditional write has left at its leader.
    written: Option<Digest>,
    /// The conditional writes and the turns that this node leads wait here.
    queue: Arc<Queue>,
    /// The ballots of turns wait here for the promise, so that a busy leader starves no other.
    line: Arc<tokio::sync::Mutex<()>>,
    /// A node that gives turns of the key and comes before this one, and until when that counts.
    leader_ahead: Option<(NodeId, Instant)>,
}

/// A lock, and the time at which one of its holders last missed its quorum.
pub(crate) type Queue = tokio::sync::Mutex<Option<Instant>>;

/// The right to lead the next write of a key on this node.
pub type KeyLock = tokio::sync::OwnedMutexGuard<Option<Instant>>;

/// What a replica needs to decide whether it acknowledges a conditional write. The fields are those
/// of [`PromisedPut`](dynkv_proto::PromisedPut).
#[derive(Clone)]
pub struct Claim {
    /// The ballot of the write.
    pub ballot: Ballot,
    /// The digest of the state as the leader wrote it.
    pub written: Digest,
    /// The context of the written state, unless the leader has merged this replica's promise.
    pub seen: Option<CausalContext<Actor>>,
}

impl Promises {
    pub(super) fn new() -> Promises {
        let keys = Mutex::new(Recent::new());
        Promises { keys, ended: Notify::new(), disk_late_at: Mutex::new(None) }
    }

    fn with<T>(&self, position: Position, change: impl FnOnce(&mut OfKey) -> T) -> T {
        change(self.keys.lock().entry(position))
    }

    /// The lock under which this node leads one write of the key at a time.
    pub fn queue(&self, position: Position) -> Arc<Queue> {
        self.with(position, |key| key.queue.clone())
    }

    /// Waits while the write of another leader than that of `ballot` is expected.
    async fn wait_for_rival(&self, position: Position, ballot: Ballot) {
        let limit = Instant::now() + COMMIT_COURTESY;
        loop {
            let ended = self.ended.notified();
            let until = self.with(position, |key| {
                key.expected_until.filter(|_| key.promised.is_some_and(|it| it.1 != ballot.1))
            });
            let Some(until) = until else { return };
            if until.min(limit) <= Instant::now() {
                return;
            }
            // The wait may have been prolonged meanwhile.
            drop(timeout_at(until.min(limit), ended).await);
        }
    }

    /// Promises `ballot` if its time is later than that of the last promise. Returns the ballot
    /// that has the promise.
    ///
    /// A higher name is not enough: in an `lww` bucket, only the times order the two versions.
    pub async fn promise(&self, position: Position, ballot: Ballot) -> Ballot {
        self.wait_for_rival(position, ballot).await;
        self.with(position, |key| match key.promised {
            Some(promised) if promised.0 >= ballot.0 => promised,
            _ => {
                key.expected_until = None;
                *key.promised.insert(ballot)
            }
        })
    }

    /// Like [`promise`](Promises::promise), but in the order of arrival.
    pub async fn promise_in_line(&self, position: Position, ballot: Ballot) -> Ballot {
        let _first = self.with(position, |key| key.line.clone()).lock_owned().await;
        self.promise(position, ballot).await
    }

    /// The node to which this one leaves the turns of a key at present.
    pub fn leader_ahead(&self, position: Position) -> Option<NodeId> {
        let (leader, until) = self.with(position, |key| key.leader_ahead)?;
        (Instant::now() < until).then_some(leader)
    }

    /// Leaves the turns of a key to `leader` for some time.
    pub fn yield_to(&self, position: Position, leader: NodeId, time: Duration) {
        self.with(position, |key| key.leader_ahead = Some((leader, Instant::now() + time)));
    }

    /// Gives `ballot` the promise at once, unless a higher one has it.
    pub(super) fn raise(&self, position: Position, ballot: Ballot) {
        self.with(position, |key| key.promised = key.promised.max(Some(ballot)));
    }

    /// Lets other leaders wait for the write of `ballot`. Returns whether it has the promise.
    pub fn expect(&self, position: Position, ballot: Ballot, within: Duration) -> bool {
        self.with(position, |key| {
            let is_kept = key.promised == Some(ballot);
            if is_kept {
                key.expected_until = Some(Instant::now() + within);
            }
            is_kept
        })
    }

    /// Ends the wait for the write of `ballot`. Returns whether it still has the promise.
    pub fn release(&self, position: Position, ballot: Ballot) -> bool {
        let is_kept = self.with(position, |key| {
            key.expected_until.take_if(|_| key.promised == Some(ballot));
            key.promised == Some(ballot)
        });
        self.ended.notify_waiters();
        is_kept
    }

    /// To be called when the write of `claim` is committed with `standing`. Returns that, or
    /// [`Standing::Overtaken`] if the write is not acknowledged.
    pub fn end(
        &self,
        position: Position,
        claim: &Claim,
        holds: bool,
        standing: Standing,
    ) -> Standing {
        self.with(position, |key| key.written = Some(claim.written));
        if self.release(position, claim.ballot) && holds { standing } else { Standing::Overtaken }
    }

    /// The put that has written `encoded`, if no other write lies beside it. If merges can discard
    /// versions, only the digest of the state shows that.
    pub fn sole_writer(
        &self,
        position: Position,
        encoded: &Bytes,
        discards: bool,
    ) -> Option<PutId> {
        let state = State::decode(encoded.clone()).ok()?;
        // A take leaves the setting of its map.
        let versions = state.siblings().values().filter(|version| !version.is_setting());
        let mut ids = versions.map(|version| version.put_id);
        let first = ids.next()?;
        let discards = discards || Lives::of(state.context()).is_optional;
        let is_as_written =
            || self.with(position, |key| key.written) == State::digest(encoded).ok();
        (ids.all(|id| id == first) && (!discards || is_as_written())).then_some(first)
    }
}

/// The permission of one ballot or turn to write. The leader and its transaction share it.
pub struct WritePermit {
    pub(super) position: Position,
    /// `None` for a blind turn, which needs no promise.
    pub(crate) ballot: Option<Ballot>,
    state: Mutex<PermitState>,
}

/// What has become of a [`WritePermit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PermitState {
    /// The transaction may write.
    Valid,
    /// The transaction may only check the condition.
    Void,
    /// The transaction would have written, but was not allowed to.
    Missed,
    /// The transaction has gone ahead, and had found this state.
    Used(Option<Bytes>),
}

impl WritePermit {
    /// A permit for the key at `position`. Without `is_valid`, it is void from the start.
    pub fn new(position: Position, ballot: Option<Ballot>, is_valid: bool) -> Arc<WritePermit> {
        let state = Mutex::new(if is_valid { PermitState::Valid } else { PermitState::Void });
        Arc::new(WritePermit { position, ballot, state })
    }

    /// Called by the transaction before it writes over `before`. Returns whether it may.
    pub(super) fn take(&self, promises: &Promises, before: Option<Bytes>) -> bool {
        let mut state = self.state.lock();
        let is_promised = |ballot| promises.expect(self.position, ballot, COMMIT_COURTESY);
        if *state == PermitState::Valid && self.ballot.is_none_or(is_promised) {
            *state = PermitState::Used(before);
            return true;
        }
        *state = PermitState::Missed;
        false
    }

    /// Lets other leaders go on, because the write will not come.
    pub fn release(&self, promises: &Promises) {
        if let Some(ballot) = self.ballot {
            promises.release(self.position, ballot);
        }
    }

    /// Keeps the transaction from writing, unless it has begun to. Returns the state before.
    pub fn revoke(&self) -> PermitState {
        std::mem::replace(&mut self.state.lock(), PermitState::Void)
    }
}
