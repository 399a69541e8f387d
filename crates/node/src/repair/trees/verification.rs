//! The progress of the verification that an operator has requested.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use dynkv_proto::{RunState, VerifyPhase};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::core::Core;

const ERRORS_TOLD: usize = 10;

/// The current or latest verification.
#[derive(Default)]
pub(super) struct Verification(Mutex<Option<Run>>);

pub(super) struct Run {
    pub(super) number: u64,
    pub(super) state: RunState,
    pub(super) phase: VerifyPhase,
    pub(super) rate_bytes: u64,
    pub(super) begun: Instant,
    pub(super) ended: Option<Instant>,
    pub(super) steps: u64,
    pub(super) records: u64,
    pub(super) hints: u64,
    pub(super) bytes: u64,
    pub(super) damaged: u64,
    /// The first damaged records, whose repair is followed.
    pub(super) followed: BTreeSet<Bytes>,
    /// Those of them that are not healed yet.
    pub(super) unhealed: BTreeSet<Bytes>,
    pub(super) hints_damaged: u64,
    /// The metric of wrong trees when the verification began, and when it ended.
    pub(super) drifts_before: u64,
    pub(super) drifts_after: Option<u64>,
    pub(super) errors: u64,
    pub(super) last_errors: VecDeque<String>,
}

impl Run {
    pub(super) fn add_error(&mut self, error: String) {
        if self.last_errors.len() == ERRORS_TOLD {
            self.last_errors.pop_front();
        }
        self.last_errors.push_back(error);
    }

    /// Updates the damaged records that are not healed yet.
    pub(super) fn update_unhealed(&mut self, core: &Core) {
        let known: BTreeSet<Bytes> = core.replica.damaged.all().into_iter().collect();
        self.unhealed = self.followed.intersection(&known).cloned().collect();
    }

    pub(super) fn end(&mut self, core: &Core, state: RunState) {
        self.update_unhealed(core);
        self.state = state;
        self.ended = Some(Instant::now());
        self.drifts_after = Some(core.replica.metrics.tree_drifts.get());
    }

    pub(super) fn is_running(&self) -> bool {
        self.state == RunState::Running
    }
}

impl Verification {
    pub(super) fn latest(&self) -> MutexGuard<'_, Option<Run>> {
        // Only plain arithmetic: a panic elsewhere leaves the run whole.
        self.0.lock()
    }

    /// The number of the verification in progress.
    pub(super) fn running(&self) -> Option<u64> {
        self.latest().as_ref().filter(|run| run.is_running()).map(|run| run.number)
    }

    /// Updates a verification, unless it has ended.
    pub(super) fn change<T>(&self, number: u64, change: impl FnOnce(&mut Run) -> T) -> Option<T> {
        let mut latest = self.latest();
        latest.as_mut().filter(|run| run.number == number && run.is_running()).map(change)
    }
}
