//! The turns that wait for their writes. A key has at most one.
//!
//! A turn holds the lock of its key for a short time. Afterwards it stays open until another
//! request takes that lock, so a slow gateway loses its turn only to a rival.

use std::{collections::BTreeMap, time::Duration};

use dynkv_proto::Actor;
use dynkv_replica::promises::KeyLock;
use dynkv_ring::Position;
use dynkv_state::{Merged, Now};
use dynkv_vclock::{CausalContext, HybridTime};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use crate::coordinator::write::{own_copy::Basis, promisers::Promisers};

/// A turn passes so long after it has given up its lock, even without a rival.
const OPEN_FOR: Duration = Duration::from_secs(2);

/// Limit for the open turns of a node.
const OPEN_MAX: usize = 16_384;

/// What the read of a turn leaves for its write.
pub(super) struct Turn {
    pub(super) epoch: u64,
    /// `None` for a blind turn.
    pub(super) promisers: Option<Promisers>,
    /// Whether a majority may lack a part of the read.
    pub(super) needs_write: bool,
    pub(super) is_second_choice: bool,
    pub(super) state_bytes: usize,
    /// The context and the latest timestamp of the state that was read.
    pub(super) seen: CausalContext<Actor>,
    pub(super) seen_time: HybridTime,
    /// The timestamp of its write.
    pub(super) time: HybridTime,
    pub(super) is_absent: bool,
    /// The earliest expiry of the versions that the read has shown.
    pub(super) expires_ms: Option<u64>,
    /// The time of the read. The write takes effect as if it had come then.
    pub(super) now: Option<Now>,
    pub(super) merged: Merged,
    pub(super) homes_read: u8,
    pub(super) bases: Vec<Basis>,
}

#[derive(Default)]
pub(crate) struct OpenTurns(Mutex<BTreeMap<Position, Open>>);

struct Open {
    number: u64,
    turn: Box<Turn>,
    lock: Option<KeyLock>,
    /// Dropping it ends the task that waits for the end of the turn.
    _waiter: oneshot::Sender<()>,
}

impl OpenTurns {
    pub(super) fn is_full(&self) -> bool {
        self.0.lock().len() >= OPEN_MAX
    }

    /// Opens a turn at once. The future gives up the `lock` when the turn has lasted for `lasts`,
    /// and ends with the turn.
    pub(super) fn open(
        &self,
        position: Position,
        number: u64,
        turn: Box<Turn>,
        lock: Option<KeyLock>,
        lasts: Duration,
    ) -> impl Future<Output = ()> {
        let (_waiter, mut ended) = oneshot::channel();
        self.0.lock().insert(position, Open { number, turn, lock, _waiter });
        async move {
            if timeout(lasts, &mut ended).await.is_ok() {
                return;
            }
            if let Some(open) = self.0.lock().get_mut(&position).filter(|it| it.number == number) {
                open.lock = None;
            }
            if timeout(OPEN_FOR, ended).await.is_err() {
                self.take(position, number);
            }
        }
    }

    /// Takes a turn for its write, with its lock if it still has that.
    pub(super) fn take(
        &self,
        position: Position,
        number: u64,
    ) -> Option<(Box<Turn>, Option<KeyLock>)> {
        let mut all = self.0.lock();
        all.get(&position).filter(|open| open.number == number)?;
        all.remove(&position).map(|open| (open.turn, open.lock))
    }

    /// Whether this turn is open, and can end without a write.
    pub(super) fn needs_no_write(&self, position: Position, number: u64) -> bool {
        self.0.lock().get(&position).is_some_and(|it| it.number == number && !it.turn.needs_write)
    }

    /// Ends the turn of a key, because another request has taken its lock.
    pub(super) fn pass(&self, position: Position) {
        self.0.lock().remove(&position);
    }
}
