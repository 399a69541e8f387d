//! The progress of comparisons, and of repairs that operators start.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::AddAssign,
};

use dynkv_proto::{RepairRun, RunState};
use dynkv_ring::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

/// Errors kept for the report.
const ERRORS_MAX: usize = 10;

/// States that were moved to make two replicas equal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moved {
    pub(super) pulled: u64,
    pub(super) pushed: u64,
    pub(super) bytes: u64,
    /// States that could not be written, here or on the peer.
    pub(super) failed: u64,
    /// Positions for which the peer has sent no state and not reported its absence: equal by now,
    /// or damaged.
    pub(super) left_out: u64,
}

impl AddAssign for Moved {
    fn add_assign(&mut self, other: Moved) {
        self.pulled += other.pulled;
        self.pushed += other.pushed;
        self.bytes += other.bytes;
        self.failed += other.failed;
        self.left_out += other.left_out;
    }
}

/// A progress report of a comparison.
pub(super) enum Progress {
    /// The number of differences found.
    Found(u64),
    Moved(Moved),
}

/// The running or latest repair.
#[derive(Default)]
pub(super) struct Repairs {
    latest: Mutex<Option<Run>>,
    /// Notified when a repair is started.
    pub(super) ordered: Notify,
    /// Notified when a repair is stopped.
    pub(super) stopped: Notify,
}

pub(super) struct Run {
    pub(super) number: u64,
    pub(super) partition: Option<u32>,
    pub(super) state: RunState,
    begun: Instant,
    ended: Option<Instant>,
    pub(super) compared: u64,
    pub(super) comparisons: u64,
    pub(super) differences: u64,
    pub(super) moved: Moved,
    errors: u64,
    last_errors: VecDeque<String>,
    /// The peers that the repair is working on.
    pub(super) peers: BTreeSet<NodeId>,
}

impl Run {
    pub(super) fn new(number: u64, partition: Option<u32>) -> Run {
        Run {
            number,
            partition,
            state: RunState::Running,
            begun: Instant::now(),
            ended: None,
            compared: 0,
            comparisons: 0,
            differences: 0,
            moved: Moved::default(),
            errors: 0,
            last_errors: VecDeque::new(),
            peers: BTreeSet::new(),
        }
    }

    pub(super) fn end(&mut self, state: RunState) {
        self.state = state;
        self.ended = Some(Instant::now());
        self.peers.clear();
    }

    pub(super) fn error(&mut self, error: String) {
        self.errors += 1;
        if self.last_errors.len() == ERRORS_MAX {
            self.last_errors.pop_front();
        }
        self.last_errors.push_back(error);
    }

    pub(super) fn to_message(&self) -> RepairRun {
        let ms = |since: Instant, until: Instant| until.duration_since(since).as_millis() as u64;
        let now = Instant::now();
        RepairRun {
            number: self.number,
            partition: self.partition,
            state: self.state,
            age_ms: ms(self.begun, now),
            took_ms: ms(self.begun, self.ended.unwrap_or(now)),
            compared: self.compared,
            comparisons: self.comparisons,
            differences: self.differences,
            pulled: self.moved.pulled,
            pushed: self.moved.pushed,
            bytes: self.moved.bytes,
            errors: self.errors,
            last_errors: self.last_errors.iter().cloned().collect(),
        }
    }
}

impl Repairs {
    pub(super) fn latest(&self) -> MutexGuard<'_, Option<Run>> {
        // Changes are plain arithmetic: a panic leaves no partial one.
        self.latest.lock()
    }

    /// The number of the running repair.
    pub(super) fn running(&self) -> Option<u64> {
        self.latest().as_ref().filter(|run| run.state == RunState::Running).map(|run| run.number)
    }

    /// Updates a run, unless it has ended.
    pub(super) fn change(&self, number: u64, change: impl FnOnce(&mut Run)) {
        let mut latest = self.latest();
        if let Some(run) = latest.as_mut()
            && run.number == number
            && run.state == RunState::Running
        {
            change(run);
        }
    }

    /// Whether a repair is comparing this node with `peer`.
    pub(super) fn is_at(&self, peer: &NodeId) -> bool {
        self.latest().as_ref().is_some_and(|run| run.peers.contains(peer))
    }

    pub(super) async fn until_stopped(&self, number: u64) {
        while self.running() == Some(number) {
            self.stopped.notified().await;
        }
    }
}
